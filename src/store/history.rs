//! Records the [history](urd_base::history) of the store's data, the id of its raft log, and the disk of each member.
//!
//! | the cluster | gets them |
//! |---|---|
//! | is new, or restored | from its founders, before its first entry ([`record_bootstrap`](crate::Store::record_bootstrap)) |
//! | is forced from one member | at that start ([`force_new_cluster`](crate::Store::force_new_cluster)) |
//! | was formed by an earlier release, or by etcd | by an entry ([`Identify`]), once its version has `Feature::Histories` |
//!
//! A member's disk is recorded once, and stays recorded after the member's removal. So two members can see whether they have
//! known different disks under one id.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use urd_base::history::{ClusterHistory, DirectoryId, LogId, Timeline};
use urd_base::ids::MemberId;
use urd_engine::{Checked, Engine, EngineReader};

use super::fault::StoreFault;
use super::keys;
use super::table_scan::TableScan;

/// Most marks that a store keeps. A further one drops the oldest.
pub const TERM_NONCES_MAX: usize = 128;
/// The timeline id in a request for a store that has no history yet.
const NO_TIMELINE: u64 = 0;

/// A random number with which a leader begins its term, so that members can tell two terms with the same number apart.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct TermNonce {
    /// The index of the entry that has the mark.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(fixed64, tag = "3")]
    pub number: u64,
}

/// Records the disks of members, marks a term, or begins a timeline. Needs `Feature::Histories`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Identify {
    /// The store's next [`ClusterHistory`], encoded. Empty if the history stays.
    #[prost(bytes = "vec", tag = "1")]
    history: Vec<u8>,
    /// The timeline that `history` follows, or 0 if the store has none. If the store has another one, its history stays.
    #[prost(fixed64, tag = "2")]
    after: u64,
    /// Disks by member. A member that has a recorded disk keeps it.
    #[prost(btree_map = "fixed64, fixed64", tag = "3")]
    disks: BTreeMap<u64, u64>,
    #[prost(message, optional, tag = "4")]
    pub nonce: Option<TermNonce>,
}

impl Identify {
    /// A request to replace the data's lineage, the list of clusters that they have passed through, by `next`. `timeline` is the
    /// random id of the last of these. The request has no effect unless the store still has the id of `current`.
    #[must_use]
    pub fn history(current: Option<&ClusterHistory>, next: &ClusterHistory) -> Self {
        let expected_timeline = current.map_or(NO_TIMELINE, |current| current.timeline.0);
        Self { history: next.encode(), after: expected_timeline, ..Self::default() }
    }

    /// A request to record `nonce`: the random number with which a leader begins its term, so that members can tell two terms with
    /// the same number apart.
    #[must_use]
    pub fn of_nonce(nonce: TermNonce) -> Self {
        Self { nonce: Some(nonce), ..Self::default() }
    }

    /// Makes this request also record the random id of each given member's data directory. Peers can then notice a member that
    /// returns with another directory.
    #[must_use]
    pub fn with_disks(mut self, disks: impl IntoIterator<Item = (MemberId, DirectoryId)>) -> Self {
        self.disks.extend(disks.into_iter().map(|(member, disk)| (member.0, disk.0)));
        self
    }

    /// The lineage that this request gives the data: a random id (timeline) for each cluster that they have passed through.
    /// `None` if it sets none, or if the last id is `PENDING`. A restored backup has that value until its members form a cluster.
    #[must_use]
    pub fn next_history(&self) -> Option<ClusterHistory> {
        ClusterHistory::decode(&self.history).filter(|next| next.timeline != Timeline::PENDING)
    }

    /// The members and disk ids that this request records. A disk id of 0 means unknown, and is skipped.
    pub fn disks(&self) -> impl Iterator<Item = (MemberId, DirectoryId)> {
        let to_ids = |(member, disk): (&u64, &u64)| {
            Some((MemberId(*member), DirectoryId::unless_zero(*disk)?))
        };
        self.disks.iter().filter_map(to_ids)
    }

    /// Stores this request's parts. `recorded` has the stored values before the request.
    /// - The cluster history: the data's lineage, with a random timeline id for each cluster that has had the data. It is
    ///   skipped if the timeline has changed since the proposal.
    /// - The mark: a random number for a leader's term, by which members tell two terms with the same number apart.
    /// - The random ids of members' data directories, for members that have none yet.
    pub(super) fn apply(&self, engine: &mut Engine, recorded: &Recorded) -> Checked<()> {
        // `self.after` is the timeline that the proposer saw.
        let current_timeline =
            recorded.history.as_ref().map_or(NO_TIMELINE, |history| history.timeline.0);
        if let Some(next_history) = self.next_history()
            && current_timeline == self.after
        {
            engine.insert(keys::HISTORY_KEY, &next_history.encode())?;
            // Peers compare log ids to notice a member of another cluster. A log that an earlier release or etcd began gets its
            // id late, from this entry. `origin` is a random id that all copies of the data share.
            if recorded.log.is_none() {
                let log = LogId {
                    origin: next_history.origin,
                    timeline: next_history.timeline,
                    assigned_by_upgrade: true,
                };
                engine.insert(keys::LOG_ID_KEY, &log.encode())?;
            }
        }
        if let Some(TermNonce { index, term, number }) = self.nonce {
            // Only the newest `TERM_NONCES_MAX` marks are kept.
            if let Some(oldest) = recorded.nonces.first()
                && recorded.nonces.len() >= TERM_NONCES_MAX
            {
                engine.remove(&keys::nonce(oldest.index))?;
            }
            engine.insert(
                &keys::nonce(index),
                &[term.to_be_bytes(), number.to_be_bytes()].concat(),
            )?;
        }
        for (member, disk) in self.disks() {
            if !recorded.disks.contains_key(&member) {
                record_directory_id(engine, member, disk)?;
            }
        }
        Ok(())
    }
}

/// The history, the id of the log, the disks and the marks, as the store's tables have them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recorded {
    /// `None` until a cluster of an earlier release has got its history, and for a backup that has none.
    pub history: Option<ClusterHistory>,
    /// `None` while there is no history, and for restored data until their cluster is formed.
    pub log: Option<LogId>,
    pub disks: BTreeMap<MemberId, DirectoryId>,
    /// The newest marks, in the order of the log.
    pub nonces: Vec<TermNonce>,
}

impl Recorded {
    /// Reads the random ids by which members notice foreign data: one for each cluster that has had the data (`history`), for the
    /// raft log, for each recent leader's term (`nonces`), and for each member's data directory (`disks`). Fails with the fault
    /// that `invalid` makes if a record is invalid.
    pub(super) fn read(
        reader: &EngineReader,
        invalid: fn() -> StoreFault,
    ) -> Result<Self, StoreFault> {
        let mut recorded = Self::default();
        if let Some(bytes) = reader.get(keys::HISTORY_KEY)? {
            recorded.history = Some(ClusterHistory::decode(bytes).ok_or_else(invalid)?);
        }
        if let Some(bytes) = reader.get(keys::LOG_ID_KEY)? {
            recorded.log = Some(LogId::decode(bytes).ok_or_else(invalid)?);
        }
        let mut records = TableScan::new(reader, &keys::nonce(0), keys::parse_nonce_key)?;
        while let Some((index, value)) = records.try_next()? {
            let (&[term, number], []) = value.as_chunks::<8>() else { return Err(invalid()) };
            let term = u64::from_be_bytes(term);
            recorded.nonces.push(TermNonce { index, term, number: u64::from_be_bytes(number) });
        }
        let mut records = TableScan::new(reader, &keys::disk(MemberId(0)), keys::parse_disk_key)?;
        while let Some((member, value)) = records.try_next()? {
            let disk =
                value.try_into().ok().map(u64::from_le_bytes).and_then(DirectoryId::unless_zero);
            recorded.disks.insert(member, disk.ok_or_else(invalid)?);
        }
        Ok(recorded)
    }
}

/// Records in the tables that `member` runs on the data directory with the random id `disk`.
pub(super) fn record_directory_id(
    engine: &mut Engine,
    member: MemberId,
    disk: DirectoryId,
) -> Checked<()> {
    engine.insert(&keys::disk(member), &disk.0.to_le_bytes())
}
