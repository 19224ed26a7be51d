//! The chosen format, and what all formats need to know of a response.

use prost::Message;
use urd_proto::{etcdserverpb as pb, urdpb};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Printer {
    pub format: Format,
    pub hex: bool,
    /// Print only values, in simple output.
    pub value_only: bool,
}

/// A key or a value as `--hex` prints it: `\x00\x01`.
pub(crate) fn hex_escaped(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect()
}

/// A response with its full protobuf name, by which the JSON printer finds its descriptor.
pub(crate) trait NamedResponse: Message {
    const NAME: &'static str;

    fn header(&self) -> Header {
        None
    }
}

macro_rules! named {
    ($($message:ident)*) => {
        $(impl NamedResponse for pb::$message {
            const NAME: &'static str = concat!("etcdserverpb.", stringify!($message));

            fn header(&self) -> Header {
                self.header
            }
        })*
    };
}

named! {
    RangeResponse PutResponse DeleteRangeResponse TxnResponse LeaseRevokeResponse MemberAddResponse
    MemberRemoveResponse MemberUpdateResponse MemberPromoteResponse MemberListResponse AlarmResponse
    MoveLeaderResponse DowngradeResponse AuthStatusResponse AuthUserAddResponse AuthUserGetResponse
    AuthUserListResponse AuthUserDeleteResponse AuthUserChangePasswordResponse
    AuthUserGrantRoleResponse AuthUserRevokeRoleResponse AuthRoleAddResponse AuthRoleGetResponse
    AuthRoleListResponse AuthRoleDeleteResponse AuthRoleGrantPermissionResponse
    AuthRoleRevokePermissionResponse
}

impl NamedResponse for urdpb::StatusResponse {
    const NAME: &'static str = "urdpb.StatusResponse";
}

impl NamedResponse for urdpb::FinishResponse {
    const NAME: &'static str = "urdpb.FinishResponse";
}

impl NamedResponse for urdpb::AbortResponse {
    const NAME: &'static str = "urdpb.AbortResponse";
}

impl NamedResponse for urdpb::ReleaseResponse {
    const NAME: &'static str = "urdpb.ReleaseResponse";
}

pub(super) type Header = Option<pb::ResponseHeader>;
