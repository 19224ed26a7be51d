//! Starts threads with names, and boxes the work for them.

use std::any::Any;
use std::io;
use std::thread::{Builder, JoinHandle};

/// Runs `work` on a new thread. Linux shows the first 15 bytes of `name`.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    let work: Box<dyn FnOnce() + Send> = Box::new(work);
    Builder::new().name(name.to_owned()).spawn(work)
}

pub type BoxedOutput = Box<dyn Any + Send>;
/// Work for another thread, with a result of any type.
pub type BoxedWork = Box<dyn FnOnce() -> BoxedOutput + Send>;

/// Erases the result type of `work`. The returned function turns the boxed result back into a `T`.
pub fn erase<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> (BoxedWork, fn(BoxedOutput) -> T) {
    let restore =
        |output: BoxedOutput| *output.downcast().expect("invariant: the work returned a T");
    (Box::new(|| Box::new(work())), restore)
}
