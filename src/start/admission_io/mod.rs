//! The I/O of [admission](urd_member::admission): which log a member may take part in, and with
//! which peers.
//!
//! - A directory that belongs to no log yet asks the other members, and responds to them
//!   ([`session`], [`wire`]).
//! - The result is in the file `disk` ([`disk_file`]), which a running member keeps up to date
//!   ([`roster`]).
//! - The leader replaces a member that has lost its disk (`server/log_shard/rejoins`).
//! - `--force-new-cluster` first makes sure that the majority is lost ([`forcing`]).

pub mod announcements;
pub mod disk_file;
pub mod forcing;
pub mod roster;
pub(super) mod session;
pub mod wire;
