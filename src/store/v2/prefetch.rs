//! Prefetches the pages that v2's requests need; see [`prefetch`](crate::prefetch()).

use std::hint::black_box;

use super::keys;
use super::record::Record;
use super::request::{Action, Expiry, V2Request};
use crate::view::View;

/// Cost of one look-up in a prefetch's byte budget.
const LOOKUP_COST_BYTES: usize = 64;

/// Prefetches the pages that applying `request` would read. Stops after about `budget` bytes of records.
pub(crate) fn prefetch(view: &View, request: &V2Request, budget: usize) {
    Prefetch { view, budget, spent: 0 }.request(request);
}

/// Prefetches the pages that the removal of expired v2 nodes would read. Stops after about `budget` bytes of records.
pub(crate) fn prefetch_expiry(view: &View, request: &Expiry, budget: usize) {
    Prefetch { view, budget, spent: 0 }.expiry(request);
}

struct Prefetch<'a> {
    view: &'a View,
    budget: usize,
    spent: usize,
}

impl Prefetch<'_> {
    fn request(&mut self, request: &V2Request) {
        self.history();
        let next = self.view.v2_index() + 1;
        let path = request.target(next);
        // Prefetch all ancestors: applying reads them, and creates those that are missing.
        for above in path.ancestors() {
            self.look_up(&keys::node(above));
        }
        let key = keys::node(path.as_str());
        let removes = matches!(request.action(), Action::Delete | Action::CompareAndDelete);
        let created = self.nodes(&key, removes && request.recursive).unwrap_or(next);
        if let Some(expiration) = request.expiration {
            let keeps = matches!(request.action(), Action::Update | Action::CompareAndSwap);
            let created = if keeps { created } else { next };
            self.look_up(&keys::expiring(expiration, created, &key));
        }
    }

    fn expiry(&mut self, request: &Expiry) {
        self.history();
        let records = self.view.snapshot().cursor_at(keys::EXPIRING);
        for (nodes, (expiration, _, path)) in
            (0..).zip(records.map_while(|(key, _)| keys::expiring_key(key)))
        {
            if self.spent >= self.budget
                || nodes >= request.nodes_max
                || expiration > request.cutoff
            {
                return;
            }
            self.nodes(&keys::node(&path), true);
        }
    }

    /// Prefetches the v2 node at `key`, and with `content` all nodes below it. Returns its created index, if it was read.
    fn nodes(&mut self, key: &[u8], content: bool) -> Option<u64> {
        let mut created = None;
        for (found, value) in self.view.snapshot().cursor_at(key) {
            let is_own = found == key;
            let is_content = || content && keys::is_within(found, key);
            if self.spent >= self.budget || !is_own && !is_content() {
                break;
            }
            self.spent += LOOKUP_COST_BYTES + value.len();
            if let Some(record) = Record::read(value) {
                self.expiration(&record, found);
                if is_own {
                    created = Some(record.created);
                }
            }
            if is_own && !content {
                break;
            }
        }
        created
    }

    /// Looks up a node's record in the table of expirations, from which it will be removed.
    fn expiration(&mut self, record: &Record, node: &[u8]) {
        if let Some(expiration) = record.expiration {
            let key = keys::expiring(expiration, record.created, node);
            self.look_up(&key);
        }
    }

    /// Prefetches both ends of the v2 event history: a write appends an event, and may remove the oldest one.
    fn history(&mut self) {
        self.look_up(&keys::history(self.view.v2().first));
        self.look_up(&keys::history(self.view.v2_index() + 1));
    }

    /// Prefetches the pages of the table record at `key` by looking it up, whether it exists or not.
    fn look_up(&mut self, key: &[u8]) {
        self.spent += LOOKUP_COST_BYTES;
        black_box(self.view.snapshot().get(key));
    }
}
