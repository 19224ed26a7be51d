//! Checks a view's v2 data.
//!
//! - Every node is in a directory. Its created index <= its modified index <= the newest v2 index.
//! - Exactly the nodes with an expiration are in the table of expirations.
//! - All events from the oldest kept one on are there, and their size is as counted.

use super::history;
use super::keys;
use super::meta::Numbers;
use super::path;
use super::record::{Record, is_dir};
use crate::keys::V2_NUMBERS_KEY;
use crate::table_scan::TableScan;
use crate::view::View;
use urd_engine::Checked;

/// Whether a record of v2's tables can be read.
pub(crate) fn is_sound(key: &[u8], value: &[u8]) -> bool {
    if keys::path(key).is_some() {
        return Record::read(value).is_some();
    }
    if let Some(index) = keys::history_key(key) {
        return history::event(index, value).is_some();
    }
    match key == V2_NUMBERS_KEY {
        true => Numbers::decode(value).is_some(),
        false => keys::expiring_key(key).is_some(),
    }
}

impl View {
    /// A hash of all v2 data, equal on all members at the same log index. Computing it takes time proportional to their size.
    pub fn v2_hash(&self) -> Checked<u32> {
        let mut records = self.snapshot().cursor_at(keys::EXPIRING)?;
        let mut hash = crc32c::crc32c(&self.v2().encode());
        while let Some((key, value)) = records.try_next()?
            && keys::is_sound(key)
        {
            hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, key), value);
        }
        Ok(hash)
    }
}

/// Calls `fault` for each inconsistency in the v2 data of `view`. All records must be known to be decodable.
pub(crate) fn check(view: &View, mut fault: impl FnMut(String)) -> Checked<()> {
    let stored = view.snapshot().get(V2_NUMBERS_KEY)?.and_then(Numbers::decode);
    if stored.unwrap_or_default() != *view.v2() {
        fault(format!("the view has {:?} for v2, its tables {stored:?}", view.v2()));
    }
    let expiring = nodes(view, &mut fault)?;
    expirations(view, expiring, &mut fault)?;
    events(view, &mut fault)
}

/// Checks the stored v2 keys and directories for consistency. Returns how many of them have an expiration time.
fn nodes(view: &View, fault: &mut impl FnMut(String)) -> Checked<u64> {
    let snapshot = view.snapshot();
    let mut expiring = 0;
    let mut records = snapshot.cursor_at(&keys::node("/"))?;
    while let Some((key, value)) = records.try_next()? {
        let Some(path) = keys::path(key) else { break };
        let record = Record::read(value).unwrap_or(Record::ROOT);
        if let Some((above, _)) = path.rsplit_once('/')
            && !above.is_empty()
            && above != path::AUTH
            && snapshot.get(&keys::node(above))?.is_none_or(|above| !is_dir(above))
        {
            fault(format!("v2 node {path:?} is not in a directory"));
        }
        if record.created > record.modified || record.modified > view.v2_index() {
            fault(format!("v2 node {path:?} is of {record:?}, the index is {}", view.v2_index()));
        }
        if let Some(key) = record.expiring_key(key) {
            expiring += 1;
            if snapshot.get(&key)?.is_none() {
                fault(format!("v2 node {path:?} expires, but is not in the table of expirations"));
            }
        }
    }
    Ok(expiring)
}

/// Checks that the table of v2 expirations has exactly `expiring` records, the number of nodes with a TTL. That rules out stray
/// records, since [`nodes`] has found the record of each such node.
fn expirations(view: &View, expiring: u64, fault: &mut impl FnMut(String)) -> Checked<()> {
    let found = TableScan::new(view.snapshot(), keys::EXPIRING, keys::expiring_key)?.count()?;
    if found != expiring {
        fault(format!("the table of v2 expirations has {found} nodes, {expiring} nodes expire"));
    }
    Ok(())
}

/// Checks that v2's kept events have consecutive indexes up to the newest one, and that their size is as counted.
fn events(view: &View, fault: &mut impl FnMut(String)) -> Checked<()> {
    let Numbers { index, first, bytes, .. } = *view.v2();
    let mut found = 0;
    let mut last = None;
    let mut records = TableScan::new(view.snapshot(), &keys::history(0), keys::history_key)?;
    while let Some((at, value)) = records.try_next()? {
        found += (keys::history(at).len() + value.len()) as u64;
        if !(first..=index).contains(&at) || last.is_some_and(|last| at != last + 1) {
            fault(format!("v2 event {at} follows {last:?}, kept are {first} to {index}"));
        }
        last = Some(at);
    }
    if last.is_some_and(|last| last != index) {
        fault(format!("the newest v2 event is {last:?}, the index {index}"));
    }
    if found != bytes {
        fault(format!("v2's events have {found} bytes, counted are {bytes}"));
    }
    Ok(())
}
