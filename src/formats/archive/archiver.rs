//! The archiver's thread. It gives the uploader the entries of the queue, the clock and a storage, and keeps its progress.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};
use std::{fs, io};

use urd_base::limits::{ARCHIVE_QUEUE_BYTES_MAX, ARCHIVE_RETRY_MAX, ARCHIVE_RETRY_MIN};
use urd_base::{queue, random};
use urd_store::View;

use super::bucket::{self, BucketAddress, Recipients};
use super::directory::{ArchiveDirectory, OpenArchiveError};
use super::file::ArchiveOwner;
use super::piece::ArchiveFile;
use super::queue::ArchiveQueue;
use super::status::ArchiveStatus;
use super::time::UtcTime;
use super::uploader::{
    ArchiveStorage, Uploader, UploaderInput, UploaderRole, UploaderSettings, UploaderSizes,
};

/// How long a shutdown waits until the last entries are archived.
const ARCHIVE_END_TIMEOUT: Duration = Duration::from_secs(3);
/// The archiver's longest pause between two steps.
const REST_MAX: Duration = Duration::from_millis(50);
/// How long a shutdown lets the archiver go on writing an unfinished base snapshot.
const LAST_BASE_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a member archives.
pub enum ArchiveDestination {
    /// `--archive-dir`, and the result of the first attempt to open it.
    Directory(PathBuf, Result<ArchiveDirectory, OpenArchiveError>),
    /// `--archive-url` and `--archive-recipient`.
    Bucket(BucketAddress, Recipients),
}

/// How a member archives.
#[derive(Clone, Debug)]
pub struct ArchiveOptions {
    pub owner: ArchiveOwner,
    /// `--archive-interval`: how often the archiver completes a file of raft entries. A crash loses at most one interval of them.
    pub interval: Duration,
    /// `--archive-retention`: how far back restores must reach. Zero keeps all files.
    pub retention: Duration,
    pub election_timeout: Duration,
    /// A local file with the name of the newest file that is known to be this member's own.
    pub progress: PathBuf,
}

pub struct Archiver {
    queue: ArchiveQueue,
    /// A channel that is closed when the archiver's thread has ended.
    ended: Receiver<()>,
}

/// The state of the archiver's thread.
struct Work {
    options: ArchiveOptions,
    settings: UploaderSettings,
    status: Arc<ArchiveStatus>,
    queue: ArchiveQueue,
    state: Box<dyn Fn() -> (View, UploaderRole) + Send>,
}

impl Archiver {
    /// Starts the archiver's thread. `begin` runs first on that thread. `state` returns the newest published view, and the
    /// member's role as of that view.
    pub fn start(
        destination: ArchiveDestination,
        options: ArchiveOptions,
        status: Arc<ArchiveStatus>,
        begin: impl FnOnce() + Send + 'static,
        state: impl Fn() -> (View, UploaderRole) + Send + 'static,
    ) -> io::Result<(Self, ArchiveQueue)> {
        // The progress is the newest archive file that is known to have this member's entries. A first start has none.
        let progress = fs::read_to_string(&options.progress).unwrap_or_default();
        let settings = UploaderSettings {
            interval: options.interval,
            retention: options.retention,
            cluster: options.owner.cluster,
            // A leader without a quorum steps down within two election timeouts.
            patience: 2 * options.election_timeout + Duration::from_secs(1),
            progress: ArchiveFile::parse(progress.trim_end()),
            seed: random::unpredictable()?,
            sizes: UploaderSizes::default(),
        };
        // Set `needed` before the raft log is opened, so that the start queues the entries from there on.
        let needed =
            Arc::new(AtomicU64::new(Uploader::needed_at_start(settings.progress.as_ref()).0));
        status.start(UtcTime::now());
        let (ends, ended) = mpsc::channel();
        let shared = Arc::clone(&needed);
        let records =
            queue::WriterQueue::start("urd-archive", ARCHIVE_QUEUE_BYTES_MAX, move |records| {
                // The thread drops this sender when it ends, which wakes `Archiver::end`.
                let _ends: mpsc::Sender<()> = ends;
                begin();
                let queue = ArchiveQueue { records, needed: shared };
                Work { options, settings, status, queue, state: Box::new(state) }.run(destination);
            })?;
        let queue = ArchiveQueue { records, needed };
        Ok((Self { queue: queue.clone(), ended }, queue))
    }

    /// Stops the archiver after it has written the queued entries. Waits a few seconds at most.
    pub fn end(self) {
        self.queue.records.end();
        if self.ended.recv_timeout(ARCHIVE_END_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout) {
            tracing::warn!("the last entries are not archived: the archive is too slow");
        }
    }
}

impl Work {
    /// The loop of the archiver's thread: gives the queued entries to the uploader, and saves how far the archive has got. Ends
    /// when the member stops, after at most `LAST_BASE_TIMEOUT` more for an unfinished base (a snapshot).
    fn run(mut self, destination: ArchiveDestination) {
        let mut recorded = self.settings.progress;
        let storage: Box<dyn ArchiveStorage> = match destination {
            ArchiveDestination::Bucket(address, recipients) => bucket::storage(address, recipients),
            ArchiveDestination::Directory(path, opened) => {
                let Some(directory) = self.open(&path, opened) else { return };
                // Without a saved progress, use the newest file that this member wrote there with a release up to 0.2.0.
                self.settings.progress = recorded.or(directory.own_numbered);
                Box::new(directory)
            }
        };
        let mut uploader = Uploader::new(self.settings.clone(), storage, Arc::clone(&self.status));
        let started = Instant::now();
        let mut last_entries_sent: Option<Instant> = None;
        loop {
            let is_ending = self.queue.records.is_ending();
            // Get the view before emptying the queue, so that no entry up to the view's applied index is left in it.
            let (view, role) = (self.state)();
            let seen = UploaderInput {
                view,
                role,
                time: UtcTime::now(),
                now: started.elapsed(),
                is_ending,
            };
            let entries = self.queue.take();
            let is_busy = !entries.is_empty();
            let has_base = uploader.step(&seen, entries);
            if seen.view.applied().0 > 0 {
                let progress = uploader.progress().copied();
                self.queue.needed.store(progress.map_or(0, |it| it.end.index.0), Relaxed);
                self.record(progress, &mut recorded);
            }
            if is_ending {
                let since = *last_entries_sent.get_or_insert_with(Instant::now);
                if !has_base || since.elapsed() >= LAST_BASE_TIMEOUT {
                    return uploader.close(&seen);
                }
            }
            let took = started.elapsed() - seen.now;
            drop(seen);
            // While a base is being written and entries arrive, rest as long as the step took.
            self.queue.pause(match has_base {
                true if is_busy => took.min(REST_MAX),
                true => Duration::ZERO,
                false => REST_MAX,
            });
        }
    }

    /// Saves the name of `progress`, the newest archive file with this member's own entries. `recorded` is the one saved last. A
    /// failure is ignored: at worst, the member begins a new series of files after a restart.
    fn record(&self, progress: Option<ArchiveFile>, recorded: &mut Option<ArchiveFile>) {
        match progress {
            _ if progress == *recorded => return,
            Some(progress) => fs::write(&self.options.progress, progress.name() + "\n").ok(),
            // Keep the name of a file of releases up to 0.2.0: it shows that such files are this cluster's.
            None if recorded.is_some_and(|recorded| recorded.is_numbered()) => return,
            // The file is one of other data. It must not be trusted once these data have passed its index.
            None => fs::remove_file(&self.options.progress).ok(),
        };
        *recorded = progress;
    }

    /// Retries opening the archive's directory: a full or missing disk must not keep the member from starting. Returns `None` if
    /// the archiver is stopped first.
    fn open(
        &self,
        path: &Path,
        mut opened: Result<ArchiveDirectory, OpenArchiveError>,
    ) -> Option<ArchiveDirectory> {
        loop {
            let error = match opened {
                Ok(directory) => return Some(directory),
                Err(error) => error,
            };
            if !self.status.is_failing.swap(true, Relaxed) {
                tracing::warn!("cannot archive yet: {error}");
            }
            if self.queue.records.is_ending() {
                return None;
            }
            self.queue
                .pause((3 * self.options.interval).clamp(ARCHIVE_RETRY_MIN, ARCHIVE_RETRY_MAX));
            drop(self.queue.take());
            opened = ArchiveDirectory::open(path, self.options.owner);
        }
    }
}
