//! Bounded tables of the heaviest prefixes, users and clients.

use std::collections::BTreeMap;

use bytes::Bytes;
use urd_proto::urdpb::{Load, LoadRow};

use super::keys::folder_of;

const ROWS_MAX: usize = 64;
/// Rankings count this many bytes like one request.
const BYTES_PER_REQUEST: f64 = 1024.0;
/// An idle watcher costs little.
const WATCHERS_PER_REQUEST: f64 = 10.0;

/// The number by which rows are ranked.
pub fn weight(row: &LoadRow) -> f64 {
    row.requests
        + (row.received_bytes + row.sent_bytes) / BYTES_PER_REQUEST
        + row.watchers / WATCHERS_PER_REQUEST
}

/// Adds `row`, with its rates multiplied by `factor`.
fn add_row(sum: &mut LoadRow, row: &LoadRow, factor: f64) {
    sum.requests += row.requests * factor;
    sum.received_bytes += row.received_bytes * factor;
    sum.sent_bytes += row.sent_bytes * factor;
    sum.errors += row.errors * factor;
    sum.watchers += row.watchers;
    if row.largest_request_bytes > sum.largest_request_bytes {
        sum.largest_request_bytes = row.largest_request_bytes;
        sum.largest_sender.clone_from(&row.largest_sender);
    }
}

/// Joins the rows of equal names, and keeps the heaviest.
fn merge<'a>(rows: impl Iterator<Item = &'a LoadRow>, factor: f64) -> Vec<LoadRow> {
    let mut sums = BTreeMap::<&Bytes, LoadRow>::new();
    for row in rows {
        add_row(sums.entry(&row.name).or_default(), row, factor);
    }
    let mut rows: Vec<_> =
        sums.into_iter().map(|(name, sum)| LoadRow { name: name.clone(), ..sum }).collect();
    rows.sort_by(|one, other| weight(other).total_cmp(&weight(one)));
    rows.truncate(ROWS_MAX);
    rows
}

/// The load of several shards or members together.
pub fn sum<'a>(loads: impl Iterator<Item = &'a Load> + Clone) -> Load {
    Load {
        seconds: loads.clone().map(|it| it.seconds).reduce(f64::min).unwrap_or_default(),
        prefixes: merge(loads.clone().flat_map(|it| &it.prefixes), 1.0),
        users: merge(loads.clone().flat_map(|it| &it.users), 1.0),
        clients: merge(loads.flat_map(|it| &it.clients), 1.0),
    }
}

/// When the table is full, a new name replaces the lightest one and inherits its weight, but not
/// its counts (the Space-Saving algorithm). So a name with a 64th of the load is never lost.
#[derive(Default)]
pub(super) struct Table(Vec<(f64, LoadRow)>);

impl Table {
    /// Returns the row that had to make room.
    pub(super) fn add(&mut self, name: &[u8], row: &LoadRow) -> Option<LoadRow> {
        let mut evicted = None;
        let at = self.0.iter().position(|(_, it)| it.name == name).unwrap_or_else(|| {
            if self.0.len() < ROWS_MAX {
                self.0.push(Default::default());
            }
            let weights = self.0.iter().map(|(weight, _)| weight).enumerate();
            let lightest = weights.min_by(|one, other| one.1.total_cmp(other.1));
            let (at, _) = lightest.expect("invariant: the table is not empty");
            let empty = LoadRow { name: Bytes::copy_from_slice(name), ..LoadRow::default() };
            evicted = Some(std::mem::replace(&mut self.0[at].1, empty));
            at
        });
        let (total_weight, sum) = &mut self.0[at];
        *total_weight += weight(row);
        add_row(sum, row, 1.0);
        evicted.filter(|it| weight(it) > 0.0)
    }

    fn rows(&self) -> impl Iterator<Item = &LoadRow> {
        self.0.iter().map(|(_, row)| row)
    }
}

/// A row that one table evicts counts for its parent in the next. So a load that is spread over
/// `/jobs/1/`, `/jobs/2/` and so on appears as `/jobs/`.
#[derive(Default)]
pub(super) struct PrefixTables([Table; 4]);

impl PrefixTables {
    pub(super) fn add(&mut self, name: &[u8], row: &LoadRow) {
        let [first, coarser @ ..] = &mut self.0;
        let mut evicted = first.add(name, row);
        for table in coarser {
            let Some(row) = evicted else { return };
            evicted = table.add(folder_of(row.name.strip_suffix(b"/").unwrap_or(&row.name)), &row);
        }
    }

    fn rows(&self) -> impl Iterator<Item = &LoadRow> {
        self.0.iter().flat_map(Table::rows)
    }
}

#[derive(Default)]
pub(super) struct Tables {
    pub(super) prefixes: PrefixTables,
    pub(super) users: Table,
    pub(super) clients: Table,
}

/// Turns the counts of `seconds` into rates.
pub(super) fn rates(tables: &[&Tables], seconds: f64) -> Load {
    let factor = seconds.max(0.001).recip();
    Load {
        seconds,
        prefixes: merge(tables.iter().flat_map(|it| it.prefixes.rows()), factor),
        users: merge(tables.iter().flat_map(|it| it.users.rows()), factor),
        clients: merge(tables.iter().flat_map(|it| it.clients.rows()), factor),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scattered_load_counts_for_its_common_prefix() {
        let request = LoadRow { requests: 1.0, ..LoadRow::default() };
        let mut tables = Tables::default();
        for number in 0..1000 {
            tables.prefixes.add(format!("/jobs/{number}/state/").as_bytes(), &request);
            if number % 10 == 0 {
                tables.prefixes.add(b"/quiet/", &request);
            }
        }
        let rows = rates(&[&tables], 1.0).prefixes;
        assert!(rows[0].name == "/jobs/" && rows[0].requests > 800.0, "{:?}", rows[0]);
        assert_eq!((&rows[1].name[..], rows[1].requests), (&b"/quiet/"[..], 100.0));
    }

    #[test]
    fn rare_large_writes_outrank_many_small_requests() {
        let request =
            |received_bytes| LoadRow { requests: 1.0, received_bytes, ..LoadRow::default() };
        let mut tables = Tables::default();
        for number in 0..10_000_u32 {
            tables.prefixes.add(b"/small/", &request(20.0));
            tables.prefixes.add(&number.to_le_bytes(), &request(20.0));
            if number % 500 == 0 {
                tables.prefixes.add(b"/large/", &request(1e6));
            }
        }
        let shard = rates(&[&tables], 8.0);
        let rows = sum([&shard, &shard].into_iter()).prefixes;
        assert_eq!((&rows[0].name[..], rows[0].received_bytes), (&b"/large/"[..], 5e6));
        assert_eq!((&rows[1].name[..], rows[1].requests), (&b"/small/"[..], 2500.0));
        assert_eq!(rows.len(), ROWS_MAX);
    }
}
