//! Builds a store from another program's data: all changes with their revisions, and the smaller tables.
//!
//! The result has the same `HashKV`. Data that no store may have are rejected with a reason; the caller knows where the
//! record comes from.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use urd_base::ids::{Index, LeaseId, Revision, Term};
use urd_base::limits::RECEIVED_NUMBER_MAX;
use urd_engine::Engine;
use urd_proto::authpb;
use urd_proto::etcdserverpb::AlarmMember;

use super::change_id::ChangeId;
use super::compressed::for_record;
use super::fault::Fault;
use super::lease::Lease;
use super::meta::Meta;
use super::mvcc::append;
use super::record::{Live, Record};
use super::store::Store;
use super::value::Form;
use super::{auth, keys, v2};

#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    /// The imported change's main revision and sub-revision, as in etcd's MVCC keys.
    pub revision: (i64, i64),
    pub key: &'a [u8],
    /// The version that the change wrote. `None`: the key was deleted.
    pub put: Option<Record<'a>>,
}

/// The raft index, term and revisions at which a store built from imported data begins.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    /// The raft index that the new store counts as applied. The log continues after it.
    pub index: Index,
    pub term: Term,
    pub revision: Revision,
    /// The revision of the last compaction, if there was one.
    pub compacted: Option<Revision>,
}

/// Why a store cannot be built from imported data.
#[derive(Debug)]
pub enum Refused<E> {
    /// The data to import cannot be read, or the new store's files cannot be written.
    Other(E),
    /// An imported change is out of order, has an empty key, or has a revision or version out of range.
    Change {
        /// The main revision and the sub-revision of the invalid change.
        revision: (i64, i64),
        reason: &'static str,
    },
    /// The newly built store fails its checks when it is opened, which is a bug.
    Store(Fault),
}

/// The leases, alarms, users, roles and v2 records of a store that is built from imported data.
#[derive(Debug, Default)]
pub struct Contents {
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    leases: BTreeSet<i64>,
}

impl Contents {
    /// Adds a lease. `remaining` is its remaining TTL in seconds; 0 means all of `ttl`.
    pub fn lease(&mut self, id: i64, ttl: i64, remaining: i64) {
        let record = Lease { ttl, remaining, granted: Index(0) }.encode();
        self.records.insert(keys::lease(LeaseId(id)).to_vec(), record);
        self.leases.insert(id);
    }

    pub fn alarm(&mut self, alarm: &AlarmMember) {
        self.records.insert(keys::alarm(alarm.alarm, alarm.member_id), Vec::new());
    }

    /// Sets whether authentication is enabled, and the auth revision.
    pub fn auth(&mut self, is_enabled: bool, revision: u64) {
        if let Some(record) = auth::numbers(is_enabled, revision) {
            self.records.insert(keys::AUTH_KEY.to_vec(), record.to_vec());
        }
    }

    /// Adds a user. Fails for example if its name is not UTF-8.
    pub fn user(&mut self, mut user: authpb::User) -> Result<(), &'static str> {
        user.roles.sort_unstable();
        self.auth_record(keys::user(&user.name), user.encode_to_vec())
    }

    pub fn role(&mut self, mut role: authpb::Role) -> Result<(), &'static str> {
        role.key_permission.sort_by(|a, b| a.key.cmp(&b.key));
        self.auth_record(keys::role(&role.name), role.encode_to_vec())
    }

    fn auth_record(&mut self, key: Vec<u8>, record: Vec<u8>) -> Result<(), &'static str> {
        if !auth::is_sound(&key, &record) {
            return Err("the name is empty, or not UTF-8");
        }
        self.records.insert(key, record);
        Ok(())
    }

    /// Adds a record of v2's tables.
    pub fn v2(&mut self, key: &[u8], record: &[u8]) -> Result<(), &'static str> {
        if !keys::is_v2(key) || !v2::is_sound(key, record) {
            return Err("no record of v2's keys");
        }
        self.records.insert(key.to_vec(), record.to_vec());
        Ok(())
    }

    /// Builds the store in an empty engine. `changes` returns all changes in the order of revisions, and is called twice.
    /// `relieve` is called after each change, so that the caller can write a checkpoint to free memory.
    pub fn build<'a, E, I: Iterator<Item = Result<Change<'a>, E>>>(
        self,
        position: &Position,
        changes: impl Fn() -> I,
        mut engine: Engine,
        mut relieve: impl FnMut(&mut Engine) -> Result<(), E>,
    ) -> Result<Store, Refused<E>> {
        let orphans = self.check(changes())?;
        let (mut head, mut compressed, mut attached) = (Vec::new(), Vec::new(), Vec::new());
        for change in changes() {
            let change = change.map_err(Refused::Other)?;
            let (key, revision) = (change.key, change.revision);
            let at = change_id(&change).map_err(|reason| Refused::Change { revision, reason })?;
            let put = change.put.map(|put| {
                let lease = if orphans.get(key) == Some(&at) { 0 } else { put.lease };
                Record { lease, value: for_record(put.value, &mut compressed), ..put }
            });
            let (place, previous) = engine.place(key);
            let previous = previous.and_then(|entry| Live::of_entry(&engine, entry));
            let leases = [previous.map(|it| it.record), put].map(|it| it.map_or(0, |it| it.lease));
            append(&mut engine, (place, at), key, put.as_ref(), &mut head);
            for (lease, is_new) in leases.into_iter().zip([false, true]) {
                if leases[0] != leases[1] && lease != 0 && self.leases.contains(&lease) {
                    keys::attached(&mut attached, LeaseId(lease), key);
                    if is_new {
                        engine.insert(&attached, &[]);
                    } else {
                        engine.remove(&attached);
                    }
                }
            }
            if put.is_some_and(|put| put.value.form() != Form::Plain) {
                engine.insert(keys::COMPRESSED_KEY, &[]);
            }
            relieve(&mut engine).map_err(Refused::Other)?;
        }
        self.records.iter().for_each(|(key, record)| engine.insert(key, record));
        let meta = Meta {
            applied: position.index,
            term: position.term,
            revision: position.revision,
            compacted: position.compacted.unwrap_or(Revision(-1)),
            ..Meta::default()
        };
        engine.insert(keys::META_KEY, &meta.encode());
        relieve(&mut engine).map_err(Refused::Other)?;
        engine.publish();
        Store::open(engine).map_err(Refused::Store)
    }

    /// Checks that the imported changes are valid and ascend by revision. Returns each live key that names a missing lease, with
    /// the id of its newest change. As in etcd, such a key is kept without a lease.
    fn check<'a, E>(
        &self,
        changes: impl Iterator<Item = Result<Change<'a>, E>>,
    ) -> Result<BTreeMap<&'a [u8], ChangeId>, Refused<E>> {
        let (mut orphans, mut last) = (BTreeMap::new(), None);
        for change in changes {
            let change = change.map_err(Refused::Other)?;
            let refused = |reason| Refused::Change { revision: change.revision, reason };
            let at = change_id(&change).map_err(refused)?;
            if last.replace(at) >= Some(at) {
                return Err(refused("not after the change before it"));
            }
            match change.put.is_some_and(|put| put.lease != 0 && !self.leases.contains(&put.lease))
            {
                true => orphans.insert(change.key, at),
                false => orphans.remove(change.key),
            };
        }
        Ok(orphans)
    }
}

/// The id of an imported change. Fails if its key is empty, or a revision or its version is out of range.
fn change_id(change: &Change<'_>) -> Result<ChangeId, &'static str> {
    let (main, sub) = change.revision;
    let is_revision = |number: i64| u64::try_from(number).is_ok_and(|it| it <= RECEIVED_NUMBER_MAX);
    let (true, Ok(sub)) = (is_revision(main), u32::try_from(sub)) else {
        return Err("revision out of range");
    };
    if change.key.is_empty() {
        return Err("the key is empty");
    }
    if let Some(put) = &change.put {
        if !(1..=main).contains(&put.create_revision.0) {
            return Err("create revision out of range");
        }
        if put.version < 1 {
            return Err("version out of range");
        }
    }
    Ok(ChangeId { main: Revision(main), sub })
}
