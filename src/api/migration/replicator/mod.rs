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
//! The copy starts over only if etcd has compacted revisions that are not copied yet.
//! `store::migration` applies all changes of a revision together: they are in one entry, or in
//! several that it buffers until the last one arrives.
//!
//! `continuity` stops the copying when the source's data no longer continue what was copied.
//! After the switch, `hold` releases the leases that have expired at etcd.

mod compare;
mod continuity;
mod copy;
mod entries;
mod former_copy;
mod history;
mod hold;
mod watch;

use std::cell::Cell;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_lite::future::or;
use tokio::sync::oneshot;
use tonic::Status;
use urd_base::error::Rejected;
use urd_base::history::{ClusterHistory, Timeline};
use urd_base::ids::{Index, LeaseId, Revision, Term};
use urd_base::version::Feature;
use urd_client::Client;
use urd_formats::etcd::EtcdFileError;
use urd_proto::etcdserverpb as pb;
use urd_rpc::method::Method;
use urd_store::migration::{Begin, Change, Phase, Step};
use urd_store::{Checked, Damage, View};
use urd_wal::disk::free_bytes;

use super::{SourceFault, is_empty};
use crate::member_report::Reported;

/// In a request to etcd: its newest revision.
const NEWEST: Revision = Revision(0);
const PENDING_STEPS_MAX: usize = 4;
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Amounts to 30 s of waiting for a higher cluster version.
const VERSION_POLLS_UNTIL_WARNING: u32 = 300;
/// Bounds of the exponential backoff after an error.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

pub trait MigratingMember: Send + Sync + 'static {
    fn view(&self) -> View;

    /// Reports that a read of the store has met damage. The member restarts for a repair, but this
    /// call returns.
    fn report_damage(&self, damage: &Damage);

    /// The term, if this member is the leader and has applied all entries of earlier leaders.
    fn leading_term(&self) -> Option<Term>;

    fn is_stopping(&self) -> bool;

    /// Proposes a step of the migration to raft. The receiver gets `Ok` once readers see the step,
    /// or an error text to log. The step is never appended in another term than `term`.
    fn propose(&self, term: Term, step: Step) -> oneshot::Receiver<Result<(), String>>;

    /// Counts an error of etcd or of a proposal, and keeps its text for `urdctl migrate status`.
    /// `fault` is for `urdctl doctor`.
    fn record_failure(&self, text: String, fault: Option<SourceFault>);

    /// Reports that the last error is resolved.
    fn clear_failure(&self);

    /// Updates the free disk space in this member's report.
    fn record_free_bytes(&self, bytes: u64);

    /// Collects a new report from every member.
    fn request_reports(&self) -> oneshot::Receiver<Arc<Vec<Reported>>>;

    /// Reports that this cluster has all changes that etcd had at `time`.
    fn record_caught_up(&self, time: SystemTime);

    /// Reports the number of held leases, or 0 after losing leadership.
    fn record_held(&self, leases: usize);

    /// Reports the number of watchers still at etcd after the switch, or 0 after losing leadership.
    fn record_watchers(&self, watchers: i64);
}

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
    #[error("etcd: {}", .0.message())]
    Etcd(#[from] Status),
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
         starting with {names}"
    )]
    NoRoomToCopy { needed_mib: u64, names: String },
    #[error(
        "cannot copy the source again without knowing the free disk space of {names}: check that \
         every member is reachable, has a working disk, and runs with --migrate-from"
    )]
    RoomUnknown { names: String },
}

impl Interruption {
    fn fault(&self) -> Option<SourceFault> {
        matches!(self, Self::NoRoomToSave { .. } | Self::NoRoomToCopy { .. })
            .then_some(SourceFault::NoRoomToCopy)
    }
}

/// Copies from etcd until the migration has ended, then lets each migrated lease expire once it has
/// expired at etcd. Returns early if the member stops. etcd's snapshot is downloaded to a temporary
/// file in `directory`.
pub async fn run(member: impl MigratingMember, client: Client, directory: PathBuf) {
    let replicator = Replicator {
        member,
        client,
        directory,
        term: Cell::new(Term(0)),
        version_polls: Cell::new(0),
        wants_fragments: Cell::new(false),
        next_lease_to_check: Cell::new(LeaseId(i64::MIN)),
        uncopied_position: Cell::new(None),
        measured_copy: Cell::new(None),
        next_hash_comparison: Cell::new(tokio::time::Instant::now()),
    };
    replicator.remove_leftover();
    let mut pause = PAUSE_MIN;
    let mut failures = 0_u32;
    while !replicator.member.is_stopping() {
        if is_finished(&replicator.member.view()) {
            tracing::info!("the migration is finished: this cluster accepts writes");
            return replicator.release_leases().await;
        }
        replicator.member.record_free_bytes(free_bytes(&replicator.directory));
        let begun = tokio::time::Instant::now();
        let Some(outcome) = replicator.within_one_term(replicator.run_phase()).await else {
            tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
            continue;
        };
        match outcome {
            Ok(()) | Err(Interruption::NotLeading | Interruption::PhaseChanged) => {}
            Err(Interruption::MigrationAborted) => return,
            Err(interruption) => {
                // After a long attempt the error counts as a new one: it gets a warning and the
                // shortest pause.
                if begun.elapsed() > 2 * PAUSE_MAX {
                    pause = PAUSE_MIN;
                    failures = 0;
                }
                failures += 1;
                replicator.member.record_failure(interruption.to_string(), interruption.fault());
                match failures {
                    1 => tracing::warn!(%interruption, "cannot follow etcd; retrying"),
                    _ => tracing::debug!(%interruption, failures, "cannot follow etcd"),
                }
                tokio::time::sleep(pause).await;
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
    client: Client,
    directory: PathBuf,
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
    next_hash_comparison: Cell<tokio::time::Instant>,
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

    /// Returns `None` if this member does not lead, or if its term ends before `attempt` does.
    async fn within_one_term<T>(&self, attempt: impl Future<Output = T>) -> Option<T> {
        self.term.set(self.member.leading_term()?);
        let term_ended = async {
            while self.leads() {
                tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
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
        let Some(phase) = view.migration_record().map(|record| record.phase()) else {
            return if is_finished(&view) { Ok(()) } else { self.begin_migration(&view).await };
        };
        // A view pins memory and files, and this cluster may follow its source for an unlimited
        // time.
        drop(view);
        match phase {
            Phase::Copying => self.copy_snapshot(&self.download_snapshot().await?).await,
            Phase::Following | Phase::Switching => self.follow().await,
            Phase::Aborted => Err(Interruption::MigrationAborted),
        }
    }

    /// Keeps copying etcd's changes until an interruption. If etcd has compacted changes that are
    /// not copied yet, replaces the copy by a new snapshot, and returns `Ok`.
    async fn follow(&self) -> Result<(), Interruption> {
        let Err(interruption) = async {
            self.check_continuity().await?;
            or(self.copy_changes(), self.copy_compactions_leases_and_users()).await
        }
        .await;
        if !matches!(interruption, Interruption::Compacted) {
            return Err(interruption);
        }
        // Download before clearing, because our data are the only copy if etcd fails.
        let download = self.prepare_new_copy().await?;
        self.clear_copied_data().await?;
        self.copy_snapshot(&download).await
    }

    /// Proposes the migration's first entry, which names etcd's cluster. While the cluster version
    /// is too low for that, it only pauses, and the caller tries again.
    async fn begin_migration(&self, view: &View) -> Result<(), Interruption> {
        if !view.members().version().has(Feature::Migration) {
            // Wait for the cluster version to rise, which happens some seconds after all members
            // have started.
            tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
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
        self.client.unary(Method::Status.path(), pb::StatusRequest {}).await
    }

    /// Proposes migration steps to raft in order, and waits until all are applied.
    async fn propose_all(&self, steps: impl IntoIterator<Item = Step>) -> Result<(), Interruption> {
        let mut proposals = self.proposals();
        proposals.add_all(steps).await?;
        proposals.wait_for_all().await
    }
}

/// The migration's raft proposals that have no outcome yet, the oldest first.
struct Proposals<'a, M> {
    member: &'a M,
    term: Term,
    pending: VecDeque<oneshot::Receiver<Result<(), String>>>,
}

impl<'a, M: MigratingMember> Proposals<'a, M> {
    fn new(member: &'a M, term: Term) -> Self {
        Self { member, term, pending: VecDeque::new() }
    }

    fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Proposes a step, once fewer than [`PENDING_STEPS_MAX`] are pending.
    async fn add(&mut self, mut step: Step) -> Result<(), Interruption> {
        if self.member.leading_term() != Some(self.term) {
            return Err(Interruption::NotLeading);
        }
        // Propose `Copied`, the end of the snapshot, only after all earlier steps have succeeded.
        // The store would accept it after a refused or lost step, too, and take the missing
        // revisions for compacted.
        if matches!(step, Step::Copied(_)) {
            self.wait_for_all().await?;
        }
        while self.pending.len() >= PENDING_STEPS_MAX {
            self.wait_for_oldest().await?;
        }
        if let Step::Changes(request) = &mut step {
            let version = self.member.view().members().version();
            if !request.piece.is_empty() && !version.has(Feature::MigrationHold) {
                return Err(Interruption::TooLarge { after: Revision(request.after) });
            }
            if version.has(Feature::CompressedValues) {
                request.changes.iter_mut().for_each(Change::compress);
            }
        }
        self.pending.push_back(self.member.propose(self.term, step));
        Ok(())
    }

    /// Does not wait for the outcomes of the last steps.
    async fn add_all(&mut self, steps: impl IntoIterator<Item = Step>) -> Result<(), Interruption> {
        for step in steps {
            self.add(step).await?;
        }
        Ok(())
    }

    /// Cancel-safe: dropping the future does not lose the outcome.
    async fn wait_for_oldest(&mut self) -> Result<(), Interruption> {
        let Some(oldest) = self.pending.front_mut() else { return Ok(()) };
        let outcome = oldest.await;
        self.pending.pop_front();
        match outcome {
            Ok(outcome) => outcome.map_err(Interruption::Refused),
            Err(_) => Err(Interruption::Refused("the member is stopping".to_owned())),
        }
    }

    /// Fails at the first refused proposal.
    async fn wait_for_all(&mut self) -> Result<(), Interruption> {
        while !self.is_empty() {
            self.wait_for_oldest().await?;
        }
        Ok(())
    }
}

fn is_compacted(status: &Status) -> bool {
    Rejected::from_text(status.message()) == Some(Rejected::Compacted)
}

fn is_future(status: &Status) -> bool {
    Rejected::from_text(status.message()) == Some(Rejected::FutureRevision)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::pin::pin;
    use std::sync::Mutex;
    use std::sync::atomic::AtomicU64;
    use std::sync::atomic::Ordering::Relaxed;

    use futures_lite::future::{block_on, poll_once};
    use urd_base::source::SourceCluster;
    use urd_base::url::Url;
    use urd_proto::authpb::User;
    use urd_store::Store;
    use urd_store::command::{Batch, BatchBuilder, Command};
    use urd_store::migration::{Changes, Copied, MigratedUsers, MigrationRequest};

    use super::*;

    /// A leader whose log has space for all steps but those with changes.
    #[derive(Default)]
    struct NearlyFullLeader {
        term: Arc<AtomicU64>,
        applied: Mutex<Vec<Step>>,
        /// `None` means an empty store.
        published: Arc<Mutex<Option<View>>>,
    }

    impl MigratingMember for NearlyFullLeader {
        fn view(&self) -> View {
            self.published.lock().unwrap().clone().unwrap_or_else(|| Store::new().view())
        }

        fn leading_term(&self) -> Option<Term> {
            Some(Term(self.term.load(Relaxed)))
        }

        fn is_stopping(&self) -> bool {
            false
        }

        fn propose(&self, _: Term, step: Step) -> oneshot::Receiver<Result<(), String>> {
            let (sender, receiver) = oneshot::channel();
            if matches!(step, Step::Changes(_)) {
                sender.send(Err("the disk is full".to_owned())).unwrap();
            } else {
                self.applied.lock().unwrap().push(step);
                sender.send(Ok(())).unwrap();
            }
            receiver
        }

        fn request_reports(&self) -> oneshot::Receiver<Arc<Vec<Reported>>> {
            oneshot::channel().1
        }

        fn record_free_bytes(&self, _: u64) {}
        fn report_damage(&self, _: &Damage) {}
        fn record_failure(&self, _: String, _: Option<SourceFault>) {}
        fn clear_failure(&self) {}
        fn record_caught_up(&self, _: SystemTime) {}
        fn record_held(&self, _: usize) {}
        fn record_watchers(&self, _: i64) {}
    }

    /// The view of a migration that has copied only the user `ann`.
    fn view_during_copy() -> View {
        let ann = User {
            name: "ann".into(),
            password: "hash".into(),
            options: Some(Default::default()),
            ..User::default()
        };
        let users = MigratedUsers { revision: 2, users: vec![ann], ..MigratedUsers::default() };
        let mut store = Store::new();
        for step in [Step::Begin(Begin { cluster_id: 7 }), Step::Users(users)] {
            let mut batch = BatchBuilder::default();
            batch.append_command(&Command::Migration(MigrationRequest { step: Some(step) }));
            let batch = Batch::decode(batch.finish()).unwrap();
            let index = Index(store.applied().0 + 1);
            store.apply(index, Term(1), &batch).unwrap().remove(0).unwrap();
        }
        store.publish()
    }

    fn silent_source() -> (TcpListener, SourceCluster) {
        let silent_etcd = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", silent_etcd.local_addr().unwrap());
        let source = SourceCluster {
            endpoints: vec![Url::parse(&url).unwrap()],
            tls: Default::default(),
            login: Default::default(),
            ca_flag: "--cacert",
        };
        (silent_etcd, source)
    }

    #[tokio::test]
    async fn a_reelected_leader_abandons_its_download() {
        let (_silent_etcd, source) = silent_source();
        let directory = tempfile::tempdir().unwrap();
        let leader = NearlyFullLeader::default();
        *leader.published.lock().unwrap() = Some(view_during_copy());
        let term = Arc::clone(&leader.term);
        let files = || directory.path().read_dir().unwrap().count();

        let mut copying =
            pin!(run(leader, Client::start(&source).unwrap(), directory.path().to_owned()));
        poll_once(&mut copying).await;
        assert_eq!(files(), 1);
        term.store(2, Relaxed);
        tokio::time::sleep(2 * LEADER_CHECK_INTERVAL).await;
        poll_once(&mut copying).await;
        assert_eq!(files(), 0);
    }

    #[tokio::test]
    async fn a_phase_does_not_keep_its_first_view() {
        let (_silent_etcd, source) = silent_source();
        let directory = tempfile::tempdir().unwrap();
        let view = view_during_copy();
        let name_in_view = Arc::downgrade(view.auth().user("ann").unwrap().name());
        let published = Arc::new(Mutex::new(Some(view)));
        let leader = NearlyFullLeader { published: Arc::clone(&published), ..Default::default() };

        let mut copying =
            pin!(run(leader, Client::start(&source).unwrap(), directory.path().to_owned()));
        assert!(poll_once(&mut copying).await.is_none());
        *published.lock().unwrap() = None;
        assert!(name_in_view.upgrade().is_none());
    }

    #[test]
    fn a_copy_does_not_end_after_refused_changes() {
        let leader = NearlyFullLeader::default();
        let mut proposals = Proposals::new(&leader, Term(0));
        block_on(proposals.add(Step::Changes(Changes::default()))).unwrap();
        let ended = block_on(proposals.add(Step::Copied(Copied {})));
        assert!(matches!(ended, Err(Interruption::Refused(_))));
        assert!(leader.applied.lock().unwrap().is_empty());
    }
}
