//! Starts threads with names.

use std::io;
use std::thread::{Builder, JoinHandle};

/// Runs `work` on a new thread. Linux shows the first 15 bytes of `name`.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    let work: Box<dyn FnOnce() + Send> = Box::new(work);
    Builder::new().name(name.to_owned()).spawn(work)
}
