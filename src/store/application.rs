//! How far the current entry is applied.

use std::collections::VecDeque;

use urd_base::ids::Index;

use super::draft::Drafting;
use super::outcome::Outcome;
use super::prefetch::LookUp;
use super::{mirror, txn, v2};

/// The state of applying the current raft entry, which is kept while a long entry is paused.
#[derive(Debug, Default)]
pub(super) struct Application {
    pub(super) paused: Option<Box<Paused>>,
    /// Whether the current entry is [from etcd's log](super::command::FromEtcd).
    pub(super) is_from_etcd: bool,
    /// Results of index look-ups that other threads have made for the current entry's puts, in the order of its commands.
    pub(super) look_ups: VecDeque<LookUp>,
    /// Number of the current entry's commands, from the first on, for which the index look-ups are done.
    pub(super) looked_up: usize,
}

/// A long raft entry that is partly applied, with the state needed to resume it.
#[derive(Debug)]
pub(super) struct Paused {
    pub(super) index: Index,
    /// The outcomes of the requests applied so far, in a raft entry that takes several passes to apply.
    pub(super) outcomes: Vec<Outcome>,
    pub(super) progress: Progress,
}

/// How far one request of an entry is applied, so that applying can pause and resume.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Whether the request has passed the checks of alarms and permissions.
    pub(super) is_admitted: bool,
    /// Number of key changes so far in the request's new revision.
    pub(super) changes: u32,
    pub(super) drafting: Drafting,
    pub(super) txn: txn::Progress,
    /// In a request that expires a list of leases: the position of the next lease to expire.
    pub(super) leases: usize,
    pub(super) copied: mirror::Unwritten,
    pub(super) v2: v2::Progress,
}
