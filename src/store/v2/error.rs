//! v2's errors, with etcd's codes.

use crate::failure::RequestFailure;

/// etcd's error codes and their texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u16)]
pub enum V2ErrorCode {
    KeyNotFound = 100,
    TestFailed = 101,
    NotFile = 102,
    NotDir = 104,
    NodeExist = 105,
    RootReadOnly = 107,
    DirNotEmpty = 108,
    Unauthorized = 110,
    PrevValueRequired = 201,
    TtlNaN = 202,
    IndexNaN = 203,
    InvalidField = 209,
    InvalidForm = 210,
    RefreshValue = 211,
    RefreshTtlRequired = 212,
    RaftInternal = 300,
    EventIndexCleared = 401,
}

impl V2ErrorCode {
    pub const fn number(self) -> u16 {
        self as u16
    }

    pub const fn message(self) -> &'static str {
        match self {
            Self::KeyNotFound => "Key not found",
            Self::TestFailed => "Compare failed",
            Self::NotFile => "Not a file",
            Self::NotDir => "Not a directory",
            Self::NodeExist => "Key already exists",
            Self::RootReadOnly => "Root is read only",
            Self::DirNotEmpty => "Directory not empty",
            Self::Unauthorized => "The request requires user authentication",
            Self::PrevValueRequired => "PrevValue is Required in POST form",
            Self::TtlNaN => "The given TTL in POST form is not a number",
            Self::IndexNaN => "The given index in POST form is not a number",
            Self::InvalidField => "Invalid field",
            Self::InvalidForm => "Invalid POST form",
            Self::RefreshValue => "Value provided on refresh",
            Self::RefreshTtlRequired => "A TTL must be provided on refresh",
            Self::RaftInternal => "Raft Internal Error",
            Self::EventIndexCleared => "The event in requested index is outdated and cleared",
        }
    }

    /// The HTTP status code of a v2 response with this error.
    pub const fn status(self) -> u16 {
        match self {
            Self::KeyNotFound => 404,
            Self::NotFile | Self::DirNotEmpty => 403,
            Self::Unauthorized => 401,
            Self::TestFailed | Self::NodeExist => 412,
            Self::RaftInternal => 500,
            _ => 400,
        }
    }
}

/// An error of the v2 API. Applying a request gives the same error on every member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {} ({cause}) [{index}]", code.number(), code.message())]
pub struct V2Error {
    pub code: V2ErrorCode,
    /// The field `cause` in etcd's JSON of the error; usually a node's path.
    pub cause: String,
    /// The v2 store's current index when the request failed: the field `index` in etcd's JSON of
    /// the error.
    pub index: u64,
}

impl V2Error {
    pub(super) fn new(code: V2ErrorCode, cause: impl Into<String>, index: u64) -> Self {
        Self { code, cause: cause.into(), index }
    }
}

impl From<V2Error> for RequestFailure<V2Error> {
    fn from(error: V2Error) -> Self {
        Self::Refused(error)
    }
}
