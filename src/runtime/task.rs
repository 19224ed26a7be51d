//! Tasks, and blocking work.
//!
//! tokio queues a new task, while the server needs it to run at once. So on epoll [`spawn_local`]
//! polls the future itself, and hands it to tokio only if it has to wait. A [`Relay`] is its waker
//! before and after that.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::AcqRel};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};

use tokio::task::coop::unconstrained;
use tokio::task::{JoinError, JoinHandle};

use super::entered::{Current, current};
use super::ring::wakers::{TrackedFuture, WAKERS, record_cancellation};
use super::threads::Pool;

thread_local! {
    /// The executor's one thread for blocking work.
    pub(super) static BLOCKING_POOL: Current<Pool> = const { RefCell::new(None) };
}

/// A task on this thread's executor. Awaiting it gives its output, and dropping it cancels it.
#[must_use = "dropping a task cancels it, unless it is detached"]
pub struct Task<T>(TaskKind<T>);

enum TaskKind<T> {
    Uring(glommio::Task<T>, CancellationGuard),
    Epoll(AbortOnDrop<T>),
    /// A task on epoll that completed at its first poll. `None` once the output is taken.
    Done(Option<T>),
}

/// Calls `record_cancellation` when it is dropped with its task. If the task has completed or was
/// detached, the executor's extra round does no harm.
struct CancellationGuard;

impl Drop for CancellationGuard {
    fn drop(&mut self) {
        record_cancellation();
    }
}

/// Cancels its task when it is dropped. `None` once the task is detached.
struct AbortOnDrop<T>(Option<JoinHandle<T>>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        if let Some(handle) = &self.0 {
            handle.abort();
        }
    }
}

/// Starts a task, which runs at once until it waits.
#[inline]
pub fn spawn_local<T: 'static>(future: impl Future<Output = T> + 'static) -> Task<T> {
    spawn_boxed(Box::pin(future))
}

/// Boxing keeps a single copy of the executors' task code per output type.
fn spawn_boxed<T: 'static>(future: Pin<Box<dyn Future<Output = T>>>) -> Task<T> {
    // Only an executor on io_uring sets `WAKERS`.
    if WAKERS.with_borrow(Option::is_none) {
        return Task(spawn_on_epoll(future));
    }
    Task(TaskKind::Uring(glommio::spawn_local(TrackedFuture::new(future)), CancellationGuard))
}

fn spawn_on_epoll<T: 'static>(future: Pin<Box<dyn Future<Output = T>>>) -> TaskKind<T> {
    // Opt out of tokio's cooperative budget, with which its channels would be pending although they
    // have messages.
    let mut future = unconstrained(future);
    let relay = Arc::new(Relay::default());
    let waker = Waker::from(Arc::clone(&relay));
    if let Poll::Ready(output) = Pin::new(&mut future).poll(&mut Context::from_waker(&waker)) {
        return TaskKind::Done(Some(output));
    }
    let remaining_polls = poll_fn(move |context| {
        relay.tokio_waker.get_or_init(|| context.waker().clone());
        if relay.is_woken.swap(false, AcqRel) {
            Pin::new(&mut future).poll(&mut Context::from_waker(&waker))
        } else {
            Poll::Pending
        }
    });
    TaskKind::Epoll(AbortOnDrop(Some(tokio::task::spawn_local(remaining_polls))))
}

/// The waker of a future that is polled once before it is spawned on tokio. It remembers a wake-up
/// that comes in between.
#[derive(Default)]
struct Relay {
    is_woken: AtomicBool,
    tokio_waker: OnceLock<Waker>,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // No wake-up is lost if `self.tokio_waker` is not set yet: the tokio task sets it first,
        // and then swaps `is_woken` too.
        if !self.is_woken.swap(true, AcqRel)
            && let Some(tokio_waker) = self.tokio_waker.get()
        {
            tokio_waker.wake_by_ref();
        }
    }
}

impl<T> Task<T> {
    /// Lets the task run on without an owner.
    #[inline]
    pub fn detach(self) {
        match self.0 {
            TaskKind::Uring(task, _) => drop(task.detach()),
            // Without its `JoinHandle`, the guard does not abort the task.
            TaskKind::Epoll(mut handle) => drop(handle.0.take()),
            TaskKind::Done(_) => {}
        }
    }

    /// Cancels the task, and waits until its future is dropped.
    pub async fn cancel(self) {
        match self.0 {
            TaskKind::Uring(task, cancellation) => {
                // Drop the guard first, or the executor might sleep before glommio has dropped the
                // cancelled future.
                drop(cancellation);
                drop(task.cancel().await);
            }
            TaskKind::Epoll(mut handle) => {
                if let Some(handle) = handle.0.take() {
                    handle.abort();
                    drop(handle.await);
                }
            }
            TaskKind::Done(_) => {}
        }
    }
}

// A `Task` is `Unpin` for any `T`, because it never pins its output.
impl<T> Unpin for Task<T> {}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        match &mut self.get_mut().0 {
            TaskKind::Uring(task, _) => Pin::new(task).poll(context),
            TaskKind::Epoll(AbortOnDrop(handle)) => {
                let handle = handle.as_mut().expect("invariant: a detached task has no owner");
                Pin::new(handle).poll(context).map(output_or_resume_panic)
            }
            TaskKind::Done(output) => {
                Poll::Ready(output.take().expect("invariant: a task is not polled after its end"))
            }
        }
    }
}

/// The output of a joined task. If the task panicked, the panic continues in the caller. The error
/// is never a cancellation: only dropping or consuming its `Task` cancels a task, or the end of the
/// executor.
fn output_or_resume_panic<T>(joined: Result<T, JoinError>) -> T {
    joined.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// Runs `work` on the executor's one thread for blocking work, after all earlier work there.
pub async fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    current(&BLOCKING_POOL).run(work).await
}
