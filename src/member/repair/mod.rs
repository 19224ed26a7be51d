//! Repairs a member's files before it starts raft.
//!
//! A member under repair neither votes nor acknowledges anything, so for raft it is down. It starts
//! when its files are at least as good as those that it had, and replaces nothing before it has the
//! replacement. What it needs depends on the damage:
//!
//! - **A few records of the history:** copies of them, which it patches in. Failing that, as below.
//! - **The store:** a snapshot that its log continues. Failing that, it rebuilds the store with
//!   single records from other members.
//! - **The log, but not its last writes:** the missing entries, which it fetches backwards. Failing
//!   that, it needs a snapshot, and a *fresh* one if the end was never committed.
//! - **The end of the log, or an unknown part:** a *fresh* snapshot.
//!
//! Members under repair give each other records and entries, so a cluster survives different damage
//! on all members.
//!
//! # A fresh snapshot
//!
//! The member may have lost votes and acknowledged entries. It asks the leader, which appends an
//! entry, and sends a snapshot once it has committed that entry in the same term. The entry is
//! younger than the loss, so a majority without this member has it.
//!
//! - The snapshot has every committed entry that the member has acknowledged.
//! - A candidate that has the member's lost vote lacks the entry. It can win only where it has won
//!   before that entry, since its majority would need a member that has it. So the vote cannot
//!   count twice.
//!
//! Without such a majority there is no fresh snapshot, and the repair waits.

mod files;
mod findings;
mod log;
pub mod marker;
mod pieces;
mod restarts;
mod serving;

use std::rc::Rc;

use bytes::Bytes;
use urd_base::coverage::RarePath;
use urd_engine::{Checked, Damage, EngineError, HistoryPatch, Replacements};
use urd_wal::disk::Disk;

use self::files::disk_setback;
pub use self::files::{RepairFiles, Setback};
use self::findings::{LogState, RepairFindings};
use self::marker::Marker;
pub use self::pieces::{Offer, SalvagedPieces, WantedPiece};
pub use self::restarts::{DamagedMember, RepairCause, RestartFacts, StartStage};
pub(super) use self::serving::SnapshotOffers;
use urd_base::ids::{Index, MemberId};
use urd_store::Store;

use super::snapshots::ArrivedSnapshot;

/// What a repair needs from the server.
pub trait RepairServices {
    type Disk: Disk;

    fn peers(&self) -> Vec<MemberId>;
    /// Whether the repair should still wait for the other members to elect a leader. A leader's
    /// snapshot is preferred: a follower's may be outdated on arrival, since the entries after it
    /// are not retained during the transfer.
    fn expects_leader(&self) -> bool;
    /// Asks `peer` for `wanted`. `None` if the peer does not have it, or does not respond.
    fn request(&self, peer: MemberId, wanted: WantedPiece) -> impl Future<Output = Option<Bytes>>;
    /// Receives the snapshot that `peer` has offered. An error says why none has arrived.
    fn receive(
        &self,
        peer: MemberId,
    ) -> impl Future<Output = Result<ArrivedSnapshot<Self::Disk>, String>>;
    /// Durably removes the stored position of the log's end, so that a rewritten log is not taken
    /// for a truncated one.
    fn forget_log_end(&self) -> Result<(), String>;
}

/// A repair of a member's files: the damage that was found, and the data that other members have
/// sent so far.
pub struct Repair<D> {
    files: RepairFiles<D>,
    findings: RepairFindings,
    intact_pieces: Rc<SalvagedPieces>,
    patch: Option<HistoryPatch>,
    /// The damaged records that a rebuild of the store needs from peers, or why it cannot be
    /// rebuilt. `None` until examined.
    missing_records: Option<Checked<Vec<urd_engine::ChangeId>>>,
    records_from_peers: Replacements,
}

impl<D: Disk> Repair<D> {
    /// Begins a repair: reads all files to find the damage.
    pub async fn begin(files: RepairFiles<D>) -> Result<Self, Setback> {
        let (findings, intact_pieces) = findings::examine(&files).await?;
        let patch = match (&findings.store, &findings.log) {
            (Err(_), LogState::Sound { .. }) => HistoryPatch::plan(&files.store).await,
            _ => None,
        };
        Ok(Self {
            patch,
            files,
            findings,
            intact_pieces: Rc::new(intact_pieces),
            missing_records: None,
            records_from_peers: Replacements::new(),
        })
    }

    /// Describes the damage in the member's files that is not repaired yet. `None` if there is
    /// none.
    pub fn damage(&self) -> Option<String> {
        self.findings.describe_damage()
    }

    /// The intact data that this member can send to other members during its repair.
    pub fn pieces(&self) -> Rc<SalvagedPieces> {
        Rc::clone(&self.intact_pieces)
    }

    /// Tries once to replace the damaged parts of log and store with data of other members. After
    /// `Ok` the member can start.
    pub async fn attempt(
        &mut self,
        services: &impl RepairServices<Disk = D>,
    ) -> Result<(), Setback> {
        self.patch_store(services).await?;
        self.prepend_missing_entries(services).await;
        // While the peers may still elect a leader, only a leader's snapshot is accepted. Later any
        // peer's is, and if none sends one (false), the store is rebuilt from its own files.
        let expects_leader = services.expects_leader();
        if self.needs_snapshot()
            && !self.fetch_snapshot(services, expects_leader).await?
            && !expects_leader
        {
            self.rebuild_store(services).await?;
            self.prepend_missing_entries(services).await;
        }
        let store_end = match self.findings.store {
            Ok(store_end) if !self.needs_snapshot() => store_end,
            _ => return Err(Setback::Lacks(self.findings.describe_missing_data())),
        };
        if let Some(tail) = self.findings.log.tail_to_rewrite(store_end) {
            self.rewrite_log(services, &tail).await?;
        }
        Ok(Marker::clear(&self.files.store).await?)
    }

    /// Does nothing unless the peers have all damaged records, which they may have compacted.
    async fn patch_store(&mut self, services: &impl RepairServices) -> Result<(), Setback> {
        let Some(patch) = &mut self.patch else { return Ok(()) };
        for peer in services.peers() {
            for id in patch.missing() {
                let record = services.request(peer, WantedPiece::Change(id)).await;
                // A silent peer must not cost a timeout for each record.
                if !record.is_some_and(|record| patch.offer(id, &record)) {
                    break;
                }
            }
        }
        if !patch.missing().is_empty() {
            return Ok(());
        }
        match patch.stage(&self.files.store, self.files.engine_sizes).await {
            Ok(staged) => {
                RarePath::RepairByPatch.mark_test_coverage();
                tracing::info!("rewrote only the damaged history files");
                self.replace_store(staged).await
            }
            // Any other repair needs more space, so the next attempt repeats this one.
            Err(full @ EngineError::Full { .. }) => Err(full.into()),
            Err(failure) => {
                self.patch = None;
                Err(failure.into())
            }
        }
    }

    /// Replaces the damaged log by one with the entries and the hard state of `tail`. The caller
    /// clears the marker afterwards.
    async fn rewrite_log(
        &self,
        services: &impl RepairServices,
        tail: &log::Tail,
    ) -> Result<(), Setback> {
        // A crash while the log is rewritten leaves it incomplete. This marker file makes the next
        // start fetch a snapshot.
        Marker::Replace.set(&self.files.store).await?;
        urd_wal::salvage::remove(&self.files.log).await.map_err(disk_setback)?;
        services.forget_log_end().map_err(Setback::Disk)?;
        super::raft::entry::write_log(
            self.files.log.clone(),
            self.files.log_options,
            Index(tail.index_before_first),
            &tail.hard_state,
            &tail.payloads(),
        )
        .await
        .map_err(Setback::Disk)
    }

    /// Whether the store is damaged, or the log lacks entries that must follow the store's last
    /// one.
    fn needs_snapshot(&self) -> bool {
        match &self.findings.store {
            Ok(last_applied) => !self.findings.log.continues(*last_applied),
            Err(_damage) => true,
        }
    }

    /// Prepends missing entries to the intact end of a damaged log, until it connects to the store
    /// or an entry cannot be found. Each entry is looked for in this member's own files first, and
    /// then requested from the peers.
    async fn prepend_missing_entries(&mut self, services: &impl RepairServices) {
        let (Ok(store_end), LogState::Partial { tail, .. }) =
            (&self.findings.store, &mut self.findings.log)
        else {
            return;
        };
        while let Some(wanted) = tail.next_missing_entry(*store_end) {
            let found = match self.intact_pieces.get(wanted) {
                Some(found_here) => Some(found_here),
                None => ask_peers_in_turn(services, wanted).await,
            };
            if !found.is_some_and(|payload| tail.prepend(payload)) {
                return;
            }
            RarePath::RepairByEntries.mark_test_coverage();
        }
    }

    /// Asks the other members for a snapshot that repairs the damage, and only the leader while it
    /// `expects_leader`. Returns whether one has replaced the store.
    async fn fetch_snapshot(
        &mut self,
        services: &impl RepairServices<Disk = D>,
        expects_leader: bool,
    ) -> Result<bool, Setback> {
        // Each request goes to all peers, and followers refuse those that are for the leader.
        let mut wanted_kinds = self.findings.log.snapshots_to_request();
        wanted_kinds.retain(|it| {
            !(expects_leader && matches!(it, WantedPiece::Snapshot { only_from_leader: false, .. }))
        });
        for (wanted, peer) in
            wanted_kinds.into_iter().flat_map(|it| std::iter::repeat(it).zip(services.peers()))
        {
            let Some(offer) = services.request(peer, wanted).await.and_then(Offer::decode) else {
                continue;
            };
            let Some(staged) = receive_offered(services, peer, wanted, offer).await else {
                continue;
            };
            self.replace_store(staged).await?;
            RarePath::RepairBySnapshot.mark_test_coverage_if(wanted != WantedPiece::FreshSnapshot);
            if wanted == WantedPiece::FreshSnapshot {
                RarePath::RepairByFreshSnapshot.mark_test_coverage();
                self.findings.log = LogState::RestartAfterSnapshot;
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// Rebuilds a damaged store from its history, if other members can supply the records that are
    /// unreadable here. Also returns `Ok` if that is not possible: `self.findings.store` shows
    /// whether the store is still damaged.
    async fn rebuild_store(&mut self, services: &impl RepairServices) -> Result<(), Setback> {
        // A rebuilt store helps only if the log's end is intact. A `Partial` log lacks only earlier
        // entries, which peers can supply.
        let is_log_end_intact =
            matches!(self.findings.log, LogState::Sound { .. } | LogState::Partial { .. });
        if self.findings.store.is_ok() || !is_log_end_intact {
            return Ok(());
        }
        let Some(salvage) = self.intact_pieces.store.clone() else { return Ok(()) };
        if self.missing_records.is_none() {
            let salvage = salvage.clone();
            let missing_records = self.files.store.compute(move || salvage.missing()).await;
            self.missing_records = Some(missing_records.inspect_err(|it| log_no_rebuild(it)));
        }
        let Some(Ok(missing_records)) = &self.missing_records else { return Ok(()) };
        for id in missing_records {
            if !self.records_from_peers.contains_key(id) {
                let Some(record) = ask_peers_in_turn(services, WantedPiece::Change(*id)).await
                else {
                    self.findings.lost_revision = Some(id.revision);
                    return Ok(());
                };
                RarePath::RepairByRecords.mark_test_coverage();
                self.records_from_peers.insert(*id, record.into());
            }
        }
        self.findings.lost_revision = None;
        RarePath::RepairByRebuild.mark_test_coverage();
        tracing::info!(
            records_of_peers = missing_records.len(),
            "rebuilding the store from its history"
        );
        match salvage
            .rebuild(&self.files.store, self.records_from_peers.clone(), self.files.engine_sizes)
            .await
        {
            Ok(incoming) => self.replace_store(incoming).await,
            Err(EngineError::Damaged(damage)) => {
                log_no_rebuild(&damage);
                // Later attempts only ask for a snapshot.
                self.missing_records = Some(Err(damage));
                Ok(())
            }
            Err(failure) => Err(failure.into()),
        }
    }

    async fn replace_store(&mut self, staged: urd_engine::StagedStore<D>) -> Result<(), Setback> {
        self.patch = None;
        staged.install().await?;
        let store = Store::open(urd_engine::read(&self.files.store).await?);
        self.findings.store = Ok(store.map_err(disk_setback)?.view().stamp());
        Ok(())
    }
}

fn log_no_rebuild(damage: &Damage) {
    tracing::warn!("the store cannot be rebuilt from its history, and needs a snapshot: {damage}");
}

/// Receives the snapshot that `peer` has offered. One for an earlier offer may arrive first, and is
/// skipped unless it fits. If the repair asked again instead, each attempt would get the snapshot
/// of the attempt before it.
async fn receive_offered<S: RepairServices>(
    services: &S,
    peer: MemberId,
    wanted: WantedPiece,
    offer: Offer,
) -> Option<urd_engine::StagedStore<S::Disk>> {
    loop {
        let ArrivedSnapshot { message, incoming } = match services.receive(peer).await {
            Ok(arrived) => arrived,
            Err(reason) => {
                tracing::warn!(%peer, "no snapshot for the repair: {reason}");
                return None;
            }
        };
        let metadata = message.get_snapshot().get_metadata();
        let is_wanted = match wanted {
            WantedPiece::Snapshot { min_index, .. } => metadata.index >= min_index.0,
            // It must have the entry that the leader appended for this request, committed in the
            // same term.
            WantedPiece::FreshSnapshot => {
                message.term == offer.term.0
                    && metadata.term == offer.term.0
                    && metadata.index >= offer.index.0
            }
            WantedPiece::Change(_) | WantedPiece::EntryBefore { .. } => false,
        };
        if is_wanted {
            return Some(incoming);
        }
        incoming.discard().await;
    }
}

async fn ask_peers_in_turn(services: &impl RepairServices, wanted: WantedPiece) -> Option<Bytes> {
    for peer in services.peers() {
        if let Some(response) = services.request(peer, wanted).await {
            return Some(response);
        }
    }
    None
}
