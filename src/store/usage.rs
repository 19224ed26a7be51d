//! The space that keys take, by prefix.
//!
//! The keys of a prefix are adjacent in the index. So one pass needs only the sums of the current
//! key's prefixes, and the largest rows so far.

use std::cmp::Reverse;
use std::mem::take;
use std::ops::ControlFlow;

use bytes::Bytes;
use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked, table_record_bytes};
use urd_proto::urdpb::{QuotaUsage, UsageRequest, UsageResponse, UsageRow};

use super::view::View;
use super::work::spend;
use super::{keys, v2};

/// Longer keys are cut off, and longer prefixes are not listed.
const NAME_BYTES_MAX: usize = 1024;
const VERSION_COST_BYTES: usize = 128;

/// Sums up a view in slices.
pub struct UsageScan {
    view: View,
    next_version: (Vec<u8>, ChangeId),
    tally: UsageTally,
    /// `None` for a prefix.
    v2: Option<V2Scan>,
    history: HistorySize,
    /// The revision of the last version seen, which has replaced the next one of its key.
    replaced_at: Revision,
}

/// What a compaction would free.
#[derive(Clone, Copy, Debug, Default)]
pub struct HistorySize {
    pub bytes: u64,
    /// Where the newest tenth of the revisions begins.
    pub cut: Revision,
    pub bytes_before_cut: u64,
}

/// Sums up the tables of the v2 API.
struct V2Scan {
    /// `None` once it is complete.
    next_key: Option<Vec<u8>>,
    directories: UsageTally,
    sums: QuotaUsage,
    /// Of all long values, those of nodes count as keys, and the rest as history.
    node_bytes_apart: u64,
}

impl V2Scan {
    fn step(&mut self, view: &View, mut budget_bytes: usize) -> Checked<()> {
        let Some(from) = self.next_key.take() else { return Ok(()) };
        let mut records = view.snapshot().cursor_in(&from, keys::V2_END.to_vec())?;
        while let Some((key, value)) = records.try_next()? {
            if budget_bytes == 0 {
                self.next_key = Some(key.to_vec());
                break;
            }
            spend(&mut budget_bytes, VERSION_COST_BYTES + key.len());
            let mut bytes = table_record_bytes(key, value.len());
            match key.first() {
                Some(&keys::V2_NODE) => {
                    let bytes_apart = v2::node_bytes_apart(value) as u64;
                    self.node_bytes_apart += bytes_apart;
                    bytes += bytes_apart;
                    self.sums.v2_key_bytes += bytes;
                }
                Some(&keys::V2_EXPIRING) => self.sums.v2_key_bytes += bytes,
                Some(&keys::V2_HISTORY) => self.sums.v2_history_bytes += bytes,
                Some(&keys::V2_VALUE) if key != keys::V2_NUMBERS_KEY => {
                    spend(&mut budget_bytes, value.len());
                    self.sums.v2_history_bytes += bytes;
                }
                _ => {}
            }
            // The paths of users and roles have no leading slash.
            if let Some(path) = v2::parse_node_path(key).filter(|it| it.starts_with('/')) {
                self.directories.add_version(path.as_bytes(), true, bytes);
            }
        }
        Ok(())
    }

    /// The quota counts somewhat less than the tables have, so the sums are cut to `counted_bytes`.
    fn finish(&mut self, counted_bytes: u64) -> QuotaUsage {
        let v2_key_bytes = self.sums.v2_key_bytes.min(counted_bytes);
        let v2_history_bytes = self
            .sums
            .v2_history_bytes
            .saturating_sub(self.node_bytes_apart)
            .min(counted_bytes - v2_key_bytes);
        QuotaUsage {
            v2_key_bytes,
            v2_directories: self.directories.finish(Revision(0)).prefixes,
            v2_history_bytes,
            other_bytes: counted_bytes - v2_key_bytes - v2_history_bytes,
        }
    }
}

impl UsageScan {
    pub fn new(view: View, request: UsageRequest) -> Self {
        let next_version = (request.prefix.to_vec(), ChangeId::MAX);
        let v2 = request.prefix.is_empty().then(|| V2Scan {
            next_key: Some(keys::V2_BEGIN.to_vec()),
            directories: UsageTally::new(request.clone()),
            sums: QuotaUsage::default(),
            node_bytes_apart: 0,
        });
        let history = HistorySize { cut: view.start_of_newest_tenth(), ..HistorySize::default() };
        Self {
            view,
            next_version,
            tally: UsageTally::new(request),
            v2,
            history,
            replaced_at: Revision(0),
        }
    }

    /// The old versions that the scan has seen so far.
    pub fn history(&self) -> HistorySize {
        self.history
    }

    /// Returns `None` until the scan is complete.
    pub fn step(&mut self, mut budget_bytes: usize) -> Checked<Option<UsageResponse>> {
        let Self { view, next_version: (key, id), tally, v2, history, replaced_at } = self;
        if let Some(v2) = v2.as_mut().filter(|it| it.next_key.is_some()) {
            return v2.step(view, budget_bytes).map(|()| None);
        }
        let paused_at = view.snapshot().visit_sizes(key, *id, |entry, bytes| {
            if !entry.key.starts_with(&tally.request.prefix) {
                return ControlFlow::Break(None);
            }
            if budget_bytes == 0 {
                return ControlFlow::Break(Some((entry.key.to_vec(), entry.id)));
            }
            spend(&mut budget_bytes, VERSION_COST_BYTES + entry.key.len());
            if let Some(bytes) = bytes {
                if entry.key == tally.key {
                    history.bytes += bytes;
                    history.bytes_before_cut += if *replaced_at <= history.cut { bytes } else { 0 };
                }
                *replaced_at = entry.id.revision;
                tally.add_version(entry.key, entry.is_live, bytes);
            }
            ControlFlow::Continue(())
        })?;
        let Some(next_version) = paused_at.flatten() else {
            let usage = tally.finish(view.revision());
            let key_bytes = usage.total.as_ref().map_or(0, |it| it.live_bytes + it.history_bytes);
            let other_bytes = view.snapshot().bytes_in_use().saturating_sub(key_bytes);
            let quota = v2.as_mut().map(|it| it.finish(other_bytes));
            return Ok(Some(UsageResponse { quota, ..usage }));
        };
        self.next_version = next_version;
        Ok(None)
    }
}

/// Sums up versions that arrive grouped by key and by prefix, each key's newest first.
pub struct UsageTally {
    request: UsageRequest,
    key: Vec<u8>,
    key_sums: UsageRow,
    /// The length and the sums of each listed prefix of `key`, the shortest first.
    open_prefixes: Vec<(usize, UsageRow)>,
    /// The latest keys that begin with the same word.
    word: UsageRow,
    /// The keys without a slash, and the outermost prefixes, in `word`.
    word_parts: u64,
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
            word: UsageRow::default(),
            word_parts: 0,
            total: UsageRow { name: request.prefix.clone(), ..UsageRow::default() },
            prefixes: Ranking::new(limit, bytes),
            largest_keys: Ranking::new(limit, |row| row.live_bytes),
            most_rewritten_keys: Ranking::new(limit, |row| row.history_versions),
            request,
        }
    }

    /// `key` must begin with the request's prefix.
    pub fn add_version(&mut self, key: &[u8], is_put: bool, bytes: u64) {
        let is_newest = key != self.key;
        if is_newest {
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
        self.end_word();
        let prefixes = self.prefixes.finish();
        UsageResponse {
            revision: revision.0,
            total: Some(take(&mut self.total)),
            omitted_prefixes: self.prefixes.offered - prefixes.len() as u64,
            prefixes,
            largest_keys: self.largest_keys.finish(),
            most_rewritten_keys: self.most_rewritten_keys.finish(),
            quota: None,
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
        add(row, sums);
        if self.open_prefixes.is_empty() && self.request.depth > 0 {
            self.add_to_word(sums);
        }
    }

    /// Counts the current key, or its outermost prefix, under its first word, such as `session:` for
    /// `session:17`, and `node` for `node17/status`.
    fn add_to_word(&mut self, sums: &UsageRow) {
        let key = &self.key[..self.key.len().min(NAME_BYTES_MAX)];
        let start = self.request.prefix.len();
        let start = start + usize::from(key.get(start) == Some(&b'/'));
        let is_letter = |at: &usize| key[*at].is_ascii_alphabetic() || !key[*at].is_ascii();
        let end = (start..key.len()).find(|at| !is_letter(at));
        let Some(end) = end.filter(|end| *end > start && key[*end] != b'/') else { return };
        let word_bytes = end + usize::from(!key[end].is_ascii_digit());
        if self.word.name != key[..word_bytes] {
            self.end_word();
            self.word.name = Bytes::copy_from_slice(&self.key[..word_bytes]);
        }
        add(&mut self.word, sums);
        self.word_parts += 1;
    }

    /// A word with a single key or prefix would only repeat it.
    fn end_word(&mut self) {
        let word = take(&mut self.word);
        if take(&mut self.word_parts) > 1 {
            self.prefixes.offer(&word.name, &word);
        }
    }
}

fn add(row: &mut UsageRow, sums: &UsageRow) {
    row.keys += sums.keys;
    row.live_bytes += sums.live_bytes;
    row.history_versions += sums.history_versions;
    row.history_bytes += sums.history_bytes;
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
