//! Records the data's [history](urd_base::history), the log id, the term nonces and each member's
//! directory id.
//!
//! A cluster gets its history and log id in one of three ways:
//!
//! - A new or restored cluster gets them from its bootstrap peers, before its first entry
//!   ([`record_bootstrap`](crate::Store::record_bootstrap)).
//! - A cluster that is forced from one member gets them at startup
//!   ([`force_new_cluster`](crate::Store::force_new_cluster)).
//! - A cluster that an earlier release or etcd formed gets them from an [`Identify`] entry.
//!
//! A member's directory id is recorded once, and is kept after the member's removal. Two members
//! can therefore see whether they have known different directories under one member id.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use urd_base::history::{ClusterHistory, DirectoryId, LogId, Timeline};
use urd_base::ids::MemberId;
use urd_engine::{Checked, Engine, EngineReader};

use super::fault::StoreFault;
use super::keys;
use super::table_scan::TableScan;

/// The store keeps only this many of the newest term nonces.
pub const TERM_NONCES_MAX: usize = 128;
/// The timeline id in a request for a store that has no history yet.
const NO_TIMELINE: u64 = 0;

/// A random number with which a leader begins its term, so that members can tell two terms with the
/// same number apart.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct TermNonce {
    /// The index of the entry that carries the nonce.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(fixed64, tag = "3")]
    pub number: u64,
}

/// Records directory ids or a term nonce, begins a timeline, or closes or passes a
/// [gap](super::gaps).
#[derive(Clone, PartialEq, prost::Message)]
pub struct Identify {
    /// The store's next [`ClusterHistory`], encoded. Empty if the history stays.
    #[prost(bytes = "vec", tag = "1")]
    history: Vec<u8>,
    /// The timeline that `history` follows, or 0 if the store has none. If the store has another
    /// one, its history stays.
    #[prost(fixed64, tag = "2")]
    after: u64,
    /// Directory ids by member. A member that already has one keeps it, unless this succeeds it.
    #[prost(btree_map = "fixed64, fixed64", tag = "3")]
    directory_ids: BTreeMap<u64, u64>,
    #[prost(message, optional, tag = "4")]
    pub nonce: Option<TermNonce>,
    /// The leader's Unix time in microseconds, which closes an open gap.
    #[prost(uint64, optional, tag = "5")]
    unix_micros: Option<u64>,
    /// Whether the revision moves to the end of the gap that follows it.
    #[prost(bool, tag = "6")]
    pub passes_gap: bool,
}

impl Identify {
    /// Replaces the history with `next`, provided that the store is still on the timeline of
    /// `current`.
    #[must_use]
    pub fn history(current: Option<&ClusterHistory>, next: &ClusterHistory) -> Self {
        let expected_timeline = current.map_or(NO_TIMELINE, |current| current.timeline.0);
        Self { history: next.encode(), after: expected_timeline, ..Self::default() }
    }

    #[must_use]
    pub fn of_nonce(nonce: TermNonce) -> Self {
        Self { nonce: Some(nonce), ..Self::default() }
    }

    #[must_use]
    pub fn passing_gap() -> Self {
        Self { passes_gap: true, ..Self::default() }
    }

    /// Also closes an open gap, by the Unix time `now`.
    #[must_use]
    pub fn with_time(self, now: Duration) -> Self {
        Self { unix_micros: Some(u64::try_from(now.as_micros()).unwrap_or(u64::MAX)), ..self }
    }

    #[must_use]
    pub fn time(&self) -> Option<Duration> {
        self.unix_micros.map(Duration::from_micros)
    }

    /// Also records these directory ids.
    #[must_use]
    pub fn with_directory_ids(
        mut self,
        directory_ids: impl IntoIterator<Item = (MemberId, DirectoryId)>,
    ) -> Self {
        self.directory_ids.extend(
            directory_ids.into_iter().map(|(member, directory_id)| (member.0, directory_id.0)),
        );
        self
    }

    /// The history that this request sets. `None` if it sets none, or one with a pending timeline.
    #[must_use]
    pub fn next_history(&self) -> Option<ClusterHistory> {
        ClusterHistory::decode(&self.history).filter(|next| next.timeline != Timeline::PENDING)
    }

    /// The directory ids in this request, except unknown ones (0).
    pub fn directory_ids(&self) -> impl Iterator<Item = (MemberId, DirectoryId)> {
        let to_ids = |(member, directory_id): (&u64, &u64)| {
            Some((MemberId(*member), DirectoryId::unless_zero(*directory_id)?))
        };
        self.directory_ids.iter().filter_map(to_ids)
    }

    /// `recorded` is the state before this request.
    pub(super) fn apply(&self, engine: &mut Engine, recorded: &Recorded) -> Checked<()> {
        let current_timeline =
            recorded.history.as_ref().map_or(NO_TIMELINE, |history| history.timeline.0);
        if let Some(next_history) = self.next_history()
            && current_timeline == self.after
        {
            engine.insert(keys::HISTORY_KEY, &next_history.encode())?;
            // A log that an earlier release or etcd began gets its id from this entry.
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
        for (member, directory_id) in self.directory_ids() {
            if recorded.directory_ids.get(&member).is_none_or(|it| directory_id.succeeds(*it)) {
                record_directory_id(engine, member, directory_id)?;
            }
        }
        Ok(())
    }
}

/// The history, log id, directory ids and term nonces in the store's tables.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recorded {
    /// `None` until a cluster of an earlier release has got its history, and for a backup that has
    /// none.
    pub history: Option<ClusterHistory>,
    /// `None` while there is no history, and for restored data until their cluster is formed.
    pub log: Option<LogId>,
    pub directory_ids: BTreeMap<MemberId, DirectoryId>,
    /// The newest nonces, in log order.
    pub nonces: Vec<TermNonce>,
}

impl Recorded {
    /// Whether `later` has passed through etcd since, which drops all of these records. It may then
    /// come from a revert, or just as well from copies that lack this store's writes.
    #[must_use]
    pub fn is_forgotten_by(&self, later: &Self) -> bool {
        let is_missing = |it| later.nonces.len() < TERM_NONCES_MAX && !later.nonces.contains(it);
        self.log.is_some_and(|log| log.assigned_by_upgrade)
            && (later.log.is_none() || self.nonces.last().is_some_and(is_missing))
    }

    /// Fails with `invalid()` if a record is invalid.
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
            let directory_id =
                value.try_into().ok().map(u64::from_le_bytes).and_then(DirectoryId::unless_zero);
            recorded.directory_ids.insert(member, directory_id.ok_or_else(invalid)?);
        }
        Ok(recorded)
    }
}

pub(super) fn record_directory_id(
    engine: &mut Engine,
    member: MemberId,
    directory_id: DirectoryId,
) -> Checked<()> {
    engine.insert(&keys::disk(member), &directory_id.0.to_le_bytes())
}
