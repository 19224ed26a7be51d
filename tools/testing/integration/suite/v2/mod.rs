//! etcd's v2 API. Debian's etcd 3.4 with `--enable-v2` is the reference for every body, header and
//! status.
//!
//! - [`differential`]: do random requests get equal responses, from a single member and through a
//!   follower?
//! - [`transcript`]: do typical requests get equal responses?
//! - [`etcdctl`]: does etcdctl print the same with `ETCDCTL_API=2`?
//! - [`auth`]: do users and roles have the same effect, and are they kept?
//! - [`permissions`]: does each route allow the same users?
//! - [`long_polls`]: do all long polls end with their events, and are abandoned ones removed?
//! - [`cluster`]: are data and index kept through kills, snapshots and expiry, and equal on all
//!   members?
//!
//! [`pair`] runs the subject and etcd at the same index, and compares their responses.

mod auth;
mod cluster;
mod differential;
mod etcdctl;
mod long_polls;
mod pair;
mod permissions;
mod transcript;
