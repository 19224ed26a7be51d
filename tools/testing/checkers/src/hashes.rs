//! Computes etcd's `HashKV` from the events of all revisions, in simple code.

use std::collections::BTreeMap;

use crc32c::{crc32c, crc32c_append};
use prost::Message;
use urd_proto::etcdserverpb::HashKvResponse;
use urd_proto::mvccpb::KeyValue;
use urd_proto::mvccpb::event::EventType;

use super::Violation;
use super::history::{EventTimeline, FIRST_REVISION, key_of};

/// Checks a response against the events up to its `hash_revision`.
pub fn check(response: &HashKvResponse, timeline: &EventTimeline) -> Result<(), Violation> {
    let expected = hash(timeline, response.compact_revision, response.hash_revision);
    if response.hash == expected {
        return Ok(());
    }
    Err(Violation::new(format!("the events have the hash {expected}, not {response:?}")))
}

fn hash(timeline: &EventTimeline, compacted: i64, last: i64) -> u32 {
    // Of the compacted changes, etcd hashes those that are live at `last`. If there are none, it
    // hashes all that it has kept.
    let mut kept = live_changes(timeline, last);
    if kept.is_empty() {
        kept = live_changes(timeline, compacted);
    }
    let mut hash = crc32c(b"key");
    for (main, events) in timeline.since(FIRST_REVISION).take_while(|(main, _)| *main <= last) {
        for (sub, event) in events.iter().enumerate() {
            if main <= compacted && kept.get(key_of(event)) != Some(&(main, sub)) {
                continue;
            }
            let mut bytes = [&main.to_be_bytes()[..], b"_", &(sub as u64).to_be_bytes()].concat();
            let mut kv = event.kv.clone().unwrap_or_default();
            if event.r#type() == EventType::Delete {
                bytes.push(b't');
                kv = KeyValue { key: kv.key, ..KeyValue::default() };
            }
            bytes.extend(kv.encode_to_vec());
            hash = crc32c_append(hash, &bytes);
        }
    }
    hash
}

/// By live key at the revision `last`: the revision of its newest change, and that change's
/// position in the revision.
fn live_changes(timeline: &EventTimeline, last: i64) -> BTreeMap<&[u8], (i64, usize)> {
    let mut live = BTreeMap::new();
    for (main, events) in timeline.since(FIRST_REVISION).take_while(|(main, _)| *main <= last) {
        for (sub, event) in events.iter().enumerate() {
            match event.r#type() {
                EventType::Put => live.insert(key_of(event), (main, sub)),
                EventType::Delete => live.remove(key_of(event)),
            };
        }
    }
    live
}
