//! A member under repair: the server's own [`Repair`], whose requests and snapshots go over the
//! simulated links.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;

use bytes::Bytes;
use raft::eraftpb::Message;
use urd_base::ids::{Index, MemberId};
use urd_member::peer_request::PeerRequest;
use urd_member::repair::{
    Repair, RepairFiles, RepairServices, SalvagedPieces, Setback, WantedPiece,
};
use urd_member::snapshots::{self, ArrivedSnapshot};
use urd_wal::LogPosition;
use urd_wal::disk::memory::MemoryDisk;

use super::job::wait;
use super::world::{OutgoingSnapshot, PeerCall, SentSnapshot};

/// Polls for which a response or a snapshot is awaited.
const PATIENCE: u32 = 40;

/// The outcomes of snapshots, for their senders.
pub(super) type Verdicts = Rc<RefCell<Vec<(SentSnapshot, bool)>>>;

/// A snapshot on its way. Its sender learns the outcome when it is dropped.
pub(super) struct RepairTransfer {
    message: Message,
    snapshot: OutgoingSnapshot,
    is_taken: bool,
    verdicts: Verdicts,
}

impl RepairTransfer {
    pub(super) fn new(message: Message, snapshot: OutgoingSnapshot, verdicts: &Verdicts) -> Self {
        Self { message, snapshot, is_taken: false, verdicts: Rc::clone(verdicts) }
    }
}

impl Drop for RepairTransfer {
    fn drop(&mut self) {
        self.verdicts.borrow_mut().push((SentSnapshot::by(&self.message), self.is_taken));
    }
}

/// What the repair and the cluster exchange.
pub(super) struct Mailbox {
    pub(super) own: MemberId,
    pub(super) disk: MemoryDisk,
    pub(super) known_end: Rc<Cell<LogPosition>>,
    /// [`Canary::VoteTooEarly`](super::Canary::VoteTooEarly).
    pub(super) takes_any_snapshot: bool,
    pub(super) next_number: Cell<u64>,
    pub(super) state: RefCell<Exchange>,
}

#[derive(Default)]
pub(super) struct Exchange {
    pub(super) peers: Vec<MemberId>,
    pub(super) calls: Vec<PeerCall>,
    pub(super) responses: BTreeMap<u64, Bytes>,
    pub(super) transfer: Option<RepairTransfer>,
    pub(super) pieces: Rc<SalvagedPieces>,
    /// The last poll has waited for the network, and not for the disk.
    pub(super) is_waiting: bool,
    /// Why the last attempt has failed.
    pub(super) setback: Option<String>,
}

pub(super) struct Repairing {
    pub(super) future: Pin<Box<dyn Future<Output = Result<(), String>>>>,
    pub(super) mailbox: Rc<Mailbox>,
}

impl Repairing {
    pub(super) fn new(
        mailbox: Mailbox,
        log_options: urd_wal::LogOptions,
        engine_sizes: urd_engine::EngineSizes,
        first: Index,
    ) -> Self {
        let mailbox = Rc::new(mailbox);
        let around = Rc::clone(&mailbox);
        let store = around.disk.clone();
        let log = around.disk.clone();
        let known_end = around.known_end.get();
        let future = Box::pin(async move {
            let files = RepairFiles { store, log, log_options, engine_sizes, known_end, first };
            let mut repair = Repair::begin(files).await.map_err(|it| it.to_string())?;
            around.state.borrow_mut().pieces = repair.pieces();
            loop {
                match repair.attempt(&*around).await {
                    Ok(()) => return Ok(()),
                    Err(Setback::Disk(reason)) => return Err(reason),
                    Err(Setback::Lacks(reason)) => around.state.borrow_mut().setback = Some(reason),
                }
                around.await_some(8, |_| None::<()>).await;
            }
        });
        Self { future, mailbox }
    }
}

impl Mailbox {
    async fn await_some<T>(
        &self,
        polls: u32,
        take: impl Fn(&mut Exchange) -> Option<T>,
    ) -> Option<T> {
        for _ in 0..polls {
            if let Some(found) = take(&mut self.state.borrow_mut()) {
                return Some(found);
            }
            self.state.borrow_mut().is_waiting = true;
            wait(1).await;
        }
        None
    }
}

impl RepairServices for Mailbox {
    type Disk = MemoryDisk;

    fn peers(&self) -> Vec<MemberId> {
        self.state.borrow().peers.clone()
    }

    /// A snapshot of any member is the harder case.
    fn expects_leader(&self) -> bool {
        false
    }

    async fn request(&self, peer: MemberId, mut wanted: WantedPiece) -> Option<Bytes> {
        if self.takes_any_snapshot && wanted == WantedPiece::FreshSnapshot {
            wanted = WantedPiece::Snapshot { min_index: Index(0), only_from_leader: false };
        }
        let (kind, body) = PeerRequest::Repair(self.own, wanted).encode();
        let number = self.next_number.replace(self.next_number.get().wrapping_add(1));
        self.state.borrow_mut().calls.push(PeerCall { to: peer.0, number, kind, body });
        let response = self.await_some(PATIENCE, |state| state.responses.remove(&number)).await;
        response.filter(|body| !body.is_empty())
    }

    async fn receive(&self, peer: MemberId) -> Result<ArrivedSnapshot<MemoryDisk>, String> {
        let arrived =
            |state: &mut Exchange| state.transfer.take().filter(|it| it.message.from == peer.0);
        let mut transfer = self.await_some(PATIENCE, arrived).await.ok_or("it has not begun")?;
        let mut stream = transfer.snapshot.view.export();
        let disk = self.disk.clone();
        let message = transfer.message.clone();
        let received = snapshots::receive(
            disk,
            message,
            false,
            async |reply| transfer.snapshot.next_chunk(&mut stream, &reply),
            |_, _| {},
        )
        .await?
        .verify()
        .await;
        transfer.is_taken = received.is_ok();
        Ok(received?)
    }

    fn forget_log_end(&self) -> Result<(), String> {
        self.known_end.take();
        Ok(())
    }
}
