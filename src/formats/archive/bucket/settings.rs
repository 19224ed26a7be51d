//! The inputs of the uploader: its settings, and the member's state at each step.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use urd_base::ids::ClusterId;
use urd_store::View;

use super::{Address, Recipients};
use crate::archive::Time;
use crate::archive::catalogue::{Moment, Piece};

#[derive(Clone, Debug)]
pub struct Settings {
    pub address: Address,
    pub recipients: Recipients,
    pub interval: Duration,
    /// `--archive-retention`; zero keeps everything.
    pub retention: Duration,
    pub cluster: ClusterId,
    /// Whether `--restore-from` names this bucket. The member may then upload even if another cluster id owns the bucket.
    pub takes_over: bool,
    /// A local file that names the last raft entry known to be in the bucket, so that uploads can continue after a restart.
    pub progress: PathBuf,
}

impl Settings {
    pub(super) fn read_progress(&self) -> Option<(u64, Moment)> {
        let piece = Piece::parse(fs::read_to_string(&self.progress).ok()?.trim_end())?;
        Some((piece.timeline, piece.end))
    }
}

/// The member's state for one step of the uploader. Take `view` before emptying the archive's queue, so that the uploader gets
/// all entries applied in `view`, except those that the full queue dropped.
pub(in crate::archive) struct Seen {
    pub(in crate::archive) view: View,
    /// Whether the member leads, and has applied all entries of earlier leaders.
    pub(in crate::archive) leads: bool,
    pub(in crate::archive) time: Time,
}
