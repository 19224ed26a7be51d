//! Executors, and what their tasks wait for: timers, sockets, blocking work and files.
//!
//! There are two kinds of executors ([`Io`]): glommio's on io_uring, and tokio's current-thread
//! executor on epoll where io_uring is unavailable. A process chooses once ([`choose`]). The types
//! here are enums over both.
//!
//! | modules | what they do |
//! |---|---|
//! | `choice` | chooses between io_uring and epoll |
//! | `executor`, `entered`, `task`, `timer` | run tasks, and wake them at a time |
//! | `ring` | does the I/O and the sleep of an executor on io_uring |
//! | `polled`, `alarm` | descriptors and timers on epoll |
//! | `socket` | sockets of an executor |
//! | [`tcp`], [`unix`] | make TCP sockets that behave as etcd's do; connect to unix sockets, and listen on them |
//! | `disk`, `threads` | directories for the log and for checkpoints; threads for work that would block an executor |
//! | `allocator` | let mimalloc keep free memory for some seconds |
//!
//! # What it may know
//!
//! `urd_base`, and the disk of `urd_wal`. It knows nothing of requests, raft or the store. Only
//! this crate names glommio.
//!
//! # What always holds
//!
//! The server relies on these rules, and glommio's API promises none of them. They were checked
//! against glommio 0.9.0, the epoll side is built to match, and the tests show them for both.
//!
//! - A new task runs at once, until it waits. A task that yields runs after all runnable tasks. So
//!   a shard yields before it sends its batch, and the log shard before each pass: both then
//!   include what these tasks add.
//! - A timer of a microsecond expires after the executor has looked for new packets, and takes
//!   microseconds. So background work continues from such a timer. A task that only yields keeps an
//!   executor on io_uring from packets and timers for 5 ms.
//! - An executor has one thread for [`spawn_blocking`]. Checkpoints run there, and everything else
//!   has a [`Pool`].
//! - Any thread may wake a task, so tokio's channels work between executors of either kind.

mod alarm;
mod allocator;
mod choice;
mod disk;
mod entered;
mod executor;
mod polled;
mod ring;
mod socket;
mod task;
pub mod tcp;
#[cfg(test)]
mod tests;
mod threads;
mod time_slice;
mod timer;
pub mod unix;

pub use self::allocator::keep_free_memory;
pub use self::choice::{Io, IoChoice, NoRing, choice, choose};
pub use self::disk::{Disk, DiskThreads, open_disk, open_store_disk};
pub use self::executor::Executor;
pub use self::socket::{AcceptedTcpStream, TcpListener, TcpStream};
pub use self::task::{Task, spawn_blocking, spawn_local};
pub use self::threads::{Pool, disable_pinning, make_background, set_affinity, unpinned};
pub use self::timer::{Timer, next_tick, sleep, tick, within};
