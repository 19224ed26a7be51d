//! The ids of a data directory, of its log and of its peers' disks. They are kept apart from its store.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use urd_base::history::{DirectoryId, LogId};
use urd_base::ids::MemberId;
use urd_store::fingerprint::DataFingerprint;
use urd_store::history::Recorded;
use urd_store::{Checked, Store};

use super::bootstrap::{BootstrapDecision, Vote};
use super::handshake_identity::HandshakeIdentity;
use super::nonces::TermNonces;
use super::sides::Encounters;
use super::standing::Whereabouts;
use crate::published::Published;

/// The identity of a data directory. After each change its owner must store it durably, before anything else depends on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryIdentity {
    pub disk: DirectoryId,
    /// `None` before the member is admitted, and until a cluster of an earlier release has got its history.
    pub log: Option<LogId>,
    /// The disks of the members that this one has met, or that its store records. Removed members stay.
    pub disks: BTreeMap<MemberId, DirectoryId>,
    /// Describes the restored data in this directory, until its member is admitted.
    #[serde(rename = "seed")]
    pub restored_from: Option<DataFingerprint>,
    /// How `log` began, if founders have agreed on it.
    #[serde(rename = "founding")]
    pub bootstrap: Option<BootstrapDecision>,
    /// This founder's part in that agreement, until its member first runs.
    pub vote: Option<Vote>,
    /// Earlier releases ignore this field, and do not write it.
    #[serde(default)]
    pub encounters: Encounters,
}

impl DirectoryIdentity {
    /// The identity file of a data directory that knows only its own id, `disk`. It has no raft log id, no ids of peers'
    /// directories (`disks`), and no restored backup (`restored_from`). It has neither voted on founding a cluster (`vote`) nor learned
    /// the result (`bootstrap`).
    #[must_use]
    pub fn new(disk: DirectoryId) -> Self {
        Self {
            disk,
            log: None,
            disks: BTreeMap::new(),
            restored_from: None,
            bootstrap: None,
            vote: None,
            encounters: Encounters::default(),
        }
    }

    /// The identity of the data directory `disk`, whose store was restored from a backup. Reads the whole store for its
    /// fingerprint (`restored_from`), by which the founders of the new cluster check that they have restored the same data.
    pub fn of_restored(disk: DirectoryId, store: &Store) -> Checked<Self> {
        Ok(Self { restored_from: Some(DataFingerprint::of(&store.view())?), ..Self::new(disk) })
    }

    /// Chooses the identity of a data directory that has no data. `stored` is the identity that an earlier start left there.
    #[must_use]
    pub fn of_first_start(stored: Option<Self>, new_directory_id: DirectoryId) -> Self {
        match stored {
            // `restored_from` is the fingerprint of a backup that was restored into this directory, so those data have been lost since.
            Some(stored) if stored.restored_from.is_some() => Self::new(new_directory_id),
            // The earlier start was interrupted while a new cluster's members voted on its ids, and that vote must stand.
            Some(stored) if stored.vote.is_some() => stored,
            // The directory is new, or has lost its data. With a new id, peers cannot take it for the one that had them.
            _ => Self::new(new_directory_id),
        }
    }

    /// The identity with which the data directory of the member `own_id` runs: its own id (`disk`), and the ids of its raft log
    /// and its peers' directories. It is the `stored` identity, updated by the ids that the store has `recorded`.
    #[must_use]
    pub fn of_running(stored: Option<Self>, own_id: MemberId, recorded: &Recorded) -> Self {
        // Without a stored identity, the id comes from the store. A directory of an earlier release or of etcd has none there,
        // and takes the member's id. With a random one, peers would refuse it after an upgrade that was rolled back and repeated.
        let disk = recorded.disks.get(&own_id).copied().unwrap_or(DirectoryId(own_id.0));
        let mut record = stored.unwrap_or_else(|| Self::new(disk));
        // `vote` is the Paxos state by which a new cluster's members agree on the log's id. That is over before raft runs.
        record.vote = None;
        record.update_from_store(recorded);
        record
    }

    /// Binds the data directory to the raft log with the id `log`, whose members have the directory ids `disks`. `bootstrap` is
    /// the result of the first members' Paxos agreement on that log. A log of an earlier release has none, and may have no id
    /// yet. This process's own Paxos vote stays, in case this start is interrupted.
    pub(super) fn admit(
        &mut self,
        log: Option<LogId>,
        disks: BTreeMap<MemberId, DirectoryId>,
        bootstrap: Option<BootstrapDecision>,
    ) {
        self.log = log;
        self.disks = disks;
        self.bootstrap = bootstrap;
        // The fingerprint of a restored backup is needed only until the admission.
        self.restored_from = None;
    }

    /// The ids that the member `own` sends to its peers in a handshake: that of its raft log, and those of the members' data
    /// directories (`disks`) as far as it knows them. `nonces` are the random numbers that leaders have put into the first entries
    /// of recent terms. They differ if logs have forked.
    #[must_use]
    pub fn handshake_identity(&self, own: MemberId, nonces: TermNonces) -> HandshakeIdentity {
        let mut disks = self.disks.clone();
        disks.insert(own, self.disk);
        HandshakeIdentity { log: self.log, disks, nonces, standing: None }
    }

    /// The card of the member `own` while its store is open. It must be sent again after a membership change.
    #[must_use]
    pub fn running_identity(
        &self,
        own: MemberId,
        published: &Published,
        whereabouts: Whereabouts,
    ) -> HandshakeIdentity {
        let standing = Some(Box::new(self.encounters.standing(own, published, whereabouts)));
        HandshakeIdentity { standing, ..self.handshake_identity(own, TermNonces::of(published)) }
    }

    /// Records the id of the data directory of `peer`, unless one is known. `handshake_identity` has the ids that the peer has sent in its
    /// handshake. It must have passed [`HandshakeIdentity::check`], which refuses a peer with another raft log or conflicting directory ids.
    pub fn record_peer_disk(&mut self, peer: MemberId, handshake_identity: &HandshakeIdentity) {
        if let Some(disk) = handshake_identity.disks.get(&peer) {
            self.disks.entry(peer).or_insert(*disk);
        }
    }

    /// Copies the ids of the raft log and of the members' data directories (`disks`) from the store. The store wins, since a
    /// majority has its entries.
    pub fn update_from_store(&mut self, recorded: &Recorded) {
        let Some(log) = recorded.log else { return };
        // `restored_from` is the fingerprint of a restored backup. It is cleared when the restored members agree on a new log's id. Only
        // `--force-new-cluster` skips that agreement, and so gives the store a log id while `restored_from` is set.
        let store_has_other_log =
            self.log.is_some_and(|own_log| own_log != log) || self.restored_from.is_some();
        // A log without an id gets one either late, from an entry, or by `--force-new-cluster`.
        if store_has_other_log || (self.log.is_none() && !log.assigned_by_upgrade) {
            self.encounters = std::mem::take(&mut self.encounters).after_forcing();
        }
        if store_has_other_log {
            // `--force-new-cluster` has begun another log, in which the former members never were.
            *self = Self { encounters: self.encounters.clone(), ..Self::new(self.disk) };
        }
        self.log = Some(log);
        self.disks.extend(&recorded.disks);
    }

    /// Writes the raft log's random id, on which a new cluster's first members have agreed (`bootstrap`), into their initial
    /// store. Does nothing if there was no such agreement, as in a cluster of an earlier release, if the store has a log id, or
    /// if it has no members because it waits for a snapshot.
    pub fn write_bootstrap_to(&self, store: &mut Store) -> Checked<()> {
        let is_initial_store = !store.members().is_empty() && store.members().log().is_none();
        if let Some(bootstrap) = &self.bootstrap
            && is_initial_store
        {
            store.record_bootstrap(bootstrap.log)?;
        }
        Ok(())
    }
}
