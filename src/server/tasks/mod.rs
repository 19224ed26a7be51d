//! Work that runs beside a member's requests, in a task or a thread for each job.

pub mod archiving;
mod auto_compaction;
pub mod hashes;
pub mod member_reports;
pub mod migration;
pub mod publish;
mod replicator;
mod response_log;
pub mod root_password;
mod sampling;
mod scrubber;
mod slow_reader;
pub mod source_link;
pub mod spawn;
mod warnings;
