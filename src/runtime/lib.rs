//! Executors, and what their tasks wait for: timers, sockets, channels between shards, blocking work and files.
//!
//! There are two kinds of executors ([`Io`]): glommio's on io_uring, and tokio's current-thread executor on epoll where io_uring
//! is unavailable. A process chooses once ([`choose`]). The types here are enums over both.
//!
//! | modules | what they do |
//! |---|---|
//! | `choice`, `rings`, `ring_writes` | choose between io_uring and epoll, set up rings, and prepare writes to files |
//! | `executor`, `task`, `timer`, [`channel`] | run tasks, wake them at a time, and carry messages between executors |
//! | `socket`, `polled` | sockets of an executor |
//! | [`tcp`], [`unix`] | make TCP sockets that behave as etcd's do; connect to unix sockets, and listen on them |
//! | `disk`, `threads` | directories for the log and for checkpoints; threads for work that would block an executor |
//! | `allocator`, `usage` | let mimalloc keep free memory for some seconds; count page faults |
//!
//! # What it may know
//!
//! `urd_base`, and the disk of `urd_wal`. It knows nothing of requests, raft or the store. Only this crate and the log's disk
//! name glommio.
//!
//! # What always holds
//!
//! The server relies on these rules, and glommio's API promises none of them.
//! They were checked against glommio 0.9.0, the epoll side is built to match, and the tests show them for both.
//!
//! - A new task runs at once, until it waits. A task that yields runs after all runnable tasks. So a shard yields before it sends
//!   its batch, and the log shard before each pass: both then include what these tasks add. The log shard also yields before it
//!   writes to the log itself, so that the messages to the other members leave first.
//! - A timer of a microsecond expires after the executor has looked for new packets, and takes microseconds. So background work
//!   continues from such a timer. A task that only yields keeps glommio from packets and timers until its preemption timer
//!   expires (100 ms).
//! - An executor has one thread for [`spawn_blocking`]. Checkpoints run there, and everything else has a [`Pool`].
//!
//! glommio's executor may also fall asleep with a runnable task. The server's `system::executor` guards against that.

mod allocator;
pub mod channel;
mod choice;
mod disk;
mod executor;
mod polled;
mod ring_writes;
mod rings;
mod socket;
mod task;
pub mod tcp;
#[cfg(test)]
mod tests;
mod threads;
mod timer;
pub mod unix;
mod usage;

pub use self::allocator::keep_free_memory;
pub use self::choice::{Choice, Io, NoRing, choice, choose};
pub use self::disk::{Disk, DiskThreads, open_disk};
pub use self::executor::Executor;
pub use self::socket::{AcceptedTcpStream, TcpListener, TcpStream};
pub use self::task::{Task, spawn_blocking, spawn_local};
pub use self::threads::{Pool, make_background, place, unpinned};
pub use self::timer::{Timer, sleep, within};
pub use self::usage::Usage;
