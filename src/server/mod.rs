//! Runs a member: starts one executor for each processor, connects them, and ends them in order.
//!
//! Each executor runs a *shard*, which serves connections (`shard`, `frontend`). One of them is the *log shard*: it also runs the
//! [`member`](crate::member) (`log_shard`, `world`), and accepts the connections of all shards (`placement`). The shards exchange
//! messages with it (`mesh`).
//!
//! # Start
//!
//! `start` has the steps in their order. A signal ends each of their waits.
//!
//! 1. The system: limits and processors (`resources`, `cpus`), and io_uring or epoll ([`runtime`](crate::runtime)).
//! 2. The data directory: its locks (`data_dir`), and whether this start may use it (`contents`).
//! 3. The certificates (`certificates`), and the listeners for metrics, which answer probes from now on (`early_probes`).
//!    Data of an etcd are converted then ([`takeover`]), damaged files are repaired (`repair`), or an archive is restored
//!    (`restoring`).
//! 4. The member's identity (`claim`). A first start asks the other members for it (`discovery`, `bootstrap`).
//! 5. The other listeners (`listen`). After that a first start creates `member`, with the identity.
//!
//! Then the executors start (`executor`). The log shard's (`log_executor`) opens the data (`open_data`). When this member knows
//! a leader and has compared its data (`initial_check`), it accepts clients. The main thread waits, and notifies the service
//! manager (`supervisor`).
//!
//! # End
//!
//! 1. A signal sets a flag, which the log shard sees within a tick.
//! 2. It stops accepting connections, and all shards drain: they refuse new calls and answer those in flight.
//! 3. Each shard reports when its connections are closed, or its time for that is over.
//! 4. The log shard saves the remaining TTLs of leases, hands leadership over, and writes a checkpoint. When no request and no
//!    write is left, it closes the log, and the process exits with 0.

mod accept;
mod archiving;
mod auto_compaction;
pub mod bootstrap;
mod certificates;
mod claim;
mod compaction_hashes;
mod contents;
mod corruption;
mod cpus;
pub mod data_dir;
mod discovery;
mod early_probes;
mod end_recorder;
mod error;
mod executor;
mod first_flags;
pub(crate) mod follower;
mod frontend;
mod hasher;
mod inbox;
mod initial_check;
mod listen;
mod log_executor;
mod log_shard;
pub mod member_list;
mod member_reports;
mod memory_limit;
mod memory_pressure;
mod mesh;
mod migration;
pub mod new_member;
mod observers;
mod open_data;
mod options;
mod peer_port;
mod peer_service;
mod peer_traffic;
mod placement;
mod port;
mod progress;
mod publish;
mod repair;
mod resolver;
mod resources;
mod response_log;
mod restoring;
mod sampling;
mod service_manager;
mod shard;
mod signal;
mod snapshots;
pub(crate) mod standalone;
mod start;
mod stop;
mod supervisor;
pub mod takeover;
mod tokens;
mod uplink;
mod watching;
mod world;

pub(crate) use self::certificates::own_certificate;
pub use self::data_dir::CHECKPOINT_FILE;
pub use self::error::RunError;
pub(crate) use self::resources::raise_limits;
pub(crate) use self::service_manager::ServiceManager;
pub use self::start::run;
