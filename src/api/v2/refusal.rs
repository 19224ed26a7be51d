//! Errors of `/v2/members` and `/v2/auth`, and internal errors of `/v2/keys`.

use bytes::Bytes;
use http::{Response, StatusCode};
use urd_base::ids::ClusterId;
use urd_rpc::{Status, responses};
use urd_store::{Checked, v2};

use super::json;
use super::parameters::error_of;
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

pub(super) const INSUFFICIENT: &str = "Insufficient credentials";

pub(super) fn v2_fail_if_damaged<N: StateAccess, T>(
    node: &N,
    read: Checked<T>,
) -> Result<T, v2::V2Error> {
    fail_if_damaged(node, read).map_err(internal_error)
}

/// The v2 error for a failure of the server. As in etcd, it is reported as an internal error of
/// raft.
pub(super) fn internal_error(status: impl Into<Status>) -> v2::V2Error {
    error_of(v2::V2ErrorCode::RaftInternal, status.into().message)
}
