//! Migration from a running etcd.
//!
//! | module | question |
//! |---|---|
//! | [`access`] | may only root read its status and end it? |
//! | [`closed`] | what do guests and probes get while there is no complete copy? |
//! | [`client`] | does the connection to etcd survive the loss of members and tokens? |
//! | [`locks`] | do clients of both clusters share a lock? |
//! | [`remains`] | do leases live as long as etcd renews them, and does etcd stay stopped? |
//! | [`sources`] | are learners, large values and an absent etcd handled? |
//! | [`standby`] | does a cluster go on safely after its source is lost? |
//! | [`users`] | does each user have the same permissions as in etcd? |
//! | [`takeover`] | are all writes and events kept during failures? |

mod access;
mod client;
mod closed;
mod link;
mod load;
mod locks;
mod pair;
mod remains;
mod sources;
mod standby;
mod takeover;
mod users;
