//! The archiver's thread: takes entries from the queue at every interval, or earlier if there are many, and writes bases in
//! between.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use super::directory::{Directory, OpenError};
use super::file::Owner;
use super::options::Options;
use super::queue::{Arrivals, Needed, Queue, queue};
use super::status::Status;
use super::time::Time;
use super::writer::Writer;
use crate::limits::ARCHIVE_END_TIMEOUT;
use crate::store::View;

/// The longest pause between two parts of a base.
const REST_MAX: Duration = Duration::from_millis(50);

/// Time limit for completing a base at the end.
const LAST_BASE_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Archiver {
    is_ending: Arc<AtomicBool>,
    thread: Thread,
    /// Closed when the thread has ended.
    ended: Receiver<()>,
}

/// The arguments of the thread.
struct Work {
    options: Options,
    owner: Owner,
    status: Arc<Status>,
    needed: Needed,
    arrivals: Arrivals,
    view: Box<dyn Fn() -> View + Send>,
    is_ending: Arc<AtomicBool>,
}

impl Archiver {
    /// Starts the thread, which first calls `begin`. `view` returns the newest published view.
    pub fn start(
        directory: Result<Directory, OpenError>,
        (options, owner): (Options, Owner),
        status: Arc<Status>,
        begin: impl FnOnce() + Send + 'static,
        view: impl Fn() -> View + Send + 'static,
    ) -> io::Result<(Self, Queue)> {
        let needed = Needed::default();
        let (queue, arrivals) = queue(needed.clone());
        let is_ending = Arc::new(AtomicBool::new(false));
        let (ends, ended) = mpsc::channel();
        // Created before the log is opened, because the log needs to know which entries the archive needs.
        let writer = directory.map(|directory| {
            Writer::new(directory, options.clone(), Arc::clone(&status), needed.clone())
        });
        let work = Work {
            options,
            owner,
            status,
            needed,
            arrivals,
            view: Box::new(view),
            is_ending: Arc::clone(&is_ending),
        };
        let started = thread::Builder::new().name("urd-archive".to_owned()).spawn(move || {
            // Dropped at the thread's end.
            let _ends: mpsc::Sender<()> = ends;
            begin();
            work.run(writer);
        })?;
        let thread = started.thread().clone();
        Ok((Self { is_ending, thread: thread.clone(), ended }, queue(thread)))
    }

    /// Archives the queued entries. Waits a few seconds at most.
    pub fn end(self) {
        self.is_ending.store(true, Ordering::Release);
        self.thread.unpark();
        if self.ended.recv_timeout(ARCHIVE_END_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout) {
            tracing::warn!("the last entries are not archived: the archive's disk is too slow");
        }
    }
}

impl Work {
    fn run(self, writer: Result<Writer, OpenError>) {
        let Some(mut writer) = self.open(writer) else { return };
        loop {
            let is_ending = self.is_ending();
            // The order matters: every entry in the view must be in the queue or in the archive.
            let view = (self.view)();
            let time = Time::now();
            let records = self.arrivals.take();
            let is_busy = !records.is_empty();
            writer.follow(&view, time, records, Instant::now());
            drop(view);
            let begun = Instant::now();
            if is_ending {
                writer.complete(begun);
                // A small store gets its first base here, however short the member ran.
                while begun.elapsed() < LAST_BASE_TIMEOUT && writer.write_base(begun) {}
                return writer.close();
            }
            let rest = match writer.write_base(begun) {
                true if is_busy => begun.elapsed().min(REST_MAX),
                true => continue,
                false => self.options.interval,
            };
            thread::park_timeout(rest);
        }
    }

    fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::Acquire)
    }

    /// Retries until the directory is usable. A full or missing disk must not keep the member from starting.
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
            if self.is_ending() {
                return None;
            }
            thread::park_timeout(self.options.retry());
            drop(self.arrivals.take());
            let directory = Directory::open(&self.options.directory, self.owner);
            writer = directory.map(|directory| {
                let (options, status) = (self.options.clone(), Arc::clone(&self.status));
                Writer::new(directory, options, status, self.needed.clone())
            });
        }
    }
}
