//! Work that runs beside the requests, in a task or a thread for each job.

pub(super) mod archiving;
pub(super) mod auto_compaction;
pub(super) mod console;
mod follower;
pub(super) mod member_reports;
pub(super) mod migration;
pub(super) mod observers;
pub(super) mod publish;
pub(super) mod response_log;
pub(super) mod root_password;
pub(super) mod sampling;
pub(super) mod scrubber;
mod slow_reader;
