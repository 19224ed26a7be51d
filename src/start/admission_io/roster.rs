//! The [`DirectoryIdentity`] of a running member. It provides the handshake identity for the
//! transport, and stores each new peer's directory id before that peer's first message.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use urd_api::shard::Publication;
use urd_base::history::{DirectoryId, LogId};
use urd_base::ids::MemberId;
use urd_member::admission::{
    AddressHash, DirectoryIdentity, HandshakeIdentity, TermNonces, Whereabouts,
};
use urd_member::supersession::Supersession;
use urd_monitoring::metrics::Metrics;
use urd_peer::{DirectoryRecorded, DirectoryRecords, PeerTransport};
use urd_runtime as runtime;
use urd_store::history::Recorded;
use urd_store::members::Member;

use super::disk_file;
use crate::data_dir::DataDirError;
use crate::member_list::{peer_address, peer_urls};

const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The parts of a member with an open store that its [`Roster`] uses.
pub struct OpenMember {
    /// Provides the term nonces for the handshake identity.
    pub publication: Arc<Publication>,
    /// Lists the peers that the member refuses.
    pub metrics: Arc<Metrics>,
    /// From `--initial-advertise-peer-urls`.
    pub advertised: AddressHash,
}

pub struct Roster {
    this: Weak<Self>,
    own_id: MemberId,
    state_dir: PathBuf,
    record: RefCell<DirectoryIdentity>,
    /// The record as the files have it.
    durable_record: RefCell<DirectoryIdentity>,
    /// Held while the files are written.
    write_lock: Mutex<()>,
    is_persisting: Cell<bool>,
    verified_address: Cell<Option<AddressHash>>,
    /// `None` during a repair, when no store is open.
    open_member: Option<OpenMember>,
}

impl Roster {
    /// `record` must already be durable in `state_dir`.
    pub fn new(
        own_id: MemberId,
        state_dir: PathBuf,
        record: DirectoryIdentity,
        open_member: Option<OpenMember>,
    ) -> Rc<Self> {
        Rc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            own_id,
            state_dir,
            record: RefCell::new(record.clone()),
            durable_record: RefCell::new(record),
            write_lock: Mutex::new(()),
            is_persisting: Cell::new(false),
            verified_address: Cell::new(None),
            open_member,
        })
    }

    pub fn directory_identity(&self) -> DirectoryIdentity {
        self.record.borrow().clone()
    }

    pub fn disk_of(&self, member: MemberId) -> Option<DirectoryId> {
        let record = self.record.borrow();
        if member == self.own_id {
            Some(record.directory_id)
        } else {
            record.directory_ids.get(&member).copied()
        }
    }

    /// Copies the log id and the directory ids from the store, and saves them for handshakes made
    /// while the store is closed. Nothing waits for that write, because the log has them too.
    pub fn adopt_ids(self: &Rc<Self>, recorded: &Recorded) {
        self.record.borrow_mut().update_from_store(recorded);
        Rc::clone(self).persist_in_background();
    }

    pub fn known_log_id(&self) -> Option<LogId> {
        let record = self.record.borrow();
        record.log.or(record.encounters.log_of_peer)
    }

    pub fn knows_of_revert(&self) -> bool {
        self.record.borrow().encounters.knows_of_revert
    }

    pub fn supersession(&self) -> Option<Supersession> {
        self.record.borrow().encounters.superseded
    }

    /// A task that dials this member's listed address until it reaches this very process, and again
    /// after `member update`. The handshake identity reports the result to peers that cannot dial
    /// this member themselves.
    pub async fn verify_address(self: Rc<Self>, transport: Weak<PeerTransport>) {
        let Some(member) = &self.open_member else { return };
        let mut reached_address = None;
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            runtime::sleep(pause).await;
            let Some(transport) = transport.upgrade() else { return };
            let members = Arc::clone(member.publication.load().view.members());
            let Some(listed) = members.get(self.own_id) else { continue };
            let address = Some(AddressHash::of(&listed.peer_urls));
            let has_had_peers = members.len() + members.removed().len() > 1;
            if !has_had_peers || reached_address == address {
                continue;
            }
            let addresses: Vec<_> = peer_urls(listed).iter().map(peer_address).collect();
            let is_own = transport.is_own_address(&addresses).await == Some(true);
            reached_address = if is_own { address } else { None };
            self.verified_address.set(if has_host_name(listed) { None } else { reached_address });
            pause = if is_own { RETRY_PAUSE_MIN } else { RETRY_PAUSE_MAX.min(2 * pause) };
            transport.show_identity();
        }
    }

    /// Rewrites each copy of the record that is missing or damaged, before the other one is lost.
    pub async fn restore_files(&self) -> Result<(), DataDirError> {
        let _writing = self.write_lock.lock().await;
        let (state_dir, record) = (self.state_dir.clone(), self.durable_record.borrow().clone());
        runtime::spawn_blocking(move || disk_file::restore(&state_dir, &record)).await
    }

    /// Starts a task that writes the record until the files have its newest state, unless that task
    /// runs already.
    fn persist_in_background(self: Rc<Self>) {
        if self.is_persisting.replace(true) {
            return;
        }
        runtime::spawn_local(async move {
            let mut pause = RETRY_PAUSE_MIN;
            while *self.record.borrow() != *self.durable_record.borrow() {
                if let Err(error) = self.persist_record().await {
                    tracing::warn!("{error}");
                    runtime::sleep(pause).await;
                    pause = RETRY_PAUSE_MAX.min(2 * pause);
                }
            }
            self.is_persisting.set(false);
        })
        .detach();
    }

    /// Makes the record durable if it has changed.
    async fn persist_record(&self) -> Result<(), String> {
        let _writing = self.write_lock.lock().await;
        let record = self.directory_identity();
        if record == *self.durable_record.borrow() {
            return Ok(());
        }
        let state_dir = self.state_dir.clone();
        let write = move || disk_file::write(&state_dir, &record).map(|()| record);
        // An executor has one thread for blocking work, so writes keep their order even if this
        // future is dropped.
        let written = runtime::spawn_blocking(write).await.map_err(|error| error.to_string())?;
        self.durable_record.replace(written);
        Ok(())
    }
}

fn has_host_name(member: &Member) -> bool {
    peer_urls(member).iter().any(|url| peer_address(url).has_host_name())
}

impl DirectoryRecords for Roster {
    /// Has no term nonces during a repair, because no store is open.
    fn handshake_identity(&self) -> HandshakeIdentity {
        let record = self.record.borrow();
        let Some(member) = &self.open_member else {
            return record.handshake_identity(self.own_id, TermNonces::default());
        };
        let published = member.publication.load();
        let whereabouts = Whereabouts {
            advertised: Some(member.advertised),
            verified: self.verified_address.get(),
            has_host_name: published.view.members().get(self.own_id).is_some_and(has_host_name),
        };
        record.running_identity(self.own_id, &published, whereabouts)
    }

    /// A verdict takes effect in the member's next pass, without waiting for the disk.
    fn meet(
        &self,
        peer: MemberId,
        handshake_identity: &HandshakeIdentity,
        is_at_recorded_address: bool,
    ) {
        let own_identity = self.handshake_identity();
        self.record.borrow_mut().encounters.meet(
            &own_identity,
            peer,
            handshake_identity,
            is_at_recorded_address,
        );
        let is_durable = self.record.borrow().encounters == self.durable_record.borrow().encounters;
        if !is_durable && let Some(roster) = self.this.upgrade() {
            roster.persist_in_background();
        }
    }

    fn record_peer_disk(
        self: Rc<Self>,
        peer: MemberId,
        handshake_identity: &HandshakeIdentity,
    ) -> DirectoryRecorded {
        if let Some(member) = &self.open_member {
            member.metrics.conflicts.end(peer);
        }
        self.record.borrow_mut().record_peer_disk(peer, handshake_identity);
        let is_durable =
            self.durable_record.borrow().directory_ids.get(&peer).copied() == self.disk_of(peer);
        Box::pin(async move { if is_durable { Ok(()) } else { self.persist_record().await } })
    }

    fn conflict(&self, peer: MemberId, explanation: &str) {
        if let Some(member) = &self.open_member {
            member.metrics.conflicts.report(peer, explanation);
        }
    }
}
