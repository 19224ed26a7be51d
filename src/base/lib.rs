//! Types and utilities that all other crates share.
//!
//! - [`ids`], [`identity`], [`history`]: revisions, indexes, member and cluster ids, origins,
//!   timelines and directory ids
//! - [`error`], [`status`]: request errors, and their gRPC codes and texts
//! - [`limits`], [`version`]: limits, and versions with their features
//! - [`url`], [`go`], [`rfc3339`], [`size`]: text as etcd and Go parse and print it
//! - [`numbers`]: little-endian numbers and varints
//! - [`etcd_release`]: how etcd's releases differ
//! - [`files`], [`ownership`]: blocking file operations, and hints for "permission denied"
//! - [`thread`], [`mutex`], [`queue`], [`waker`], [`signal`], [`race`]: threads and synchronization
//! - [`durations`], [`traffic`], [`throttle`]: histograms, peer counters and rate-limited warnings
//! - [`link`]: why a peer cannot be reached
//! - [`io_scheduler`]: the pace of background I/O
//! - [`progress`]: bytes done, rate and remaining time of long operations
//! - [`coverage`], [`random`], [`scripts`]: coverage marks, random numbers and test scripts
//!
//! # What it may know
//!
//! No other crate of Urd.
//!
//! # What always holds
//!
//! - Nothing here opens a socket or keeps global state, except for the counts of `coverage` and
//!   the budget of `io_scheduler`.
//! - Only `thread` and `queue` start threads.
//! - The relations between limits are checked at compile time.

pub mod coverage;
pub mod durations;
pub mod error;
pub mod etcd_release;
pub mod files;
pub mod go;
pub mod history;
pub mod identity;
pub mod ids;
pub mod io_scheduler;
pub mod limits;
pub mod link;
pub mod mutex;
pub mod numbers;
pub mod ownership;
pub mod progress;
pub mod queue;
pub mod race;
pub mod random;
pub mod rfc3339;
pub mod scripts;
pub mod signal;
pub mod size;
pub mod status;
pub mod thread;
pub mod throttle;
pub mod traffic;
pub mod url;
pub mod usage;
pub mod version;
pub mod waker;
