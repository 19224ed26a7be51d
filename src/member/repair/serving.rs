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

/// Accepted snapshot requests of members under repair, until the snapshots are sent. At most one for each member.
#[derive(Default)]
pub(crate) struct Orders(BTreeMap<MemberId, Offer>);

impl Orders {
    /// Serves `to`, a member under repair, with a history record, a log entry, or the offer of a snapshot. Other threads read
    /// the first two.
    pub(crate) fn serve<W: World>(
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
        let offered = match wanted {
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
            WantedPiece::Snapshot { floor, of_leader } => {
                let is_wanted = driver.node().leads() || !of_leader;
                Some(view.applied()).filter(|applied| is_wanted && *applied >= floor)
            }
            WantedPiece::FreshSnapshot => driver.append_empty_entry(),
        };
        let offer = offered.map(|index| Offer { index, term: driver.node().term() });
        self.0.extend(offer.map(|offer| (to, offer)));
        world.respond_to_peer(ticket, PeerResponse::Repair(offer.map(Offer::encode)));
    }

    /// Sends the snapshots that members under repair have requested, each once the raft index offered for it is published here.
    pub(crate) fn send<W: World>(&mut self, world: &W, driver: &mut MemberDriver<W::Disk>) {
        let applied = driver.published().applied();
        let term = driver.node().term();
        let is_over = |_: &MemberId, it: &mut Offer| it.index <= applied || it.term != term;
        for (to, offer) in self.0.extract_if(.., is_over) {
            if offer.index <= applied {
                let (message, view) = driver.announce_repair(to);
                world.send_snapshot(message, view);
            }
        }
    }
}

/// [`entry_before`], with the two entries that it may need from the log's files.
fn read_entry_before<D: Disk>(
    log: &Log<D>,
    index: Index,
    term: Term,
) -> impl Future<Output = Option<Bytes>> + use<D> {
    let before = log.read_entry(index.0.saturating_sub(1));
    let same = log.read_entry(index.0);
    async move {
        let before = before.await.map(Bytes::from);
        let same = same.await.map(Bytes::from);
        entry_before(|at| if at == index.0 { same.clone() } else { before.clone() }, index, term)
    }
}
