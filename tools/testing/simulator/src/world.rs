//! The member's world in the simulator: what the member wants is kept as [`Effects`] until the
//! cluster acts on them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use raft::eraftpb::{Message, MessageType};
use urd_api::shard::Publication;
use urd_base::history::DirectoryId;
use urd_base::ids::{Index, MemberId, Revision, Term};
use urd_base::version::Version;
use urd_engine::EngineExport;
use urd_member::condition::Condition;
use urd_member::peer_request::{PeerRequest, PeerRequestKind, PeerResponse};
use urd_member::prefetch::Prefetched;
use urd_member::published::Published;
use urd_member::raft::PendingLogWrite;
use urd_member::raft::replay::ApplyObserver;
use urd_member::supersession::Supersession;
use urd_member::{
    CompletedLogWrite, Measurement, MemberEvent, PeerConnection, PeerEvent, RequestId,
    ShardResponse, Ticket, World,
};
use urd_peer::PeerTransport;
use urd_start::member_list;
use urd_store::View;
use urd_store::auth::TokenChange;
use urd_store::lease::LeaseChange;
use urd_store::members::Members;
use urd_wal::disk::memory::MemoryDisk;

use super::job::{SimulatedJob, wait};
use super::restarter::SimulatedRestarter;
use super::settings::{Canary, Settings};
use super::sites::{Site, Sites};
use super::v2;

/// Polls that a prefetch may take.
const PREFETCH_POLLS: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SentSnapshot {
    pub(super) from: u64,
    pub(super) index: Index,
}

impl SentSnapshot {
    /// The snapshot that `message` announces.
    pub(super) fn by(message: &Message) -> Self {
        Self { from: message.from, index: Index(message.get_snapshot().get_metadata().index) }
    }
}

/// The data of a snapshot on its way. The receiver's job reads them in the name of the sender.
#[derive(Clone)]
pub(super) struct OutgoingSnapshot {
    pub(super) view: View,
    pub(super) sender: Rc<SimulatedRestarter>,
}

impl OutgoingSnapshot {
    /// Reads the next chunk. The sender records damage, and goes on.
    pub(super) fn next_chunk(
        &self,
        export: &mut EngineExport,
        reply: &[u8],
    ) -> Result<Option<Bytes>, String> {
        export.take_reply(reply);
        let chunk =
            export.next_chunk().map(|it| it.map(Bytes::from)).map_err(|damage| damage.to_string());
        chunk.inspect_err(|damage| self.sender.record_damage(damage))
    }
}

/// A request to another member.
pub(super) struct PeerCall {
    pub(super) to: u64,
    pub(super) number: u64,
    pub(super) kind: PeerRequestKind,
    pub(super) body: Bytes,
}

/// A response to another member.
pub(super) struct PeerReply {
    pub(super) to: u64,
    pub(super) number: u64,
    pub(super) kind: PeerRequestKind,
    pub(super) body: Bytes,
}

/// Actions of a member that the cluster carries out.
#[derive(Default)]
pub(super) struct Effects {
    pub(super) messages: Vec<Message>,
    pub(super) snapshots: Vec<(Message, OutgoingSnapshot)>,
    pub(super) calls: Vec<PeerCall>,
    pub(super) replies: Vec<PeerReply>,
    pub(super) jobs: Vec<SimulatedJob>,
    /// The outcome of snapshots that were sent to this member.
    pub(super) verdicts: Vec<(SentSnapshot, bool)>,
    pub(super) leases: Vec<LeaseChange>,
    /// In the order in which they were published.
    pub(super) views: Vec<View>,
}

pub(super) struct SimulatedWorld {
    settings: Rc<Settings>,
    sites: Rc<Sites>,
    rng: RefCell<Rng>,
    /// The member's monotonic clock.
    pub(super) now: Cell<Instant>,
    /// When its process began.
    /// When the wall clock was at its first value.
    pub(super) begun: Instant,
    /// Until then, the process admits no clients.
    pub(super) prepared_at: Instant,
    pub(super) effects: RefCell<Effects>,
    /// Whether there is memory pressure, and for how long that stays so.
    memory: Cell<(bool, Instant)>,
    /// The data that all shards read.
    pub(super) publication: Arc<Publication>,
    /// [`Canary::RespondBeforePublish`]: what is published with the next pass.
    late: RefCell<Option<Published>>,
    /// Responses on their way to the shards.
    responses: RefCell<Vec<(usize, ShardResponse)>>,
    /// The revision that watchers need next.
    pub(super) watched_from: Cell<Option<Revision>>,
    pub(super) peers: RefCell<Peers>,
    /// The snapshot that is being received.
    pub(super) receives: Cell<Option<SentSnapshot>>,
    calls: RefCell<Calls>,
    restarter: Rc<SimulatedRestarter>,
}

/// What a member knows of the others from their connections.
#[derive(Default)]
pub(super) struct Peers {
    /// Versions of the members that have sent a message, and when each sent its last.
    versions: BTreeMap<u64, (Version, Instant)>,
    pub(super) directory_ids: BTreeMap<MemberId, DirectoryId>,
    /// When each peer has last responded to a ping. Without pings, as in the disasters, any message
    /// counts.
    pub(super) pongs: BTreeMap<u64, Instant>,
    /// The last report of each peer.
    pub(super) conditions: BTreeMap<u64, Condition>,
    /// The peers that have reset their connections, and have not responded to a ping since.
    pub(super) gone: BTreeSet<u64>,
    /// The members that the server's transport would accept.
    pub(super) connected: Members,
    /// This member's last report.
    pub(super) own: Option<Condition>,
    /// What this member has concluded from its peers' handshake identities.
    pub(super) supersession: Option<Supersession>,
    /// The peers whose handshake identities recently conflicted with this member's.
    pub(super) conflicts: BTreeSet<MemberId>,
    /// This member's id and its real transport, if it has one. That then carries raft's messages,
    /// and knows the connections.
    pub(super) transport: Option<(MemberId, Rc<PeerTransport>)>,
}

/// Requests between members that have no response yet.
#[derive(Default)]
struct Calls {
    next: u64,
    /// Of this member, by number.
    own: BTreeMap<u64, RequestId>,
    /// Of peers, by ticket: the peer, its number, and the kind.
    of_peers: BTreeMap<Ticket, (u64, u64, PeerRequestKind)>,
    next_ticket: Ticket,
}

impl SimulatedWorld {
    pub(super) fn new(
        settings: &Rc<Settings>,
        sites: &Rc<Sites>,
        restarter: Rc<SimulatedRestarter>,
        published: Published,
        seed: u64,
        now: Instant,
    ) -> Self {
        let views = vec![published.view.clone()];
        let peers =
            Peers { connected: Members::clone(published.view.members()), ..Peers::default() };
        Self {
            settings: Rc::clone(settings),
            sites: Rc::clone(sites),
            rng: RefCell::new(Rng::with_seed(seed)),
            now: Cell::new(now),
            begun: now,
            prepared_at: now,
            memory: Cell::new((false, now)),
            effects: RefCell::new(Effects { views, ..Effects::default() }),
            publication: Arc::new(Publication::new(published)),
            late: RefCell::default(),
            responses: RefCell::default(),
            watched_from: Cell::new(None),
            peers: RefCell::new(peers),
            receives: Cell::new(None),
            // Responses to an earlier process's calls must not match.
            calls: RefCell::new(Calls { next: seed, ..Calls::default() }),
            restarter,
        }
    }

    pub(super) fn published(&self) -> Arc<Published> {
        self.publication.load_full()
    }

    pub(super) fn admits_clients(&self) -> bool {
        self.publication.load().serving.may_serve() && self.now.get() >= self.prepared_at
    }

    fn store(&self, published: Published) {
        let (is_under_memory_pressure, _) = self.memory.get();
        self.publication.store(published, is_under_memory_pressure);
    }

    /// The responses that leave for the shards now. With [`Canary::RespondBeforePublish`], those to
    /// writes wait for their view: they would fail the shard's assertion before a checker sees a
    /// stale read.
    pub(super) fn take_responses(&self) -> Vec<(usize, ShardResponse)> {
        if self.settings.canary != Some(Canary::RespondBeforePublish) {
            return self.responses.take();
        }
        let published = self.published().view.applied();
        let is_due = |(_, response): &mut (usize, ShardResponse)| match response {
            ShardResponse::Applied { view, .. } => view.applied() <= published,
            _ => true,
        };
        self.responses.borrow_mut().extract_if(.., is_due).collect()
    }

    pub(super) fn begin_pass(&self) {
        if let Some(late) = self.late.take() {
            self.store(late);
        }
    }

    /// A member that runs this version has sent a message.
    pub(super) fn record_version(&self, peer: u64, version: Version) {
        self.peers.borrow_mut().versions.insert(peer, (version, self.now.get()));
    }

    /// A peer has sent a request.
    pub(super) fn take_call(&self, from: u64, call: &PeerCall) -> Option<MemberEvent<MemoryDisk>> {
        let request = PeerRequest::decode(call.kind, call.body.clone())?;
        let mut calls = self.calls.borrow_mut();
        let ticket = calls.next_ticket;
        calls.next_ticket += 1;
        calls.of_peers.insert(ticket, (from, call.number, call.kind));
        Some(MemberEvent::Peer(PeerEvent::Request { ticket, request }))
    }

    /// A peer has responded to request `number`, or has not in time.
    pub(super) fn take_reply(
        &self,
        number: u64,
        reply: Option<&PeerReply>,
    ) -> Option<MemberEvent<MemoryDisk>> {
        let id = self.calls.borrow_mut().own.remove(&number)?;
        let response = reply.and_then(|it| PeerResponse::decode(it.kind, it.body.clone()));
        Some(MemberEvent::Peer(PeerEvent::Response { id, response }))
    }
}

impl World for SimulatedWorld {
    type Disk = MemoryDisk;

    fn now(&self) -> Instant {
        self.now.get()
    }

    fn unix_nanoseconds(&self) -> i64 {
        v2::unix(self.begun, self.now.get())
    }

    fn spawn(&self, job: impl Future<Output = MemberEvent<MemoryDisk>> + 'static) {
        let is_late = self.sites.acts(Site::LateJob);
        let polls = if is_late { self.sites.below(200) } else { 0 };
        self.effects.borrow_mut().jobs.push(SimulatedJob::new(async move {
            wait(polls).await;
            job.await
        }));
    }

    fn write(&self, write: PendingLogWrite) {
        let begun = self.now.get();
        self.effects.borrow_mut().jobs.push(SimulatedJob::new(async move {
            let result = write.done.await;
            // The cluster knows when it ended.
            MemberEvent::Written(CompletedLogWrite {
                result,
                bytes: write.bytes,
                begun,
                ended: begun,
            })
        }));
    }

    fn is_under_memory_pressure(&self, _: &View) -> bool {
        let now = self.now.get();
        let (is_short, until) = self.memory.get();
        if now < until {
            return is_short;
        }
        let is_short = self.sites.acts(Site::ShortMemory);
        let lasts = self.rng.borrow_mut().u64(1..20 * self.settings.tick);
        self.memory.set((is_short, now + Duration::from_micros(lasts)));
        is_short
    }

    fn prefetch(&self, work: impl FnOnce() -> Prefetched + Send + 'static) {
        let polls = self.rng.borrow_mut().u64(..PREFETCH_POLLS);
        self.effects.borrow_mut().jobs.push(SimulatedJob::new(async move {
            wait(polls).await;
            MemberEvent::Prefetched(work())
        }));
    }

    fn respond(&self, shard: usize, response: ShardResponse) {
        self.responses.borrow_mut().push((shard, response));
    }

    fn publish(&self, published: Published) {
        if self.publication.load().view.applied() != published.view.applied() {
            self.effects.borrow_mut().views.push(published.view.clone());
        }
        match self.settings.canary {
            Some(Canary::RespondBeforePublish) => _ = self.late.replace(Some(published)),
            _ => self.store(published),
        }
    }

    fn update_tokens(&self, _: Vec<TokenChange>) {}

    fn has_watchers_before(&self, revision: Revision) -> bool {
        self.watched_from.get().is_some_and(|next| next < revision)
            || self.sites.acts(Site::LateWatchers)
    }

    fn send(&self, mut messages: Vec<Message>) {
        if let Some((_, transport)) = &self.peers.borrow().transport {
            return transport.send(messages);
        }
        let suspects = !self.peers.borrow().gone.is_empty();
        if suspects && self.settings.canary == Some(Canary::VoteOnSuspicion) {
            for message in &mut messages {
                message.reject &= !matches!(
                    message.get_msg_type(),
                    MessageType::MsgRequestPreVoteResponse | MessageType::MsgRequestVoteResponse
                );
            }
        }
        self.effects.borrow_mut().messages.extend(messages);
    }

    fn send_snapshot(&self, message: Message, view: View) {
        let snapshot = OutgoingSnapshot { view, sender: Rc::clone(&self.restarter) };
        self.effects.borrow_mut().snapshots.push((message, snapshot));
    }

    fn end_snapshot(&self, outcome: Result<(), String>) {
        let verdict = self.receives.take().map(|sent| (sent, outcome.is_ok()));
        self.effects.borrow_mut().verdicts.extend(verdict);
    }

    fn request(&self, to: MemberId, id: RequestId, request: PeerRequest) {
        let mut calls = self.calls.borrow_mut();
        let number = calls.next;
        calls.next = number.wrapping_add(1);
        calls.own.insert(number, id);
        let (kind, body) = request.encode();
        self.effects.borrow_mut().calls.push(PeerCall { to: to.0, number, kind, body });
    }

    fn respond_to_peer(&self, ticket: Ticket, response: PeerResponse) {
        let call = self.calls.borrow_mut().of_peers.remove(&ticket);
        let (to, number, kind) = call.expect("a member responds to each request once");
        let body = response.encode();
        self.effects.borrow_mut().replies.push(PeerReply { to, number, kind, body });
    }

    /// A peer counts as connected for two election timeouts after its last message.
    fn connection(&self, member: MemberId) -> Option<PeerConnection> {
        if let Some((_, transport)) = &self.peers.borrow().transport {
            return transport.connection(member);
        }
        let (version, last_message) = *self.peers.borrow().versions.get(&member.0)?;
        let silence = self.now.get().duration_since(last_message);
        let ticks = 2 * self.settings.election_ticks as u64;
        if silence >= Duration::from_micros(ticks * self.settings.tick) {
            return None;
        }
        let age = Duration::from_secs(10);
        let last_pong = self.peers.borrow().pongs.get(&member.0).copied();
        Some(PeerConnection {
            age,
            understands: version,
            priority: self.settings.priority(member.0),
            silence: last_pong.map_or(silence, |last| self.now.get().duration_since(last)),
            round_trip: Duration::from_micros(
                self.settings.links.delay_min + self.settings.links.delay_max,
            ),
            condition: self.peers.borrow().conditions.get(&member.0).copied(),
        })
    }

    fn is_gone(&self, member: MemberId) -> bool {
        if let Some((_, transport)) = &self.peers.borrow().transport {
            return transport.is_gone(member);
        }
        self.peers.borrow().gone.contains(&member.0)
    }

    fn report_condition(&self, condition: Condition) {
        if let Some((_, transport)) = &self.peers.borrow().transport {
            transport.report_condition(condition);
        }
        self.peers.borrow_mut().own = Some(condition);
    }

    fn is_prepared(&self, _: &View) -> bool {
        self.now.get() >= self.prepared_at || self.settings.canary == Some(Canary::HiddenStartup)
    }

    fn has_conflict_with(&self, member: MemberId) -> bool {
        self.peers.borrow().conflicts.contains(&member)
    }

    fn supersession(&self) -> Option<Supersession> {
        self.peers.borrow().supersession
    }

    fn disk_of(&self, member: MemberId) -> Option<DirectoryId> {
        self.peers.borrow().directory_ids.get(&member).copied()
    }

    fn update_connections(&self, members: &Members, _: bool) {
        if let Some((own, transport)) = &self.peers.borrow().transport {
            transport.set_peers(&member_list::peers(members.iter(), *own));
        }
        self.peers.borrow_mut().connected = members.clone();
    }

    /// Without a transport, the cluster reads it from the driver.
    fn require_version(&self, version: Version) {
        if let Some((_, transport)) = &self.peers.borrow().transport {
            transport.require_version(version);
        }
    }

    fn measure(&self, measurement: Measurement<'_>) {
        if let Measurement::Applied { applied, .. } = measurement {
            self.effects.borrow_mut().leases.extend_from_slice(applied.leases());
        }
    }
}

/// Entries in the order in which a member has applied them.
#[derive(Clone, Default)]
pub(super) struct AppliedEntries(pub(super) Rc<RefCell<Vec<(Index, Bytes)>>>);

impl ApplyObserver for AppliedEntries {
    fn applied(
        &mut self,
        index: Index,
        _: Term,
        _: Option<Revision>,
        _: &[u8],
        batch: Bytes,
        _: bool,
    ) {
        self.0.borrow_mut().push((index, batch));
    }

    fn needed(&self) -> Option<Index> {
        None
    }
}
