//! Writes archives and restores from them: every revision, gaps, restarts, damage, retention.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use urd_base::ids::{ClusterId, Index, MemberId, Revision, Term};
use urd_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest,
    request_op,
};
use urd_store::Store;
use urd_store::command::{Batch, BatchBuilder, Command, LeaseExpiry};
use urd_wal::disk::memory::MemoryDisk;

use super::catalogue::{Catalogue, Kind, Moment, NotArchived, Piece, Target};
use super::directory::Directory;
use super::file::{Owner, Record};
use super::queue::Needed;
use super::restore::{RestoreError, Restored, restore};
use super::time::Time;
use super::writer::Writer;
use super::{Options, Status};

const OWNER: Owner = Owner { cluster: ClusterId(1), member: MemberId(2) };
/// Milliseconds between two entries.
const STEP: u64 = 100;

/// A member with an archive, and its expected state at each revision.
struct Lab {
    rng: fastrand::Rng,
    store: Store,
    /// Applies one request at a time.
    reference: Store,
    /// Hash and compacted revision as of each revision, from 1 on.
    states: Vec<(u32, i64)>,
    /// The revision and the time after each entry.
    times: Vec<(Time, Revision)>,
    writer: Writer,
    status: Arc<Status>,
    records: Vec<Record>,
}

fn options(directory: &Path) -> Options {
    let (interval, retention) = (Duration::ZERO, Duration::ZERO);
    Options { directory: directory.to_owned(), interval, retention }
}

fn state(store: &mut Store) -> (u32, i64) {
    let hash = store.publish().hash_kv(0).unwrap();
    (hash.hash, hash.compact_revision)
}

impl Lab {
    fn new(directory: &Path, seed: u64) -> Self {
        let (writer, status) = Self::open(directory);
        let mut reference = Store::new();
        Self {
            rng: fastrand::Rng::with_seed(seed),
            store: Store::new(),
            states: vec![state(&mut reference)],
            reference,
            times: Vec::new(),
            writer,
            status,
            records: Vec::new(),
        }
    }

    fn open(directory: &Path) -> (Writer, Arc<Status>) {
        let status = Arc::new(Status::default());
        let opened = Directory::open(directory, OWNER).unwrap();
        (Writer::new(opened, options(directory), Arc::clone(&status), Needed::default()), status)
    }

    fn command(&mut self) -> Command {
        let rng = &mut self.rng;
        let key = |rng: &mut fastrand::Rng| format!("{:02}", rng.u8(..50)).into_bytes().into();
        let put = |rng: &mut fastrand::Rng| PutRequest {
            key: key(rng),
            value: vec![rng.u8(..); rng.usize(..300)].into(),
            lease: i64::from(rng.u8(..3)),
            ..PutRequest::default()
        };
        match rng.u8(..20) {
            0 => Command::LeaseGrant(LeaseGrantRequest { id: i64::from(rng.u8(1..3)), ttl: 60 }),
            1 => Command::LeaseExpiry(LeaseExpiry { as_of: u64::MAX >> 1, leases: vec![1, 2] }),
            2 => Command::DeleteRange(DeleteRangeRequest {
                key: key(rng),
                range_end: key(rng),
                ..DeleteRangeRequest::default()
            }),
            3 => {
                let revision = self.reference.revision().0 - i64::from(rng.u8(..20));
                Command::Compaction(CompactionRequest { revision, physical: false })
            }
            4 => {
                let puts =
                    [b"x", b"y"].map(|key| PutRequest { key: key.to_vec().into(), ..put(rng) });
                let puts = puts
                    .map(|put| RequestOp { request: Some(request_op::Request::RequestPut(put)) });
                Command::Txn(TxnRequest { success: puts.to_vec(), ..TxnRequest::default() })
            }
            _ => Command::Put(put(rng)),
        }
    }

    /// Applies an entry with some requests.
    fn entry(&mut self) {
        let mut builder = BatchBuilder::default();
        for _ in 0..self.rng.usize(..6) {
            let command = self.command();
            builder.append_command(&command);
            for part in command.revisions() {
                let mut one = BatchBuilder::default();
                one.append_command(&part);
                let (index, before) = (self.reference.applied().next(), self.reference.revision());
                self.reference.apply(index, Term(1), &Batch::decode(one.finish()).unwrap());
                if self.reference.revision() > before {
                    self.states.push(state(&mut self.reference));
                }
            }
        }
        let (index, term) = (self.store.applied().next(), Term(1));
        let batch = builder.finish();
        self.store.apply(index, term, &Batch::decode(batch.clone()).unwrap());
        let (revision, time) = (self.store.revision(), Time(index.0 * STEP));
        assert_eq!(revision, self.reference.revision());
        self.times.push((time, revision));
        self.records.push(Record { moment: Moment { index, revision, time }, term, batch });
    }

    /// Archives all new entries.
    fn archive(&mut self) {
        let view = self.store.publish();
        let time = Time(view.applied().0 * STEP);
        self.writer.add_applied(&view, time, std::mem::take(&mut self.records), Instant::now());
        while self.writer.write_base(Instant::now()) {}
    }

    fn run(&mut self, entries: usize) {
        for _ in 0..entries {
            self.entry();
            if self.rng.u8(..5) == 0 {
                self.archive();
            }
        }
        self.archive();
    }

    fn check(&self, directory: &Path, revision: i64) {
        let target = Target::Revision(Revision(revision));
        let mut restored = restored(directory, target).unwrap();
        assert_eq!(restored.store.revision(), Revision(revision));
        assert_eq!(restored.moment.revision, Revision(revision));
        let place = usize::try_from(revision - 1).unwrap();
        assert_eq!(state(&mut restored.store), self.states[place], "revision {revision}");
        assert_eq!(restored.store.check(), []);
    }
}

fn restored(directory: &Path, target: Target) -> Result<Restored<MemoryDisk>, RestoreError> {
    block_on(restore(&super::Source::open(directory, None)?, target, MemoryDisk::new(512)))
}

#[test]
fn every_revision_can_be_restored() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut lab = Lab::new(path, 1);
    lab.entry();
    lab.run(200);
    let newest = lab.store.revision().0;
    let first = Catalogue::read(path).unwrap().spans()[0].begin().revision.0;
    assert!(first < 10 && newest > 200, "{first} to {newest}");
    for revision in first + 1..=newest {
        lab.check(path, revision);
    }
    let newest = restored(path, Target::Newest).unwrap();
    assert_eq!((newest.store.applied(), newest.store.term()), (lab.store.applied(), Term(1)));
    for (time, revision) in lab.times.iter().step_by(7).skip(1) {
        let restored = restored(path, Target::Time(Time(time.0 + STEP - 1))).unwrap();
        assert_eq!((restored.moment.time, restored.store.revision()), (*time, *revision));
    }
    let error = restored(path, Target::Revision(Revision(100_000))).err().unwrap();
    let expected = format!("revision 100000 is not in the archive, which has revisions {first} to");
    assert!(error.to_string().starts_with(&expected), "{error}");
}

#[test]
fn a_gap_ends_with_a_new_base() {
    let directory = tempfile::tempdir().unwrap();
    let mut lab = Lab::new(directory.path(), 2);
    lab.run(40);
    let before = lab.store.revision().0;
    lab.run(0);
    // The queue was full.
    for _ in 0..20 {
        lab.entry();
    }
    lab.records.drain(3..10);
    let reached = lab.records[2].moment.revision.0;
    lab.run(40);
    assert_eq!(lab.status.gaps.load(Relaxed), 1);
    assert!(!lab.status.is_failing.load(Relaxed));
    let spans = Catalogue::read(directory.path()).unwrap().spans();
    let [first, second] = &spans[..] else { panic!("{spans:?}") };
    assert!(before <= reached && first.end().revision.0 == reached);
    for revision in [reached, second.begin().revision.0 + 1, lab.store.revision().0] {
        lab.check(directory.path(), revision);
    }
    let missing = Target::Revision(Revision(reached + 1));
    let error = restored(directory.path(), missing).err().unwrap();
    assert!(matches!(error, RestoreError::NotArchived(NotArchived::Revision { .. })), "{error}");
}

#[test]
fn an_installed_snapshot_is_a_gap_too() {
    let directory = tempfile::tempdir().unwrap();
    let mut lab = Lab::new(directory.path(), 3);
    lab.run(20);
    for _ in 0..20 {
        lab.entry();
    }
    lab.records.clear();
    lab.archive();
    assert_eq!(lab.status.gaps.load(Relaxed), 1);
    let newest = restored(directory.path(), Target::Newest).unwrap();
    assert_eq!(newest.store.revision(), lab.store.revision());
}

#[test]
fn a_restarted_member_continues_the_archive() {
    let directory = tempfile::tempdir().unwrap();
    let mut lab = Lab::new(directory.path(), 4);
    lab.run(30);
    for _ in 0..5 {
        // The member replays entries that the archive already has.
        let replayed = lab.times.len() - 10;
        let archived = Catalogue::read(directory.path()).unwrap().pieces().to_vec();
        drop(std::mem::replace(&mut lab.writer, Lab::open(tempfile::tempdir().unwrap().path()).0));
        lab.writer = Lab::open(directory.path()).0;
        for _ in 0..10 {
            lab.entry();
        }
        let (index, revision) = (Index(replayed as u64 + 1), lab.times[replayed].1);
        let moment = Moment { index, revision, time: Time::now() };
        let batch = BatchBuilder::default().finish();
        lab.records.insert(0, Record { moment, term: Term(1), batch });
        lab.run(5);
        let pieces = Catalogue::read(directory.path()).unwrap().pieces().to_vec();
        assert!(archived.iter().all(|piece| pieces.contains(piece)));
    }
    let catalogue = Catalogue::read(directory.path()).unwrap();
    let is_base = |piece: &&Piece| piece.kind == Kind::Base;
    assert_eq!(catalogue.pieces().iter().filter(is_base).count(), 1);
    assert_eq!(catalogue.spans().len(), 1);
    let middle = lab.store.revision().0 / 2;
    lab.check(directory.path(), middle);
}

#[test]
fn another_history_begins_a_new_timeline() {
    let directory = tempfile::tempdir().unwrap();
    let mut lab = Lab::new(directory.path(), 5);
    lab.run(30);
    drop(lab);
    // The member's disk was restored to an older state, and the member continues in a later term.
    let mut lab = Lab::new(directory.path(), 6);
    for _ in 0..20 {
        lab.entry();
    }
    lab.records.clear();
    lab.entry();
    lab.records[0].term = Term(2);
    lab.run(30);
    let spans = Catalogue::read(directory.path()).unwrap().spans();
    assert_eq!(spans.iter().map(|span| span.timeline()).collect::<Vec<_>>(), [1, 2]);
    lab.check(directory.path(), lab.store.revision().0);
}

#[test]
fn damage_is_reported_without_a_panic() {
    let directory = tempfile::tempdir().unwrap();
    let mut lab = Lab::new(directory.path(), 7);
    lab.run(30);
    let pieces = Catalogue::read(directory.path()).unwrap().pieces().to_vec();
    let logs = pieces.iter().filter(|piece| piece.kind == Kind::Log).count();
    assert!(logs > 2 && logs < pieces.len());
    let mut rng = fastrand::Rng::with_seed(1);
    for piece in &pieces {
        let path = directory.path().join(piece.name());
        let whole = fs::read(&path).unwrap();
        for round in 0..12 {
            let mut bytes = whole.clone();
            match round {
                0 => bytes.clear(),
                1..4 => bytes.truncate(rng.usize(..whole.len())),
                4 => bytes.push(0),
                5 => bytes = vec![0xff; whole.len()],
                _ => bytes[rng.usize(..whole.len())] ^= 1 << rng.u8(..8),
            }
            fs::write(&path, bytes).unwrap();
            let error = restored(directory.path(), Target::Newest).err();
            let error = error.unwrap_or_else(|| panic!("{} round {round}", piece.name()));
            assert!(!matches!(error, RestoreError::NotArchived(_)), "{error}");
        }
        fs::write(&path, whole).unwrap();
    }
    restored(directory.path(), Target::Newest).unwrap();
}

#[test]
fn a_newer_format_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    Lab::new(directory.path(), 8).run(5);
    let pieces = Catalogue::read(directory.path()).unwrap().pieces().to_vec();
    let path = directory.path().join(pieces[0].name());
    let mut bytes = fs::read(&path).unwrap();
    bytes[8] = 9;
    fs::write(&path, bytes).unwrap();
    let error = restored(directory.path(), Target::Newest).err().unwrap().to_string();
    assert!(error.contains("archive format 9"), "{error}");
}

fn piece(kind: Kind, first: u64, last: u64) -> Piece {
    let time = Time(last * 1000);
    let end = Moment { index: Index(last), revision: Revision(last.cast_signed()), time };
    Piece { timeline: 1, kind, first: Index(first), end }
}

#[test]
fn names_are_read_back() {
    for piece in [piece(Kind::Base, 7, 7), piece(Kind::Log, 1, 1 << 33)] {
        assert_eq!(Piece::parse(&piece.name()), Some(piece));
    }
    let name = piece(Kind::Log, 8, 9).name();
    for wrong in ["", "a.log", &name[1..], &name.replace("-000000000008", "-000000000010")] {
        assert!(
            Piece::parse(wrong).is_none_or(|it| it.timeline == 1 && it.first == Index(8)),
            "{wrong}"
        );
    }
    assert_eq!(Piece::parse(&format!("{name}.new")), None);
    assert_eq!(Piece::parse(&name.replace(".log", ".base")), None);
}

#[test]
fn a_missing_file_is_not_taken_for_the_end() {
    let all = [
        piece(Kind::Base, 1, 1),
        piece(Kind::Log, 2, 4),
        piece(Kind::Log, 5, 6),
        piece(Kind::Log, 7, 9),
    ];
    for missing in 1..all.len() {
        let catalogue: Catalogue = all.into_iter().filter(|piece| *piece != all[missing]).collect();
        let (plan, reached) = (|target| catalogue.plan(target, Some(all[3])), all[missing - 1].end);
        for target in [Target::Newest, Target::Time(Time(reached.time.0 + 1))] {
            assert_eq!(plan(target), Err(NotArchived::Incomplete { reached, newest: all[3] }));
        }
        assert!(
            plan(Target::Time(reached.time)).is_ok()
                && plan(Target::Revision(reached.revision)).is_ok()
        );
        assert!(plan(Target::Revision(Revision(9))).is_err());
    }

    // A second timeline lacks its first log, or its base. The first one has the same revisions, with other data.
    let second = all.map(|piece| Piece { timeline: 2, ..piece });
    for left in [[second[0], second[2]], [second[1], second[2]]] {
        let catalogue: Catalogue = all.into_iter().chain(left).collect();
        assert!(catalogue.plan(Target::Newest, None).is_err());
        assert!(catalogue.plan(Target::Revision(Revision(5)), None).is_err());
    }
}

#[test]
fn pieces_needed_for_the_retention_are_kept() {
    let all: Catalogue = (0..10_u64)
        .flat_map(|n| {
            let log = piece(Kind::Log, n * 10 + 1, n * 10 + 10);
            std::iter::once(log)
                .chain((n % 3 == 0).then(|| piece(Kind::Base, n * 10 + 5, n * 10 + 5)))
        })
        .collect();
    // Bases at 5, 35, 65 and 95 seconds.
    let left = |now: u64, retention: u64| {
        let mut catalogue = all.clone();
        let retention = Duration::from_secs(retention);
        let expired = catalogue.expired(Time(now * 1000), retention, None);
        catalogue.remove(&expired);
        let first = catalogue.spans()[0].begin().index.0;
        assert!(catalogue.pieces()[0].end.index.0 >= first, "no log before the first base");
        first
    };
    assert_eq!(left(100, 0), 5);
    assert_eq!(left(100, 99), 5);
    assert_eq!(left(100, 66), 5, "second 34 may be restored");
    assert_eq!(left(100, 65), 35);
    assert_eq!(left(100, 1), 95);
    assert_eq!(left(1_000_000, 1), 95, "the newest state stays");
}
