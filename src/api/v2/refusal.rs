//! Errors of `/v2/members` and `/v2/auth`.

use bytes::Bytes;
use http::{Response, StatusCode};
use urd_base::ids::ClusterId;
use urd_rpc::responses;

use super::json;

pub(super) type V2Result = Result<Response<Bytes>, V2Refusal>;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct V2Refusal {
    pub(super) status: StatusCode,
    pub(super) text: String,
}

pub(super) fn refusal(status: StatusCode, text: impl Into<String>) -> V2Refusal {
    V2Refusal { status, text: text.into() }
}

impl V2Refusal {
    /// An HTTP 500 error. As in etcd, the response does not name the cause.
    pub(super) fn internal() -> Self {
        refusal(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error")
    }

    pub(super) fn unauthorized() -> Self {
        refusal(StatusCode::UNAUTHORIZED, INSUFFICIENT)
    }

    pub(super) fn into_response(self) -> Response<Bytes> {
        responses::json(self.status, json::message(&self.text))
    }
}

/// Turns the outcome of a request into its response, and adds the header with the cluster id.
pub(super) fn finish(cluster: ClusterId, outcome: V2Result) -> Response<Bytes> {
    let mut response = outcome.unwrap_or_else(V2Refusal::into_response);
    responses::add_cluster(cluster, &mut response);
    response
}

/// Error text of a v2 request whose caller lacks the required permission.
pub(super) const INSUFFICIENT: &str = "Insufficient credentials";
