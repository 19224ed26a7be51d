//! Runs a member: starts one executor for each CPU, connects them, and ends them in order.
//!
//! Each executor runs a [`shard`], which serves connections. One of them is the [`log_shard`]: it also runs the
//! [member](urd_member), and accepts the connections of all shards ([`listeners`]). The shards exchange messages with it through
//! the [`mesh`]. Beside the requests run [`tasks`], the comparison of [`hashes`], and the scrubber of [`repair`].
//!
//! # Start
//!
//! `start` has the steps in their order. A signal ends each of their waits.
//!
//! 1. The system: limits and CPUs (`system`), and io_uring or epoll ([`runtime`](urd_runtime)).
//! 2. The data directory: its locks (`data_dir`), and whether this start may use it (`contents`).
//! 3. The certificates (`certificates`), and the listeners for metrics, which answer probes from now on (`early_probes`).
//!    Data of an etcd are converted then ([`takeover`]), damaged files are repaired (`repair`), or an archive is restored
//!    (`restoring`).
//! 4. The member's identity (`claim`). A first start finds the other members (`discovery`), and founds or joins their
//!    cluster ([`admission`]).
//! 5. The other listeners (`listen`). After that a first start creates `member`, with the identity.
//!
//! Then the executors start. The log shard's (`log_executor`) opens the data (`open_data`). When this member knows
//! a leader and has compared its data (`initial_check`), it accepts clients. The main thread waits, and notifies the service
//! manager (`supervisor`).
//!
//! A member that carries etcd may run that etcd first ([`carrier`]).
//!
//! # End
//!
//! 1. A signal sets a flag, which the log shard sees within a tick.
//! 2. It stops accepting connections, and all shards drain: they refuse new calls and answer those in flight.
//! 3. Each shard reports when its connections are closed, or its time for that is over.
//! 4. The log shard saves the remaining TTLs of leases, transfers leadership, and writes a checkpoint. When no request and no
//!    write is left, it closes the log, and the process exits with 0.

pub mod admission;
pub mod carrier;
mod clock;
pub mod data_dir;
mod error;
mod hashes;
mod listeners;
mod log_shard;
mod mesh;
mod repair;
mod shard;
pub mod start;
pub mod takeover;
mod tasks;

pub use self::error::RunError;
pub use self::start::run;
