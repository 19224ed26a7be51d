//! What a run measures.

use std::path::PathBuf;
use std::time::Duration;

use urd_benches::cluster::Program;

pub type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

pub const MEMBERS: usize = 3;

pub struct Plan {
    pub name: String,
    pub keys: u64,
    pub value_bytes: u64,
    pub rate: u64,
    pub rented: bool,
    pub round_trip: Duration,
    pub steps: Vec<Step>,
    /// The steps are spread over this time.
    pub duration: Duration,
    /// `None` for neither periodic compactions nor watchers.
    pub compaction_interval: Option<Duration>,
    pub steady: Duration,
    pub absence: Duration,
    pub timeout: Duration,
}

pub struct Server {
    pub program: Program,
    pub is_etcd: bool,
    pub benchmark: PathBuf,
    pub ctl: PathBuf,
    pub utl: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Step {
    /// Only the load
    Steady,
    /// Compact all history
    Compact,
    /// Restart each member, the leader last
    Rolling,
    /// Stop a follower for --absence
    Absence,
    /// Erase a follower's data, and replace it with a new member
    LostDisk,
    /// Overwrite a page of a follower, scrub it, and wait for the repair (not for etcd)
    Damage,
    /// Replace a follower, and kill the leader while it sends the snapshot
    LeaderKill,
    /// Save a snapshot
    Backup,
    /// Restore that snapshot as a separate member, and check its keys
    Restore,
    /// Check the acknowledged writes, the watchers and the hashes of all members
    Verify,
}

/// The follower that the steps act on.
pub fn follower_of(leader: usize) -> usize {
    (leader + 1) % MEMBERS
}
