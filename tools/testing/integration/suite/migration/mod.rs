//! Migration from a running etcd.
//!
//! - [`access`]: may only root read its status and end it?
//! - [`incomplete_copy`]: what do guests and probes get while there is no complete copy?
//! - [`source_client`]: does the connection to etcd survive the loss of members and tokens?
//! - [`locks`]: do clients of both clusters share a lock?
//! - [`long_responses`]: do forwarded calls stay within the memory limit?
//! - [`after_switch`]: do leases live as long as etcd renews them, and does etcd stay stopped?
//! - [`replication`]: does the copy have the same data as etcd after kills of both?
//! - [`sources`]: are learners, large values and an absent etcd handled?
//! - [`standby`]: does a cluster go on safely after its source is lost?
//! - [`users`]: does each user have the same permissions as in etcd?
//! - [`v2_data`]: does a switch refuse to leave v2 keys and users behind?
//! - [`switch`]: are all writes and events kept during failures?

mod access;
mod after_switch;
mod forwarder;
mod incomplete_copy;
mod load;
mod locks;
mod long_responses;
mod pair;
mod replication;
mod source_client;
mod sources;
mod standby;
mod switch;
mod users;
mod v2_data;
