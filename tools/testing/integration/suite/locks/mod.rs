//! Locks and elections: those of the services, and those that clients make with the same keys.

#[cfg(feature = "etcd-client")]
mod exclusion;
mod services;

#[cfg(not(feature = "etcd-client"))]
#[test]
#[ignore = "needs protoc and `--features etcd-client`"]
fn exclusion() {
    crate::harness::ignore("it needs `--features etcd-client`");
}
