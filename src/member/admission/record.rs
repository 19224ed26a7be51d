//! The ids of a data directory, its log and its peers' directories, which are kept outside the
//! store.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use urd_base::history::{DirectoryId, LogId};
use urd_base::ids::MemberId;
use urd_store::fingerprint::DataFingerprint;
use urd_store::history::Recorded;
use urd_store::{Checked, Store};

use super::bootstrap::{BootstrapDecision, Vote};
use super::handshake_identity::HandshakeIdentity;
use super::nonces::{LastEtcdEntry, TermNonces};
use super::sides::Encounters;
use super::standing::Whereabouts;
use crate::published::Published;

/// The identity of a data directory. After each change its owner must store it durably, before
/// anything else depends on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryIdentity {
    #[serde(rename = "disk")]
    pub directory_id: DirectoryId,
    /// `None` before the member is admitted, and until a cluster of an earlier release has got its
    /// history.
    pub log: Option<LogId>,
    /// The directories of the members that this one has met, or that its store records. Removed
    /// members stay.
    #[serde(rename = "disks")]
    pub directory_ids: BTreeMap<MemberId, DirectoryId>,
    /// Describes the restored data in this directory, until its member is admitted.
    #[serde(rename = "seed")]
    pub restored_from: Option<DataFingerprint>,
    /// How `log` began. `None` if it was not bootstrapped, as in an earlier release.
    #[serde(rename = "founding")]
    pub bootstrap: Option<BootstrapDecision>,
    /// Kept until the member first runs raft.
    #[serde(rename = "vote")]
    pub bootstrap_vote: Option<Vote>,
    /// The files of earlier releases lack this field.
    #[serde(default)]
    pub encounters: Encounters,
    /// Set from a takeover until `log` is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_etcd_entry: Option<LastEtcdEntry>,
}

impl DirectoryIdentity {
    #[must_use]
    pub fn new(directory_id: DirectoryId) -> Self {
        Self {
            directory_id,
            log: None,
            directory_ids: BTreeMap::new(),
            restored_from: None,
            bootstrap: None,
            bootstrap_vote: None,
            encounters: Encounters::default(),
            last_etcd_entry: None,
        }
    }

    /// Reads the whole store for its fingerprint, by which the bootstrap peers check that they have
    /// restored the same backup.
    pub fn of_restored(directory_id: DirectoryId, store: &Store) -> Checked<Self> {
        Ok(Self {
            restored_from: Some(DataFingerprint::of(&store.view())?),
            ..Self::new(directory_id)
        })
    }

    /// Chooses the identity of a data directory that has no data. `stored` is the identity that an
    /// earlier start left there.
    #[must_use]
    pub fn of_first_start(stored: Option<Self>, new_directory_id: DirectoryId) -> Self {
        match stored {
            // The restored data have since been lost.
            Some(stored) if stored.restored_from.is_some() => Self::new(new_directory_id),
            // A bootstrap was interrupted, and its vote must stand.
            Some(stored) if stored.bootstrap_vote.is_some() => stored,
            // The directory is new, or has lost its data. With a new id, peers cannot take it for
            // the one that had them.
            _ => Self::new(new_directory_id),
        }
    }

    /// The `stored` identity, updated with the ids that the store has `recorded`.
    #[must_use]
    pub fn of_running(stored: Option<Self>, own_id: MemberId, recorded: &Recorded) -> Self {
        // Without a stored identity, the id comes from the store. A directory of an earlier release
        // or of etcd has none there, and takes the member's id. With a random one, peers would
        // refuse it after an upgrade that was rolled back and repeated.
        let directory_id =
            recorded.directory_ids.get(&own_id).copied().unwrap_or(DirectoryId(own_id.0));
        let mut record = stored.unwrap_or_else(|| Self::new(directory_id));
        record.bootstrap_vote = None;
        record.update_from_store(recorded);
        record
    }

    /// Whether this directory has the data with which `bootstrap` begins a log.
    pub(super) fn has_first_data_of(&self, bootstrap: &BootstrapDecision) -> bool {
        bootstrap.restored_from == self.restored_from
    }

    /// Binds the directory to `log`. The bootstrap vote stays, in case this startup is interrupted.
    pub(super) fn admit(
        &mut self,
        log: Option<LogId>,
        directory_ids: BTreeMap<MemberId, DirectoryId>,
        bootstrap: Option<BootstrapDecision>,
    ) {
        self.log = log;
        self.directory_ids = directory_ids;
        self.bootstrap = bootstrap;
        self.restored_from = None;
    }

    #[must_use]
    pub fn handshake_identity(&self, own: MemberId, nonces: TermNonces) -> HandshakeIdentity {
        let mut directory_ids = self.directory_ids.clone();
        directory_ids.insert(own, self.directory_id);
        HandshakeIdentity { log: self.log, directory_ids, nonces, standing: None }
    }

    /// The handshake identity while the store is open. It must be sent again after a membership
    /// change.
    #[must_use]
    pub fn running_identity(
        &self,
        own: MemberId,
        published: &Published,
        whereabouts: Whereabouts,
    ) -> HandshakeIdentity {
        let standing = self.encounters.standing(own, published, whereabouts, self.last_etcd_entry);
        let standing = Some(Box::new(standing));
        HandshakeIdentity { standing, ..self.handshake_identity(own, TermNonces::of(published)) }
    }

    /// Records the directory id of `peer`. `handshake_identity` must have passed
    /// [`HandshakeIdentity::check`].
    pub fn record_peer_disk(&mut self, peer: MemberId, handshake_identity: &HandshakeIdentity) {
        if let Some(directory_id) = handshake_identity.directory_ids.get(&peer) {
            let known = self.directory_ids.entry(peer).or_insert(*directory_id);
            if directory_id.succeeds(*known) {
                *known = *directory_id;
            }
        }
    }

    /// The store's ids take precedence, because a majority has its entries.
    pub fn update_from_store(&mut self, recorded: &Recorded) {
        let Some(log) = recorded.log else { return };
        // Admission clears `restored_from`. Only `--force-new-cluster` skips admission, and so
        // gives the store a log id while it is still set.
        let store_has_other_log =
            self.log.is_some_and(|own_log| own_log != log) || self.restored_from.is_some();
        // A log without an id gets one either from an upgrade or from `--force-new-cluster`.
        if store_has_other_log || (self.log.is_none() && !log.assigned_by_upgrade) {
            self.encounters = std::mem::take(&mut self.encounters).after_forcing();
        }
        if store_has_other_log {
            // `--force-new-cluster` has begun another log, in which the former members never were.
            *self = Self { encounters: self.encounters.clone(), ..Self::new(self.directory_id) };
        }
        self.log = Some(log);
        self.last_etcd_entry = None;
        for (&member, &directory_id) in &recorded.directory_ids {
            if !self.directory_ids.get(&member).is_some_and(|known| known.succeeds(directory_id)) {
                self.directory_ids.insert(member, directory_id);
            }
        }
    }

    /// Writes the bootstrap decision into the initial store. A store without members is left
    /// alone, because it is waiting for a snapshot.
    pub fn write_bootstrap_to(&self, store: &mut Store) -> Checked<()> {
        let is_initial_store = !store.members().is_empty() && store.members().log().is_none();
        if !is_initial_store {
            return Ok(());
        }
        if let Some(revision) = self.bootstrap.as_ref().and_then(|it| it.first_revision) {
            store.skip_to_revision(revision);
        }
        self.bootstrap.as_ref().map_or(Ok(()), |bootstrap| store.record_bootstrap(bootstrap.log))
    }
}
