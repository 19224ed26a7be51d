//! Requests with one completion, which a task awaits.
#![allow(unsafe_code)]

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;

use io_uring::types::Fd;
use io_uring::{opcode, squeue};
use rustix::io::Errno;
use urd_base::signal::Signal;
use urd_wal::disk::real::RealBuffer;

use super::queue::{RequestOwner, Ring, RingRequestKey, Urgency};

struct SingleRequest<T> {
    /// The request's descriptor and memory.
    _resources: T,
    result: Cell<Option<Result<usize, Errno>>>,
    completed: Signal,
    /// `None` once the request has completed.
    pending_key: Cell<Option<RingRequestKey>>,
}

impl<T> RequestOwner for SingleRequest<T> {
    /// Forgets the key, because the ring may now reuse it.
    fn complete(self: Rc<Self>, _: &Ring, result: Result<usize, Errno>, _flags: u32) {
        self.pending_key.set(None);
        self.result.set(Some(result));
        self.completed.set();
    }
}

impl<T: 'static> SingleRequest<T> {
    /// Queues `entry`, a request with one completion. The ring keeps `resources` alive until then.
    ///
    /// # Safety
    /// `resources` has the descriptor and the memory of `entry`, and moving it does not move that
    /// memory.
    unsafe fn queue(ring: &Ring, entry: squeue::Entry, resources: T) -> Rc<Self> {
        let request = Rc::new(Self {
            _resources: resources,
            result: Cell::new(None),
            completed: Signal::default(),
            pending_key: Cell::new(None),
        });
        // SAFETY: `request` keeps the resources, and never touches them.
        request.pending_key.set(Some(unsafe { ring.queue(entry, request.clone(), Urgency::Soon) }));
        request
    }

    async fn wait_for_result(&self) -> io::Result<usize> {
        self.completed.wait().await;
        Ok(self.result.get().expect("invariant: a completed request has a result")?)
    }
}

/// Cancels a pending request on drop, and submits the cancellation immediately, because a
/// listener's port must be free once its task is gone.
struct CancelOnDrop<'a> {
    ring: &'a Ring,
    pending_key: &'a Cell<Option<RingRequestKey>>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.pending_key.get() {
            self.ring.cancel(key);
            self.ring.submit_and_reap();
        }
    }
}

/// Waits until `socket` has one of the `events` of `poll(2)`, or an error.
pub(crate) async fn wait_until_ready(
    ring: &Ring,
    socket: &Rc<OwnedFd>,
    events: i16,
) -> io::Result<()> {
    let entry = opcode::PollAdd::new(Fd(socket.as_raw_fd()), events.cast_unsigned().into()).build();
    // SAFETY: the clone keeps the descriptor open, and the entry names no memory.
    let request = unsafe { SingleRequest::queue(ring, entry, Rc::clone(socket)) };
    let _cancel_on_drop = CancelOnDrop { ring, pending_key: &request.pending_key };
    request.wait_for_result().await.map(drop)
}

/// Writes `buffer` at `offset`, and returns how many bytes were written. Dropping the future does
/// not stop the write.
///
/// A worker of the kernel issues the write. Without `IOSQE_ASYNC`, ext4 would update the file's
/// modification time on this thread, and wait for its journal if the device has stalled.
pub(crate) async fn write(
    ring: &Ring,
    file: Arc<File>,
    offset: u64,
    buffer: RealBuffer,
) -> io::Result<usize> {
    let bytes = buffer.as_ref();
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    let entry = opcode::Write::new(Fd(file.as_raw_fd()), bytes.as_ptr(), length).offset(offset);
    let entry = entry.build().flags(squeue::Flags::ASYNC);
    // SAFETY: the buffer's bytes are on the heap, and no clone of the buffer can change them.
    let request = unsafe { SingleRequest::queue(ring, entry, (file, buffer)) };
    request.wait_for_result().await
}
