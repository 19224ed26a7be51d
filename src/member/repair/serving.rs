//! A running member's responses to one under repair.

use bytes::Bytes;
use urd_base::ids::MemberId;

use super::pieces::{Offer, Wanted, entry_before};
use crate::Member;
use crate::world::World;

/// Snapshots that were offered and are not sent yet: one for each member at most.
pub(crate) type Orders = std::collections::BTreeMap<MemberId, Offer>;

impl<W: World> Member<W> {
    pub(crate) fn serve_repair(&mut self, to: MemberId, wanted: Wanted) -> Option<Bytes> {
        let (view, term) = (self.driver.published(), self.driver.term());
        view.members().get(to)?;
        let index = match wanted {
            Wanted::Change(id) => return view.snapshot().record(id).map(Bytes::copy_from_slice),
            Wanted::EntryBefore { index, term } => {
                return entry_before(|at| self.driver.read_entry(at), index, term);
            }
            Wanted::Snapshot { floor, of_leader } => {
                let is_wanted = self.driver.leads() || !of_leader;
                Some(view.applied()).filter(|applied| is_wanted && *applied >= floor)?
            }
            Wanted::FreshSnapshot => self.driver.append_empty_entry()?,
        };
        let offer = Offer { index, term };
        self.snapshots.orders.insert(to, offer);
        Some(offer.encode())
    }

    /// Sends the offered snapshots whose entries are published.
    pub(crate) fn send_offered_snapshots(&mut self) {
        let (applied, term) = (self.driver.published().applied(), self.driver.term());
        let is_over = |_: &MemberId, it: &mut Offer| it.index <= applied || it.term != term;
        for (to, offer) in self.snapshots.orders.extract_if(.., is_over) {
            if offer.index <= applied {
                let (message, view) = self.driver.announce_repair(to);
                self.world.send_snapshot(message, view);
            }
        }
    }
}
