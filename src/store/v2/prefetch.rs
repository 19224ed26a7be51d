//! Prefetches the pages that v2's requests need; see [`prefetch`](crate::prefetch()).

use std::hint::black_box;
use urd_engine::Checked;

use super::keys;
use super::record::NodeRecord;
use super::request::{Expiry, V2Request, WriteAction};
use crate::table_scan::TableScan;
use crate::view::View;
use crate::work::spend;

/// Cost of one look-up in a prefetch's byte budget.
const LOOKUP_COST_BYTES: usize = 64;

/// Prefetches the pages that applying `request` would read. Stops after about `budget_bytes` of
/// records.
pub(crate) fn prefetch(view: &View, request: &V2Request, budget_bytes: usize) -> Checked<()> {
    Prefetch { view, budget_bytes }.prefetch_request(request)
}

pub(crate) fn prefetch_expiry(view: &View, request: &Expiry, budget_bytes: usize) -> Checked<()> {
    Prefetch { view, budget_bytes }.prefetch_expired(request)
}

struct Prefetch<'a> {
    view: &'a View,
    budget_bytes: usize,
}

impl Prefetch<'_> {
    /// Reads the pages that applying a v2 write will need: of its event, its node, the directories
    /// above, and its expiration.
    fn prefetch_request(&mut self, request: &V2Request) -> Checked<()> {
        self.prefetch_oldest_and_next_event()?;
        let next_index = self.view.v2_index() + 1;
        let path = request.target_path(next_index);
        // Prefetch all ancestors: applying reads them, and creates those that are missing.
        for ancestor in path.ancestors() {
            self.prefetch_record(&keys::node(ancestor))?;
        }
        let key = keys::node(path.as_str());
        let deletes_contents = request.action().deletes() && request.recursive;
        // A directory's contents directly follow its own record.
        let end =
            if deletes_contents { keys::subtree_end(&key) } else { keys::contents_prefix(&key) };
        let created_index = self.prefetch_nodes(&key, end)?.unwrap_or(next_index);
        if let Some(expiration) = request.expiration {
            // The key of an expiration has the node's created index, which only these two actions
            // keep.
            let keeps_created_index =
                matches!(request.action(), WriteAction::Update | WriteAction::CompareAndSwap);
            let created_index = if keeps_created_index { created_index } else { next_index };
            self.prefetch_record(&keys::expiring(expiration, created_index, &key))?;
        }
        Ok(())
    }

    fn prefetch_expired(&mut self, request: &Expiry) -> Checked<()> {
        self.prefetch_oldest_and_next_event()?;
        let mut records =
            TableScan::new(self.view.snapshot(), keys::EXPIRING_PREFIX, keys::parse_expiring_key)?;
        for _ in 0..request.nodes_max {
            let Some((node, _)) = records.try_next()? else { break };
            if self.budget_bytes == 0 || node.expiration > request.cutoff {
                break;
            }
            let key = keys::node(&node.path);
            self.prefetch_nodes(&key, keys::subtree_end(&key))?;
        }
        Ok(())
    }

    /// Prefetches the v2 nodes with the table keys `key..end`. Returns the created index of the
    /// node at `key`, if it was read.
    fn prefetch_nodes(&mut self, key: &[u8], end: Vec<u8>) -> Checked<Option<u64>> {
        let mut created_index = None;
        let mut records = self.view.snapshot().cursor_in(key, end)?;
        while self.budget_bytes > 0
            && let Some((record_key, value)) = records.try_next()?
        {
            spend(&mut self.budget_bytes, LOOKUP_COST_BYTES + value.len());
            if let Some(record) = NodeRecord::read(value) {
                // Its response has the value.
                if let Some(value) = record.value.reference().filter(|_| record_key == key) {
                    self.prefetch_record(&keys::value(value.id))?;
                }
                // The node will also be removed from the table of expirations.
                if let Some(expiring) = record.expiring_key(record_key) {
                    self.prefetch_record(&expiring)?;
                }
                if record_key == key {
                    created_index = Some(record.created);
                }
            }
        }
        Ok(created_index)
    }

    /// Prefetches both ends of the v2 event history: a write appends an event, and may remove the
    /// oldest one.
    fn prefetch_oldest_and_next_event(&mut self) -> Checked<()> {
        self.prefetch_record(&keys::history(self.view.v2().first_event_index))?;
        self.prefetch_record(&keys::history(self.view.v2_index() + 1))
    }

    fn prefetch_record(&mut self, key: &[u8]) -> Checked<()> {
        spend(&mut self.budget_bytes, LOOKUP_COST_BYTES);
        black_box(self.view.snapshot().get(key)?);
        Ok(())
    }
}
