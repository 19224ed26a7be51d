//! The io_uring ring of an executor, which has all its sockets, its writes to the log, and its
//! sleep.
//!
//! glommio only schedules the tasks. Its own rings stay unused: each of its sleeps takes several
//! system calls, and it uses them only to poll sockets.
//!
//! | module | what it does |
//! |---|---|
//! | `driver` | the task that enters the kernel: to submit, to look for completions, and to sleep |
//! | `wakers` | notices whether a task is runnable, and carries wake-ups from other threads |
//! | `crowd` | lengthens the sleep while many sockets are busy |
//! | `queue` | submits requests, and keeps their memory until the kernel has completed them |
//! | `buffers` | the memory into which the kernel receives |
//! | `stream`, `inbound`, `outbound` | a socket, and its two directions |
//! | `once` | requests that a task awaits: a write to a file, or the readiness of a socket |

mod buffers;
mod crowd;
pub(super) mod driver;
mod inbound;
pub(super) mod once;
mod outbound;
pub(super) mod queue;
pub(super) mod stream;
#[cfg(test)]
mod tests;
pub(super) mod wakers;
