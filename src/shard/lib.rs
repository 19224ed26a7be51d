//! A shard of the server: the API's [shard](urd_api::shard) on an executor, with its connections.
//!
//! - A [`frontend`] serves the connections of one shard, and `host` gives the API the executor's
//!   tasks, timers and threads.
//! - The [`mesh`] carries the messages between the shards and the log shard, which runs the member.
//! - [`MemberShared`] has the data that all shards share.
//!
//! # What it may know
//!
//! The messages of `urd_member`, and what it publishes. It calls neither the member, nor the log,
//! nor the peers.

pub mod access;
pub mod compaction_hashes;
pub mod frontend;
mod host;
pub mod mesh;
pub mod observers;
mod placement;
mod response_latency;
mod service;
mod shared;
mod slices;
pub mod spill_space;
pub mod startup;
pub mod table;
pub mod tokens;

pub use self::service::{ServerShard, new_shard};
pub use self::shared::MemberShared;
