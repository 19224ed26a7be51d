//! Everything that a member does before its shards run, and the files in its data directory. A
//! running member uses this crate only off the request path: to accept peers, to update the files
//! `disk`, `members` and `log-end`, and to restart for a repair.
//!
//! `steps` performs these steps in order. A signal interrupts any of their waits.
//!
//! 1. The system: limits and CPUs ([`system`](urd_system)), and io_uring or epoll
//!    ([`runtime`](urd_runtime)).
//! 2. The data directory: its locks (`data_dir`), and whether this start may use it (`contents`).
//! 3. The certificates (`certificates`), and the listeners for metrics, which answer probes from
//!    now on (`early_probes`). Data of an etcd are converted then ([`in_place`]), damaged files are
//!    repaired (`repair`), or an archive is restored (`restoring`).
//! 4. The member's identity (`claim`). A first start finds the other members (`discovery`), and
//!    bootstraps or joins their cluster ([`admission_io`]).
//! 5. The other listeners (`listen`). After that a first start creates `member`, with the identity.
//!    A later one converts a store of an old format (`contents::upgrade`).
//!
//! The result is a [`PreparedMember`], which the crate `urd-server` serves.
//!
//! A member that carries etcd may run that etcd first ([`carrier`]). Converted data count as
//! unconfirmed until their [`comparison`] with the other members'.

pub mod admission_io;
mod apart;
pub mod bootstrap;
pub mod carrier;
mod claim;
pub mod comparison;
mod contents;
mod context;
pub mod data_dir;
mod discovery;
mod early_probes;
mod error;
mod first_flags;
pub mod force_once;
pub mod in_place;
pub mod listeners;
pub mod member_list;
pub mod new_member;
pub mod repair;
mod resolver;
mod restoring;
mod steps;
pub mod survivor;

pub use self::claim::IdentityClaim;
pub use self::error::RunError;
pub use self::steps::{PreparedMember, Serve, run};
