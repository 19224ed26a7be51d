//! Checks a view's v2 data.
//!
//! - Every node is in a directory. Its created index <= its modified index <= the newest v2 index.
//! - Exactly the nodes with an expiration are in the table of expirations.
//! - All events from the oldest kept one on are there, and their size is as counted.
//! - Each long value that is referred to exists, and one node or event will free it.

use std::collections::BTreeMap;

use super::history::{self, ValueUses};
use super::keys;
use super::meta::V2Meta;
use super::path;
use super::record::{NodeRecord, is_dir};
use super::value::ValueRef;
use crate::fault::StoreFault;
use crate::keys::V2_NUMBERS_KEY;
use crate::table_scan::TableScan;
use crate::view::View;
use urd_engine::Checked;

/// Whether a record of v2's tables can be read.
pub(crate) fn is_valid_record(key: &[u8], value: &[u8]) -> bool {
    if keys::parse_node_path(key).is_some() {
        return NodeRecord::read(value).is_some();
    }
    if let Some(index) = keys::parse_history_key(key) {
        return history::decode_event(index, value).is_some();
    }
    if key == V2_NUMBERS_KEY {
        V2Meta::decode(value).is_some()
    } else {
        keys::parse_expiring_key(key).is_some() || keys::parse_value_key(key).is_some()
    }
}

impl View {
    /// A hash of all v2 data, equal on all members at the same log index. Computing it takes time
    /// proportional to their size.
    #[cfg(any(test, feature = "rigs"))]
    pub fn v2_hash(&self) -> Checked<u32> {
        // As exported, because a restored copy has all its values inline.
        let exported = super::export::exported_keys(&[]);
        let mut records = self.snapshot().cursor_in(&exported.start, exported.end)?;
        let mut hash = crc32c::crc32c(&self.v2().encode());
        while let Some((key, value)) = records.try_next()? {
            let value = super::export::exported_record(self.snapshot(), key, value)?;
            hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, key), &value);
        }
        Ok(hash)
    }
}

/// Calls `report_fault` for each inconsistency in the v2 data of `view`. All records must be known
/// to be decodable.
pub(crate) fn check(view: &View, mut report_fault: impl FnMut(String)) -> Checked<()> {
    let stored = view.snapshot().get(V2_NUMBERS_KEY)?.and_then(V2Meta::decode);
    if stored.unwrap_or_default() != *view.v2() {
        report_fault(format!("the view has {:?} for v2, its tables {stored:?}", view.v2()));
    }
    let expiring_nodes = check_nodes(view, &mut report_fault)?;
    check_expirations(view, expiring_nodes, &mut report_fault)?;
    check_events(view, &mut report_fault)
}

/// Returns the number of nodes with an expiration.
fn check_nodes(view: &View, report_fault: &mut impl FnMut(String)) -> Checked<u64> {
    let snapshot = view.snapshot();
    let mut expiring_nodes = 0;
    let mut records = snapshot.cursor_at(&keys::node("/"))?;
    while let Some((key, value)) = records.try_next()? {
        let Some(path) = keys::parse_node_path(key) else { break };
        let record = NodeRecord::decode_or_panic(value);
        // The roots of clients' keys (empty parent) and of users and roles (`path::AUTH`) have no
        // record.
        if let Some((parent, _)) = path.rsplit_once('/')
            && !parent.is_empty()
            && parent != path::AUTH
            && snapshot.get(&keys::node(parent))?.is_none_or(|record| !is_dir(record))
        {
            report_fault(format!("v2 node {path:?} is not in a directory"));
        }
        if record.created > record.modified || record.modified > view.v2_index() {
            report_fault(format!(
                "v2 node {path:?} is of {record:?}, the index is {}",
                view.v2_index()
            ));
        }
        if let Some(expiring_key) = record.expiring_key(key) {
            expiring_nodes += 1;
            if snapshot.get(&expiring_key)?.is_none() {
                report_fault(format!(
                    "v2 node {path:?} expires, but is not in the table of expirations"
                ));
            }
        }
    }
    Ok(expiring_nodes)
}

/// [`check_nodes`] has found the record of each expiring node, so an equal count rules out stray
/// records.
fn check_expirations(
    view: &View,
    expiring_nodes: u64,
    report_fault: &mut impl FnMut(String),
) -> Checked<()> {
    let record_count =
        TableScan::new(view.snapshot(), keys::EXPIRING_PREFIX, keys::parse_expiring_key)?
            .count()?;
    if record_count != expiring_nodes {
        report_fault(format!(
            "the table of v2 expirations has {record_count} nodes, {expiring_nodes} nodes expire"
        ));
    }
    Ok(())
}

/// Checks that v2's kept events have consecutive indexes up to the newest one, and that their size
/// is as counted.
fn check_events(view: &View, report_fault: &mut impl FnMut(String)) -> Checked<()> {
    let V2Meta {
        index: newest_index,
        first_event_index: first_index,
        event_bytes: counted_bytes,
        ..
    } = *view.v2();
    let mut found_bytes = 0;
    let mut last_index = None;
    let mut records = TableScan::new(view.snapshot(), &keys::history(0), keys::parse_history_key)?;
    while let Some((event_index, value)) = records.try_next()? {
        found_bytes += ValueUses::of_event(value).event_bytes(value);
        if !(first_index..=newest_index).contains(&event_index)
            || last_index.is_some_and(|last_index| event_index != last_index + 1)
        {
            report_fault(format!(
                "v2 event {event_index} follows {last_index:?}, but the retained range is {first_index} to {newest_index}"
            ));
        }
        last_index = Some(event_index);
    }
    if last_index.is_some_and(|last_index| last_index != newest_index) {
        report_fault(format!("the newest v2 event is {last_index:?}, the index {newest_index}"));
    }
    if found_bytes != counted_bytes {
        report_fault(format!(
            "v2's events have {found_bytes} bytes, but the recorded size is {counted_bytes}"
        ));
    }
    Ok(())
}

/// Reads rely on this, so data from a peer or a file must pass it. All records must be decodable.
pub(crate) fn check_values(view: &View) -> Result<(), StoreFault> {
    let mut fault = None;
    report_values(view, &mut |text| fault = Some(StoreFault::new(&text)))?;
    fault.map_or(Ok(()), Err)
}

fn report_values(view: &View, report_fault: &mut impl FnMut(String)) -> Checked<()> {
    let snapshot = view.snapshot();
    // The length of each value that has no owner yet.
    let mut unowned = BTreeMap::new();
    let mut values = TableScan::new(snapshot, &keys::value(0), keys::parse_value_key)?;
    while let Some((id, value)) = values.try_next()? {
        if id > view.v2_index() {
            report_fault(format!("v2 value {id} is beyond the index"));
        }
        unowned.insert(id, value.len());
    }
    let mut check = |value: ValueRef, is_owner: bool| {
        let bytes =
            if is_owner { unowned.remove(&value.id) } else { unowned.get(&value.id).copied() };
        if bytes != Some(value.bytes as usize) {
            report_fault(format!("v2 {value:?} is missing, or would be freed too early"));
        }
    };
    // The owner comes last: events from the oldest on, and then nodes.
    let mut events = TableScan::new(snapshot, &keys::history(0), keys::parse_history_key)?;
    while let Some((_, record)) = events.try_next()? {
        let uses = ValueUses::of_event(record);
        uses.value.into_iter().for_each(|value| check(value, false));
        uses.owned().for_each(|value| check(value, true));
    }
    let mut nodes = TableScan::new(snapshot, &keys::node("/"), keys::parse_node_path)?;
    while let Some((_, record)) = nodes.try_next()? {
        let value = NodeRecord::decode_or_panic(record).value.reference();
        value.into_iter().for_each(|value| check(value, true));
    }
    if let Some((id, _)) = unowned.first_key_value() {
        report_fault(format!("nothing refers to v2 value {id}"));
    }
    Ok(())
}
