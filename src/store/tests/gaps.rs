//! Revisions after a recovery.

use std::time::Duration;

use urd_base::error::Rejected;
use urd_base::ids::Revision;
use urd_base::version::Feature;
use urd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{Compare, LeaseGrantRequest, PutRequest, RangeRequest, TxnRequest};
use urd_wal::disk::memory::MemoryDisk;

use super::{Feed, assert_sound, compact, delete, ok, put, range, receive, txn_of};
use crate::CommandResponse;
use crate::command::{Batch, BatchBuilder, Command};
use crate::fingerprint::DataFingerprint;
use crate::gaps::{Gap, Gaps, number_after_recovery};
use crate::history::Identify;
use crate::members::Member;
use crate::v2::{V2ErrorCode, V2Request, WriteAction};

const NOW: u64 = 1_800_000_000;

fn write(feed: &mut Feed) -> Revision {
    ok(feed.apply(&Command::Put(put("a", "v"))));
    feed.store.revision()
}

fn elect(feed: &mut Feed, seconds: u64) {
    ok(feed.apply(&Command::Identify(Identify::default().with_time(Duration::from_secs(seconds)))));
}

fn recover(feed: &mut Feed, seconds: u64) -> Gap {
    feed.store.begin_cluster(&[]).unwrap();
    elect(feed, seconds);
    *feed.store.gaps().closed().last().unwrap()
}

/// At revision 4.
fn backup() -> Feed {
    let mut feed = Feed::new();
    for _ in 0..3 {
        write(&mut feed);
    }
    feed
}

/// The mod revision of the key at `revision`, on which a range and a transaction agree.
fn read(feed: &mut Feed, revision: i64) -> Result<i64, Rejected> {
    let request = RangeRequest { revision, ..range("a", "") };
    let in_txn = feed.apply(&Command::Txn(txn_of(vec![Request::RequestRange(request.clone())])));
    let view = feed.view();
    let found = view.range(&request).unwrap().map(|response| response.kvs[0].mod_revision);
    assert_eq!(in_txn.err(), found.err());
    assert_eq!(view.hash_kv(Revision(revision)).unwrap().err(), found.err());
    found
}

#[test]
fn the_first_write_passes_the_gap_and_the_history_stays_readable() {
    let mut feed = backup();
    let hash = feed.view().hash_kv(Revision(0)).unwrap();
    let Gap { after, end, .. } = recover(&mut feed, NOW);
    assert!(feed.store.members().version().has(Feature::RevisionGaps));
    ok(feed.apply(&Command::DeleteRange(delete("absent", ""))));
    assert_eq!((after, feed.store.revision()), (Revision(4), Revision(4)));
    assert_eq!(feed.view().hash_kv(Revision(0)).unwrap(), hash);
    assert_eq!(read(&mut feed, 5), Err(Rejected::Compacted));

    assert_eq!(write(&mut feed), end.next());
    assert_eq!(write(&mut feed), Revision(end.0 + 2));
    let found = [3, 4, 5, end.0 - 1, end.0, end.0 + 1, end.0 + 3].map(|it| read(&mut feed, it));
    let lost = Err(Rejected::Compacted);
    assert_eq!(
        found,
        [Ok(3), Ok(4), lost, lost, Ok(4), Ok(end.0 + 1), Err(Rejected::FutureRevision)]
    );
    assert_eq!(feed.view().hash_kv(after).unwrap(), hash);
    feed.finish();
}

#[test]
fn a_gap_can_be_passed_without_a_write() {
    let mut feed = backup();
    let hash = feed.view().hash_kv(Revision(0)).unwrap().unwrap().hash;
    let first = recover(&mut feed, NOW);
    for _ in 0..2 {
        ok(feed.apply(&Command::Identify(Identify::passing_gap())));
        assert_eq!(feed.store.revision(), first.end);
    }
    let second = recover(&mut feed, NOW + 1);
    ok(feed.apply(&Command::Identify(Identify::passing_gap())));
    let view = feed.view();
    assert_eq!((view.revision(), view.last_written_revision()), (second.end, Revision(4)));
    assert_eq!(view.hash_kv(Revision(0)).unwrap().unwrap().hash, hash);
    assert_eq!(read(&mut feed, first.end.0), Ok(4));
    assert_eq!(write(&mut feed), second.end.next());
    feed.finish();
}

#[test]
fn only_the_first_leader_fixes_the_end() {
    let fingerprint = || {
        let mut feed = backup();
        feed.store.begin_cluster(&[]).unwrap();
        DataFingerprint::of(&feed.view()).unwrap()
    };
    assert_eq!(fingerprint(), fingerprint());
    let mut feed = backup();
    feed.store.force_new_cluster(&Member { id: 1, ..Member::default() }, 1).unwrap();
    assert!(feed.reopen(&MemoryDisk::new(512)).gaps().is_open());
    elect(&mut feed, NOW);
    let gaps = feed.store.gaps().clone();
    elect(&mut feed, NOW + 9);
    assert_eq!(feed.store.gaps(), &gaps);
    assert_eq!(receive(feed.view().export()).gaps(), &gaps);
}

#[test]
fn a_recovery_before_the_first_write_extends_the_gap_whatever_the_clock_says() {
    for seconds in [0, NOW - 9, NOW, NOW + 9] {
        let mut feed = backup();
        let first = recover(&mut feed, NOW);
        let second = recover(&mut feed, seconds);
        assert_eq!(feed.store.gaps().closed(), [Gap::new(first.after, second.end)]);
        assert!(second.end.0 >= first.end.0 + 900_000, "{seconds}");
    }
}

#[test]
fn a_later_recovery_of_any_backup_skips_further() {
    let at = |known, seconds| number_after_recovery(known, Duration::from_secs(seconds));
    for known in [1, at(1, NOW - 5), at(1, NOW + 99_999_999), 1 << 50] {
        assert!(at(known, NOW) > known && at(known, 0) > known);
        assert_eq!(at(known, NOW + 1) - at(known, NOW), 100_000);
    }
    assert!(at(1 << 61, u64::MAX) < 1 << 62);
}

#[test]
fn a_compaction_in_a_gap_drops_it() {
    let mut feed = backup();
    let Gap { end, .. } = recover(&mut feed, NOW);
    ok(feed.apply(&compact(4)));
    assert_eq!((feed.store.revision(), feed.store.gaps().closed().len()), (Revision(4), 1));
    assert_eq!(feed.apply(&compact(end.0 + 1)), Err(Rejected::FutureRevision));
    ok(feed.apply(&compact(9)));
    assert_eq!((feed.view().compacted(), feed.store.gaps()), (end, &Gaps::default()));
    while !feed.store.run_compaction() {}
    assert_eq!(read(&mut feed, end.0), Ok(4));
    assert_eq!(write(&mut feed), end.next());
    feed.finish();
}

#[test]
fn counting_back_skips_the_gaps_of_which_only_the_newest_are_kept() {
    let mut feed = backup();
    let mut written = vec![Revision(2), Revision(3), Revision(4)];
    for recovery in 0..70 {
        recover(&mut feed, NOW + recovery);
        written.extend((0..1 + recovery % 2).map(|_| write(&mut feed)));
    }
    let view = feed.view();
    assert_eq!(view.gaps().closed().len(), 64);
    for (count, expected) in (0..90).zip(written.iter().rev()) {
        assert_eq!(view.gaps().count_back(view.revision(), count), *expected);
    }
    assert_eq!(Gaps::decode(&view.gaps().encode()).as_ref(), Some(view.gaps()));
    assert_sound(&view);
}

#[test]
fn a_replay_up_to_the_end_of_a_gap_stops_before_the_next_write() {
    let mut feed = backup();
    let Gap { after, end, .. } = recover(&mut feed, NOW);
    let entry = BatchBuilder::of_command(&Command::Put(put("a", "later"))).finish();
    let (index, term) = (feed.index.next(), feed.store.term());
    assert!(feed.store.apply_until(index, term, &Batch::decode(entry).unwrap(), end).unwrap());
    assert_eq!(feed.store.revision(), after);
}

#[test]
fn v2_skips_its_lost_indexes_too() {
    let mut feed = backup();
    feed.store.v2_importer().add_invisible_event().unwrap();
    let lost = feed.view().v2_index() + 5;
    recover(&mut feed, NOW);
    let view = feed.view();
    assert!(view.v2_index() > 1_000_000_000);
    let refused = view.v2_for_each_event(lost, 1, |_| true).unwrap().unwrap_err();
    assert_eq!(refused.code, V2ErrorCode::EventIndexCleared);
    feed.finish();
}

#[test]
fn gaps_that_overlap_or_are_cut_off_are_refused() {
    let heads = [&[][..], &[2, 0, 0], &[1, 0, 3], &[1, u64::MAX, 3]].map(<[u64]>::to_vec);
    let gaps =
        [&[5, 5][..], &[5, 5, 5], &[0, 1, 5], &[3, 2, 5], &[1, 1, 5, 4, 4, 9], &[1, 1, 1 << 62]];
    for numbers in heads.into_iter().chain(gaps.map(|gaps| [&[0, 0, 0], gaps].concat())) {
        let bytes: Vec<u8> = numbers.iter().flat_map(|it: &u64| it.to_le_bytes()).collect();
        assert_eq!(Gaps::decode(&bytes), None, "{numbers:?}");
    }
}

#[test]
fn data_for_etcd_are_compacted_only_if_no_write_follows_the_gap() {
    for (is_passed, is_written) in [(false, false), (true, false), (true, true)] {
        let mut feed = backup();
        let Gap { end, .. } = recover(&mut feed, NOW);
        if is_passed {
            ok(feed.apply(&Command::Identify(Identify::passing_gap())));
        }
        if is_written {
            write(&mut feed);
        }
        feed.store.compact_unwritten_gap().unwrap();
        let view = feed.view();
        assert_eq!(view.last_written_revision(), if is_written { end.next() } else { end });
        assert_eq!(view.compacted() == end, !is_written);
    }
}

/// Whether a put of `value` succeeds, on the condition that `a` has this mod revision.
fn swap(feed: &mut Feed, mod_revision: i64, value: &str) -> bool {
    let compare = vec![Compare {
        key: "a".into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..Compare::default()
    }];
    let txn = TxnRequest { compare, ..txn_of(vec![Request::RequestPut(put("a", value))]) };
    let before = feed.store.revision();
    ok(feed.apply(&Command::Txn(txn)));
    feed.store.revision() > before
}

fn apply_unconfirmed(feed: &mut Feed, tail: impl FnOnce(&mut Feed)) {
    let confirmed = feed.store.confirmed();
    tail(feed);
    feed.store.record_unconfirmed(confirmed).unwrap();
}

#[test]
fn unconfirmed_writes_keep_their_outcomes_and_get_revisions_above_the_gap() {
    let mut feed = backup();
    ok(feed.apply(&Command::Put(put("old", "v"))));
    ok(feed.apply(&Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 })));
    let leased = |key, value| Command::Put(PutRequest { lease: 7, ..put(key, value) });
    apply_unconfirmed(&mut feed, |feed| {
        assert!(swap(feed, 4, "1") && swap(feed, 6, "2") && !swap(feed, 6, "3"));
        for command in [leased("z", "1"), leased("y", "1"), leased("z", "2")] {
            ok(feed.apply(&command));
        }
        ok(feed.apply(&Command::Put(put("gone", "v"))));
        ok(feed.apply(&Command::DeleteRange(delete("gone", ""))));
    });
    let hash = feed.view().hash_kv(Revision(12)).unwrap();
    feed.store = feed.reopen(&MemoryDisk::new(512));
    let Gap { confirmed, after, end: Revision(end) } = recover(&mut feed, NOW);
    assert_eq!((confirmed, after), (Revision(5), Revision(12)));

    let view = feed.view();
    let found = view.range(&range("a", "\0")).unwrap().unwrap().kvs;
    let found =
        found.iter().map(|it| (&it.value[..], it.create_revision, it.mod_revision, it.lease));
    let expected: [(&[u8], _, _, _); 4] =
        [(b"2", 2, end + 1, 0), (b"v", 5, 5, 0), (b"1", 9, end + 2, 7), (b"2", 8, end + 3, 7)];
    assert_eq!(found.collect::<Vec<_>>(), expected);
    let read_at =
        |revision| view.range(&RangeRequest { revision, ..range("a", "") }).unwrap().err();
    let lost = Some(Rejected::Compacted);
    assert_eq!([5, 6, 12, 13, end].map(read_at), [None, lost, lost, lost, None]);
    assert_eq!(view.hash_kv(after).unwrap(), hash);
    assert!(!swap(&mut feed, 7, "stale") && swap(&mut feed, end + 1, "new"));
    feed.finish();
}

#[test]
fn an_unconfirmed_end_without_writes_leaves_an_ordinary_gap() {
    let mut feed = backup();
    apply_unconfirmed(&mut feed, |feed| assert!(!swap(feed, 3, "v")));
    let gap = recover(&mut feed, NOW);
    assert_eq!((gap, feed.store.revision()), (Gap::new(Revision(4), gap.end), Revision(4)));
}

#[test]
fn the_entry_that_has_closed_a_gap_may_be_unconfirmed_itself() {
    let mut feed = backup();
    apply_unconfirmed(&mut feed, |feed| assert!(swap(feed, 4, "v")));
    feed.store.begin_cluster(&[]).unwrap();
    apply_unconfirmed(&mut feed, |feed| {
        elect(feed, NOW);
        ok(feed.apply(&compact(feed.store.revision().0)));
    });
    while !feed.store.run_compaction() {}
    let rewritten = feed.store.revision();
    let Gap { confirmed, end, .. } = recover(&mut feed, NOW + 1);
    assert_eq!(confirmed, Revision(4));
    assert!(!swap(&mut feed, rewritten.0, "v") && swap(&mut feed, end.0 + 1, "v"));
    feed.finish();
}

#[test]
fn an_unconfirmed_v2_write_matches_no_stale_index() {
    let set = |feed: &mut Feed, path: &str, prev_index| {
        let action = if prev_index == 0 { WriteAction::Set } else { WriteAction::CompareAndSwap };
        let path = path.to_owned();
        let request = V2Request { action: action.into(), path, prev_index, ..V2Request::default() };
        matches!(feed.apply(&Command::V2(request)), Ok(CommandResponse::V2(it)) if it.is_ok())
    };
    let mut feed = backup();
    assert!(set(&mut feed, "/old", 0));
    let index = feed.view().v2_index();
    apply_unconfirmed(&mut feed, |feed| {
        assert!(set(feed, "/new", 0) && set(feed, "/new", index + 1));
    });
    recover(&mut feed, NOW);
    assert_eq!(feed.store.revision(), Revision(4));
    let skipped = feed.view().v2_index();
    assert!(!set(&mut feed, "/new", index + 2) && set(&mut feed, "/new", skipped));
    assert!(set(&mut feed, "/old", index));
    feed.finish();
}
