//! The formats on the wire: the messages of etcd 3.7's client API, and HTTP/2's frames and header
//! blocks ([`http2`]).
//!
//! The messages are compiled from this crate's `.proto` files. Names, numbers and types are etcd's;
//! a test in `tools/` compares them with the descriptors that a client ships. `bytes` fields are
//! [`bytes::Bytes`]: decoding from a `Bytes` shares its memory, so that a value is not copied.
//!
//! etcd's messages implement [`serde`]'s traits with the JSON forms of etcd's gateway.
//!
//! No service code is generated: the server dispatches calls by path (`api`).
//!
//! # What it may know
//!
//! No other crate of Urd, and no socket or executor.
//!
//! # What always holds
//!
//! - The bytes to decode come from a peer: every length is checked before it is used.
//! - `Debug` of the messages of the Auth service leaves out passwords, their hashes and tokens.

pub mod header;
pub mod http2;
pub mod keys;
pub mod schema;
mod secrets;
pub mod txn;
pub mod unknown_fields;

macro_rules! package {
    ($(#[$doc:meta])* $module:ident, $file:literal $(, $json:literal)?) => {
        $(#[$doc])*
        #[allow(clippy::all, clippy::pedantic, missing_docs, rustdoc::all, unreachable_pub)]
        pub mod $module {
            include!(concat!(env!("OUT_DIR"), "/", $file, ".rs"));
            $(include!(concat!(env!("OUT_DIR"), "/", $json));)?
        }
    };
}

package! {
    /// The services KV, Watch, Lease, Cluster, Maintenance and Auth.
    etcdserverpb, "etcdserverpb", "etcdserverpb.serde.rs"
}
package! {
    /// Key-value records and events.
    mvccpb, "mvccpb", "mvccpb.serde.rs"
}
package! {
    /// Users, roles and permissions.
    authpb, "authpb", "authpb.serde.rs"
}
package! {
    /// The Lock service.
    v3lockpb, "v3lockpb", "v3lockpb.serde.rs"
}
package! {
    /// The Election service.
    v3electionpb, "v3electionpb", "v3electionpb.serde.rs"
}
package! {
    /// Urd's own services.
    urdpb, "urdpb"
}
package! {
    /// gRPC's health service, `grpc.health.v1`.
    grpc_health_v1, "grpc.health.v1"
}
package! {
    /// gRPC's reflection service, `grpc.reflection.v1`.
    grpc_reflection_v1, "grpc.reflection.v1"
}

/// This crate's `.proto` files as an encoded `google.protobuf.FileDescriptorSet`, without source
/// positions.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The name for `grpc.health.v1.Health.Check` that is `NOT_SERVING` while a member sends its
/// clients to the others.
pub const NEW_CLIENTS_SERVICE: &str = "urd.NewClients";
