//! The archive observes all applied entries. After a crash it gets missing ones from the log.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use urd_base::ids::Term;
use urd_store::command::Batch;

use super::*;
use crate::raft::replay::ApplyObserver;

/// Index and revision of each observed entry.
type Seen = Rc<RefCell<Vec<(u64, Option<i64>)>>>;

struct Recorder {
    seen: Seen,
    needed: Rc<Cell<u64>>,
    has_led: bool,
}

impl ApplyObserver for Recorder {
    fn applied(
        &mut self,
        index: Index,
        _: Term,
        revision: Option<Revision>,
        proposal: &[u8],
        batch: Bytes,
        is_own: bool,
    ) {
        assert_eq!(is_own, self.has_led, "only replayed entries precede the leadership");
        let has_requests = !Batch::decode(batch).unwrap().commands().is_empty();
        assert_eq!(proposal.len(), if has_requests { 24 } else { 0 });
        self.seen.borrow_mut().push((index.0, revision.map(|revision| revision.0)));
    }

    fn leads(&mut self) {
        self.has_led = true;
    }

    fn needed(&self) -> Option<Index> {
        Some(Index(self.needed.get()))
    }
}

/// A leader with an observer that needs entries from `needed` on.
fn observed(disk: &MemoryDisk, start: u64, needed: u64) -> (TestDriver, Seen, Rc<Cell<u64>>) {
    let opened = block_on(urd_engine::open(disk)).unwrap();
    let options = urd_wal::LogOptions { segment_bytes: SEGMENT_BYTES, salt: start };
    let (log, recovered) = block_on(crate::raft::tests::open_log(disk, options));
    let mut store = Store::open(opened).unwrap();
    if store.statistics().checkpoint == 0 {
        store.bootstrap(&[first()]).unwrap();
    }
    let seen = Seen::default();
    let needed = Rc::new(Cell::new(needed));
    let observer =
        Box::new(Recorder { seen: Rc::clone(&seen), needed: Rc::clone(&needed), has_led: false });
    let options = options_of(start);
    let mut driver =
        TestDriver::open_with_observer(&options, log, &recovered, store, Some(observer)).unwrap();
    driver.campaign_if_alone().unwrap();
    settle(&mut driver);
    (driver, seen, needed)
}

fn put_and_checkpoint(driver: &mut TestDriver, disk: &MemoryDisk, from: u32) -> u64 {
    for key in from..from + 20 {
        driver.propose(put(key), key).unwrap();
        settle(driver);
    }
    let applied = driver.publish().applied().0;
    block_on(driver.write_checkpoint(disk)).unwrap();
    applied
}

#[test]
fn an_archive_gets_all_entries_despite_a_crash() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut driver, seen, needed) = observed(&disk, 1, 2);
    needed.set(10);
    let saved = put_and_checkpoint(&mut driver, &disk, 0);
    // The new leader's empty entry does not change the revision.
    let expected: Vec<_> =
        (2..=saved).map(|index| (index, Some((index - 1).cast_signed()))).collect();
    assert_eq!(*seen.borrow(), expected);
    assert_eq!(driver.log().first_index(), 10, "the log keeps the entries that the archive needs");
    drop(driver);

    let disk = disk.after_kill(1);
    let (mut driver, seen, needed) = observed(&disk, 2, 1);
    needed.set(10);
    // The archive asks for entry 1, which no log has. The log's segment still has all others.
    let mut expected: Vec<_> = (2..saved).map(|index| (index, None)).collect();
    let revision = (saved - 1).cast_signed();
    // The last entry is the new leader's.
    expected.extend([(saved, Some(revision)), (saved + 1, Some(revision))]);
    assert_eq!(*seen.borrow(), expected);

    // An archive that makes no progress keeps the log for one more checkpoint only.
    assert_eq!(needed.get(), 10);
    put_and_checkpoint(&mut driver, &disk, 20);
    assert_eq!(driver.log().first_index(), saved + 1);
}
