//! etcd's APIs: decodes and validates requests, and encodes responses.
//!
//! - [`v3`] has the gRPC services, [`v2`] the older API, and [`http`] the other pages.
//! - `profile` has the CPU profiles, and [`busiest`] samples the requests for `urdctl top`.
//! - [`auth`] has passwords and tokens, and [`migration`] the state of a live migration.
//! - [`quota`] is the space quota, and [`fair_queue`] orders the requests that wait for bcrypt or
//!   for a signature.
//! - [`shard`] batches the services' requests to the member, and passes on its responses.
//!
//! Requests arrive through [`rpc`](urd_rpc), and [`node`] is the interface to the member. The scope
//! of an address decides which APIs it serves.
//!
//! # What it may know
//!
//! `urd_rpc`, the views and commands of `urd_store`, and what `urd_member` publishes. It writes
//! snapshots with `urd_formats`, and reaches a migration's source with `urd_client`. It knows no
//! listener and no executor of a shard: tasks, timers and proposals go through the traits of
//! [`node`].
//!
//! # What always holds
//!
//! - Data change only through the log. A read comes from one published view, and is checked against
//!   that view's users and roles.
//! - A watcher gets its events in the order of their revisions, and a progress notification only
//!   after the events before it.
//! - A response that is sent in parts is measured first, and has that length.
//! - Long work is done in slices, between which the shard serves other calls.
//! - A slow client costs bounded memory: a large response keeps a position and a view, and a watch
//!   stream a bounded outbox.

pub mod auth;
pub mod busiest;
pub mod conflicts;
pub mod fair_queue;
pub mod http;
pub mod limits;
mod member_changes;
pub mod migration;
pub mod node;
pub mod operations;
mod password_check;
mod profile;
pub mod quota;
pub mod read;
pub mod required_auth;
pub mod scrubs;
pub mod shard;
pub mod slow_readers;
pub mod state;
pub mod v2;
pub mod v3;
