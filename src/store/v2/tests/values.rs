//! Long values are stored once, and for no longer than a node or an event needs them.

use std::time::Duration;

use super::super::{V2Request, keys, skip_lost_indexes};
use super::{Feed, all_below, delete, first_event, set};
use crate::ExportedTable;
use crate::table_scan::TableScan;

const VALUE_BYTES: usize = 20_000;

fn long(nth: usize) -> String {
    format!("{nth:VALUE_BYTES$}")
}

fn stored_values(feed: &mut Feed) -> u64 {
    let view = feed.view();
    assert_eq!(crate::check(&view), []);
    TableScan::new(view.snapshot(), &keys::value(0), keys::parse_value_key)
        .unwrap()
        .count()
        .unwrap()
}

fn feed_with_history(history: u64) -> Feed {
    let mut feed = Feed { history, ..Feed::new() };
    feed.store_values_apart();
    feed
}

#[test]
fn a_set_writes_its_value_once() {
    let mut feed = feed_with_history(10);
    for nth in 0..100 {
        feed.apply(set(&format!("/{}", nth % 5), &long(nth))).unwrap();
    }
    // The figure includes room for a copy of each record.
    let written_bytes = feed.store.engine().statistics().unwritten_bytes / 2;
    assert!(written_bytes < 105 * VALUE_BYTES as u64, "{written_bytes}");
    assert_eq!(stored_values(&mut feed), 5 + 10);
}

#[test]
fn the_values_of_a_deleted_directory_last_as_long_as_their_events() {
    let mut feed = feed_with_history(3);
    for nth in 0..6 {
        feed.apply(set(&format!("/d/{nth}"), &long(nth))).unwrap();
    }
    let index = feed.apply(delete("/d")).unwrap().index;
    assert_eq!(stored_values(&mut feed), 2);
    let event = first_event(&feed.view(), &all_below("/"), index - 1).unwrap().unwrap();
    assert_eq!(event.node.value.unwrap(), long(5));
    for left in [1, 0] {
        feed.apply(set("/short", "1")).unwrap();
        assert_eq!(stored_values(&mut feed), left);
    }
}

#[test]
fn a_snapshot_has_the_records_of_a_store_whose_values_are_inline() {
    let exported = |mut feed: Feed| {
        for nth in 0..6 {
            feed.apply(set(&format!("/{}/a", nth % 2), &long(nth))).unwrap();
        }
        feed.apply(V2Request { refresh: true, ..set("/0/a", "") }).unwrap();
        feed.apply(delete("/1")).unwrap();
        let mut records = Vec::new();
        let collect = |key: &[u8], record: &[u8]| {
            records.push((key.to_vec(), record.to_vec()));
            true
        };
        ExportedTable::V2.for_each_entry(&feed.view(), &[], collect).unwrap();
        records
    };
    assert!(exported(feed_with_history(5)) == exported(Feed { history: 5, ..Feed::new() }));
}

#[test]
fn a_recovery_keeps_only_the_values_of_nodes() {
    let mut feed = feed_with_history(10);
    for nth in 0..4 {
        feed.apply(set("/d/a", &long(nth))).unwrap();
    }
    let crate::Store { engine, state, .. } = &mut feed.store;
    skip_lost_indexes(engine, &mut state.v2, 0, Duration::from_secs(1_800_000_000)).unwrap();
    assert_eq!(stored_values(&mut feed), 1);
    feed.apply(delete("/d")).unwrap();
    assert_eq!(stored_values(&mut feed), 0);
}
