//! Finds out which of a member's files are damaged.

use raft::eraftpb::HardState;
use urd_base::coverage::RarePath;
use urd_base::ids::{Index, Revision, Term};
use urd_engine::{EngineError, StoreSalvage};
use urd_store::{Stamp, Store};
use urd_wal::disk::Disk;
use urd_wal::{Offline, OpenError, salvage};

use super::files::{RepairFiles, Setback, disk_setback};
use super::log::Tail;
use super::marker::Marker;
use super::pieces::{SalvagedPieces, WantedPiece};
use crate::raft::{entry, replay};

pub(super) struct RepairFindings {
    /// Index and term of the store's last entry, or a description of the store's damage.
    pub(super) store: Result<Stamp, String>,
    pub(super) log: LogState,
    /// The revision of a damaged record in the store's history, if no peer has sent an intact copy
    /// of it.
    pub(super) lost_revision: Option<Revision>,
}

pub(super) enum LogState {
    /// The log is intact, and has all entries after `base`.
    Sound { base: Index },
    /// The log's end and its hard state are intact. Earlier entries are missing.
    Partial { tail: Tail, damage: String },
    /// The log's end is damaged or cannot be trusted, so votes or acknowledged entries may be lost.
    Lost { damage: String },
    /// The raft log was lost or incomplete, and the leader's snapshot has replaced the store. The
    /// repair writes an empty log.
    RestartAfterSnapshot,
}

impl LogState {
    /// The lowest snapshot index that leaves no gap before the raft log's intact entries. `None` if
    /// no entries can be kept.
    pub(super) fn min_snapshot_index(&self) -> Option<Index> {
        match self {
            Self::Sound { base } => Some(*base),
            Self::Partial { tail, .. } => Some(tail.min_snapshot_index()),
            Self::Lost { .. } | Self::RestartAfterSnapshot => None,
        }
    }

    /// Whether the log has all entries that the member needs after `store_end`.
    pub(super) fn continues(&self, store_end: Stamp) -> bool {
        match self {
            Self::Sound { base } => *base <= store_end.index,
            Self::Partial { tail, .. } => tail.continues(store_end),
            Self::Lost { .. } => false,
            Self::RestartAfterSnapshot => true,
        }
    }

    /// The kinds of snapshot to request for a repair, cheapest first. The leader is asked before
    /// followers, because only it retains the entries that this member needs after the snapshot.
    pub(super) fn snapshots_to_request(&self) -> Vec<WantedPiece> {
        let mut snapshots = Vec::new();
        if let Some(min_index) = self.min_snapshot_index() {
            snapshots.push(WantedPiece::Snapshot { min_index, only_from_leader: true });
            snapshots.push(WantedPiece::Snapshot { min_index, only_from_leader: false });
        }
        // As the last resort for a damaged log, ask the leader to commit a new entry and then send
        // a snapshot. If the entries that survived here were never committed, no peer may have a
        // snapshot that reaches up to them.
        if !matches!(self, Self::Sound { .. }) {
            snapshots.push(WantedPiece::FreshSnapshot);
        }
        snapshots
    }

    /// The entries and hard state with which the repair rewrites the raft log. `None` if the log is
    /// not rewritten.
    pub(super) fn tail_to_rewrite(&self, store_end: Stamp) -> Option<Tail> {
        match self {
            Self::Sound { .. } | Self::Lost { .. } => None,
            Self::Partial { tail, .. } => Some(tail.clone()),
            // After a fresh snapshot it is safe to forget the former term and vote; see the parent
            // module.
            Self::RestartAfterSnapshot => {
                let term = store_end.term.0;
                let commit = store_end.index.0;
                let hard_state = HardState { term, commit, ..HardState::default() };
                Some(Tail::new(commit, Vec::new(), hard_state))
            }
        }
    }
}

impl RepairFindings {
    /// Describes the damage that was found in the store and in the log. `None` if both are intact.
    pub(super) fn describe_damage(&self) -> Option<String> {
        let log_damage = match &self.log {
            LogState::Partial { damage, .. } | LogState::Lost { damage } => Some(damage),
            LogState::Sound { .. } | LogState::RestartAfterSnapshot => None,
        };
        let mut damages: Vec<&str> =
            self.store.as_ref().err().into_iter().chain(log_damage).map(|it| &it[..]).collect();
        damages.dedup();
        (!damages.is_empty()).then(|| damages.join("; "))
    }

    /// A message for the operator: the damage to this member's files, and the data that no peer has
    /// sent yet to repair it.
    pub(super) fn describe_missing_data(&self) -> String {
        let missing = match (&self.log, &self.store, self.lost_revision) {
            (LogState::Lost { .. }, ..) => {
                "Acknowledged writes may be missing here, and no leader of the other members has sent its data".to_owned()
            }
            (_, Err(_), Some(revision)) => {
                format!("No other member has sent the change of revision {revision}, or a snapshot")
            }
            (LogState::Partial { tail, .. }, Ok(_), _) => {
                format!("No other member has sent log entry {}, or a snapshot with it", tail.index_before_first)
            }
            (log, ..) => {
                let min_index = log.min_snapshot_index().unwrap_or_default();
                format!("No other member has sent a snapshot that has log entry {min_index}")
            }
        };
        format!("{}. {missing}", self.describe_damage().unwrap_or_default())
    }
}

/// Reads the store and the log. Returns their damage, and what is intact.
pub(super) async fn examine<D: Disk>(
    files: &RepairFiles<D>,
) -> Result<(RepairFindings, SalvagedPieces), Setback> {
    if Marker::find(&files.store).await? == Some(Marker::Replace) {
        let damage =
            "this member's data is marked to be replaced (the file repair.replace)".to_owned();
        RarePath::RepairResumed.mark_test_coverage();
        let store = Err(damage.clone());
        let log = LogState::Lost { damage };
        return Ok((RepairFindings { store, log, lost_revision: None }, SalvagedPieces::default()));
    }
    let store = examine_store(&files.store).await?;
    let salvaged = salvage::salvage(&files.log, files.known_end).await.map_err(disk_setback)?;
    let store_end = store.as_ref().map(|it| it.view().stamp()).map_err(String::clone);
    // A store without a checkpoint counts as the initial one, whose index and term both equal
    // `files.first`.
    let store_end = store_end.map(|it| match it.index {
        Index(0) => Stamp { index: files.first, term: Term(files.first.0) },
        _ => it,
    });
    let log = match examine_log(files, store.as_ref().ok(), store_end.as_ref().ok()).await? {
        Ok(index_before_first_entry) => LogState::Sound { base: index_before_first_entry },
        Err(damage) => match intact_tail(&salvaged) {
            Some(tail) => LogState::Partial { tail, damage },
            None => LogState::Lost { damage },
        },
    };
    let pieces = SalvagedPieces {
        store: StoreSalvage::open(&files.store).await.ok(),
        log: salvaged.fragments,
    };
    Ok((RepairFindings { store: store_end, log, lost_revision: None }, pieces))
}

/// The readable entries at the end of a damaged log. `None` unless they reach its end, and have a
/// hard state that fits them.
fn intact_tail(salvaged: &salvage::Salvage) -> Option<Tail> {
    if !salvaged.has_end {
        return None;
    }
    let last_fragment = salvaged.fragments.last()?;
    let hard_state = entry::decode_hard_state(last_fragment.hard_state.as_ref()?).ok()?;
    if hard_state.commit > last_fragment.last() {
        return None;
    }
    let entries = last_fragment.entries.iter().map(|it| it.clone().into()).collect();
    Some(Tail::new(last_fragment.base, entries, hard_state))
}

/// Opens the store and verifies its pages. The inner error describes the damage.
async fn examine_store<D: Disk>(disk: &D) -> Result<Result<Store, String>, Setback> {
    let engine = match urd_engine::open(disk).await {
        Ok(engine) => engine,
        Err(EngineError::Damaged(damage)) => return Ok(Err(damage.to_string())),
        Err(failure) => return Err(failure.into()),
    };
    let snapshot = engine.snapshot();
    if let Some(damage) = disk.compute(move || snapshot.damaged_pages(1).pop()).await {
        return Ok(Err(damage.to_string()));
    }
    match Store::open(engine) {
        // The data of a newer release are intact, so a repair must not replace them.
        Err(fault) if fault.is_newer() => Err(disk_setback(fault)),
        opened => Ok(opened.map_err(|fault| fault.to_string())),
    }
}

/// Checks that the raft log is intact and continues the store. Returns the index before its first
/// entry, or describes the damage. `store` and `store_end`, the index and term of its last entry,
/// are `None` if the store's checkpoint is damaged. An unreadable file counts as damage. The outer
/// error is for what no repair can mend, such as a newer format.
async fn examine_log<D: Disk>(
    files: &RepairFiles<D>,
    store: Option<&Store>,
    store_end: Option<&Stamp>,
) -> Result<Result<Index, String>, Setback> {
    let log = match Offline::open(files.log.clone()).await {
        Ok(log) => log,
        Err(error @ (OpenError::Damaged(_) | OpenError::Io(_))) => {
            return Ok(Err(error.to_string()));
        }
        Err(error) => return Err(disk_setback(error)),
    };
    if let Err(lost) = log.check_end(files.known_end) {
        return Ok(Err(format!("the end of the log is lost: {lost}")));
    }
    let entries = log.entries();
    let index_before_first = Index(entries.first() - 1);
    let has_gap = store_end.is_some_and(|it| entries.last() > 0 && index_before_first > it.index);
    let checked = match store {
        // Check log and store as a start would. A store without a checkpoint needs that only if the
        // log begins too late for it.
        Some(store) if store.applied() > Index(0) || has_gap => {
            replay::hard_state(&entries, log.hard_state(), store)
                .map(drop)
                .map_err(|it| it.to_string())
        }
        // A checkpoint, even a damaged one, proves that the log once had a hard state. So a log
        // without one was lost.
        None if log.hard_state().is_none() => Err("the log is missing".to_owned()),
        _ if log.summary().segments == 0 => Err("the log is missing".to_owned()),
        _ => Ok(()),
    };
    Ok(checked.map(|()| index_before_first))
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;
    use raft::eraftpb::Entry;
    use urd_engine::EngineSizes;
    use urd_wal::disk::memory::MemoryDisk;
    use urd_wal::{Log, LogOptions, LogPosition, NewEntry};

    use super::*;

    /// Examines an initial member that has no checkpoint yet. Its log has one entry, at `index`.
    async fn examine_initial_member(index: u64) -> RepairFindings {
        let files = RepairFiles {
            store: MemoryDisk::new(4096),
            log: MemoryDisk::new(4096),
            log_options: LogOptions { segment_bytes: 64 << 10, salt: 1 },
            engine_sizes: EngineSizes::default(),
            known_end: LogPosition::default(),
            first: Index(1),
        };
        let (mut log, _) = Log::open(files.log.clone(), files.log_options).await.unwrap();
        log.restart(index - 1);
        let hard_state =
            entry::encode_hard_state(&HardState { term: 2, commit: index, ..HardState::default() });
        let head = entry::encode_head(&Entry { index, term: 2, ..Entry::default() });
        let write =
            log.append(Some(&hard_state), &[NewEntry { index, payload: [&head, &[]] }]).unwrap();
        log.finish_write(write.done.await.unwrap());
        log.close().await.unwrap();
        examine(&files).await.unwrap().0
    }

    #[test]
    fn without_a_checkpoint_the_log_of_an_initial_member_must_begin_after_its_first_store() {
        assert_eq!(block_on(examine_initial_member(2)).describe_damage(), None);
        assert!(matches!(block_on(examine_initial_member(3)).log, LogState::Partial { .. }));
    }

    #[test]
    fn the_store_of_a_newer_release_is_not_taken_for_damaged() {
        const CLUSTER_VERSION_KEY: &[u8] = &[0x07];
        let disk = MemoryDisk::new(4096);
        let mut store = Store::open(block_on(urd_engine::open(&disk)).unwrap()).unwrap();
        let member = urd_proto::etcdserverpb::Member { id: 1, ..Default::default() };
        store.bootstrap(&[member]).unwrap();
        store.insert_raw(CLUSTER_VERSION_KEY, &[u8::MAX]).unwrap();
        block_on(store.write_checkpoint(&disk)).unwrap();
        let examined = block_on(examine_store(&disk));
        assert!(matches!(examined, Err(Setback::Disk(text)) if text.ends_with("delete nothing")));
    }
}
