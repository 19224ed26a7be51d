//! Moves a member's files from its simulated disk to a real directory, and continues there as the
//! server and the tools do.
//!
//! The files are those that a run with faults has left. On each implementation of a disk they must
//! give the member's data, before and after further writes. So the simulated disk cannot differ
//! from the real ones unnoticed.

use std::error::Error;
use std::path::Path;

use fastrand::Rng;
use futures_lite::future::block_on;
use raft::eraftpb::Entry;
use urd_base::ids::{Index, MemberId, Revision};
use urd_member::raft::{entry, replay};
use urd_store::{Store, View};
use urd_wal::disk::memory::MemoryDisk;
use urd_wal::disk::plain::PlainDisk;
use urd_wal::disk::read_only::ReadOnlyDisk;
use urd_wal::disk::real::{RealDisk, Threads};
use urd_wal::disk::{Disk, ring};
use urd_wal::{Log, LogOptions, NewEntry, Offline};

const SEGMENT_BYTES: u32 = 1 << 20;

type Verdict<T = ()> = Result<T, Box<dyn Error>>;

/// The implementation of a real disk that writes the files.
#[derive(Clone, Copy, Debug)]
pub(super) enum RealWriter {
    Tool,
    ServerOnEpoll,
    /// Writes as on epoll where the kernel refuses a ring.
    ServerOnRing,
}

impl RealWriter {
    /// Three seeds in eight end on a real disk.
    pub(super) fn draw(seed: u64) -> Option<Self> {
        let all = [Self::Tool, Self::ServerOnEpoll, Self::ServerOnRing];
        all.get(Rng::with_seed(seed ^ 0x4ea1_f11e).usize(..8)).copied()
    }
}

/// Runs blocking calls on the caller's thread.
struct InlineThreads {
    has_ring: bool,
}

impl Threads for InlineThreads {
    fn has_ring(&self) -> bool {
        self.has_ring
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        work()
    }

    async fn run_in_order<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        work()
    }
}

/// A member that has a checkpoint, and whose log ends with the last entry of its view.
pub(super) struct MovedMember<'a> {
    pub(super) id: MemberId,
    pub(super) disk: &'a MemoryDisk,
    pub(super) view: &'a View,
}

impl MovedMember<'_> {
    pub(super) fn check(&self, writer: RealWriter) -> Verdict {
        let directory = tempfile::tempdir()?;
        let path = directory.path();
        for name in self.disk.names() {
            std::fs::write(path.join(&name), self.disk.bytes(&name))?;
        }
        block_on(self.read(path, self.view.applied()))?;
        let last = block_on(self.write_with(writer, path))?;
        block_on(self.read(path, last))
    }

    /// Reads the directory as `urdutl` does, up to the entry `last`.
    async fn read(&self, path: &Path, last: Index) -> Verdict {
        let disk = ReadOnlyDisk::new(path);
        let engine = urd_engine::read(&disk).await?;
        engine.check()?;
        let mut store = Store::open(engine)?;
        let log = Offline::open(disk).await?;
        replay::replay_all(&log.entries(), last, self.id, &mut store)?;
        self.compare(&store.view(), last)
    }

    async fn write_with(&self, writer: RealWriter, path: &Path) -> Verdict<Index> {
        let has_ring = match writer {
            RealWriter::Tool => return self.write(PlainDisk::open(path)?).await,
            RealWriter::ServerOnEpoll => false,
            RealWriter::ServerOnRing => true,
        };
        if has_ring {
            ring::enable();
        }
        self.write(RealDisk::open(path, InlineThreads { has_ring }).await?).await
    }

    /// Recovers, defragments, and appends an empty entry. Returns its index.
    async fn write<D: Disk>(&self, disk: D) -> Verdict<Index> {
        let applied = self.view.applied();
        let mut store = Store::open(urd_engine::open(&disk).await?)?;
        let options = LogOptions { segment_bytes: SEGMENT_BYTES, salt: applied.0 };
        let (mut log, _) = Log::open(disk.clone(), options).await?;
        replay::replay_all(&log.entries(), applied, self.id, &mut store)?;
        store.run_all_jobs(&disk).await?;
        store.set_defragmenting(true);
        store.run_all_jobs(&disk).await?;
        self.compare(&store.publish(), applied)?;

        let head = entry::encode_head(&Entry { term: store.term().0, ..Entry::default() });
        let index = applied.0 + 1;
        let write = log.append(None, &[NewEntry { index, payload: [&head, &[]] }])?;
        log.finish_write(write.done.await?);
        log.trim_prefix(applied.0);
        if let Some(job) = log.prepare() {
            log.finish_preparation(job.run().await)?;
        }
        log.check().await?;
        log.close().await?;
        Ok(Index(index))
    }

    fn compare(&self, found: &View, last: Index) -> Verdict {
        if found.applied() != last {
            return Err(format!("the files end at entry {}, not {last}", found.applied()).into());
        }
        let expected = summary(self.view)?;
        let summary = summary(found)?;
        if summary != expected {
            return Err(format!("the files have {summary}, and the member {expected}").into());
        }
        match urd_store::check(found).first() {
            Some(fault) => Err(fault.to_string().into()),
            None => Ok(()),
        }
    }
}

fn summary(view: &View) -> Verdict<String> {
    let revision = view.revision();
    let of_v3 = view.hash_kv(Revision(0))??.hash;
    let of_v2 = view.v2_hash()?;
    Ok(format!("revision {revision} with the hashes {of_v3} and {of_v2}"))
}
