//! A running member's responses to a member under repair.

use std::collections::BTreeMap;

use bytes::Bytes;
use urd_base::ids::MemberId;
use urd_wal::disk::Disk;

use super::pieces::{Offer, Wanted, entry_before};
use crate::waiters::MemberDriver;
use crate::world::World;

/// Accepted snapshot requests of members under repair, until the snapshots are sent. At most one for each member.
#[derive(Default)]
pub(crate) struct Orders(BTreeMap<MemberId, Offer>);

impl Orders {
    /// Serves `to`, a member under repair, with a history record, a log entry, or the offer of a snapshot. `None` if unavailable.
    pub(crate) fn serve<D: Disk>(
        &mut self,
        driver: &mut MemberDriver<D>,
        to: MemberId,
        wanted: Wanted,
    ) -> Option<Bytes> {
        let (view, term) = (driver.published(), driver.node().term());
        view.members().get(to)?;
        let index = match wanted {
            Wanted::Change(id) => return view.snapshot().record(id).map(Bytes::copy_from_slice),
            Wanted::EntryBefore { index, term } => {
                return entry_before(|at| driver.writer().read_entry(at), index, term);
            }
            Wanted::Snapshot { floor, of_leader } => {
                let is_wanted = driver.node().leads() || !of_leader;
                Some(view.applied()).filter(|applied| is_wanted && *applied >= floor)?
            }
            Wanted::FreshSnapshot => driver.append_empty_entry()?,
        };
        let offer = Offer { index, term };
        self.0.insert(to, offer);
        Some(offer.encode())
    }

    /// Sends the snapshots that members under repair have requested, each once the raft index offered for it is published here.
    pub(crate) fn send<W: World>(&mut self, world: &W, driver: &mut MemberDriver<W::Disk>) {
        let (applied, term) = (driver.published().applied(), driver.node().term());
        let is_over = |_: &MemberId, it: &mut Offer| it.index <= applied || it.term != term;
        for (to, offer) in self.0.extract_if(.., is_over) {
            if offer.index <= applied {
                let (message, view) = driver.announce_repair(to);
                world.send_snapshot(message, view);
            }
        }
    }
}
