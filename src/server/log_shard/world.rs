//! The member's world in the server: the log shard's executor, its disk, the mesh and the
//! connections to peers.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::tasks::publish::lists_name_and_client_urls;
use crate::tasks::root_password;
use raft::eraftpb::Message;
use urd_api::shard::WatcherNotifier;
use urd_api::v2;
use urd_base::history::{DirectoryId, LogId};
use urd_base::ids::{MemberId, Revision};
use urd_base::io_scheduler::{self, LogWindow};
use urd_base::version::Version;
use urd_member::condition::Condition;
use urd_member::peer_request::{PeerRequest, PeerResponse};
use urd_member::prefetch::Prefetched;
use urd_member::published::Published;
use urd_member::raft::PendingLogWrite;
use urd_member::supersession::Supersession;
use urd_member::{
    CompletedLogWrite, Measurement, MemberEvent, PassResults, PeerConnection, PeerEvent, RequestId,
    ShardResponse, Ticket, World,
};
use urd_peer::PeerTransport;
use urd_proto::etcdserverpb::AlarmMember;
use urd_rpc::slow::SlowCallDetails;
use urd_runtime as runtime;
use urd_shard::MemberShared;
use urd_shard::mesh::ToShard;
use urd_shard::mesh::inbox::Inbox;
use urd_shard::mesh::port::{Port, post_to_all};
use urd_shard::tokens;
use urd_start::admission_io::roster::Roster;
use urd_start::member_list;
use urd_store::View;
use urd_store::auth::TokenChange;
use urd_store::command::Batch;
use urd_store::history::TermNonce;
use urd_store::members::Members;
use urd_system::clock::unix_nanoseconds;

use super::snapshots::SnapshotSender;

pub struct ServerWorld {
    pub inbox: Rc<Inbox>,
    pub shared: Arc<MemberShared>,
    /// Indexed by shard number.
    pub ports: Rc<[Port]>,
    pub transport: Rc<PeerTransport>,
    pub roster: Rc<Roster>,
    pub snapshots: Rc<SnapshotSender>,
    /// Whether the initial corruption check has passed, or is skipped.
    pub has_passed_initial_check: Rc<Cell<bool>>,
    pub last_published: Cell<LastPublished>,
    pub notifier: RefCell<WatcherNotifier>,
    pub known_alarms: RefCell<Vec<AlarmMember>>,
    pub log_window: RefCell<LogWindow>,
    pub urgency: Cell<Option<io_scheduler::EngineUrgency>>,
    /// The learners as of the last membership change, to count promotions.
    pub known_learners: RefCell<Vec<MemberId>>,
}

/// A summary of the last published state, to detect what the next one changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastPublished {
    leader: Option<MemberId>,
    compacted: Revision,
    /// Whether clients without credentials may use the v2 API although v3's authentication is
    /// enabled.
    is_v2_open: bool,
    recorded: RecordedSummary,
    /// The newest term nonce in the log. Peers must learn it even before it is applied.
    logged_nonce: Option<TermNonce>,
    members_generation: u64,
    is_superseded: bool,
    sheds_clients: bool,
}

/// How much the store records of its history. Equal summaries mean equal records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RecordedSummary {
    has_log_id: bool,
    /// A checksum.
    directory_ids: u64,
    newest_nonce: Option<TermNonce>,
}

impl LastPublished {
    fn of(published: &Published, shared: &MemberShared) -> Self {
        let view = &published.view;
        let recorded = view.members().recorded();
        Self {
            recorded: RecordedSummary {
                has_log_id: recorded.log.is_some(),
                directory_ids: recorded.directory_ids.values().fold(0, |sum, id| sum ^ id.0),
                newest_nonce: recorded.nonces.last().copied(),
            },
            logged_nonce: published.unapplied_nonces.last().or(recorded.nonces.last()).copied(),
            sheds_clients: published.sheds_clients,
            members_generation: view.members().generation(),
            is_superseded: published.serving.is_superseded(),
            leader: published.leader,
            compacted: view.compacted(),
            is_v2_open: v2::is_open_to_guests(&shared.limits, view),
        }
    }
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

    fn write(&self, pending_write: PendingLogWrite) {
        self.spawn(async move {
            let begun = Instant::now();
            let result = pending_write.done.await;
            MemberEvent::Written(CompletedLogWrite {
                result,
                bytes: pending_write.bytes,
                begun,
                ended: Instant::now(),
            })
        });
    }

    /// Also turns off the kernel's read-ahead under any memory pressure, even if prefetching is not
    /// worthwhile.
    fn is_under_memory_pressure(&self, view: &View) -> bool {
        let prefetcher = &self.inbox.prefetcher;
        // True when pressure begins or ends.
        if prefetcher.sample_pressure(Instant::now(), view.revision()) {
            let is_on = prefetcher.is_under_pressure();
            tracing::debug!(is_on, "memory pressure has changed");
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

    fn publish(&self, published: Published) {
        let shared = &self.shared;
        let view = &published.view;
        let current = LastPublished::of(&published, shared);
        let previous = self.last_published.replace(current);
        if current.leader != previous.leader {
            if current.leader.is_some() {
                shared.metrics.server.leader_changes.fetch_add(1, Relaxed);
            }
            log_leader(&published, shared.identity.member);
        }
        let alarms = view.all_alarms();
        if *self.known_alarms.borrow() != alarms {
            log_alarm_changes(&self.known_alarms.replace(alarms.to_vec()), alarms);
        }
        if current.recorded != previous.recorded {
            self.roster.adopt_ids(view.members().recorded());
        }
        // Resend the handshake identity when it changes, because peers use it to detect diverged
        // logs.
        let handshake_parts = |it: LastPublished| {
            (it.recorded, it.logged_nonce, it.members_generation, it.is_superseded)
        };
        if handshake_parts(current) != handshake_parts(previous) {
            self.transport.show_identity();
        }
        if current.is_v2_open && !previous.is_v2_open {
            tracing::warn!(
                "authentication is enabled, but --enable-v2=true lets anybody use the v2 API and fill the quota: \
                 remove that setting, or enable v2's own authentication"
            );
        }
        if current.compacted != previous.compacted {
            let store_bytes = published.sizes.bytes_in_use;
            shared.compaction_hashes.hash_in_background(
                view,
                store_bytes,
                &shared.shards.cpus,
                &shared.on_damage,
            );
        }
        // Under memory pressure the store's pages may not be cached, so the shards read on other
        // threads.
        shared.publication.store(published, self.inbox.prefetcher.is_under_pressure());
        shared.migration.update_progress(&shared.publication.load().view);
        if current.sheds_clients != previous.sheds_clients {
            post_to_all(&self.ports, || ToShard::Shed(current.sheds_clients));
        }
        let published = shared.publication.load();
        let wake = |shard: usize| self.ports[shard].post(ToShard::Published);
        self.notifier.borrow_mut().notify(&published.view, shared.shards.watching.iter(), wake);
    }

    fn update_tokens(&self, changes: Vec<TokenChange>) {
        let published = self.shared.publication.load();
        let created = Arc::new(tokens::created_by(changes, published.view.auth(), Instant::now()));
        if !created.tokens.is_empty() || created.invalidate_earlier {
            post_to_all(&self.ports, || ToShard::Tokens(Arc::clone(&created)));
        }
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
            // The receiving task waits for this outcome until the executor exits.
            sender.send(outcome).ok();
        }
    }

    fn request(&self, to: MemberId, id: RequestId, request: PeerRequest) {
        let transport = Rc::clone(&self.transport);
        let timeout = self.shared.limits.request_timeout();
        self.spawn(async move {
            let (kind, body) = request.encode();
            let response = match transport.request(to, kind as u8, body, timeout).await {
                Ok(body) => PeerResponse::decode(kind, body),
                Err(error) => {
                    tracing::debug!(%to, %error, "no response from the leader");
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

    fn disk_of(&self, member: MemberId) -> Option<DirectoryId> {
        self.roster.disk_of(member)
    }

    fn update_connections(&self, members: &Members, leads: bool) {
        let own_id = self.shared.identity.member;
        self.transport.set_peers(&member_list::peers(members.iter(), own_id));
        let is_promoted = |id: &&MemberId| members.get(**id).is_some() && !members.is_learner(**id);
        let former_learners = self.known_learners.replace(learner_ids(members));
        if leads {
            let promoted = former_learners.iter().filter(is_promoted).count();
            self.shared.metrics.server.learners_promoted.fetch_add(promoted as u64, Relaxed);
        }
    }

    fn require_version(&self, version: Version) {
        self.transport.require_version(version);
    }

    fn has_conflict_with(&self, member: MemberId) -> bool {
        self.shared.metrics.conflicts.contains(member)
    }

    fn knows_of_revert(&self) -> bool {
        self.roster.knows_of_revert()
    }

    fn known_log_id(&self) -> Option<LogId> {
        self.roster.known_log_id()
    }

    fn supersession(&self) -> Option<Supersession> {
        self.roster.supersession()
    }

    fn is_prepared(&self, view: &View) -> bool {
        // Clients give up for good on a learner's refusal, so they wait for one that will be promoted.
        let own = view.members().get(self.shared.identity.member);
        let awaits_promotion = own.is_some_and(|it| it.is_learner && it.urd_auto_promote);
        self.has_passed_initial_check.get()
            && (!awaits_promotion || self.shared.limits.learner_serves_clients)
            && lists_name_and_client_urls(view, &self.shared.startup.advertised)
            && !root_password::must_enable_auth(&self.shared, view)
    }

    fn set_jobs_urgent(&self, are_urgent: bool) {
        self.urgency.set(are_urgent.then(io_scheduler::EngineUrgency::declare));
    }

    fn measure(&self, measurement: Measurement<'_>) {
        if let Measurement::LogWrite { took, bytes } = measurement
            && let Some(window) = self.log_window.borrow_mut().record(Instant::now(), bytes, took)
        {
            io_scheduler::observe(window);
        }
        let slow_apply_threshold = self.shared.monitors.slow.apply;
        if let Measurement::Applied { applied, took } = measurement
            && took > slow_apply_threshold
        {
            self.warn_of_slow_apply(applied, took);
        }
        self.shared.metrics.measure(measurement, slow_apply_threshold);
    }
}

impl ServerWorld {
    #[cold]
    fn warn_of_slow_apply(&self, applied: &PassResults, took: Duration) {
        let request_count = applied.outcomes().map(Vec::len).sum();
        if request_count == 0 {
            return;
        }
        let details = || {
            let batch = applied.first_entry().and_then(|entry| Batch::decode(entry.clone()).ok());
            let first_command = batch.as_ref().and_then(|batch| batch.commands().first());
            first_command
                .map_or_else(SlowCallDetails::default, |it| SlowCallDetails::of_command(it, None))
                .among(request_count)
        };
        // The empty string is the log field `prefix`, which etcd leaves empty for writes.
        self.shared.monitors.slow.warn_of_apply(took, "", details);
    }
}

pub fn learner_ids(members: &Members) -> Vec<MemberId> {
    let learners = members.iter().filter(|member| member.is_learner);
    learners.map(|member| MemberId(member.id)).collect()
}

fn log_leader(published: &Published, own_id: MemberId) {
    let term = published.term.0;
    match published.leader {
        Some(leader) if leader == own_id => tracing::info!(term, "this member is the leader"),
        Some(leader) => tracing::info!(%leader, term, "another member is the leader"),
        None => tracing::warn!(term, "there is no leader"),
    }
}

fn log_alarm_changes(before: &[AlarmMember], after: &[AlarmMember]) {
    for (alarms, others, change) in [(after, before, "raised"), (before, after, "disarmed")] {
        for alarm in alarms.iter().filter(|it| !others.contains(it)) {
            let from = MemberId(alarm.member_id);
            tracing::warn!(alarm = alarm.alarm().as_str_name(), %from, "alarm {change}");
        }
    }
}
