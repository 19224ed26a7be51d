//! The shards of a member. Each is the product's [`Shard`](urd_api::shard::Shard), with the
//! services of the API. They exchange messages with the member over a mesh whose channels are
//! independent of each other.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use urd_api::limits::ServiceLimits;
use urd_api::migration::Migration;
use urd_api::node::{LogAccess, StateAccess, Tasks};
use urd_api::quota;
use urd_api::scrubs::Scrubs;
use urd_api::shard::{Publication, ShardHost, WatcherNotifier};
use urd_api::v3::watch::WatchHub;
use urd_base::error::{Rejected, Unavailable};
use urd_base::ids::{Index, MemberId, Revision};
use urd_checkers::watching::WatchRecord;
use urd_member::defragmentation::DefragmentationRequests;
use urd_member::repair::StartStage;
use urd_member::{MemberEvent, MemberSettings, ShardRequest, ShardResponse};
use urd_proto::etcdserverpb::{HashKvResponse, Member as Record, RangeRequest};
use urd_rpc::status::CANCELLED;
use urd_rpc::{Method, Status};
use urd_store::auth::ROOT;
use urd_store::command::{BatchBuilder, Command};
use urd_store::has_writes;
use urd_wal::disk::memory::MemoryDisk;

use super::access::Judged;
use super::calls::{self, CallId, ClientCall, ClientReply};
use super::connection::{CallStatus, ClientEnd};
use super::lockers;
use super::memory::MemberMemory;
use super::memory::crowd::Crowd;
use super::memory::link::connect;
use super::operator_calls::OperatorCall;
use super::probes::{Probe, ProbeResult, ProbeResults};
use super::restarter::SimulatedRestarter;
use super::settings::{Canary, Settings, TXN_OPS};
use super::sites::{Site, Sites};
use super::v2::{self, AcknowledgedChange, serve_as_root};
use crate::host::{HostedShard, LIMITS, ShardParts};

/// The sender of a request.
enum Requester {
    Client {
        id: CallId,
        user: &'static str,
        call: Box<ClientCall>,
    },
    /// The member publishes its name.
    Name,
    /// An operator or an administrator, who looks at the members instead of most responses.
    Operator(Method),
    /// The member itself, which ignores the response, or a client that reads it from its own end.
    Nobody,
}

/// A shard, with its calls and its channel from the member. The channel to the member is in its
/// host.
struct LinkedShard {
    shard: HostedShard,
    /// The calls that are under way.
    calls: Vec<(Requester, ClientEnd)>,
    /// Messages on their way to the shard.
    responses: VecDeque<ShardResponse>,
    has_drained: bool,
}

/// What clients, watchers and judges get from the shards.
#[derive(Default)]
pub(super) struct ShardResults {
    pub(super) replies: Vec<(CallId, ClientReply)>,
    /// Events of requests about v2's keys.
    pub(super) v2: Vec<AcknowledgedChange>,
    pub(super) hashes: Vec<HashKvResponse>,
    pub(super) probes: Vec<ProbeResult>,
    /// Reads that were served or refused.
    pub(super) reads: Vec<Judged>,
    /// Alarms that were raised because the quota is used up.
    pub(super) alarms: u64,
    /// The watches of the [`Crowd`] that have ended.
    pub(super) watches: Vec<WatchRecord>,
}

pub(super) struct Shards {
    member: MemberId,
    settings: Rc<Settings>,
    shards: Vec<LinkedShard>,
    pub(super) results: ShardResults,
    /// The member has published its name, or is about to.
    has_name: bool,
    /// The tasks of v2's requests leave their results here.
    v2_changes: Rc<RefCell<Vec<AcknowledgedChange>>>,
    /// The tasks of probes leave their results here.
    probes: Rc<RefCell<Vec<ProbeResults>>>,
    /// The shards split their responses to watchers that accept fragments.
    pub(super) splits_responses: bool,
    pub(super) scrubs: Arc<Scrubs>,
    pub(super) defragmentations: Arc<DefragmentationRequests>,
    restarter: Rc<SimulatedRestarter>,
    notifier: WatcherNotifier,
    /// `None` if memory has no limit.
    contention: Option<Contention>,
}

struct Contention {
    memory: MemberMemory,
    crowd: Crowd,
    rng: Rng,
}

pub(super) struct ShardsStart {
    pub(super) learners_max: u64,
    pub(super) migration: Arc<Migration>,
    pub(super) seed: u64,
    pub(super) now: Instant,
}

impl Shards {
    pub(super) fn new(
        of_member: &MemberSettings,
        settings: &Rc<Settings>,
        sites: &Sites,
        publication: &Arc<Publication>,
        restarter: &Rc<SimulatedRestarter>,
        start: ShardsStart,
    ) -> Self {
        let ShardsStart { learners_max, migration, seed, now } = start;
        migration.update_progress(&publication.load().view);
        let tick = Duration::from_micros(settings.tick);
        let limits = ServiceLimits {
            watch_progress_interval: 5 * tick,
            quota_bytes: settings.space.quota_bytes,
            compresses_values: settings.scale.is_varied,
            learner_serves_clients: true,
            learners_max,
            lease_ttl_min: 1,
            txn_ops: TXN_OPS,
            election_timeout: of_member.election_timeout,
            v2_history: of_member.v2_history,
            ..LIMITS
        };
        let splits_responses = sites.acts(Site::Fragments);
        let has_small_outboxes = sites.acts(Site::SmallOutbox);
        let scrubs = Arc::<Scrubs>::default();
        let defragmentations = Arc::<DefragmentationRequests>::default();
        let contention = settings.scale.pool_bytes.map(|bytes| {
            // Each process of a member draws differently.
            let applied = publication.load().view.applied().0;
            let mut rng = Rng::with_seed(settings.seed ^ seed.rotate_left(48) ^ applied << 24);
            let (memory, crowd) = (MemberMemory::new(bytes, rng.fork()), Crowd::new(rng.fork()));
            Contention { memory, crowd, rng }
        });
        let memory = contention.as_ref().map(|it| &it.memory);
        let start = |_| {
            let restarter = Rc::clone(restarter);
            let mut hub = WatchHub::new(if splits_responses { 1 } else { usize::MAX });
            if has_small_outboxes {
                hub.bound_outboxes(1);
            }
            let shard = HostedShard::start(ShardParts {
                member: of_member.member,
                limits,
                hub,
                account: memory.map(|it| connect(&it.pool)).unwrap_or_default(),
                slow_readers: memory.map(MemberMemory::slow_readers).unwrap_or_default(),
                publication: Arc::clone(publication),
                now,
                request_timeout: of_member.request_timeout,
                tick,
                scrubs: Arc::clone(&scrubs),
                migration: Arc::clone(&migration),
                seed,
                defragmentations: Some(Arc::clone(&defragmentations)),
                on_damage: Box::new(move |damage| restarter.read_failed(damage)),
            });
            LinkedShard { shard, calls: Vec::new(), responses: VecDeque::new(), has_drained: false }
        };
        Self {
            member: of_member.member,
            settings: Rc::clone(settings),
            shards: (0..of_member.shards).map(start).collect(),
            results: ShardResults::default(),
            has_name: false,
            v2_changes: Rc::default(),
            probes: Rc::default(),
            splits_responses,
            scrubs,
            defragmentations,
            restarter: Rc::clone(restarter),
            notifier: WatcherNotifier::default(),
            contention,
        }
    }

    /// Lets slow clients read, and runs the reaper. With `is_busy` new clients arrive.
    pub(super) fn tick_memory(&mut self, is_busy: bool) -> Result<(), String> {
        let Some(Contention { memory, crowd, rng }) = &mut self.contention else { return Ok(()) };
        let shard = &self.shards[rng.usize(..self.shards.len())].shard;
        memory.tick(shard.host().now(), is_busy)?;
        crowd.tick(
            shard.published().view.revision().0,
            is_busy,
            memory,
            (&mut self.results.probes, &mut self.results.watches),
        )?;
        if !is_busy || shard.published().leader.is_none() || shard.is_draining() {
            return Ok(());
        }
        crowd.arrive(shard, memory);
        if self.settings.has_v2_clients && !self.settings.space.is_bounded() {
            match (rng.u32(0..60), rng.fork()) {
                (0, _) => self.request_v2(v2::long_write()),
                (1..6, rng) => self.probe(rng),
                _ => {}
            }
        }
        Ok(())
    }

    /// Describes the memory, if calls still hold some or wait for it.
    pub(super) fn busy_memory(&self) -> Option<String> {
        let Contention { memory, crowd, .. } = self.contention.as_ref()?;
        (!memory.is_idle() || !crowd.is_empty()).then(|| memory.describe())
    }

    /// The shard for the requests of the member itself, and of operators.
    pub(super) fn first(&self) -> &HostedShard {
        &self.shards[0].shard
    }

    /// Sets the monotonic clock, and the wall clock in nanoseconds of Unix time.
    pub(super) fn set_clocks(&self, now: Instant, unix: i64) {
        for LinkedShard { shard, .. } in &self.shards {
            shard.host().executor.set_clock(now);
            shard.host().unix.set(unix);
        }
    }

    /// A user's call arrives at some shard.
    pub(super) fn call(&mut self, id: CallId, user: &'static str, call: ClientCall) {
        let mut admitted = user;
        match &call {
            ClientCall::Read(_) if self.settings.canary == Some(Canary::ReadWithoutPermission) => {
                admitted = ROOT;
            }
            ClientCall::Write(command) => self.count_alarm(command),
            ClientCall::Read(_) | ClientCall::KeepAlive(_) => {}
        }
        let nth = id as usize % self.shards.len();
        let linked = &mut self.shards[nth];
        let (method, message) = call.encode();
        let client = self.contention.as_mut().map(|it| it.memory.open_ordinary());
        let client = client.unwrap_or_default().begin(&linked.shard, admitted, method, message);
        client.close_sending();
        if self.settings.scale.is_varied {
            client.lag_at_times(linked.shard.host().now(), self.settings.seed ^ id.rotate_left(32));
        }
        linked.calls.push((Requester::Client { id, user, call: Box::new(call) }, client));
        self.run();
    }

    /// A user opens a watch stream at some shard, with its first request.
    pub(super) fn watch(&self, user: &str, request: Bytes, rng: &mut Rng) -> ClientEnd {
        let linked = &self.shards[rng.usize(..self.shards.len())];
        ClientEnd::call(&linked.shard, user, Method::Watch, request)
    }

    /// The oldest revision that the watchers of a shard need. `None` without watchers.
    pub(super) fn watched_from(&self) -> Option<Revision> {
        let all = self.shards.iter().map(|linked| linked.shard.host().watching());
        let watched = all.filter(|watching| watching.has_watchers.load(SeqCst));
        watched.map(|watching| Revision(watching.next.load(SeqCst))).min()
    }

    /// Counts the alarm that a command is about to raise, for the report.
    fn count_alarm(&mut self, command: &Command) {
        let shard = self.first();
        if quota::is_exceeded(shard, quota::cost(command))
            && !shard.refuses_growth()
            && quota::alarm_to_raise(&shard.published().view, self.member).is_some()
        {
            self.results.alarms += 1;
        }
    }

    /// An operator's call arrives.
    pub(super) fn operate(&mut self, call: OperatorCall) {
        let client = ClientEnd::call(self.first(), ROOT, call.method, call.message);
        self.shards[0].calls.push((Requester::Operator(call.method), client));
    }

    /// A call arrives at some shard. Its client reads the response from the returned end.
    pub(super) fn begin_call(&mut self, call: OperatorCall, rng: &mut Rng) -> ClientEnd {
        let nth = rng.usize(..self.shards.len());
        let linked = &mut self.shards[nth];
        let client = ClientEnd::call(&linked.shard, ROOT, call.method, call.message);
        linked.calls.push((Requester::Nobody, client.clone()));
        client
    }

    /// A request of v2 arrives, with the certificate of `root`.
    pub(super) fn request_v2(&self, request: http::Request<Bytes>) {
        let shard = Rc::clone(self.first());
        let changes = Rc::clone(&self.v2_changes);
        self.first().spawn(async move {
            let response = serve_as_root(&shard, request).await;
            changes.borrow_mut().extend(AcknowledgedChange::of(&response));
        });
    }

    /// A probe arrives at some shard.
    pub(super) fn probe(&self, mut rng: Rng) {
        let shard = &self.shards[rng.usize(..self.shards.len())].shard;
        let settings = Rc::clone(&self.settings);
        let probe = Probe { shard: Rc::clone(shard), settings, rng, results: Default::default() };
        let probes = Rc::clone(&self.probes);
        shard.spawn(async move {
            let results = probe.run().await;
            probes.borrow_mut().push(results);
        });
    }

    fn propose_for(&mut self, requester: Requester, command: &Command) -> ClientEnd {
        let client = ClientEnd::default();
        let (kind, message) = calls::encode(command);
        let reply = client.reply(self.first());
        match command {
            Command::Put(_) | Command::Txn(_) => self.first().propose_write(kind, &message, reply),
            _ => self.first().propose(kind, &message, reply),
        }
        self.shards[0].calls.push((requester, client.clone()));
        client
    }

    /// Proposes a request of the member itself.
    pub(super) fn propose(&mut self, command: &Command) {
        self.propose_for(Requester::Nobody, command);
    }

    /// The leader proposes the change that a newcomer has asked for. The returned end has the outcome.
    pub(super) fn propose_rejoin(&mut self, command: &Command) -> ClientEnd {
        if let Command::Identify(_) = command {
            return self.propose_for(Requester::Nobody, command);
        }
        let client = ClientEnd::default();
        let batch = BatchBuilder::of_command(command).finish();
        self.first().reconfigure(batch, client.reply(self.first()));
        self.shards[0].calls.push((Requester::Nobody, client.clone()));
        client
    }

    /// A member publishes its name once it can.
    pub(super) fn publish_name(&mut self) {
        let published = self.first().published();
        if !self.has_name && published.leader.is_some() && !published.view.members().is_empty() {
            self.has_name = true;
            self.propose_for(Requester::Name, &publication(self.member.0));
        }
    }

    /// Messages of the shards that reach the member now. Each channel keeps its order, and some are
    /// late.
    pub(super) fn deliver(&mut self, rng: &mut Rng) -> Vec<MemberEvent<MemoryDisk>> {
        self.run();
        let skips_read_index = self.skips_read_index();
        let loosens_cleanups = self.settings.canary == Some(Canary::LateLockCleanup);
        let mut events = Vec::new();
        for (number, linked) in self.shards.iter_mut().enumerate() {
            let mut requests = linked.shard.host().requests.borrow_mut();
            let arrived = arrivals(rng, requests.len());
            for request in requests.drain(..arrived) {
                match request {
                    ShardRequest::ReadIndex { key } if skips_read_index => {
                        let outcome = Ok(());
                        linked.responses.push_back(ShardResponse::Readable { key, outcome });
                    }
                    ShardRequest::Propose { key, since, batch } if loosens_cleanups => {
                        let batch = lockers::with_loose_cleanups(batch);
                        let request = ShardRequest::Propose { key, since, batch };
                        events.push(MemberEvent::Request { shard: number, request });
                    }
                    request => events.push(MemberEvent::Request { shard: number, request }),
                }
            }
        }
        events
    }

    /// Whether a planted bug confirms read indexes in the channel, without the member.
    fn skips_read_index(&self) -> bool {
        match self.settings.canary {
            Some(Canary::StaleRead) => true,
            Some(Canary::ReadAtDeposedLeader) => {
                let published = self.first().published();
                published.leader == Some(self.member) && published.view.term() == published.term
            }
            _ => false,
        }
    }

    /// The member has sent responses. Some reach their shards now.
    pub(super) fn receive(&mut self, responses: Vec<(usize, ShardResponse)>, rng: &mut Rng) {
        self.first().state().migration.update_progress(&self.first().published().view);
        for (shard, response) in responses {
            self.shards[shard].responses.push_back(response);
        }
        let published = self.first().published();
        let watching = self.shards.iter().map(|linked| linked.shard.host().watching());
        self.notifier
            .notify(&published.view, watching, |number| self.shards[number].shard.wake_watchers());
        for LinkedShard { shard, responses, .. } in &mut self.shards {
            let arrived = arrivals(rng, responses.len());
            responses.drain(..arrived).for_each(|response| shard.receive(response));
        }
        self.run();
    }

    /// Whether messages are on their way.
    pub(super) fn is_busy(&self) -> bool {
        self.shards.iter().any(|linked| {
            !linked.shard.host().requests.borrow().is_empty() || !linked.responses.is_empty()
        })
    }

    /// Runs the shards' tasks, and takes the responses to the calls that have ended.
    pub(super) fn run(&mut self) {
        let mut ended = Vec::new();
        for LinkedShard { shard, calls, .. } in &mut self.shards {
            shard.run();
            ended.extend(calls.extract_if(.., |(_, client)| client.status().is_some()));
        }
        for (requester, client) in ended {
            self.end_call(requester, &client);
        }
        self.results.v2.append(&mut self.v2_changes.borrow_mut());
        for ProbeResults { responses, reads } in self.probes.take() {
            self.results.probes.extend(responses);
            self.results.reads.extend(reads);
        }
    }

    fn end_call(&mut self, requester: Requester, client: &ClientEnd) {
        let Some(CallStatus::Sent(status, index)) = client.status() else {
            return assert!(client.is_cancelled(), "a call was dropped without a response");
        };
        let (id, user, call) = match requester {
            Requester::Client { id, user, call } => (id, user, call),
            Requester::Name if status == Status::OK => {
                return self.restarter.set_stage(StartStage::Serving);
            }
            Requester::Name => return self.has_name = false,
            Requester::Operator(Method::HashKv) => {
                let response = client.receive().map(|(message, _)| HashKvResponse::decode(message));
                let response = response.transpose().expect("a response can be decoded");
                return self.results.hashes.extend(response);
            }
            Requester::Operator(_) | Requester::Nobody => return,
        };
        let status = if client.is_aborted() { CANCELLED } else { status };
        let response = client.receive();
        // A response in parts may end after later entries.
        let index = response.as_ref().map_or(index, |(_, begun)| *begun);
        match &*call {
            ClientCall::Read(request) => self.judge_read(user, request, &status, index),
            ClientCall::Write(Command::Txn(txn)) if status == Status::OK && !has_writes(txn) => {
                self.results.reads.extend(Judged::of_txn(user, index, txn));
            }
            ClientCall::Write(command)
                if self.settings.canary == Some(Canary::CarryOutRefused)
                    && status == Unavailable::NoSpace.into() =>
            {
                self.propose(command);
            }
            ClientCall::Write(_) | ClientCall::KeepAlive(_) => {}
        }
        let message = response.map(|(message, _)| message);
        self.results.replies.push((id, call.reply(&status, message)));
    }

    /// Reports a read whose permission was checked. A response begins in the run that checks it, so
    /// `index` is that of its view.
    fn judge_read(&mut self, user: &'static str, it: &RangeRequest, status: &Status, index: Index) {
        let of_permitted =
            [Status::OK, Rejected::Compacted.into(), Rejected::FutureRevision.into()];
        let is_answered = of_permitted.contains(status);
        if is_answered || *status == Rejected::PermissionDenied.into() {
            let key = it.key.clone();
            let range_end = it.range_end.clone();
            self.results.reads.push(Judged { user, index, key, range_end, is_answered });
        }
    }

    /// The member stops: each shard ends its streams, and reports once its calls have ended, or
    /// with `is_late` in any case.
    pub(super) fn drain(&mut self, is_late: bool) {
        for linked in self.shards.iter_mut().filter(|linked| !linked.has_drained) {
            if !linked.shard.is_draining() {
                linked.shard.drain();
            }
            if linked.calls.is_empty() || is_late {
                linked.has_drained = true;
                linked.shard.host().post(ShardRequest::Drained);
            }
        }
    }
}

/// How many of the messages in a channel have arrived.
fn arrivals(rng: &mut Rng, messages: usize) -> usize {
    match rng.u32(0..4) {
        0 => rng.usize(0..=messages),
        _ => messages,
    }
}

/// The name and URLs that a member publishes.
fn publication(id: u64) -> Command {
    let client_urls = vec![format!("http://m{id}:2379")];
    let name = format!("m{id}");
    Command::MemberPublish(Record { id, name, client_urls, ..Record::default() })
}
