//! Connects a member with its transport, as the server's `PeerService`, `Roster` and snapshot tasks
//! do.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::ready;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::poll_once;
use protobuf::Message as _;
use raft::eraftpb::Message;
use tokio::sync::{Mutex, oneshot};
use urd_api::shard::Publication;
use urd_base::ids::MemberId;
use urd_member::admission::{AddressHash, DirectoryIdentity, HandshakeIdentity, Whereabouts};
use urd_member::peer_request::PeerRequestKind;
use urd_member::raft::message::snapshot_message;
use urd_member::{MemberEvent, PeerEvent, snapshots};
use urd_peer::{
    DirectoryRecorded, DirectoryRecords, Handler, PeerRefusal, PeerTransport, RefusalReason,
    ResponseFuture, SnapshotReader,
};
use urd_wal::disk::memory::MemoryDisk;

use super::checks::NetworkBug;
use super::host::MachineHost;
use crate::job::SimulatedJob;
use crate::process::Process;
use crate::world::{Effects, OutgoingSnapshot, PeerCall, PeerReply, Peers, SentSnapshot};

/// The server's request timeout with the default election timeout.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// The server forgets a conflict that no handshake has shown for this long.
const CONFLICT_TIME: Duration = Duration::from_secs(10);
/// How long a disk takes for a write, or for a step of a job.
const DISK_TIME: Duration = Duration::from_millis(1);

/// An input that a task has for the member's next pass.
pub(super) type MemberInput = Box<dyn FnOnce(&mut Process)>;

pub(super) struct MemberService {
    this: Weak<Self>,
    own: MemberId,
    host: MachineHost,
    bug: Option<NetworkBug>,
    publication: Arc<Publication>,
    disk: MemoryDisk,
    pub(super) record: RefCell<DirectoryIdentity>,
    /// All peer URLs have names here, and the server shows no such address as verified.
    whereabouts: Whereabouts,
    /// When each peer's handshake identity last conflicted with ours.
    conflicts: RefCell<BTreeMap<MemberId, Instant>>,
    pub(super) inputs: RefCell<Vec<MemberInput>>,
    /// The peers' requests that wait for the member, by number.
    requests: RefCell<BTreeMap<u64, oneshot::Sender<Bytes>>>,
    next_request: Cell<u64>,
    /// Held while a snapshot is received and installed.
    snapshot_lock: Mutex<()>,
    snapshot_outcome: Cell<Option<oneshot::Sender<bool>>>,
    /// Notable events since the site last took them.
    pub(super) events: RefCell<Vec<&'static str>>,
}

impl MemberService {
    pub(super) fn new(
        own: MemberId,
        host: MachineHost,
        bug: Option<NetworkBug>,
        process: &Process,
        disk: MemoryDisk,
        record: DirectoryIdentity,
    ) -> Rc<Self> {
        let advertised =
            Some(AddressHash::of(&[host.network.interface(host.machine).address.peer_url()]));
        Rc::new_cyclic(|this| Self {
            this: this.clone(),
            own,
            host,
            bug,
            publication: Arc::clone(&process.world().publication),
            disk,
            record: RefCell::new(record),
            whereabouts: Whereabouts { advertised, ..Whereabouts::default() },
            conflicts: RefCell::default(),
            inputs: RefCell::default(),
            requests: RefCell::default(),
            next_request: Cell::new(0),
            snapshot_lock: Mutex::new(()),
            snapshot_outcome: Cell::new(None),
            events: RefCell::default(),
        })
    }

    /// Tells the member's world which disks and conflicts the handshakes have shown.
    pub(super) fn report_handshakes(&self, peers: &mut Peers) {
        let mut conflicts = self.conflicts.borrow_mut();
        conflicts.retain(|_, at| self.host.executor.now() < *at + CONFLICT_TIME);
        peers.conflicts = conflicts.keys().copied().collect();
        peers.directory_ids =
            self.record.borrow().handshake_identity(self.own, Default::default()).directory_ids;
    }

    fn push(&self, input: impl FnOnce(&mut Process) + 'static) {
        self.inputs.borrow_mut().push(Box::new(input));
    }

    fn push_peer(&self, event: PeerEvent) {
        self.push(|process| process.push_peer(event));
    }

    fn spawn<F: Future<Output = ()> + 'static>(&self, task: impl FnOnce(Rc<Self>) -> F) {
        let this = self.this.upgrade().expect("a service that is called has an owner");
        self.host.executor.spawn(Box::pin(task(this)));
    }

    /// Starts the jobs, requests and snapshots of a pass, and passes on its responses.
    pub(super) fn carry_out(&self, effects: Effects, transport: &Rc<PeerTransport>) {
        for job in effects.jobs {
            self.spawn(|this| this.run_job(job));
        }
        for call in effects.calls {
            self.spawn(|this| this.send_request(Rc::clone(transport), call));
        }
        for (message, snapshot) in effects.snapshots {
            self.spawn(|this| this.send_snapshot(Rc::clone(transport), message, snapshot));
        }
        for reply in effects.replies {
            if let Some(waiting) = self.requests.borrow_mut().remove(&reply.number) {
                waiting.send(reply.body).ok();
            }
        }
        for (_, is_installed) in effects.verdicts {
            if let Some(waiting) = self.snapshot_outcome.take() {
                waiting.send(is_installed).ok();
            }
        }
    }

    async fn run_job(self: Rc<Self>, mut job: SimulatedJob) {
        loop {
            self.host.sleep(DISK_TIME).await;
            if let Some(event) = poll_once(&mut job.future).await {
                return self.push(|process| process.done(event));
            }
        }
    }

    async fn send_request(self: Rc<Self>, transport: Rc<PeerTransport>, call: PeerCall) {
        let PeerCall { to, number, kind, body } = call;
        let response = transport.request(MemberId(to), kind as u8, body, REQUEST_TIMEOUT).await;
        let reply = response.ok().map(|body| PeerReply { to, number, kind, body });
        self.push(move |process| process.take_reply(number, reply.as_ref()));
    }

    async fn send_snapshot(
        self: Rc<Self>,
        transport: Rc<PeerTransport>,
        message: Message,
        snapshot: OutgoingSnapshot,
    ) {
        let to = MemberId(message.to);
        let header = message.write_to_bytes().expect("a message can be encoded");
        let mut export = snapshot.view.export().with_offer();
        let next_chunk = async |reply: Bytes| snapshot.next_chunk(&mut export, &reply);
        let is_installed = match transport.send_snapshot(to, header.into(), next_chunk).await {
            Err(urd_peer::SnapshotError::Replaced) => return,
            sent => sent.is_ok(),
        };
        self.events.borrow_mut().push(if is_installed {
            "installed snapshots"
        } else {
            "failed snapshots"
        });
        self.push_peer(PeerEvent::SnapshotSent {
            to,
            index: SentSnapshot::by(&message).index,
            is_installed,
        });
    }

    async fn install(&self, message: Message, reader: &mut SnapshotReader) -> Result<(), String> {
        let _receiving = self.snapshot_lock.lock().await;
        let sent = SentSnapshot::by(&message);
        let next_chunk = async |reply| {
            reader.set_reply(reply);
            let chunk = reader.next().await.map_err(|error| error.to_string());
            self.host.sleep(DISK_TIME).await;
            chunk
        };
        let received =
            snapshots::receive(self.disk.clone(), message, false, next_chunk, |_, _| {}).await?;
        let arrived = reader.keep_alive_during(received.verify()).await?;
        let (sender, outcome) = oneshot::channel();
        self.snapshot_outcome.set(Some(sender));
        self.push(move |process| {
            process.world().receives.set(Some(sent));
            process.done(Some(MemberEvent::SnapshotArrived(Box::new(arrived))));
        });
        if outcome.await == Ok(true) { Ok(()) } else { Err("it is not needed".to_owned()) }
    }
}

impl Handler for MemberService {
    fn message(&self, message: Message) {
        self.push_peer(PeerEvent::Message(message));
    }

    fn unreachable(&self, peer: MemberId) {
        self.push_peer(PeerEvent::Unreachable(peer));
    }

    fn request(&self, from: Option<MemberId>, kind: u8, body: Bytes) -> ResponseFuture {
        let (Some(from), Some(kind)) = (from, PeerRequestKind::from_byte(kind)) else {
            return Box::pin(ready(Err("only the requests of members are simulated".to_owned())));
        };
        self.events.borrow_mut().push("requests between members");
        let number = self.next_request.replace(self.next_request.get() + 1);
        let (sender, response) = oneshot::channel();
        self.requests.borrow_mut().insert(number, sender);
        let call = PeerCall { to: self.own.0, number, kind, body };
        self.push(move |process| process.take_call(from.0, &call));
        Box::pin(async { response.await.map_err(|error| error.to_string()) })
    }

    fn snapshot(&self, from: MemberId, header: Bytes, mut reader: SnapshotReader) {
        let message = snapshot_message(&header, from, self.own)
            .expect("a member announces its snapshot correctly");
        self.spawn(|this| async move {
            let outcome = this.install(message, &mut reader).await;
            reader.finish(outcome).await.ok();
        });
    }

    fn refused(&self, refusal: &PeerRefusal) {
        if refusal.reason == RefusalReason::Removed {
            self.push_peer(PeerEvent::Removed);
        }
    }

    fn was_removed(&self, member: MemberId) -> bool {
        let published = self.publication.load();
        let members = published.view.members();
        members.is_removed(member) && !members.is_learner(self.own)
    }

    fn leader(&self) -> Option<MemberId> {
        // The transport accepts unknown members only while it has no leader.
        if self.bug == Some(NetworkBug::RefuseUnknown) {
            return Some(self.own);
        }
        self.publication.load().leader
    }
}

impl DirectoryRecords for MemberService {
    fn handshake_identity(&self) -> HandshakeIdentity {
        self.record.borrow().running_identity(self.own, &self.publication.load(), self.whereabouts)
    }

    fn meet(
        &self,
        peer: MemberId,
        peer_identity: &HandshakeIdentity,
        is_at_recorded_address: bool,
    ) {
        let own_identity = self.handshake_identity();
        if self.bug != Some(NetworkBug::IgnoreRecovery) || own_identity.log == peer_identity.log {
            self.record.borrow_mut().encounters.meet(
                &own_identity,
                peer,
                peer_identity,
                is_at_recorded_address,
            );
        }
    }

    fn record_peer_disk(
        self: Rc<Self>,
        peer: MemberId,
        peer_identity: &HandshakeIdentity,
    ) -> DirectoryRecorded {
        self.record.borrow_mut().record_peer_disk(peer, peer_identity);
        self.conflicts.borrow_mut().remove(&peer);
        Box::pin(ready(Ok(())))
    }

    fn conflict(&self, peer: MemberId, _: &str) {
        self.conflicts.borrow_mut().insert(peer, self.host.executor.now());
    }
}
