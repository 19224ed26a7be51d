//! Prefetches the pages that v2's requests need; see [`prefetch`](crate::prefetch()).

use std::hint::black_box;
use urd_engine::Checked;

use super::keys;
use super::record::Record;
use super::request::{Action, Expiry, V2Request};
use crate::table_scan::TableScan;
use crate::view::View;

/// Cost of one look-up in a prefetch's byte budget.
const LOOKUP_COST_BYTES: usize = 64;

/// Prefetches the pages that applying `request` would read. Stops after about `budget` bytes of records.
pub(crate) fn prefetch(view: &View, request: &V2Request, budget: usize) -> Checked<()> {
    Prefetch { view, budget, spent: 0 }.request(request)
}

/// Prefetches the pages that the removal of expired v2 nodes would read. Stops after about `budget` bytes of records.
pub(crate) fn prefetch_expiry(view: &View, request: &Expiry, budget: usize) -> Checked<()> {
    Prefetch { view, budget, spent: 0 }.expiry(request)
}

struct Prefetch<'a> {
    view: &'a View,
    budget: usize,
    spent: usize,
}

impl Prefetch<'_> {
    /// Reads the pages that applying a v2 write will need: of its event, its node, the directories above, and its expiration.
    fn request(&mut self, request: &V2Request) -> Checked<()> {
        self.history()?;
        let next = self.view.v2_index() + 1;
        // A POST creates an in-order key, whose name is the next index.
        let path = request.target(next);
        // Prefetch all ancestors: applying reads them, and creates those that are missing.
        for above in path.ancestors() {
            self.look_up(&keys::node(above))?;
        }
        let key = keys::node(path.as_str());
        let deletes_content = request.action().deletes() && request.recursive;
        // This prefetches the node and the content that goes with it, and gives the node's created index if it exists.
        let created = self.nodes(&key, deletes_content)?.unwrap_or(next);
        if let Some(expiration) = request.expiration {
            // The key of an expiration has the node's created index, which only these two actions keep.
            let keeps = matches!(request.action(), Action::Update | Action::CompareAndSwap);
            let created = if keeps { created } else { next };
            self.look_up(&keys::expiring(expiration, created, &key))?;
        }
        Ok(())
    }

    /// Prefetches the v2 nodes that `request` will remove as expired, with their contents, until the budget is spent.
    fn expiry(&mut self, request: &Expiry) -> Checked<()> {
        self.history()?;
        let mut records = TableScan::new(self.view.snapshot(), keys::EXPIRING, keys::expiring_key)?;
        for nodes in 0.. {
            let Some(((expiration, _, path), _)) = records.try_next()? else { break };
            if self.spent >= self.budget
                || nodes >= request.nodes_max
                || expiration > request.cutoff
            {
                return Ok(());
            }
            self.nodes(&keys::node(&path), true)?;
        }
        Ok(())
    }

    /// Prefetches the v2 node at `key`, and with `content` all nodes below it. Returns its created index, if it was read.
    fn nodes(&mut self, key: &[u8], content: bool) -> Checked<Option<u64>> {
        let mut created = None;
        let mut records = self.view.snapshot().cursor_at(key)?;
        while let Some((found, value)) = records.try_next()? {
            let is_own = found == key;
            let is_content = || content && keys::is_within(found, key);
            if self.spent >= self.budget || !is_own && !is_content() {
                break;
            }
            self.spent += LOOKUP_COST_BYTES + value.len();
            if let Some(record) = Record::read(value) {
                // The node will also be removed from the table of expirations.
                if let Some(expiring) = record.expiring_key(found) {
                    self.look_up(&expiring)?;
                }
                if is_own {
                    created = Some(record.created);
                }
            }
            if is_own && !content {
                break;
            }
        }
        Ok(created)
    }

    /// Prefetches both ends of the v2 event history: a write appends an event, and may remove the oldest one.
    fn history(&mut self) -> Checked<()> {
        self.look_up(&keys::history(self.view.v2().first))?;
        self.look_up(&keys::history(self.view.v2_index() + 1))
    }

    /// Prefetches the pages of the table record at `key` by looking it up, whether it exists or not.
    fn look_up(&mut self, key: &[u8]) -> Checked<()> {
        self.spent += LOOKUP_COST_BYTES;
        black_box(self.view.snapshot().get(key)?);
        Ok(())
    }
}
