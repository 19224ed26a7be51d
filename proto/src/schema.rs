//! Tables that describe the `.proto` files, for gRPC's reflection, the JSON gateway and
//! [`unknown_fields`](crate::unknown_fields). `build.rs` writes them.

/// A `.proto` file. All names but its own are full names, such as `etcdserverpb.KV.Put`.
pub struct ProtoFile {
    pub name: &'static str,
    /// The encoded `google.protobuf.FileDescriptorProto`.
    pub descriptor: &'static [u8],
    /// The names of the files that it imports directly or indirectly.
    pub imports: &'static [&'static str],
    pub services: &'static [&'static str],
    pub messages: &'static [&'static str],
    /// The methods, fields, `oneof`s, enumerations and their values.
    pub other_symbols: &'static [&'static str],
}

/// The messages of a gRPC method that has a JSON form.
pub struct MethodType {
    /// The path of its calls, such as `/etcdserverpb.KV/Put`.
    pub path: &'static str,
    pub request: &'static MessageType,
    pub response: &'static MessageType,
}

/// The fields of a message. It has at most one `oneof`.
pub struct MessageType {
    pub fields: &'static [Field],
}

pub struct Field {
    pub number: u32,
    /// The name in the `.proto` file.
    pub name: &'static str,
    /// The name in camel case, which a JSON request may use, too.
    pub json_name: &'static str,
    pub kind: FieldKind,
    pub is_list: bool,
    pub is_in_oneof: bool,
}

/// The type of a field, or of the items of a list.
#[derive(Clone, Copy)]
pub enum FieldKind {
    Bool,
    Int64,
    Uint32,
    Uint64,
    String,
    Bytes,
    /// The name and the number of each value.
    Enum(&'static [(&'static str, i32)]),
    Message(&'static MessageType),
}

/// `FILES` has each file after those that it imports.
pub use self::tables::{FILES, METHODS};

pub static PUT_REQUEST: &MessageType = &tables::etcdserverpb_PutRequest;
pub static DELETE_RANGE_REQUEST: &MessageType = &tables::etcdserverpb_DeleteRangeRequest;
pub static TXN_REQUEST: &MessageType = &tables::etcdserverpb_TxnRequest;
pub static COMPACTION_REQUEST: &MessageType = &tables::etcdserverpb_CompactionRequest;
pub static LEASE_REVOKE_REQUEST: &MessageType = &tables::etcdserverpb_LeaseRevokeRequest;
pub static ALARM_REQUEST: &MessageType = &tables::etcdserverpb_AlarmRequest;

#[allow(dead_code, non_upper_case_globals)]
mod tables {
    use super::{Field, FieldKind, MessageType, MethodType, ProtoFile};

    include!(concat!(env!("OUT_DIR"), "/schema.rs"));
}
