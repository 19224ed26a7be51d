//! The member's world in the server: the log shard's executor, its disk, the mesh and the connections to peers.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::{Duration, Instant};

use raft::eraftpb::Message;
use urd_api::v2;
use urd_base::history::DiskId;
use urd_base::ids::{MemberId, Revision};
use urd_base::version::Version;
use urd_member::condition::Condition;
use urd_member::peer_request::{PeerRequest, PeerResponse};
use urd_member::prefetch::Prefetched;
use urd_member::published::Published;
use urd_member::raft::PendingLogWrite;
use urd_member::{
    CompletedLogWrite, Measurement, MemberEvent, PassResults, PeerConnection, PeerEvent, RequestId,
    ShardResponse, Ticket, World,
};
use urd_peer::Transport;
use urd_rpc::slow::SlowCallDetails;
use urd_runtime as runtime;
use urd_store::View;
use urd_store::auth::TokenChange;
use urd_store::command::Batch;
use urd_store::history::Mark;
use urd_store::members::Members;

use super::inbox::Inbox;
use super::snapshots::SnapshotSender;
use crate::admission::roster::Roster;
use crate::clock::unix_nanoseconds;
use crate::data_dir::refuse_first_release;
use crate::mesh::ToShard;
use crate::mesh::port::{Port, post_to_all};
use crate::shard::MemberShared;
use crate::shard::tokens;
use crate::start::member_list;

/// The server's implementation of all I/O of a member: tasks, disk, and the channels to shards and peers.
pub struct ServerWorld {
    pub inbox: Rc<Inbox>,
    pub shared: Arc<MemberShared>,
    /// The channel to each shard, in the order of the shards' numbers.
    pub ports: Rc<[Port]>,
    pub transport: Rc<Transport>,
    pub roster: Rc<Roster>,
    pub state_dir: PathBuf,
    pub snapshots: Rc<SnapshotSender>,
    pub last: Cell<LastPublished>,
    /// The learners as of the last membership change, to count promotions.
    pub learners: RefCell<Vec<MemberId>>,
}

/// A summary of the last published state, to detect what the next one changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastPublished {
    leader: Option<MemberId>,
    revision: Revision,
    compacted: Revision,
    v2_index: u64,
    auth: AuthSummary,
    /// Whether clients without credentials may use the v2 API although v3's authentication is enabled.
    is_v2_open: bool,
    recorded: RecordedSummary,
    /// The newest mark in the log, applied or not.
    logged_mark: Option<Mark>,
    sheds_clients: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct AuthSummary {
    is_enabled: bool,
    revision: u64,
}

/// How much the store records of its history. Nothing is ever taken back, so equal summaries mean equal records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RecordedSummary {
    has_log_id: bool,
    disks: usize,
    newest_mark: Option<Mark>,
}

impl World for ServerWorld {
    type Disk = runtime::Disk;

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn unix_nanoseconds(&self) -> i64 {
        unix_nanoseconds()
    }

    fn spawn(&self, job: impl Future<Output = MemberEvent<runtime::Disk>> + 'static) {
        let inbox = Rc::clone(&self.inbox);
        runtime::spawn_local(async move { inbox.push(job.await) }).detach();
    }

    fn write(&self, write: PendingLogWrite) {
        self.spawn(async move {
            let begun = Instant::now();
            let result = write.done.await;
            MemberEvent::Written(CompletedLogWrite {
                result,
                bytes: write.bytes,
                begun,
                ended: Instant::now(),
            })
        });
    }

    /// Raises the format in `identity.json` before a checkpoint is written that Urd's first release cannot read.
    fn prepare_checkpoint(&self, view: &View) -> impl Future<Output = ()> + 'static {
        let state_dir = if view.fits_first_release() { None } else { Some(self.state_dir.clone()) };
        async move {
            let Some(state_dir) = state_dir else { return };
            let noted = move || refuse_first_release(&state_dir);
            if let Err(error) = runtime::spawn_blocking(noted).await {
                // Failing to raise the format in `identity.json` is not fatal: Urd's first release refuses the newer checkpoint
                // anyway, only with a less clear error.
                tracing::warn!("{error}");
            }
        }
    }

    /// Whether the store's pages do not fit into memory, so that the member must prefetch them. Read-ahead is off meanwhile.
    fn is_under_memory_pressure(&self, view: &View) -> bool {
        let prefetcher = &self.inbox.prefetcher;
        if prefetcher.look(Instant::now(), view.revision()) {
            let is_on = prefetcher.is_on();
            tracing::debug!(is_on, "prefetching has changed");
            view.expect_scattered_reads(is_on);
        }
        prefetcher.is_worth_prefetching()
    }

    fn prefetch(&self, work: impl FnOnce() -> Prefetched + Send + 'static) {
        let done = self.inbox.prefetcher.run(work);
        self.spawn(async move { MemberEvent::Prefetched(done.await) });
    }

    fn respond(&self, shard: usize, response: ShardResponse) {
        let port = self.ports.get(shard).expect("invariant: every shard has a port");
        port.post(ToShard::Response(response));
    }

    /// Makes a new state visible to the readers on all shards, and notifies the parts that its changes concern: peers, metrics,
    /// shards and watchers.
    fn publish(&self, published: Published) {
        let shared = &self.shared;
        let view = &published.view;
        let recorded = view.members().recorded();
        let now = LastPublished {
            recorded: RecordedSummary {
                has_log_id: recorded.log.is_some(),
                disks: recorded.disks.len(),
                newest_mark: recorded.marks.last().copied(),
            },
            logged_mark: published.unapplied_marks.last().or(recorded.marks.last()).copied(),
            sheds_clients: published.sheds_clients,
            leader: published.leader,
            revision: view.revision(),
            compacted: view.compacted(),
            v2_index: view.v2_index(),
            is_v2_open: v2::is_open_to_guests(&shared.limits, view),
            auth: AuthSummary {
                is_enabled: view.auth().is_enabled(),
                revision: view.auth().revision(),
            },
        };
        let last = self.last.replace(now);
        if now.leader != last.leader {
            if now.leader.is_some() {
                shared.metrics.server.leader_changes.fetch_add(1, Relaxed);
            }
            log_leader(&published, shared.identity.member);
        }
        if now.recorded != last.recorded {
            self.roster.learn(recorded);
        }
        // The card tells peers this member's log, the disks that it knows, and the random marks of its newest terms.
        if now.recorded != last.recorded || now.logged_mark != last.logged_mark {
            self.transport.show_card();
        }
        if now.is_v2_open && !last.is_v2_open {
            tracing::warn!(
                "authentication is enabled, but --enable-v2=true lets anybody use the v2 API and fill the quota: \
                 remove that setting, or enable v2's own authentication"
            );
        }
        if now.compacted != last.compacted {
            let bytes = published.sizes.bytes_in_use;
            shared.compaction_hashes.hash(view, bytes, &shared.shards.cpus, &shared.restarter);
        }
        let is_migrating = view.mirror().is_some() || shared.migration.is_on();
        shared.publication.store(published, self.inbox.prefetcher.is_on());
        if is_migrating {
            shared.migration.update_progress(&shared.publication.load().view);
        }
        if now.sheds_clients != last.sheds_clients {
            post_to_all(&self.ports, || ToShard::Shed(now.sheds_clients));
        }
        // Watchers are woken for a change of users or roles as well, since their user may have lost a permission.
        let has_news = (now.revision, now.auth) != (last.revision, last.auth);
        let has_v2_news = (now.v2_index, now.auth) != (last.v2_index, last.auth);
        if has_news || has_v2_news {
            self.notify_watchers(has_news, has_v2_news);
        }
    }

    /// Sends all shards the auth tokens of newly applied logins, and whether disabling authentication has ended the earlier ones.
    fn update_tokens(&self, changes: Vec<TokenChange>) {
        let published = self.shared.publication.load();
        let (tokens, has_ended) = tokens::after(changes, published.view.auth(), Instant::now());
        if tokens.is_empty() && !has_ended {
            return;
        }
        post_to_all(&self.ports, || ToShard::Tokens { tokens: Arc::clone(&tokens), has_ended });
    }

    fn has_watchers_before(&self, revision: Revision) -> bool {
        !self.shared.shards.watching.iter().all(|watching| watching.is_past(revision))
    }

    fn send(&self, messages: Vec<Message>) {
        self.transport.send(messages);
    }

    fn send_snapshot(&self, message: Message, view: View) {
        Rc::clone(&self.snapshots).send(message, view);
    }

    fn end_snapshot(&self, outcome: Result<(), String>) {
        if let Some(sender) = self.inbox.snapshot_outcome.take() {
            // Ignore a failed send: the task that received the snapshot waits for this outcome until the executor ends.
            sender.send(outcome).ok();
        }
    }

    /// Sends `request` to the leader `to` in a task. The response comes back as an event with `id`, and is `None` after any
    /// failure.
    fn request(&self, to: MemberId, id: RequestId, request: PeerRequest) {
        let transport = Rc::clone(&self.transport);
        let timeout = self.shared.limits.request_timeout();
        self.spawn(async move {
            let (kind, body) = request.encode();
            let response = match transport.request(to, kind as u8, body, timeout).await {
                Ok(body) => PeerResponse::decode(kind, body),
                Err(error) => {
                    tracing::debug!(%to, %error, "no response of the leader");
                    None
                }
            };
            MemberEvent::Peer(PeerEvent::Response { id, response })
        });
    }

    fn respond_to_peer(&self, ticket: Ticket, response: PeerResponse) {
        self.inbox.respond(ticket, response);
    }

    fn connection(&self, member: MemberId) -> Option<PeerConnection> {
        self.transport.connection(member)
    }

    fn is_gone(&self, member: MemberId) -> bool {
        self.transport.is_gone(member)
    }

    fn report_condition(&self, condition: Condition) {
        self.transport.report_condition(condition);
    }

    fn disk_of(&self, member: MemberId) -> Option<DiskId> {
        self.roster.disk_of(member)
    }

    /// Connects to the current `members` after they have changed. If this member `leads`, counts promoted learners for the
    /// metrics.
    fn update_connections(&self, members: &Members, leads: bool) {
        let own = self.shared.identity.member;
        self.transport.set_peers(&member_list::peers(members.iter(), own));
        let is_promoted = |id: &&MemberId| members.get(**id).is_some() && !members.is_learner(**id);
        let before = self.learners.replace(learners(members));
        if leads {
            let promoted = before.iter().filter(is_promoted).count();
            self.shared.metrics.server.learners_promoted.fetch_add(promoted as u64, Relaxed);
        }
    }

    fn require_version(&self, version: Version) {
        self.transport.require_version(version);
    }

    fn measure(&self, measurement: Measurement<'_>) {
        let slow = self.shared.monitors.slow.apply;
        if let Measurement::Applied { applied, took } = measurement
            && took > slow
        {
            self.warn_of_slow_apply(applied, took);
        }
        self.shared.metrics.measure(measurement, slow);
    }
}

impl ServerWorld {
    /// Notifies each shard with affected v3 or v2 watchers that a new view is published, unless its last notice is still pending.
    fn notify_watchers(&self, has_news: bool, has_v2_news: bool) {
        for (watching, port) in self.shared.shards.watching.iter().zip(self.ports.iter()) {
            let is_wanted = (has_news && watching.has_watchers.load(SeqCst))
                || (has_v2_news && watching.has_v2_watchers.load(SeqCst));
            if is_wanted && !watching.is_notified.swap(true, SeqCst) {
                port.post(ToShard::Published);
            }
        }
    }

    /// Warns that applying entries took too long, and describes the first request. Silent if they had no requests.
    #[cold]
    fn warn_of_slow_apply(&self, applied: &PassResults, took: Duration) {
        let requests = applied.outcomes().map(Vec::len).sum();
        if requests == 0 {
            return;
        }
        let details = || {
            let batch = applied.first_entry().and_then(|entry| Batch::decode(entry.clone()).ok());
            let first = batch.as_ref().and_then(|batch| batch.commands().first());
            first
                .map_or_else(SlowCallDetails::default, |it| SlowCallDetails::of_command(it, None))
                .among(requests)
        };
        self.shared.monitors.slow.warn_of_apply(took, "", details);
    }
}

pub fn learners(members: &Members) -> Vec<MemberId> {
    let learners = members.iter().filter(|member| member.is_learner);
    learners.map(|member| MemberId(member.id)).collect()
}

fn log_leader(published: &Published, own: MemberId) {
    let term = published.term.0;
    match published.leader {
        Some(leader) if leader == own => tracing::info!(term, "this member leads"),
        Some(leader) => tracing::info!(%leader, term, "a member leads"),
        None => tracing::warn!(term, "there is no leader"),
    }
}
