//! The space that keys take, by prefix.
//!
//! The keys of a prefix are adjacent in the index. So one pass needs only the sums of the current
//! key's prefixes, and the largest rows so far.

use std::cmp::Reverse;
use std::mem::take;
use std::ops::ControlFlow;

use bytes::Bytes;
use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked};
use urd_proto::urdpb::{UsageRequest, UsageResponse, UsageRow};

use super::view::View;
use super::work::spend;

/// Longer keys are cut off, and longer prefixes are not listed.
const NAME_BYTES_MAX: usize = 1024;
const VERSION_COST_BYTES: usize = 128;

/// Sums up a view in slices.
pub struct UsageScan {
    view: View,
    next_version: (Vec<u8>, ChangeId),
    tally: UsageTally,
}

impl UsageScan {
    pub fn new(view: View, request: UsageRequest) -> Self {
        let next_version = (request.prefix.to_vec(), ChangeId::MAX);
        Self { view, next_version, tally: UsageTally::new(request) }
    }

    /// Returns `None` until the scan is complete.
    pub fn step(&mut self, mut budget_bytes: usize) -> Checked<Option<UsageResponse>> {
        let Self { view, next_version: (key, id), tally } = self;
        let paused_at = view.snapshot().visit_sizes(key, *id, |entry, bytes| {
            if !entry.key.starts_with(&tally.request.prefix) {
                return ControlFlow::Break(None);
            }
            if budget_bytes == 0 {
                return ControlFlow::Break(Some((entry.key.to_vec(), entry.id)));
            }
            spend(&mut budget_bytes, VERSION_COST_BYTES + entry.key.len());
            if let Some(bytes) = bytes {
                tally.add_version(entry.key, entry.is_live, bytes);
            }
            ControlFlow::Continue(())
        })?;
        let Some(next_version) = paused_at.flatten() else {
            return Ok(Some(tally.finish(view.revision())));
        };
        self.next_version = next_version;
        Ok(None)
    }
}

/// Sums up versions that arrive in the order of their keys, each key's newest first.
pub struct UsageTally {
    request: UsageRequest,
    key: Vec<u8>,
    key_sums: UsageRow,
    /// The length and the sums of each listed prefix of `key`, the shortest first.
    open_prefixes: Vec<(usize, UsageRow)>,
    total: UsageRow,
    prefixes: Ranking,
    largest_keys: Ranking,
    most_rewritten_keys: Ranking,
}

impl UsageTally {
    pub fn new(request: UsageRequest) -> Self {
        let limit = request.limit as usize;
        let bytes = |row: &UsageRow| row.live_bytes + row.history_bytes;
        Self {
            key: Vec::new(),
            key_sums: UsageRow::default(),
            open_prefixes: Vec::new(),
            total: UsageRow { name: request.prefix.clone(), ..UsageRow::default() },
            prefixes: Ranking::new(limit, bytes),
            largest_keys: Ranking::new(limit, bytes),
            most_rewritten_keys: Ranking::new(limit, |row| row.history_versions),
            request,
        }
    }

    /// `key` must begin with the request's prefix.
    pub fn add_version(&mut self, key: &[u8], is_put: bool, bytes: u64) {
        let is_newest = key != self.key;
        if is_newest {
            debug_assert!(key > &self.key[..], "invariant: the keys are sorted");
            self.move_to(key);
        }
        if is_newest && is_put {
            self.key_sums.keys = 1;
            self.key_sums.live_bytes = bytes;
        } else {
            self.key_sums.history_versions += 1;
            self.key_sums.history_bytes += bytes;
        }
    }

    pub fn finish(&mut self, revision: Revision) -> UsageResponse {
        self.move_to(&[]);
        let prefixes = self.prefixes.finish();
        UsageResponse {
            revision: revision.0,
            total: Some(take(&mut self.total)),
            omitted_prefixes: self.prefixes.offered - prefixes.len() as u64,
            prefixes,
            largest_keys: self.largest_keys.finish(),
            most_rewritten_keys: self.most_rewritten_keys.finish(),
        }
    }

    /// Completes the current key and the prefixes that `next` lacks, and opens those of `next`.
    fn move_to(&mut self, next: &[u8]) {
        let sums = take(&mut self.key_sums);
        self.largest_keys.offer(&self.key, &sums);
        self.most_rewritten_keys.offer(&self.key, &sums);
        self.add_to_innermost(&sums);
        let shared_bytes = self.key.iter().zip(next).take_while(|(old, new)| old == new).count();
        while let Some((len, sums)) = self.open_prefixes.pop_if(|(len, _)| *len > shared_bytes) {
            self.prefixes.offer(&self.key[..len], &sums);
            self.add_to_innermost(&sums);
        }
        // A slash right after the requested prefix, as in `/registry`, is not a level.
        let from = self.open_prefixes.last().map_or(self.request.prefix.len() + 1, |(len, _)| *len);
        let slashes = (from..next.len().min(NAME_BYTES_MAX)).filter(|at| next[*at] == b'/');
        let levels = self.request.depth as usize - self.open_prefixes.len();
        self.open_prefixes.extend(slashes.take(levels).map(|at| (at + 1, UsageRow::default())));
        next.clone_into(&mut self.key);
    }

    fn add_to_innermost(&mut self, sums: &UsageRow) {
        let row = self.open_prefixes.last_mut().map_or(&mut self.total, |(_, row)| row);
        row.keys += sums.keys;
        row.live_bytes += sums.live_bytes;
        row.history_versions += sums.history_versions;
        row.history_bytes += sums.history_bytes;
    }
}

/// The rows with the highest scores. A shorter name wins a tie, so a prefix is never listed without
/// its parent.
struct Ranking {
    limit: usize,
    score: fn(&UsageRow) -> u64,
    rows: Vec<UsageRow>,
    /// At least `limit` rows have this rank or a higher one.
    cutoff: Option<(u64, Reverse<usize>)>,
    offered: u64,
}

impl Ranking {
    fn new(limit: usize, score: fn(&UsageRow) -> u64) -> Self {
        Self { limit, score, rows: Vec::new(), cutoff: None, offered: 0 }
    }

    fn offer(&mut self, name: &[u8], sums: &UsageRow) {
        self.offered += 1;
        let name = &name[..name.len().min(NAME_BYTES_MAX)];
        let score = (self.score)(sums);
        if score > 0 && Some((score, Reverse(name.len()))) > self.cutoff {
            self.rows.push(UsageRow { name: Bytes::copy_from_slice(name), ..*sums });
            if self.rows.len() >= 2 * self.limit {
                self.trim();
            }
        }
    }

    fn trim(&mut self) {
        let rank = |row: &UsageRow| ((self.score)(row), Reverse(row.name.len()));
        self.rows.sort_by_key(|row| Reverse(rank(row)));
        self.rows.truncate(self.limit);
        self.cutoff = self.rows.last().map(rank);
    }

    fn finish(&mut self) -> Vec<UsageRow> {
        self.trim();
        take(&mut self.rows)
    }
}
