//! Replicates a running etcd: the leader copies its data, and then every later change, to the raft
//! log.
//!
//! ```text
//! etcd ── Snapshot ──> temporary file ──> `copy`    ──┐
//! etcd ── Watch ────────────────────────> `watch`   ──┼─> `entries` ──> raft log
//! etcd ── leases, users, compactions ───> `compare` ──┘
//! ```
//!
//! Every member has a thread for [`run`], but only the leader's copies anything. The progress is
//! replicated ([`MigrationRecord`](urd_store::migration::MigrationRecord)), so a new leader
//! continues where the log ends. After an error, copying resumes from the newest view. Each
//! attempt belongs to one term, because another leader may have made what it has read outdated.
//!
//! If etcd has compacted revisions that are not copied yet, `new_copy` replaces the copy.
//! `store::migration` applies all changes of a revision together: they are in one entry, or in
//! several that it buffers until the last one arrives.
//!
//! `continuity` stops the copying when the source's data no longer continue what was copied.
//! After the switch, `hold` releases the leases that have expired at etcd.

mod compare;
mod continuity;
mod copy;
mod entries;
mod history;
mod hold;
mod host;
mod new_copy;
mod proposals;
mod watch;

use std::cell::Cell;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use urd_base::error::Rejected;
use urd_base::history::{ClusterHistory, Timeline};
use urd_base::ids::{Index, LeaseId, Revision, Term};
use urd_base::version::Feature;
use urd_formats::etcd::EtcdFileError;
use urd_proto::etcdserverpb as pb;
use urd_rpc::method::Method;
use urd_rpc::status::Status;
use urd_store::migration::{Begin, Phase, Step};
use urd_store::{Checked, Damage, View};

pub use self::host::{MigratingMember, MigrationMeasurement, SnapshotFiles, leading_term};
use self::proposals::Proposals;
use super::source::SourceClient;
use super::{SourceFault, is_empty};

/// In a request to etcd: its newest revision.
const NEWEST: Revision = Revision(0);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Amounts to 30 s of waiting for a higher cluster version.
const VERSION_POLLS_UNTIL_WARNING: u32 = 300;
/// Bounds of the exponential backoff after an error.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Why copying from etcd is interrupted.
#[derive(Debug, thiserror::Error)]
enum Interruption {
    #[error("this member is not the leader")]
    NotLeading,
    #[error("the migration has ended")]
    MigrationAborted,
    #[error("the migration has entered another phase")]
    PhaseChanged,
    #[error("etcd has compacted revisions that have not been copied yet")]
    Compacted,
    #[error("etcd: {}", .0.message)]
    Etcd(Status),
    #[error(transparent)]
    Damaged(Box<Damage>),
    #[error("etcd has closed the stream")]
    Closed,
    #[error("etcd is at revision {found}, but {copied} was copied already: it has lost data")]
    Lost { found: Revision, copied: Revision },
    #[error(
        "the source has {found}, which does not continue revision {copied} of {recorded}: it was restored or replaced. This \
         cluster keeps its copy. Each may have changes that the other lacks; see `urdctl doctor`"
    )]
    OtherHistory { found: Box<ClusterHistory>, recorded: Box<ClusterHistory>, copied: Revision },
    #[error(
        "the source was restored or replaced at some point, so it may not continue revision {copied}. This cluster keeps its \
         copy, and does not follow it. Compare both, because each may have changes that the other lacks; see `urdctl doctor`"
    )]
    Diverged { copied: Revision },
    #[error(
        "the source is at revision {found}, but this incomplete copy has reached {copied}: unless the source only lags, start a \
         new cluster with empty data directories"
    )]
    BehindFirstCopy { found: Revision, copied: Revision },
    #[error(
        "a role of the source has a permission without a key, which this cluster could honour until all its members run \
         this release: start or upgrade them, or revoke the permission"
    )]
    PermissionWithoutKey,
    #[error("etcd has newer revisions, but its watch does not report them")]
    Silent,
    #[error(
        "etcd has a value of about 16 MiB or more after revision {after}, which needs cluster version {}: upgrade all members",
        Feature::MigrationHold.needs()
    )]
    TooLarge { after: Revision },
    #[error("{0}")]
    Refused(String),
    #[error("snapshot of etcd: {0}")]
    Snapshot(#[from] EtcdFileError),
    #[error("file {path} for the snapshot of etcd: {error}")]
    File { path: PathBuf, error: std::io::Error },
    #[error(
        "the leader needs {missing_mib} MiB more to save the old data before it copies the source \
         again: free that much, or run `urdctl snapshot save` elsewhere and then \
         `touch {path:?}` on the leader"
    )]
    NoRoomToSave { path: PathBuf, missing_mib: u64 },
    #[error(
        "copying the source again needs {needed_mib} MiB free on every member: free that much, \
         starting with {first}"
    )]
    NoRoomToCopy { needed_mib: u64, first: &'static str },
    #[error(
        "the source has compacted revisions that this cluster lacks, and copying it again needs \
         cluster version {}: upgrade all members",
        Feature::StagedCopies.needs()
    )]
    TooOldToCopy,
}

impl From<Status> for Interruption {
    fn from(status: Status) -> Self {
        Self::Etcd(status)
    }
}

impl Interruption {
    fn fault(&self) -> Option<SourceFault> {
        matches!(self, Self::NoRoomToSave { .. } | Self::NoRoomToCopy { .. })
            .then_some(SourceFault::NoRoomToCopy)
    }
}

/// Copies from etcd until the migration has ended, then lets each migrated lease expire once it has
/// expired at etcd. Returns early if the member stops.
pub async fn run(member: impl MigratingMember, client: SourceClient) {
    let replicator = Replicator {
        next_hash_comparison: Cell::new(member.now()),
        member,
        client,
        term: Cell::new(Term(0)),
        version_polls: Cell::new(0),
        wants_fragments: Cell::new(false),
        next_lease_to_check: Cell::new(LeaseId(i64::MIN)),
        uncopied_position: Cell::new(None),
        measured_copy: Cell::new(None),
    };
    replicator.remove_leftover();
    let mut pause = PAUSE_MIN;
    let mut failures = 0_u32;
    while !replicator.member.is_stopping() {
        if is_finished(&replicator.member.view()) {
            tracing::info!("the migration is finished: this cluster accepts writes");
            return replicator.release_leases().await;
        }
        let begun = replicator.member.now();
        let Some(outcome) = replicator.within_one_term(replicator.run_phase()).await else {
            replicator.member.sleep(LEADER_CHECK_INTERVAL).await;
            continue;
        };
        match outcome {
            Ok(()) | Err(Interruption::NotLeading | Interruption::PhaseChanged) => {}
            Err(Interruption::MigrationAborted) => return,
            Err(interruption) => {
                // After a long attempt the error counts as a new one: it gets a warning and the
                // shortest pause.
                if replicator.member.now() - begun > 2 * PAUSE_MAX {
                    pause = PAUSE_MIN;
                    failures = 0;
                }
                failures += 1;
                replicator.record_failure(&interruption);
                match failures {
                    1 => tracing::warn!(%interruption, "cannot follow etcd; retrying"),
                    _ => tracing::debug!(%interruption, failures, "cannot follow etcd"),
                }
                replicator.member.sleep(pause).await;
                pause = (2 * pause).min(PAUSE_MAX);
            }
        }
    }
}

/// Whether the migration has succeeded. Its record is written before any data, and only a finish
/// removes it, not an abort. So without a record, an empty store means that the migration has not
/// begun.
fn is_finished(view: &View) -> bool {
    view.migration_record().is_none() && !is_empty(view)
}

struct Replicator<M> {
    member: M,
    client: SourceClient,
    /// The term in which the current attempt began.
    term: Cell<Term>,
    /// Number of checks that have found the cluster version too low to begin the migration.
    version_polls: Cell<u32>,
    /// Whether the next watch asks etcd to split large responses. It is toggled when a watch stays
    /// silent: etcd needs minutes to split a revision with 200,000 deletions, but cannot send more
    /// than 2 GiB unsplit.
    wants_fragments: Cell<bool>,
    /// The lease id at which the next comparison of TTLs with etcd's continues.
    next_lease_to_check: Cell<LeaseId>,
    /// A position that the source has reported, and that the copy had not reached then.
    uncopied_position: Cell<Option<Position>>,
    /// A revision of the copy, and the size of its snapshot.
    measured_copy: Cell<Option<(Revision, u64)>>,
    next_hash_comparison: Cell<Instant>,
}

/// An entry in the log of a source that is Urd, with the revision after it.
#[derive(Clone, Copy)]
struct Position {
    timeline: Timeline,
    index: Index,
    revision: Revision,
}

type UntilInterrupted = Result<std::convert::Infallible, Interruption>;

impl<M: MigratingMember> Replicator<M> {
    fn fail_if_damaged<T>(&self, read: Checked<T>) -> Result<T, Interruption> {
        read.inspect_err(|damage| self.member.report_damage(damage)).map_err(Interruption::Damaged)
    }

    /// Counts the error, and keeps it for `urdctl migrate status` and `urdctl doctor`.
    fn record_failure(&self, interruption: &Interruption) {
        self.member.measure(MigrationMeasurement::Failure);
        let text = interruption.to_string();
        self.member.migration().record_failure(self.member.now(), text, interruption.fault());
    }

    /// Returns `None` if this member does not lead, or if its term ends before `attempt` does.
    async fn within_one_term<T>(&self, attempt: impl Future<Output = T>) -> Option<T> {
        self.term.set(self.member.leading_term()?);
        let term_ended = async {
            while self.leads() {
                self.member.sleep(LEADER_CHECK_INTERVAL).await;
            }
            None
        };
        or(term_ended, async { Some(attempt.await) }).await.filter(|_| self.leads())
    }

    fn leads(&self) -> bool {
        self.member.leading_term() == Some(self.term.get())
    }

    fn proposals(&self) -> Proposals<'_, M> {
        Proposals::new(&self.member, self.term.get())
    }

    /// After `Ok`, call again for the next phase.
    async fn run_phase(&self) -> Result<(), Interruption> {
        let view = self.member.view();
        let Some(record) = view.migration_record().copied() else {
            return if is_finished(&view) { Ok(()) } else { self.begin_migration(&view).await };
        };
        // A view pins memory and files, and this cluster may follow its source for an unlimited
        // time.
        drop(view);
        match record.phase() {
            Phase::Copying if record.steps_to_install().is_empty() => self.make_first_copy().await,
            Phase::Copying => self.install_new_copy(&record).await,
            Phase::Following | Phase::Switching => self.follow().await,
            Phase::Aborted => Err(Interruption::MigrationAborted),
        }
    }

    /// Keeps copying etcd's changes until an interruption. If etcd has compacted changes that are
    /// not copied yet, stages a new copy, and returns `Ok`.
    async fn follow(&self) -> Result<(), Interruption> {
        let Err(interruption) = async {
            // Open the watch first. If the source is replaced after the check, that ends the watch.
            let watch = self.open_watch().await?;
            self.check_continuity().await?;
            or(self.copy_changes(watch), self.copy_compactions_leases_and_users()).await
        }
        .await;
        match interruption {
            Interruption::Compacted => self.stage_new_copy().await,
            other => Err(other),
        }
    }

    /// Proposes the migration's first entry, which names etcd's cluster. While the cluster version
    /// is too low for that, it only pauses, and the caller tries again.
    async fn begin_migration(&self, view: &View) -> Result<(), Interruption> {
        if !view.members().version().has(Feature::Migration) {
            // Wait for the cluster version to rise, which happens some seconds after all members
            // have started.
            self.member.sleep(LEADER_CHECK_INTERVAL).await;
            self.version_polls.update(|polls| polls + 1);
            if self.version_polls.get() == VERSION_POLLS_UNTIL_WARNING {
                tracing::warn!(
                    "the migration cannot start: a member of this cluster has not started yet, or \
                     has an older version"
                );
            }
            return Ok(());
        }
        let status = self.source_status().await?;
        let cluster_id = status.header.map_or(0, |header| header.cluster_id);
        tracing::info!(
            cluster = format!("{cluster_id:x}"),
            version = status.version,
            db_bytes = status.db_size,
            "following etcd"
        );
        self.propose_all([Step::Begin(Begin { cluster_id })]).await
    }

    async fn source_status(&self) -> Result<pb::StatusResponse, Status> {
        self.client.unary(Method::Status, pb::StatusRequest {}).await
    }

    /// Proposes migration steps to raft in order, and waits until all are applied.
    async fn propose_all(&self, steps: impl IntoIterator<Item = Step>) -> Result<(), Interruption> {
        let mut proposals = self.proposals();
        proposals.add_all(steps).await?;
        proposals.wait_for_all().await
    }
}

fn is_compacted(status: &Status) -> bool {
    Rejected::from_text(&status.message) == Some(Rejected::Compacted)
}

fn is_future(status: &Status) -> bool {
    Rejected::from_text(&status.message) == Some(Rejected::FutureRevision)
}

#[cfg(test)]
mod tests;
