//! The hash of a compaction reuses that of the previous one.

use urd_base::ids::Revision;
use urd_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};

use super::generator::text;
use super::{Feed, ok, put, range};
use crate::HashScan;
use crate::command::Command;

/// Compacts at `revision`, checks its hash, and returns the number of steps that this took.
fn compact(feed: &mut Feed, revision: Revision, is_hashed: bool) -> usize {
    let expected = feed.view().hash_kv(revision).unwrap().unwrap();
    let all = RangeRequest { revision: revision.0, ..range("\0", "\0") };
    let has_keys = feed.view().range(&all).unwrap().unwrap().count > 0;
    let request = CompactionRequest { revision: revision.0, physical: false };
    ok(feed.apply(&Command::Compaction(request)));
    let scan = HashScan::before_compaction(feed.view()).filter(|_| is_hashed);
    let Some(mut scan) = scan else { return 0 };
    let is_done = |_: &usize| {
        scan.step(1000).unwrap().inspect(|it| assert!(*it == expected || !has_keys)).is_some()
    };
    (1..usize::MAX).find(is_done).unwrap()
}

#[test]
fn it_equals_the_hash_from_before_the_compaction() {
    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut feed = Feed::upgraded();
        for _ in 0..40 {
            ok(feed.apply(&Command::Put(put("now", ""))));
            for _ in 0..1 << random.u32(..6) {
                let key = random.u32(..100).to_string();
                let range_end = if random.u8(..60) == 0 { "\0" } else { "" }.into();
                let command = match random.u8(..8) {
                    0 => Command::DeleteRange(DeleteRangeRequest {
                        key: if random.bool() { "0".into() } else { key.into() },
                        range_end,
                        prev_kv: false,
                    }),
                    1 => Command::Put(PutRequest { value: text(3000), ..put(&key, "") }),
                    _ => Command::Put(put(&key, "value")),
                };
                ok(feed.apply(&command.compressed().unwrap_or(command)));
            }
            let view = feed.view();
            let oldest = view.compacted().0.max(0) + 1;
            let revision = random.i64(oldest..view.revision().0 + 20).min(view.revision().0);
            compact(&mut feed, Revision(revision), random.u8(..10) > 0);
            if random.bool() {
                feed.store.run_compaction();
            }
        }
    }
}

#[test]
fn a_small_compaction_reads_little() {
    let mut feed = Feed::upgraded();
    let [first, second] = [2000, 1].map(|keys| {
        for number in 0..keys {
            ok(feed.apply(&Command::Put(put(&number.to_string(), &"v".repeat(2000)))));
        }
        let revision = feed.view().revision();
        let steps = compact(&mut feed, revision, true);
        feed.store.run_compaction();
        steps
    });
    assert!(10 * second < first, "{second} steps after {first}");
}

#[test]
fn tombstones_count_as_kept_revisions_as_in_etcd_at_any_cluster_version() {
    let mut feed = Feed::new();
    for key in ["a", "b"] {
        ok(feed.apply(&Command::Put(put(key, "1"))));
    }
    compact(&mut feed, Revision(3), true);
    let all = DeleteRangeRequest { key: "a".into(), range_end: "c".into(), prev_kv: false };
    ok(feed.apply(&Command::DeleteRange(all)));
    ok(feed.apply(&Command::Compaction(CompactionRequest { revision: 4, physical: false })));
    let hash = HashScan::before_compaction(feed.view()).unwrap().step(usize::MAX).unwrap();
    assert_eq!(hash.unwrap().hash, 842_926_332);
}
