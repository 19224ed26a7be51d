//! The archiver's thread: takes entries from the queue at every interval, or earlier if there are many, and writes bases in
//! between.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use urd_base::ids::Index;
use urd_base::limits::ARCHIVE_QUEUE_BYTES_MAX;
use urd_base::queue;
use urd_store::View;

use super::bucket::{self, Seen, Uploader};
use super::directory::{Directory, OpenError};
use super::file::Owner;
use super::options::Options;
use super::queue::{Needed, Queue};
use super::status::Status;
use super::time::Time;
use super::writer::Writer;

/// How long a shutdown waits until the last entries are archived.
const ARCHIVE_END_TIMEOUT: Duration = Duration::from_secs(3);
/// The archiver's longest pause between two parts of a base snapshot. Also the pause of an idle uploader.
const REST_MAX: Duration = Duration::from_millis(50);

/// How long a shutdown lets the archiver go on writing an unfinished base snapshot.
const LAST_BASE_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Archiver {
    queue: Queue,
    /// A channel that is closed when the archiver's thread has ended.
    ended: Receiver<()>,
}

/// The state of the archiver's thread.
struct Work {
    options: Options,
    owner: Owner,
    status: Arc<Status>,
    queue: Queue,
    view: Box<dyn Fn() -> View + Send>,
}

impl Archiver {
    /// Starts the thread that archives to a directory. `begin` runs first on that thread. `view` returns the store's newest
    /// published view.
    pub fn start(
        directory: Result<Directory, OpenError>,
        (options, owner): (Options, Owner),
        status: Arc<Status>,
        begin: impl FnOnce() + Send + 'static,
        view: impl Fn() -> View + Send + 'static,
    ) -> io::Result<(Self, Queue)> {
        let needed = Needed::default();
        // Create the archive's writer before the raft log is opened: it sets `needed`, the first entry that the log must keep.
        let writer = directory.map(|directory| {
            Writer::new(directory, options.clone(), Arc::clone(&status), needed.clone())
        });
        Self::spawn(needed, move |queue| {
            begin();
            Work { options, owner, status, queue, view: Box::new(view) }.run(writer);
        })
    }

    /// Starts the thread that archives to an S3 bucket. `state` returns the newest published view, and a flag that is true if
    /// this member leads and the view includes all entries of earlier terms.
    pub fn start_uploading(
        settings: bucket::Settings,
        status: Arc<Status>,
        begin: impl FnOnce() + Send + 'static,
        state: impl Fn() -> (View, bool) + Send + 'static,
    ) -> io::Result<(Self, Queue)> {
        let needed = Needed::default();
        Uploader::announce_needs(&settings, &needed);
        Self::spawn(needed.clone(), move |queue| {
            begin();
            status.compare(Index(0), Time::now());
            let mut uploader = Uploader::new(settings, Arc::clone(&status), needed);
            let mut ending = None;
            loop {
                ending = ending.or(queue.records.is_ending().then(Instant::now));
                // Get the view before emptying the queue, so that no entry up to the view's applied index is left in it.
                let ((view, leads), time) = (state(), Time::now());
                let (seen, records) = (Seen { view, leads, time }, queue.take());
                let (is_busy, begun) = (!records.is_empty(), Instant::now());
                let has_base = uploader.step(&seen, records, ending.is_some());
                status.compare(seen.view.applied(), time);
                drop(seen);
                if ending.is_some_and(|since| !has_base || since.elapsed() >= LAST_BASE_TIMEOUT) {
                    return;
                }
                let rest = if is_busy { begun.elapsed().min(REST_MAX) } else { Duration::ZERO };
                queue.pause(if has_base { rest } else { REST_MAX });
            }
        })
    }

    fn spawn(
        needed: Needed,
        run: impl FnOnce(Queue) + Send + 'static,
    ) -> io::Result<(Self, Queue)> {
        let ((ends, ended), shared) = (mpsc::channel(), needed.clone());
        let records =
            queue::Queue::start("urd-archive", ARCHIVE_QUEUE_BYTES_MAX, move |records| {
                // The thread drops this sender when it ends, which wakes `Archiver::end`.
                let _ends: mpsc::Sender<()> = ends;
                run(Queue { records, needed: shared });
            })?;
        let queue = Queue { records, needed };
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
    fn run(self, writer: Result<Writer, OpenError>) {
        self.status.compare(Index(0), Time::now());
        let Some(mut writer) = self.open(writer) else { return };
        loop {
            let is_ending = self.queue.records.is_ending();
            // Get the view before emptying the queue, so that no entry up to the view's applied index is left in it.
            let view = (self.view)();
            let time = Time::now();
            let records = self.queue.take();
            let is_busy = !records.is_empty();
            writer.add_applied(&view, time, records, Instant::now());
            self.status.compare(view.applied(), time);
            drop(view);
            let begun = Instant::now();
            if is_ending {
                writer.complete(begun);
                // Try to complete the base snapshot at shutdown, so that a small store has one however briefly the member ran.
                while begun.elapsed() < LAST_BASE_TIMEOUT && writer.write_base(begun) {}
                return writer.close();
            }
            let rest = match writer.write_base(begun) {
                true if is_busy => begun.elapsed().min(REST_MAX),
                true => continue,
                false => self.options.interval,
            };
            self.queue.pause(rest);
        }
    }

    /// Retries opening the archive's directory: a full or missing disk must not keep the member from starting. Returns `None` if
    /// the archiver is stopped first.
    fn open(&self, mut writer: Result<Writer, OpenError>) -> Option<Writer> {
        loop {
            let error = match writer {
                Ok(writer) => {
                    self.status.is_failing.store(false, Ordering::Relaxed);
                    return Some(writer);
                }
                Err(error) => error,
            };
            if !self.status.is_failing.swap(true, Ordering::Relaxed) {
                tracing::warn!("cannot archive yet: {error}");
            }
            if self.queue.records.is_ending() {
                return None;
            }
            self.queue.pause(self.options.retry());
            drop(self.queue.take());
            let directory = Directory::open(&self.options.directory, self.owner);
            writer = directory.map(|directory| {
                let (options, status) = (self.options.clone(), Arc::clone(&self.status));
                Writer::new(directory, options, status, self.queue.needed.clone())
            });
        }
    }
}
