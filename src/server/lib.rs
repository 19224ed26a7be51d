//! Runs a member: starts one executor for each CPU, connects them, and ends them in order.
//!
//! Each executor runs a [shard](urd_shard), which serves connections. One of them is the
//! `log_shard`: it also runs the [member](urd_member), and accepts the connections of all shards.
//! Beside the requests run `tasks`, such as the scrubber.
//!
//! # Start
//!
//! [`urd_start`] prepares the member, and calls [`serve`]. The log shard's executor
//! (`log_executor`) opens the data (`open_data`). When this member knows a leader and has compared
//! its data (`initial_check`), it accepts clients. The main thread waits, and notifies the service
//! manager (`supervisor`).
//!
//! # End
//!
//! 1. A signal sets a flag, which the log shard sees within a tick.
//! 2. It stops accepting connections, and all shards drain: they refuse new calls and answer those
//!    in flight.
//! 3. Each shard reports when its connections are closed, or its time for that is over.
//! 4. The log shard saves the remaining TTLs of leases, transfers leadership, and writes a
//!    checkpoint. When no request and no write is left, it closes the log, and the process exits
//!    with 0.

mod executors;
mod log_shard;
mod options;
mod supervisor;
mod tasks;

pub use self::executors::serve;
