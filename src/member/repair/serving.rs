//! A running member's responses to a member under repair.

use std::collections::BTreeMap;

use bytes::Bytes;
use urd_base::ids::{Index, MemberId, Term};
use urd_wal::Log;
use urd_wal::disk::Disk;

use super::pieces::{Offer, WantedPiece, entry_before};
use crate::peer_request::PeerResponse;
use crate::waiters::{MemberDriver, Ticket};
use crate::world::{MemberEvent, Prefetched, World};

/// Accepted snapshot requests of members under repair, until the snapshots are sent. At most one
/// for each member.
#[derive(Default)]
pub(crate) struct SnapshotOffers {
    by_member: BTreeMap<MemberId, Offer>,
}

impl SnapshotOffers {
    /// Records and log entries are read in the background. A snapshot is only offered here, and
    /// sent by `send_due_snapshots`.
    pub(crate) fn serve_request<W: World>(
        &mut self,
        world: &W,
        driver: &mut MemberDriver<W::Disk>,
        ticket: Ticket,
        to: MemberId,
        wanted: WantedPiece,
    ) {
        let view = driver.published().clone();
        if view.members().get(to).is_none() {
            return world.respond_to_peer(ticket, PeerResponse::Repair(None));
        }
        let offered_index = match wanted {
            WantedPiece::Change(id) => {
                return world.prefetch(move || {
                    let piece = view.snapshot().record(id).map(Bytes::copy_from_slice);
                    Prefetched::Piece { ticket, piece }
                });
            }
            WantedPiece::EntryBefore { index, term } => {
                let found = read_entry_before(driver.writer().log(), index, term);
                return world.spawn(async move {
                    MemberEvent::Prefetched(Prefetched::Piece { ticket, piece: found.await })
                });
            }
            WantedPiece::Snapshot { min_index, only_from_leader } => {
                let may_offer = driver.node().leads() || !only_from_leader;
                Some(view.applied()).filter(|applied| may_offer && *applied >= min_index)
            }
            WantedPiece::FreshSnapshot => driver.append_empty_entry(),
        };
        let offer = offered_index.map(|index| Offer { index, term: driver.node().term() });
        self.by_member.extend(offer.map(|offer| (to, offer)));
        world.respond_to_peer(ticket, PeerResponse::Repair(offer.map(Offer::encode)));
    }

    /// Sends each offered snapshot once its index is applied. After a term change an unapplied
    /// offer is dropped, since its entry may be lost. An applied one is still sent: a receiver that
    /// depends on the term checks it.
    pub(crate) fn send_due_snapshots<W: World>(
        &mut self,
        world: &W,
        driver: &mut MemberDriver<W::Disk>,
    ) {
        let applied = driver.published().applied();
        let term = driver.node().term();
        let is_due_or_outdated =
            |_: &MemberId, it: &mut Offer| it.index <= applied || it.term != term;
        for (to, offer) in self.by_member.extract_if(.., is_due_or_outdated) {
            if offer.index <= applied {
                let (message, view) = driver.snapshot_for_repair(to);
                world.send_snapshot(message, view);
            }
        }
    }
}

/// Runs [`entry_before`] on the log.
fn read_entry_before<D: Disk>(
    log: &Log<D>,
    index: Index,
    term: Term,
) -> impl Future<Output = Option<Bytes>> + use<D> {
    let previous_entry = log.read_entry(index.0.saturating_sub(1));
    let entry_at_index = log.read_entry(index.0);
    async move {
        let previous_entry = previous_entry.await.map(Bytes::from);
        let entry_at_index = entry_at_index.await.map(Bytes::from);
        entry_before(
            |at| if at == index.0 { entry_at_index.clone() } else { previous_entry.clone() },
            index,
            term,
        )
    }
}
