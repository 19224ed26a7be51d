//! Errors of `/v2/members` and `/v2/auth`.

use bytes::Bytes;
use http::{Response, StatusCode};
use urd_base::ids::ClusterId;
use urd_rpc::responses;
use urd_store::{Checked, v2};

use super::json;
use crate::node::{StateAccess, fail_if_damaged};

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
pub(super) fn into_cluster_response(cluster: ClusterId, outcome: V2Result) -> Response<Bytes> {
    let mut response = outcome.unwrap_or_else(V2Refusal::into_response);
    responses::add_cluster(cluster, &mut response);
    response
}

/// Error text of a v2 request whose caller lacks the required permission.
pub(super) const INSUFFICIENT: &str = "Insufficient credentials";

/// Reports the damage that `read` has met, if any, and turns it into an error of v2's keys with status 500.
pub(super) fn v2_fail_if_damaged<N: StateAccess, T>(
    node: &N,
    read: Checked<T>,
) -> Result<T, v2::Error> {
    fail_if_damaged(node, read).map_err(|status| v2::Error {
        code: v2::ErrorCode::RaftInternal,
        cause: status.message.into_owned(),
        index: 0,
    })
}
