//! The archiver's thread. It gives the uploader the entries of the queue, the clock and a storage,
//! and keeps its progress.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};
use std::{fs, io};

use urd_archive_settings::UtcTime;
use urd_base::limits::{ARCHIVE_QUEUE_BYTES_MAX, ARCHIVE_RETRY_MAX, ARCHIVE_RETRY_MIN};
use urd_base::{queue, random};
use urd_store::View;

use super::bucket::{self, BucketAddress, Recipients};
use super::directory::{ArchiveDirectory, OpenArchiveError};
use super::file::ArchiveOwner;
use super::file_name::ArchiveFile;
use super::legacy;
use super::queue::ArchiveQueue;
use super::status::ArchiveStatus;
use super::uploader::{
    ArchiveStorage, BaseAges, Uploader, UploaderInput, UploaderRole, UploaderSettings,
    UploaderSizes,
};

/// How long a shutdown waits until the last entries are archived.
const ARCHIVE_END_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// How long a shutdown lets the archiver go on writing an unfinished base snapshot.
const LAST_BASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest time between two saves of the ages of the bases.
const AGES_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Where a member archives.
pub enum ArchiveDestination {
    /// `--archive-dir`, and the result of the first attempt to open it.
    Directory(PathBuf, Result<ArchiveDirectory, OpenArchiveError>),
    /// `--archive-url` and `--archive-recipient`.
    Bucket(BucketAddress, Recipients),
}

#[derive(Clone, Debug)]
pub struct ArchiveOptions {
    pub owner: ArchiveOwner,
    /// `--archive-interval`: how often the archiver completes a file of raft entries. A crash loses
    /// at most one interval of them.
    pub interval: Duration,
    /// `--archive-retention`: how far back restores must reach. Zero keeps all files.
    pub retention: Duration,
    pub election_timeout: Duration,
    /// A local file with the name of the newest file that is known to be this member's own.
    pub progress: PathBuf,
    /// A local file with the ages of the bases.
    pub base_ages: PathBuf,
}

pub struct Archiver {
    queue: ArchiveQueue,
    /// A channel that is closed when the archiver's thread has ended.
    thread_ended: Receiver<()>,
}

struct ArchiverThread {
    options: ArchiveOptions,
    settings: UploaderSettings,
    status: Arc<ArchiveStatus>,
    queue: ArchiveQueue,
    view_and_role: Box<dyn Fn() -> (View, UploaderRole) + Send>,
}

impl Archiver {
    /// Starts the archiver's thread. `on_thread_start` runs first on that thread. `view_and_role`
    /// returns the newest published view, and the member's role as of that view.
    pub fn start(
        destination: ArchiveDestination,
        options: ArchiveOptions,
        status: Arc<ArchiveStatus>,
        on_thread_start: impl FnOnce() + Send + 'static,
        view_and_role: impl Fn() -> (View, UploaderRole) + Send + 'static,
    ) -> io::Result<(Self, ArchiveQueue)> {
        let progress_name = fs::read_to_string(&options.progress).unwrap_or_default();
        let base_ages = fs::read_to_string(&options.base_ages).unwrap_or_default();
        let settings = UploaderSettings {
            interval: options.interval,
            retention: options.retention,
            cluster: options.owner.cluster,
            // A leader without a quorum steps down within two election timeouts.
            stale_leadership_max: 2 * options.election_timeout + Duration::from_secs(1),
            progress: ArchiveFile::parse(progress_name.trim_end()),
            base_ages: BaseAges::decode(&base_ages).unwrap_or_default(),
            seed: random::unpredictable()?,
            sizes: UploaderSizes::default(),
        };
        // Set this before the raft log is opened, so that startup queues the entries from there on.
        let first_needed_index =
            Arc::new(AtomicU64::new(Uploader::needed_at_start(settings.progress.as_ref()).0));
        status.start(UtcTime::now());
        let (end_sender, thread_ended) = mpsc::channel();
        let shared_needed_index = Arc::clone(&first_needed_index);
        let records =
            queue::WriterQueue::start("urd-archive", ARCHIVE_QUEUE_BYTES_MAX, move |records| {
                let _end_sender: mpsc::Sender<()> = end_sender;
                on_thread_start();
                let queue = ArchiveQueue {
                    records,
                    first_needed_index: shared_needed_index,
                    current_at: Arc::default(),
                };
                ArchiverThread {
                    options,
                    settings,
                    status,
                    queue,
                    view_and_role: Box::new(view_and_role),
                }
                .run(destination);
            })?;
        let queue = ArchiveQueue { records, first_needed_index, current_at: Arc::default() };
        Ok((Self { queue: queue.clone(), thread_ended }, queue))
    }

    /// Stops the archiver after it has written the queued entries. Waits a few seconds at most.
    pub fn end(self) {
        self.queue.records.end();
        if self.thread_ended.recv_timeout(ARCHIVE_END_TIMEOUT)
            == Err(mpsc::RecvTimeoutError::Timeout)
        {
            tracing::warn!("the last entries are not archived: the archive is too slow");
        }
    }
}

impl ArchiverThread {
    /// Runs until the member stops.
    fn run(mut self, destination: ArchiveDestination) {
        let mut saved_progress = self.settings.progress;
        let storage: Box<dyn ArchiveStorage> = match destination {
            ArchiveDestination::Bucket(address, recipients) => bucket::storage(address, recipients),
            ArchiveDestination::Directory(path, first_attempt) => {
                let Some(directory) = self.open_with_retries(&path, first_attempt) else { return };
                // Without saved progress, continue from this member's legacy files.
                self.settings.progress = saved_progress.or(directory.newest_own_legacy);
                Box::new(directory)
            }
        };
        let mut uploader = Uploader::new(self.settings.clone(), storage, Arc::clone(&self.status));
        let started = Instant::now();
        let mut ending_since: Option<Instant> = None;
        let mut next_ages_save = Duration::ZERO;
        loop {
            let is_ending = self.queue.records.is_ending();
            // Get the view before emptying the queue, so that no entry up to the view's applied
            // index is left in it.
            let (view, role) = (self.view_and_role)();
            let input = UploaderInput {
                view,
                role,
                time: UtcTime::now(),
                now: started.elapsed(),
                is_ending,
            };
            let entries = self.queue.take();
            let (has_unfinished_base, wait) =
                urd_base::io_scheduler::copy_step(|| uploader.step(&input, entries));
            // Until the member has data, the uploader has not adopted the saved progress, so do not
            // overwrite it.
            if input.view.applied().0 > 0 {
                let progress = uploader.progress().copied();
                self.queue
                    .first_needed_index
                    .store(progress.map_or(0, |it| it.end.index.0), Relaxed);
                self.save_progress(progress, &mut saved_progress);
            }
            if is_ending || input.now >= next_ages_save {
                // A failure only delays expiry.
                fs::write(&self.options.base_ages, uploader.base_ages().encode()).ok();
                // Save more often at first, so that the ages grow even if the member keeps crashing.
                next_ages_save = input.now + (input.now / 4).min(AGES_INTERVAL_MAX);
            }
            if is_ending {
                let began_ending = *ending_since.get_or_insert_with(Instant::now);
                if !has_unfinished_base || began_ending.elapsed() >= LAST_BASE_TIMEOUT {
                    return uploader.close(&input);
                }
            }
            // Drop the view before the pause: it keeps the store's old files on disk.
            drop(input);
            self.queue.pause(if has_unfinished_base { wait } else { PAUSE_MAX });
        }
    }

    /// Saves `progress` if it has changed. A failure is ignored: at worst, the member begins a new
    /// series after a restart.
    fn save_progress(
        &self,
        progress: Option<ArchiveFile>,
        saved_progress: &mut Option<ArchiveFile>,
    ) {
        match progress {
            _ if progress == *saved_progress => return,
            Some(progress) => fs::write(&self.options.progress, progress.name() + "\n").ok(),
            None if legacy::is_progress(*saved_progress) => return,
            // The saved name belongs to data that were replaced. It must not be trusted once the
            // new data have passed its index.
            None => fs::remove_file(&self.options.progress).ok(),
        };
        *saved_progress = progress;
    }

    /// Retries opening the archive's directory: a full or missing disk must not keep the member
    /// from starting. Returns `None` if the archiver is stopped first.
    fn open_with_retries(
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
            // Discard the queued entries, which cannot be archived yet.
            drop(self.queue.take());
            opened = ArchiveDirectory::open(path, self.options.owner);
        }
    }
}
