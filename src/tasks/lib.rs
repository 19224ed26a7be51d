//! Work that runs beside a member's requests, in a task or a thread for each job.
//!
//! Requests spend hardly any time here, so the profile `quick` does not optimize it. An `async fn` is compiled in the crate that
//! spawns or awaits it. That is why the tasks are [spawned](spawn) here, and not by the server.

pub mod archiving;
mod auto_compaction;
mod follower;
pub mod hashes;
pub mod member_reports;
pub mod migration;
pub mod publish;
mod response_log;
pub mod root_password;
mod sampling;
mod scrubber;
mod slow_reader;
pub mod spawn;
