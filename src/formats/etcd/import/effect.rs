//! The effect of each entry of etcd's log on a store.
//!
//! It depends only on the entries before it, so all members compute the same effect for the same
//! entry.

use std::collections::BTreeSet;

use prost::Message;
use prost::bytes::Bytes;
use urd_base::etcd_release::{EtcdChange, EtcdRelease};
use urd_base::limits::V2_HISTORY_EVENTS_DEFAULT;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::etcdserverpb::{
    AlarmType, Member, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
};
use urd_store::auth::Caller;
use urd_store::command::{BatchBuilder, Command, FromEtcd, MemberAdd};
use urd_store::v2::Expiry;

use super::error::{Doubt, ImportError};
use super::members::EtcdMembers;
use super::request::{EntryContent, Hashing};
use crate::etcd::buckets;
use crate::etcd::v2::request::V2Effect;
use crate::etcd::wal::message::{ConfChange, ConfState, WalEntry};

#[derive(Clone, Default)]
pub(super) struct EntryEffect {
    pub(super) command: Option<Command>,
    pub(super) caller: Option<Caller>,
    /// By how much the entry raises v2's index by changing members or the cluster version, which
    /// etcd keeps in its v2 store.
    pub(super) v2_changes: u64,
}

impl EntryEffect {
    fn of(command: Command) -> Self {
        Self { command: Some(command), ..Self::default() }
    }

    /// The effect of publishing a member's name and client URLs. `member` is `None` if it is
    /// unknown.
    fn of_attributes(member: Option<&buckets::EtcdMember>) -> Self {
        match member {
            Some(member) => Self {
                v2_changes: 1,
                ..Self::of(Command::MemberPublish(to_member_message(member)))
            },
            None => Self::default(),
        }
    }

    /// Encodes the effect as the batch of the entry after `previous_index`.
    pub(super) fn into_batch_after_index(mut self, previous_index: u64) -> Bytes {
        // A checkpoint needs the index at which the leader read the TTLs. etcd does not record it,
        // so take the latest possible.
        if let Some(Command::LeaseCheckpoints(request)) = &mut self.command {
            request.as_of = previous_index;
        }
        let mut batch = BatchBuilder::default();
        batch.append_etcd_marker(FromEtcd { v2_changes: self.v2_changes.try_into().unwrap_or(0) });
        if let Some(caller) = &self.caller {
            batch.append_caller(caller);
        }
        if let Some(command) = &self.command {
            batch.append_command(command);
        }
        batch.finish()
    }
}

/// Decides which learner additions in etcd's log took effect: etcd logs those beyond
/// `--max-learners` too, and then rejects them.
#[derive(Clone, Debug)]
pub(super) struct LearnerLimit {
    /// The value of `--max-learners`. It decides only for log entries that etcd had not yet applied
    /// to its database.
    pub(super) max: u64,
    /// Ids of the current and removed members in etcd's database. The log entries that added them
    /// must have taken effect.
    pub(super) accepted: BTreeSet<u64>,
}

/// Translates the entries of etcd's log, in their order, into commands of Urd's store.
pub(super) struct EntryDecoder {
    /// The members as of the last decoded entry.
    pub(super) members: EtcdMembers,
    /// The time from which the remaining TTLs in v2's events count, in nanoseconds of Unix time.
    pub(super) now_unix_nanos: i64,
    /// The salt with which the passwords in entries are hashed.
    pub(super) salt: [u8; 8],
    /// The releases that may have written the log.
    pub(super) releases: Vec<EtcdRelease>,
    /// Raft's configuration as of `consistent_index`, which etcd records since 3.5.
    pub(super) conf_state: Option<ConfState>,
    /// Whether the v3 requests after `consistent_index` are decoded.
    pub(super) decodes_v3: bool,
    /// Whether an entry so far has disarmed `CORRUPT`, whether or not the database has that entry.
    pub(super) has_disarmed_corrupt: bool,
    /// Index of the last raft entry that etcd applied to its database. v3 requests up to that index
    /// are skipped.
    pub(super) consistent_index: u64,
    /// Whether v2's data are imported. If false, no entry of etcd's log changes v2's keys or v2's
    /// index.
    pub(super) imports_v2_keys: bool,
    pub(super) learner_limit: Option<LearnerLimit>,
}

impl EntryDecoder {
    pub(super) fn decode(&mut self, entry: &WalEntry) -> Result<EntryEffect, ImportError> {
        let mut effect = match entry.kind {
            WalEntry::CONF_CHANGE => self.change_members(entry)?,
            // An empty entry, which a new leader appends, changes nothing.
            _ if entry.data.is_empty() => EntryEffect::default(),
            _ => self.decode_request(entry).map_err(|it| ImportError::entry(entry.index, it))?,
        };
        if !self.imports_v2_keys {
            effect.v2_changes = 0;
            effect.command.take_if(|it| matches!(it, Command::V2(_) | Command::V2Expiry(_)));
        }
        Ok(effect)
    }

    /// Without `hashing`, a v3 request is skipped, because etcd's database already has it.
    fn decode_request(&mut self, entry: &WalEntry) -> Result<EntryEffect, String> {
        let salt = [self.salt, entry.index.to_be_bytes()].concat();
        let is_before_3_5 = self.releases.iter().all(|release| release.minor < 5);
        let hashing = Hashing { salt: &salt, is_before_3_5 };
        let hashing = (self.decodes_v3 && entry.index > self.consistent_index).then_some(&hashing);
        let v2_effect = match EntryContent::decode(entry.data.clone(), hashing)? {
            EntryContent::V3(command, caller) => {
                if let Command::Alarm(alarm) = &command {
                    self.has_disarmed_corrupt |= alarm.action() == AlarmAction::Deactivate
                        && alarm.alarm() == AlarmType::Corrupt;
                }
                let effect = EntryEffect { caller, ..EntryEffect::of(command) };
                return Ok(if hashing.is_some() { effect } else { EntryEffect::default() });
            }
            EntryContent::Attributes(request) => {
                return Ok(EntryEffect::of_attributes(self.members.set_attributes(request)));
            }
            EntryContent::V2(request) => {
                request.change(self.now_unix_nanos, V2_HISTORY_EVENTS_DEFAULT)
            }
            EntryContent::ClusterVersion => V2Effect::ClusterVersion,
            EntryContent::None => V2Effect::None,
        };
        Ok(match v2_effect {
            V2Effect::Store(request) => EntryEffect::of(Command::V2(request)),
            V2Effect::Expire(cutoff) => EntryEffect::of(Command::V2Expiry(Expiry {
                cutoff,
                nodes_max: u64::MAX,
                history: V2_HISTORY_EVENTS_DEFAULT,
            })),
            V2Effect::Attributes { member, json } => {
                EntryEffect::of_attributes(self.members.set_attributes_from_json(member, &json))
            }
            V2Effect::ClusterVersion => EntryEffect { v2_changes: 1, ..EntryEffect::default() },
            V2Effect::None => EntryEffect::default(),
        })
    }

    /// Applies a raft configuration change to the tracked members, and returns its effect: none if
    /// etcd rejects the change.
    fn change_members(&mut self, entry: &WalEntry) -> Result<EntryEffect, ImportError> {
        let change = ConfChange::decode(&entry.data[..]);
        let change = change.map_err(|_| {
            ImportError::entry(entry.index, "its membership change is not readable")
        })?;
        let id = change.member;
        let was_known = self.members.members.contains_key(&change.member);
        if change.kind == ConfChange::ADD_LEARNER && !self.admits_learner(id, entry.index)
            || change.kind == ConfChange::ADD && !self.admits_promotion(id, entry.index)?
        {
            return Ok(EntryEffect::default());
        }
        let v2_changes = self
            .members
            .apply_conf_change(&change)
            .map_err(|it| ImportError::entry(entry.index, it))?;
        // Every accepted change raises v2's index.
        if v2_changes == 0 {
            return Ok(EntryEffect::default());
        }
        let command = match self.members.members.get(&id).cloned() {
            None => Command::MemberRemove(MemberRemoveRequest { id }),
            Some(member) if change.kind == ConfChange::UPDATE => {
                Command::MemberUpdate(MemberUpdateRequest { id, peer_urls: member.peer_urls })
            }
            Some(_) if was_known => Command::MemberPromote(MemberPromoteRequest { id }),
            Some(buckets::EtcdMember { peer_urls, is_learner, .. }) => {
                Command::MemberAdd(MemberAdd {
                    id,
                    peer_urls,
                    is_learner,
                    // `admits_learner` has checked etcd's limit already.
                    learners_max: u64::MAX,
                    auto_promotes: false,
                    ..MemberAdd::default()
                })
            }
        };
        Ok(EntryEffect { v2_changes, ..EntryEffect::of(command) })
    }

    /// Whether etcd accepts the entry `index`, if it promotes the learner `id`.
    fn admits_promotion(&self, id: u64, index: u64) -> Result<bool, ImportError> {
        if !self.members.updated_learners.contains(&id) {
            return Ok(true);
        }
        let promotes = |release: &EtcdRelease| release.has(EtcdChange::PromotesUpdatedLearners);
        match &self.conf_state {
            _ if !self.releases.iter().any(promotes) => Ok(false),
            Some(applied) if index <= self.consistent_index => Ok(applied.voters.contains(&id)),
            _ if self.releases.iter().all(promotes) => Ok(true),
            _ => Err(ImportError::UnknownOutcome { index, doubt: Doubt::Release }),
        }
    }

    /// Whether etcd accepts the entry `index`, which adds the learner `id`. The first learner
    /// always passes. For others the database's members decide, or the limit if etcd had not
    /// applied the entry yet.
    fn admits_learner(&self, id: u64, index: u64) -> bool {
        // An import into a new cluster has no limit, since it does not keep etcd's members.
        let Some(LearnerLimit { max, accepted: ids_in_database }) = &self.learner_limit else {
            return true;
        };
        let learner_count =
            self.members.members.values().filter(|member| member.is_learner).count();
        learner_count == 0
            || ids_in_database.contains(&id)
            || index > self.consistent_index && (learner_count as u64) < *max
    }
}

pub fn to_member_message(member: &buckets::EtcdMember) -> Member {
    let buckets::EtcdMember { id, peer_urls, is_learner, name, client_urls } = member.clone();
    Member { id, name, peer_urls, client_urls, is_learner, ..Member::default() }
}
