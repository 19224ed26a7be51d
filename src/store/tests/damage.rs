//! Damaged files make reads and entries fail. They never change a result.

use std::panic::{AssertUnwindSafe, catch_unwind};

use futures_lite::future::block_on;
use urd_base::ids::{LeaseId, Revision, Term};
use urd_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest};
use urd_wal::disk::memory::MemoryDisk;

use super::{Feed, delete, ok, open, put, range};
use crate::command::{Batch, BatchBuilder, Command};
use crate::{Checked, Store, View, keys, prefetch_leases, watch};

const PAGE_BYTES: usize = 4096;

fn sound_disk() -> MemoryDisk {
    let disk = MemoryDisk::new(512);
    let mut feed = Feed::new();
    ok(feed.apply(&Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 })));
    for number in 0..600 {
        let request = put(&format!("key{:04}", number % 400), &format!("value {number}"));
        ok(feed.apply(&Command::Put(PutRequest { lease: 7 * (number % 2), ..request })));
    }
    feed.reopen(&disk);
    disk
}

/// The results of several kinds of reads, as text.
fn reads(view: &View) -> [Checked<String>; 4] {
    let mut events = Vec::new();
    let watched = watch::for_each_change(view, Revision(2)..Revision(999), usize::MAX, |change| {
        events.push(watch::event(view, change, true)?);
        Ok(0)
    });
    [
        view.range(&range("key", "\0")).map(|it| format!("{it:?}")),
        view.hash_kv(Revision(0)).map(|it| format!("{it:?}")),
        view.count_attached(LeaseId(7), usize::MAX).map(|it| it.to_string()),
        watched.map(|next| format!("{next} {events:?}")),
    ]
}

fn apply(store: &mut Store) -> Checked<String> {
    let mut batch = BatchBuilder::default();
    let kept = PutRequest { ignore_value: true, ..put("key0398", "") };
    batch.append_command(&Command::Put(kept));
    batch.append_command(&Command::LeaseRevoke(LeaseRevokeRequest { id: 7 }));
    batch.append_command(&Command::DeleteRange(delete("key", "\0")));
    let batch = Batch::decode(batch.finish()).unwrap();
    store.apply(store.applied().next(), Term(1), &batch).map(|it| format!("{it:?}"))
}

#[test]
fn a_flipped_bit_gives_the_right_result_or_damage() {
    let sound = sound_disk();
    let mut store = open(&sound.copy());
    let expected = reads(&store.view());
    let outcomes = apply(&mut store);
    assert!(outcomes.is_ok() && expected.iter().all(Result::is_ok));
    let mut failed_reads = 0;
    let mut failed_entries = 0;
    for name in sound.names() {
        for offset in (100..sound.bytes(&name).len()).step_by(PAGE_BYTES) {
            let disk = sound.copy();
            disk.corrupt(&name, offset, 4);
            let Ok(engine) = block_on(urd_engine::open(&disk)) else { continue };
            let mut store = match Store::open(engine) {
                Ok(store) => store,
                Err(fault) => {
                    assert!(fault.damage().is_some(), "{name} at {offset}: {fault}");
                    continue;
                }
            };
            for (found, expected) in reads(&store.view()).iter().zip(&expected) {
                assert!(found.is_err() || found == expected, "{name} at {offset}");
                failed_reads += usize::from(found.is_err());
            }
            let applied = store.applied();
            let found = apply(&mut store);
            if found.is_ok() {
                assert_eq!(found, outcomes, "{name} at {offset}");
                continue;
            }
            failed_entries += 1;
            assert!(store.is_applying() && store.applied() == applied, "the entry never ends");
            assert_eq!(store.apply(applied.next(), Term(1), &Batch::default()).err(), found.err());
        }
    }
    assert!(failed_reads > 0 && failed_entries > 0, "{failed_reads}, {failed_entries}");
}

/// A prefetch has no result. A planted record that breaks the decoder's invariant shows which
/// leases it reads.
#[test]
fn a_prefetch_reads_only_the_listed_leases() {
    let mut store = Store::new();
    store.insert_raw(&keys::lease(LeaseId(7)), b"x").unwrap();
    let view = store.publish();
    let reads_planted_record = |leases: &[LeaseId]| {
        catch_unwind(AssertUnwindSafe(|| prefetch_leases(&view, leases, 1))).is_err()
    };
    assert!(!reads_planted_record(&[LeaseId(6), LeaseId(8)]));
    assert!(reads_planted_record(&[LeaseId(6), LeaseId(7)]));
}
