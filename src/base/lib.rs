//! The common types of all other crates: ids, errors, limits, versions, URLs, and the text forms of Go and of flags.
//!
//! | modules | what they have |
//! |---|---|
//! | [`ids`], [`identity`] | types for revisions, indexes and ids; how the ids of a cluster and its members are computed |
//! | [`history`] | origins, timelines and the ids of disks |
//! | [`error`], [`limits`], [`version`] | errors of requests, bounds that users can meet, versions and their features |
//! | [`url`], [`values`], [`go`], [`rfc3339`] | text as etcd and Go parse and print it |
//! | [`numbers`] | little-endian numbers and varints in files and messages |
//! | [`source`], [`credentials`], [`tls`] | the settings of a client and of TLS, as flags give them |
//! | [`takeover`] | the keys with which a cluster switches between etcd and Urd |
//! | [`command_line`], [`manual`], [`ownership`] | cobra's command lines, manual pages, hints for "permission denied" |
//! | [`output`] | standard output and standard error, with a reader that may close its pipe |
//! | [`files`] | blocking steps on files: sync, replace, remove if present |
//! | [`pem`] | the blocks of PEM files, and the system's trusted CAs |
//! | [`thread`], [`mutex`], [`queue`] | named threads, a mutex without poisoning, the bounded queue for a thread that writes |
//! | [`waker`], [`signal`], [`race`] | the waker of one waiting task, a flag that wakes it, and futures that race |
//! | [`throttle`] | limits how often a warning is repeated |
//! | [`coverage`] | marks on rare paths, which the simulator must reach |
//! | [`durations`], [`traffic`], [`random`], [`scripts`] | histograms, peers' counters, random numbers, the scripts of tests |
//!
//! # What it may know
//!
//! No other crate of Urd.
//!
//! # What always holds
//!
//! - Nothing here opens a socket or keeps global state, except for the counts of `coverage`.
//! - Only `thread` and `queue` start threads.
//! - The relations between limits are checked at compile time.

pub mod command_line;
pub mod coverage;
pub mod credentials;
pub mod durations;
pub mod error;
pub mod files;
pub mod go;
pub mod history;
pub mod identity;
pub mod ids;
pub mod limits;
pub mod manual;
pub mod mutex;
pub mod numbers;
pub mod output;
pub mod ownership;
pub mod pem;
pub mod queue;
pub mod race;
pub mod random;
pub mod rfc3339;
pub mod scripts;
pub mod signal;
pub mod source;
pub mod takeover;
pub mod thread;
pub mod throttle;
pub mod tls;
pub mod traffic;
pub mod url;
pub mod values;
pub mod version;
pub mod waker;
