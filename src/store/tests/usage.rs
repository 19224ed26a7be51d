//! The sums of `urdctl du`.

use urd_proto::urdpb::{UsageRequest, UsageResponse, UsageRow};

use super::{Feed, bytes, delete, ok, put};
use crate::View;
use crate::command::Command;
use crate::usage::UsageScan;

/// Also checks that the result does not depend on where the slices end.
fn measure(view: &View, prefix: &str, depth: u32, limit: u32) -> UsageResponse {
    let [whole, sliced] = [usize::MAX, 1].map(|budget| {
        let mut scan =
            UsageScan::new(view.clone(), UsageRequest { prefix: bytes(prefix), depth, limit });
        std::iter::repeat_with(|| scan.step(budget).unwrap()).flatten().next().unwrap()
    });
    assert_eq!(whole, sliced);
    whole
}

fn counts(rows: &[UsageRow]) -> Vec<(&str, u64, u64)> {
    rows.iter()
        .map(|row| (str::from_utf8(&row.name).unwrap(), row.keys, row.history_versions))
        .collect()
}

#[test]
fn prefixes_include_their_keys_with_all_versions() {
    let mut feed = Feed::new();
    for key in ["/a/b/c/1", "/a/b0", "/a/gone/1", "/z/1", "flat"].into_iter().chain(["/a/hot"; 9]) {
        ok(feed.apply(&Command::Put(put(key, "value"))));
    }
    ok(feed.apply(&Command::Put(put("/big/1", &"x".repeat(5000)))));
    ok(feed.apply(&Command::DeleteRange(delete("/a/gone/1", ""))));
    let view = feed.view();

    let all = measure(&view, "", 1, 2);
    assert_eq!(counts(all.total.as_slice()), [("", 6, 10)]);
    assert_eq!(counts(&all.prefixes), [("/big/", 1, 0), ("/a/", 3, 10)]);
    assert_eq!(all.omitted_prefixes, 1);
    assert_eq!(counts(&all.largest_keys), [("/big/1", 1, 0), ("/a/hot", 1, 8)]);
    assert_eq!(counts(&measure(&view, "/a/gone/", 0, 1).largest_keys), []);
    assert_eq!(counts(&all.most_rewritten_keys), [("/a/hot", 1, 8), ("/a/gone/1", 0, 2)]);
    let total = all.total.unwrap();
    let tables_bytes = view.snapshot().bytes_in_use() - total.live_bytes - total.history_bytes;
    assert!(tables_bytes < 200, "{tables_bytes}");

    let deep = measure(&view, "/a", u32::MAX, 10);
    assert_eq!(counts(&deep.prefixes), [("/a/gone/", 0, 2), ("/a/b/", 1, 0), ("/a/b/c/", 1, 0)]);
    assert_eq!(counts(&measure(&view, "/a/b/", 0, 1).largest_keys), [("/a/b/c/1", 1, 0)]);
    assert_eq!(counts(measure(&view, "none", 1, 1).total.as_slice()), [("none", 0, 0)]);
}

#[test]
fn keys_are_grouped_by_their_first_word() {
    let mut feed = Feed::new();
    for key in ["node1", "node2", "session:1", "session:2/x", "session:a", "single", "x-1"] {
        ok(feed.apply(&Command::Put(put(key, "value"))));
    }
    let view = feed.view();
    let usage = measure(&view, "", 2, 10);
    assert_eq!(counts(&usage.prefixes), [("session:", 3, 0), ("node", 2, 0), ("session:2/", 1, 0)]);
    let (total, quota) = (usage.total.unwrap(), usage.quota.unwrap());
    assert_eq!(total.live_bytes + quota.other_bytes, view.snapshot().bytes_in_use());
}
