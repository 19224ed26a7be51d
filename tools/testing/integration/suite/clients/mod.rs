//! Everyday requests of common clients that must not look like an attack: large responses, watches
//! of many old events, compression, much metadata, thousands of calls that end at once. Also
//! Python's clients, which use the JSON gateway and the v2 API.

mod calls;
mod go;
mod python;
#[cfg(feature = "etcd-client")]
mod rust;

#[cfg(not(feature = "etcd-client"))]
#[test]
#[ignore = "needs protoc and `--features etcd-client`"]
fn rust() {
    crate::harness::ignore("it needs `--features etcd-client`");
}
