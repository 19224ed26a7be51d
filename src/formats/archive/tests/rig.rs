//! A member whose clock and bucket a test controls.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::block_on;
use urd_archive_settings::{RestoreTarget, UtcTime};
use urd_base::ids::Term;
use urd_proto::etcdserverpb::PutRequest;
use urd_store::Store;
use urd_store::command::{Batch, BatchBuilder, Command};
use urd_wal::disk::memory::MemoryDisk;

use crate::archive::catalogue::{ArchiveFile, Moment, NotArchived};
use crate::archive::restore::{RestoreError, restore};
use crate::archive::uploader::{
    AppliedRecord, ArchiveStorage, BaseAges, FileTransfer, ListedFile, Listing, ListingScope,
    TransferProgress, Uploader, UploaderInput, UploaderRole, UploaderSettings,
};
use crate::archive::{ArchiveFileError, ArchiveSource, ArchiveStatus};

const EPOCH_MS: u64 = 1_800_000_000_000;

#[derive(Default)]
pub(super) struct Objects {
    pub(super) by_name: BTreeMap<String, (ListedFile, Bytes)>,
    pub(super) listed_names: usize,
    pub(super) are_new_ones_cold: bool,
    pub(super) is_locked: bool,
}

#[derive(Clone, Default)]
pub(super) struct Bucket(pub(super) Rc<RefCell<Objects>>);

impl ArchiveStorage for Bucket {
    fn is_shared_by_members(&self) -> bool {
        true
    }

    fn public_keys_checksum(&self) -> u32 {
        0
    }

    fn list(&mut self, scope: &ListingScope) -> Result<Listing, ArchiveFileError> {
        let objects = &mut *self.0.borrow_mut();
        let later = objects.by_name.range((Bound::Excluded(scope.after.clone()), Bound::Unbounded));
        let mut in_scope = later.take_while(|(name, _)| scope.contains(name)).map(|(_, it)| it.0);
        let files: Vec<_> = in_scope.by_ref().take(scope.limit.unwrap_or(usize::MAX)).collect();
        let stopped_at = in_scope.next().and(files.last()).map(|last| last.file.name());
        objects.listed_names += files.len();
        Ok(Listing { files, stopped_at })
    }

    fn put(&mut self, file: &ArchiveFile, content: &[u8]) -> Result<u64, ArchiveFileError> {
        let objects = &mut *self.0.borrow_mut();
        let bytes = content.len() as u64;
        let listed = ListedFile { file: *file, bytes, is_cold: objects.are_new_ones_cold };
        objects.by_name.insert(file.name(), (listed, Bytes::copy_from_slice(content)));
        Ok(bytes)
    }

    fn begin(
        &mut self,
        file: &ArchiveFile,
        _: u64,
    ) -> Result<Box<dyn FileTransfer>, ArchiveFileError> {
        Ok(Box::new(Transfer { bucket: self.clone(), file: *file, content: Vec::new() }))
    }

    fn remove(&mut self, file: &ArchiveFile) -> Result<(), ArchiveFileError> {
        if self.0.borrow().is_locked {
            return Err(ArchiveFileError::io("remove", Path::new("it"))(io::Error::other(
                "locked",
            )));
        }
        self.0.borrow_mut().by_name.remove(&file.name());
        Ok(())
    }
}

struct Transfer {
    bucket: Bucket,
    file: ArchiveFile,
    content: Vec<u8>,
}

impl FileTransfer for Transfer {
    fn send(&mut self, part: &[u8], is_last: bool) -> Result<TransferProgress, ArchiveFileError> {
        self.content.extend(part);
        if !is_last {
            return Ok(TransferProgress::PartAccepted);
        }
        self.bucket.put(&self.file, &self.content).map(TransferProgress::FileStored)
    }

    fn can_resend_failed_part(&self) -> bool {
        false
    }
}

/// A leader that archives every 10 seconds. It begins with an archived put.
pub(super) struct Rig {
    pub(super) bucket: Bucket,
    pub(super) status: Arc<ArchiveStatus>,
    /// Seconds by which the wall clock is ahead.
    pub(super) clock_error: i64,
    pub(super) settings: UploaderSettings,
    now: Duration,
    term: Term,
    store: Store,
    uploader: Uploader,
}

impl Rig {
    pub(super) fn new(retention_seconds: u64) -> Self {
        Self::in_bucket(Bucket::default(), retention_seconds, 1)
    }

    pub(super) fn in_bucket(bucket: Bucket, retention_seconds: u64, seed: u64) -> Self {
        let settings = UploaderSettings {
            interval: Duration::from_secs(10),
            retention: Duration::from_secs(retention_seconds),
            ..super::settings(seed)
        };
        let status = Arc::new(ArchiveStatus::default());
        let uploader = Uploader::new(settings.clone(), Box::new(bucket.clone()), status.clone());
        let (now, store) = (Duration::ZERO, Store::new());
        let mut rig =
            Self { bucket, status, clock_error: 0, settings, now, term: Term(1), store, uploader };
        rig.put();
        rig
    }

    pub(super) fn restart(&mut self) {
        self.stop();
        self.start(BaseAges::decode(&self.uploader.base_ages().encode()).unwrap());
    }

    /// Puts a key, and crashes before that is archived. Starts again after a minute, in a new term.
    /// Returns a true time in between, with the revision then.
    pub(super) fn put_and_crash(&mut self) -> (UtcTime, i64) {
        let mut replayed = self.apply_put().late_if(true);
        let in_between = (UtcTime(self.true_time().0 + 2000), self.store.revision().0);
        self.now += Duration::from_secs(60);
        self.term = Term(self.term.0 + 1);
        self.start(BaseAges::default());
        replayed.record.moment.time = self.wall_time();
        let first_of_term = self.apply_put();
        self.step(vec![replayed, first_of_term]);
        in_between
    }

    /// Applies a missed put every 300 ms. Returns a true time after each.
    pub(super) fn catch_up(&mut self, count: usize) -> Vec<UtcTime> {
        let apply = |_| {
            let entry = self.apply_put().late_if(true);
            self.step(vec![entry]);
            self.now += Duration::from_millis(300);
            UtcTime(self.true_time().0 - 100)
        };
        (0..count).map(apply).collect()
    }

    /// Goes on as a member that has just joined the cluster.
    pub(super) fn replace(&mut self) {
        self.stop();
        self.start(BaseAges::default());
    }

    fn stop(&mut self) {
        self.uploader.step(&UploaderInput { is_ending: true, ..self.input() }, Vec::new());
    }

    fn start(&mut self, base_ages: BaseAges) {
        let progress = self.uploader.progress().copied();
        let settings = UploaderSettings { progress, base_ages, ..self.settings.clone() };
        self.uploader = Uploader::new(settings, Box::new(self.bucket.clone()), self.status.clone());
    }

    pub(super) fn true_time(&self) -> UtcTime {
        UtcTime(EPOCH_MS + self.now.as_millis() as u64)
    }

    fn wall_time(&self) -> UtcTime {
        UtcTime(self.true_time().0.saturating_add_signed(1000 * self.clock_error))
    }

    fn input(&self) -> UploaderInput {
        let (view, time, role) = (self.store.view(), self.wall_time(), UploaderRole::Leader);
        UploaderInput { view, role, time, now: self.now, is_ending: false }
    }

    fn step(&mut self, mut entries: Vec<AppliedRecord>) {
        self.store.publish();
        let input = self.input();
        while self.uploader.step(&input, std::mem::take(&mut entries)) {}
    }

    /// Lets time pass, with a step every 5 seconds.
    pub(super) fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds / 5 {
            self.now += Duration::from_secs(5);
            self.step(Vec::new());
        }
    }

    fn apply_put(&mut self) -> AppliedRecord {
        let mut batch = BatchBuilder::default();
        batch.append_command(&Command::Put(PutRequest { key: "a".into(), ..Default::default() }));
        let (index, batch) = (self.store.applied().next(), batch.finish());
        self.store.apply(index, self.term, &Batch::decode(batch.clone()).unwrap()).unwrap();
        let moment = Moment { index, revision: self.store.revision(), time: self.wall_time() };
        let proposal = (self.settings.seed << 32 | index.0).to_le_bytes();
        AppliedRecord::new(moment, self.term, &proposal, batch)
    }

    /// Puts a key, and waits for 5 seconds. Returns a true time in between, with the revision then.
    pub(super) fn put(&mut self) -> (UtcTime, i64) {
        let entry = self.apply_put();
        self.step(vec![entry]);
        let time = UtcTime(self.true_time().0 + 2000);
        self.wait(5);
        (time, self.store.revision().0)
    }

    /// Keeps writing for this long. Returns the result of each put.
    pub(super) fn write_for(&mut self, seconds: u64) -> Vec<(UtcTime, i64)> {
        (0..seconds / 5).map(|_| self.put()).collect()
    }

    pub(super) fn files(&self) -> Vec<ArchiveFile> {
        self.bucket.0.borrow().by_name.values().map(|(listed, _)| listed.file).collect()
    }

    pub(super) fn source(&self) -> ArchiveSource {
        let objects = self.bucket.0.borrow();
        let files = objects.by_name.values().map(|(listed, bytes)| (listed.file, bytes.clone()));
        ArchiveSource::in_memory(files.collect()).listed_at(self.true_time())
    }

    /// The restored revision.
    pub(super) fn restore(&self, target: RestoreTarget) -> Result<i64, NotArchived> {
        match block_on(restore(&self.source(), target, MemoryDisk::new(512))) {
            Ok(restored) => Ok(restored.store.revision().0),
            Err(RestoreError::NotArchived(reason)) => Err(reason),
            Err(error) => panic!("{error}"),
        }
    }
}
