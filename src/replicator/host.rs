//! What the replicator needs of its member. The server and the simulator implement it.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use tokio::sync::oneshot;
use urd_base::ids::{MemberId, Term};
use urd_formats::etcd::EtcdFileError;
use urd_formats::etcd::bolt::read::Database;
use urd_member::published::Published;
use urd_store::{Damage, View};

use urd_api::migration::Migration;

pub trait MigratingMember {
    fn view(&self) -> View;

    fn migration(&self) -> &Migration;

    fn files(&self) -> &impl SnapshotFiles;

    /// See [`leading_term`].
    fn leading_term(&self) -> Option<Term>;

    /// Whether a majority lacks the disk space for more data.
    fn refuses_growth(&self) -> bool;

    fn is_stopping(&self) -> bool;

    /// The size of the longest request that fits into an entry.
    fn request_bytes_max(&self) -> usize;

    /// Proposes an encoded step of the migration to raft. The receiver gets `Ok` once readers see
    /// the step, or an error text to log. The step is never appended in another term than `term`.
    fn propose(&self, term: Term, step: Bytes) -> oneshot::Receiver<Result<(), String>>;

    /// The monotonic clock.
    fn now(&self) -> Instant;

    fn wall_clock(&self) -> SystemTime;

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()>;

    /// Reports that a read of the store has met damage. The member restarts for a repair, but this
    /// call returns.
    fn report_damage(&self, damage: &Damage);

    fn measure(&self, measurement: MigrationMeasurement);
}

#[derive(Clone, Copy, Debug)]
pub enum MigrationMeasurement {
    /// An error of the source or of a proposal.
    Failure,
    /// This cluster has all changes that the source had at this time.
    CaughtUp(SystemTime),
    /// The number of held leases, or 0 after losing leadership.
    HeldLeases(usize),
    /// The number of watchers still at the source after the switch, or 0 after losing leadership.
    Watchers(u64),
}

/// The directory for the download and for saved copies. Its calls may block.
pub trait SnapshotFiles {
    /// The absolute path, for messages.
    fn path(&self, name: &str) -> PathBuf;

    /// Each file's name and size.
    fn list(&self) -> io::Result<Vec<(String, u64)>>;

    fn free_bytes(&self) -> u64;

    /// Replaces an existing file.
    fn create(&self, name: &str) -> io::Result<impl Write>;

    /// Makes a file durable under a new name.
    fn keep_as(&self, name: &str, new_name: &str) -> io::Result<()>;

    /// Succeeds if the file is missing.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Opens a snapshot, and verifies its hash without delaying the caller's other futures.
    fn open_verified(&self, name: &str) -> impl Future<Output = Result<Database, EtcdFileError>>;
}

/// The term, if `member` is the leader and has applied an entry of its own term, and so all those
/// of earlier leaders.
#[must_use]
pub fn leading_term(published: &Published, member: MemberId) -> Option<Term> {
    let leads = published.leader == Some(member) && published.view.term() == published.term;
    leads.then_some(published.term)
}
