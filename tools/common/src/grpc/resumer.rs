//! Continues a task on the stack of the connection that has received its response.
//!
//! Waking the task instead, and then the connection for the task's next call, costs `benchmark put`
//! more CPU. All other events, such as timers, wake the task as usual.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker, ready};

use futures_lite::FutureExt;
use futures_lite::future::BoxedLocal;

/// A handle with which another task of the executor can poll a future.
#[derive(Clone)]
pub struct Resumer(Weak<RefCell<Resumable>>);

struct Resumable {
    /// `None` once it has completed.
    future: Option<BoxedLocal<()>>,
    /// The waker of the task that owns the future. Every poll uses it.
    waker: Waker,
}

impl Resumer {
    /// Runs the future that `make_future` returns. The argument is that future's resumer.
    pub async fn run<F: Future<Output = ()> + 'static>(make_future: impl FnOnce(Resumer) -> F) {
        let resumable = Rc::new_cyclic(|weak| {
            let future = make_future(Resumer(weak.clone())).boxed_local();
            RefCell::new(Resumable { future: Some(future), waker: Waker::noop().clone() })
        });
        poll_fn(|cx| {
            let mut resumable = resumable.borrow_mut();
            resumable.waker.clone_from(cx.waker());
            resumable.poll()
        })
        .await;
    }

    /// Polls the future now, and wakes its task if that completes it. Does nothing if the task was
    /// cancelled.
    pub(super) fn resume(&self) {
        let Some(resumable) = self.0.upgrade() else { return };
        let mut resumable = resumable.borrow_mut();
        if resumable.poll().is_ready() {
            resumable.waker.wake_by_ref();
        }
    }
}

impl Resumable {
    fn poll(&mut self) -> Poll<()> {
        if let Some(future) = &mut self.future {
            ready!(future.poll(&mut Context::from_waker(&self.waker)));
            self.future = None;
        }
        Poll::Ready(())
    }
}
