//! The store's directory: opens it, sends and receives snapshots, and converts it from and to the
//! format of earlier releases.
//!
//! The [engine](urd_engine) writes the files. Where a directory or a stream has the earlier format
//! instead, `tree` copies its records into new files beside it, and one rename puts them in its
//! place. So a kill or a full disk loses nothing. Callers do not see which format it was.

mod directory;
mod receive;
mod send;

pub use urd_engine::{CHECKPOINT_FILE, EngineError, remove_received_files};

pub use self::directory::{open, open_in_steps, read};
pub use self::receive::SnapshotImport;
pub use self::send::SnapshotExport;
pub use crate::tree::{CheckpointFile, downgrade, has_tree_format, read_checkpoint_file};
