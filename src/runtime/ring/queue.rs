//! Submits requests to the kernel, and passes their completions to their owners.
//!
//! A request is queued here first, so that all requests of a pass take one system call. The ring
//! keeps each request's owner until the last completion. The owner has the descriptor and the
//! memory, so a dropped future or stream frees neither too early.
#![allow(unsafe_code)]

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fmt::{self, Display};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::rc::Rc;
use std::time::{Duration, Instant};

use io_uring::types::{SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use slab::Slab;

use super::buffers::ReceiveBuffers;
use super::crowd::BusySockets;
use crate::entered::Current;

thread_local! {
    pub(crate) static RING: Current<Ring> = const { RefCell::new(None) };
}

const SUBMISSION_QUEUE_ENTRIES: u32 = 256;
const COMPLETION_QUEUE_ENTRIES: u32 = 2048;
/// The `user_data` of cancellations, whose completions are ignored.
const CANCELLATION_USER_DATA: u64 = u64::MAX;
/// With `DEFER_TASKRUN`, a system call finishes about this many requests, and leaves the others for
/// the next one.
const COMPLETIONS_PER_SYSCALL: usize = 20;
/// The most system calls that collect completions before the tasks run.
const REAP_SYSCALLS_MAX: usize = 32;
/// How long a ring that is dropped waits for its cancelled requests. Only a write to a stalled disk
/// takes longer.
const DROP_TIMEOUT: Duration = Duration::from_millis(100);

/// The features of io_uring that a ring uses. A higher level needs a newer kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RingLevel {
    /// Linux 5.8: sends go through the ring. A receive is a poll, and then a system call.
    Basic,
    /// Linux 5.19: completions do not interrupt the thread (`COOP_TASKRUN`).
    Cooperative,
    /// Linux 6.1: multishot receives into provided buffers.
    Multishot,
    /// Linux 6.15: a sleep in the ring need not count as iowait. Only such a sleep notices requests
    /// that run when the thread asks for them (`DEFER_TASKRUN`).
    Deferred,
}

impl Display for RingLevel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            RingLevel::Basic => "batched sends, polled receives",
            RingLevel::Cooperative => "batched sends, polled receives, COOP_TASKRUN",
            RingLevel::Multishot => "batched sends, multishot receives, COOP_TASKRUN",
            RingLevel::Deferred => "batched sends, multishot receives, DEFER_TASKRUN",
        })
    }
}

/// The owner of a request's descriptor and memory.
pub(super) trait RequestOwner {
    /// Takes a completion of the request. It may queue requests and wake tasks.
    fn complete(self: Rc<Self>, ring: &Ring, result: Result<usize, Errno>, flags: u32);
}

/// Names a request until its last completion.
#[derive(Clone, Copy)]
pub(super) struct RingRequestKey(usize);

/// When a queued request is submitted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// After the tasks that are runnable now: somebody waits for its effect.
    Soon,
    /// When the executor next looks for completions.
    Later,
}

pub(crate) struct Ring {
    uring: RefCell<IoUring>,
    level: RingLevel,
    /// `None` below [`RingLevel::Multishot`].
    buffers: Option<ReceiveBuffers>,
    request_owners: RefCell<Slab<Rc<dyn RequestOwner>>>,
    queued_entries: RefCell<VecDeque<squeue::Entry>>,
    must_submit_soon: Cell<bool>,
    /// Whether the executor runs. Otherwise nothing submits the queued requests.
    pub(super) is_executor_running: Cell<bool>,
    pub(super) busy_sockets: BusySockets,
}

impl Ring {
    /// Creates a ring at the highest level that the kernel supports.
    pub(crate) fn new() -> io::Result<Self> {
        // Multishot receives cannot be probed, but every kernel with `DEFER_TASKRUN` has them.
        let best = match Self::with_level(RingLevel::Deferred) {
            Ok(ring) if ring.uring.borrow().params().is_feature_no_iowait() => Ok(ring),
            Ok(_) => Self::with_level(RingLevel::Multishot),
            Err(_) => Self::with_level(RingLevel::Cooperative),
        };
        best.or_else(|_| Self::with_level(RingLevel::Basic))
    }

    /// `level` must not be above that of [`Ring::new`].
    pub(crate) fn with_level(level: RingLevel) -> io::Result<Self> {
        let mut builder = IoUring::builder();
        builder.setup_cqsize(COMPLETION_QUEUE_ENTRIES);
        match level {
            RingLevel::Basic => &mut builder,
            RingLevel::Cooperative | RingLevel::Multishot => builder.setup_coop_taskrun(),
            RingLevel::Deferred => builder.setup_single_issuer().setup_defer_taskrun(),
        };
        let uring = builder.build(SUBMISSION_QUEUE_ENTRIES)?;
        let buffers = match level {
            RingLevel::Basic | RingLevel::Cooperative => None,
            RingLevel::Multishot | RingLevel::Deferred => {
                // SAFETY: `drop` frees the buffers only if no request is left.
                Some(unsafe { ReceiveBuffers::register(&uring) }?)
            }
        };
        Ok(Self {
            uring: RefCell::new(uring),
            level,
            buffers,
            request_owners: RefCell::default(),
            queued_entries: RefCell::default(),
            must_submit_soon: Cell::new(false),
            is_executor_running: Cell::new(false),
            busy_sockets: BusySockets::new(Instant::now()),
        })
    }

    pub(crate) fn level(&self) -> RingLevel {
        self.level
    }

    pub(super) fn buffers(&self) -> Option<&ReceiveBuffers> {
        self.buffers.as_ref()
    }

    /// Queues a request for submission. `owner` gets its completions. Returns the key with which it
    /// can be cancelled.
    ///
    /// # Safety
    /// Until its last completion, `owner` keeps the descriptor of `entry` open, and its memory
    /// valid and untouched.
    pub(super) unsafe fn queue(
        &self,
        entry: squeue::Entry,
        owner: Rc<dyn RequestOwner>,
        urgency: Urgency,
    ) -> RingRequestKey {
        let key = self.request_owners.borrow_mut().insert(owner);
        self.queue_entry(entry.user_data(key as u64), urgency);
        RingRequestKey(key)
    }

    /// Asks the kernel to end a request early. The request still completes. The kernel takes
    /// requests in their order, so a later one that gets the same key is not affected.
    pub(super) fn cancel(&self, key: RingRequestKey) {
        let entry = opcode::AsyncCancel::new(key.0 as u64).build();
        self.queue_entry(entry.user_data(CANCELLATION_USER_DATA), Urgency::Soon);
    }

    fn queue_entry(&self, entry: squeue::Entry, urgency: Urgency) {
        self.queued_entries.borrow_mut().push_back(entry);
        if urgency == Urgency::Soon {
            self.must_submit_soon.set(true);
        }
    }

    /// Submits the queued requests if one of them is urgent, and handles the completions that are
    /// there.
    pub(super) fn submit_urgent(&self) {
        if self.must_submit_soon.get() {
            self.submit(EnterFlags::empty());
            self.reap();
        }
    }

    /// Submits the queued requests, and handles the completions that are there. Does not wait.
    pub(super) fn submit_and_reap(&self) {
        for _ in 0..REAP_SYSCALLS_MAX {
            self.submit(EnterFlags::GETEVENTS);
            // After `COMPLETIONS_PER_SYSCALL` completions, the kernel may have more. Their handlers
            // may also queue requests.
            if self.reap() < COMPLETIONS_PER_SYSCALL && !self.must_submit_soon.get() {
                return;
            }
        }
    }

    /// Submits the queued requests, sleeps until there are `completions_min` completions or for
    /// `sleep_max`, and handles the completions.
    pub(super) fn wait(&self, completions_min: usize, sleep_max: Duration) {
        if self.level == RingLevel::Deferred {
            self.fill_submission_queue();
            let timeout = Timespec::from(sleep_max);
            let arguments = SubmitArgs::new().timespec(&timeout);
            expect_submitted(self.uring.borrow().submitter().submit_with_args_and_flags(
                completions_min,
                &arguments,
                EnterFlags::NO_IOWAIT,
            ));
        } else {
            self.wait_outside(completions_min, sleep_max);
        }
        // One system call finishes only about this many requests, so more may be waiting.
        if self.reap() >= COMPLETIONS_PER_SYSCALL {
            self.submit_and_reap();
        }
    }

    /// Sleeps without `io_uring_enter`, in which the thread would count as waiting for a disk.
    fn wait_outside(&self, completions_min: usize, sleep_max: Duration) {
        // Only a system call fetches the completions that did not fit into their queue.
        if self.fill_submission_queue() > 0 || self.uring.borrow_mut().submission().cq_overflow() {
            self.submit(EnterFlags::GETEVENTS);
        }
        let mut uring = self.uring.borrow_mut();
        if uring.completion().len() >= completions_min || !uring.submission().is_empty() {
            return;
        }
        let timeout = sleep_max.try_into().expect("invariant: the driver bounds a sleep");
        // SAFETY: `uring` keeps the descriptor open.
        let descriptor = unsafe { BorrowedFd::borrow_raw(uring.as_raw_fd()) };
        // A poll cannot count completions, so gathering them takes the whole time.
        let events = if completions_min == 1 { PollFlags::IN } else { PollFlags::empty() };
        // An interruption only ends the sleep early.
        poll(&mut [PollFd::new(&descriptor, events)], Some(&timeout)).ok();
    }

    /// Whether requests must be submitted soon: urgent ones, or those that the kernel has not taken
    /// at the last attempt.
    pub(super) fn has_urgent(&self) -> bool {
        self.must_submit_soon.get()
    }

    /// Does not wait for completions.
    fn submit(&self, flags: EnterFlags) {
        let count = self.fill_submission_queue();
        // SAFETY: `queue` demands that the entries are valid. The call has no further argument.
        expect_submitted(unsafe {
            self.uring.borrow().submitter().enter::<()>(count, 0, flags.bits(), None)
        });
    }

    /// Moves the queued requests to the submission queue, which is submitted whenever it is full.
    /// Returns its length.
    fn fill_submission_queue(&self) -> u32 {
        let mut uring = self.uring.borrow_mut();
        let mut queued_entries = self.queued_entries.borrow_mut();
        while let Some(entry) = queued_entries.front() {
            // SAFETY: `queue` demands that the entry is valid until it completes.
            if unsafe { uring.submission().push(entry) }.is_ok() {
                queued_entries.pop_front();
            } else if expect_submitted(uring.submit()) == 0 {
                // The kernel takes nothing until completions are handled.
                break;
            }
        }
        // Entries that the kernel has not taken need another attempt.
        self.must_submit_soon.set(!queued_entries.is_empty());
        uring.submission().len() as u32
    }

    /// Passes each completion to the owner of its request, and forgets the owner at the last one.
    /// Returns the number of completions.
    fn reap(&self) -> usize {
        let mut count = 0;
        loop {
            let Some(completion) = self.uring.borrow_mut().completion().next() else { break };
            count += 1;
            if completion.user_data() == CANCELLATION_USER_DATA {
                continue;
            }
            let key = completion.user_data() as usize;
            let owner = if cqueue::more(completion.flags()) {
                Rc::clone(&self.request_owners.borrow()[key])
            } else {
                self.request_owners.borrow_mut().remove(key)
            };
            let result = usize::try_from(completion.result());
            let result = result.map_err(|_| Errno::from_raw_os_error(-completion.result()));
            owner.complete(self, result, completion.flags());
        }
        // The kernel stops at a request that it refuses, and leaves the later ones in the
        // submission queue.
        if !self.uring.borrow_mut().submission().is_empty() {
            self.must_submit_soon.set(true);
        }
        count
    }
}

/// The number of requests that `io_uring_enter` has submitted. 0 after a temporary error: a later
/// call submits them. Panics after any other error.
fn expect_submitted(entered: io::Result<usize>) -> usize {
    match entered.as_ref().map_err(Errno::from_io_error) {
        Ok(submitted) => *submitted,
        Err(Some(Errno::TIME | Errno::INTR | Errno::BUSY | Errno::AGAIN | Errno::NOMEM)) => 0,
        Err(_) => {
            panic!("invariant: io_uring takes the calls that it took at the start: {entered:?}")
        }
    }
}

impl Drop for Ring {
    /// Cancels all requests and waits for them, since the kernel may use their memory. After
    /// `DROP_TIMEOUT` it leaks that memory.
    fn drop(&mut self) {
        let deadline = Instant::now() + DROP_TIMEOUT;
        while !self.request_owners.borrow().is_empty() {
            if Instant::now() >= deadline {
                // The kernel may still use this memory.
                std::mem::forget(self.request_owners.take());
                std::mem::forget(self.buffers.take());
                return;
            }
            for (key, _) in self.request_owners.borrow().iter() {
                self.cancel(RingRequestKey(key));
            }
            self.submit_and_reap();
            if !self.request_owners.borrow().is_empty() {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }
}
