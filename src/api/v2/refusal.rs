//! Errors of `/v2/members` and `/v2/auth`.

use bytes::Bytes;
use http::{Response, StatusCode};

use super::json;
use crate::rpc::responses;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    pub(super) text: String,
}

pub(super) fn refusal(status: StatusCode, text: impl Into<String>) -> Refusal {
    Refusal { status, text: text.into() }
}

impl Refusal {
    /// An error whose reason clients do not get, as in etcd.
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

/// The text for a caller without the permission.
pub(super) const INSUFFICIENT: &str = "Insufficient credentials";
