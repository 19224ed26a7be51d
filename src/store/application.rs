//! How far the current entry is applied.

use std::collections::VecDeque;

use urd_base::ids::Index;

use super::draft::Drafting;
use super::outcome::Outcome;
use super::prefetch::LookUp;
use super::{mirror, txn, v2};

/// The state of applying, between two calls.
#[derive(Debug, Default)]
pub(super) struct Application {
    pub(super) paused: Option<Box<Paused>>,
    /// Whether the current entry is [from etcd's log](super::command::FromEtcd).
    pub(super) is_from_etcd: bool,
    /// Look-ups that other threads have made for the current entry, in the order of its commands.
    pub(super) look_ups: VecDeque<LookUp>,
    /// The keys of the commands before this one are looked up.
    pub(super) looked_up: usize,
}

/// An entry that is applied in part.
#[derive(Debug)]
pub(super) struct Paused {
    pub(super) index: Index,
    /// One for each request that has ended.
    pub(super) outcomes: Vec<Outcome>,
    pub(super) progress: Progress,
}

/// Progress of one request.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Whether alarms and permissions have let it begin.
    pub(super) is_admitted: bool,
    /// Changes of keys in the revision that it is making.
    pub(super) changes: u32,
    pub(super) drafting: Drafting,
    pub(super) txn: txn::Progress,
    /// Leases of an expiry that have ended.
    pub(super) leases: usize,
    pub(super) copied: mirror::Unwritten,
    pub(super) v2: v2::Progress,
}
