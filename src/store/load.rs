//! Builds a store from another program's data: all changes with their revisions, and the smaller
//! tables.
//!
//! The result has the same `HashKV`. Data that no store may have are rejected with a reason; the
//! caller knows where the record comes from.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;

use prost::Message;
use urd_base::ids::{Index, LeaseId, Revision, Term};
use urd_base::limits::RECEIVED_NUMBER_MAX;
use urd_base::version::Feature;
use urd_engine::{ChangeId, Checked, Damage, Engine, Residence};
use urd_proto::authpb;
use urd_proto::etcdserverpb::AlarmMember;

use super::auth::Auth;
use super::fault::StoreFault;
use super::imported_values::{CompressedValue, shortest_forms};
use super::lease::Lease;
use super::meta::{NOT_COMPACTED, StoreMeta};
use super::mvcc::{KeyWriter, Scratch};
use super::record::KeyRecord;
use super::store::Store;
use super::value::{StoredValue, ValueForm};
use super::{auth, keys, v2};

/// Keys are looked up together, so that their cache misses in a large index overlap.
const KEYS_PER_LOOK_UP: usize = 32;
/// The values of a batch of changes are compressed together, on all CPUs. A batch ends at either of
/// these limits, which bound its memory.
const BATCH_CHANGES_MAX: usize = 4096;
const BATCH_VALUE_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, Debug)]
pub struct ImportedChange<'a> {
    pub revision: Revision,
    /// The sub-revision, as in etcd's MVCC keys. It is not checked yet.
    pub sub: i64,
    pub key: &'a [u8],
    /// The version that the change wrote. `None`: the key was deleted.
    pub put: Option<KeyRecord<'a>>,
}

impl<'a> ImportedChange<'a> {
    /// Empty for a deletion, and for a value that is already compressed.
    fn plain_value(&self) -> &'a [u8] {
        let plain = self.put.filter(|put| put.value.form() == ValueForm::Plain);
        plain.map(|put| put.value.stored_bytes()).unwrap_or_default()
    }
}

/// The raft index, term and revisions at which a store built from imported data begins.
#[derive(Clone, Copy, Debug)]
pub struct LoadPosition {
    /// The raft index that the new store counts as applied. The log continues after it.
    pub index: Index,
    pub term: Term,
    pub revision: Revision,
    /// The revision of the last compaction, if there was one.
    pub compacted: Option<Revision>,
}

/// Why a store cannot be built from imported data.
#[derive(Debug)]
pub enum LoadError<E> {
    /// The data to import cannot be read, or the new store's files cannot be written.
    Other(E),
    /// An imported change is out of order, has an empty key, or has a revision or version out of
    /// range.
    Change { revision: Revision, sub: i64, reason: &'static str },
    /// The newly built store fails its checks when it is opened, which is a bug.
    Store(StoreFault),
}

impl<E> From<Box<Damage>> for LoadError<E> {
    fn from(damage: Box<Damage>) -> Self {
        Self::Store(damage.into())
    }
}

/// The leases, alarms, users, roles and v2 records of a store that is built from imported data.
#[derive(Debug, Default)]
pub struct ImportedTables {
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    leases: BTreeSet<LeaseId>,
}

impl ImportedTables {
    /// Adds a lease. `remaining` is its remaining TTL in seconds; 0 means all of `ttl`.
    pub fn lease(&mut self, id: LeaseId, ttl: i64, remaining: i64) {
        // No raft entry has granted an imported lease, so its index is 0.
        let record = Lease { ttl, remaining, granted: Index(0) }.encode();
        self.records.insert(keys::lease(id).to_vec(), record);
        self.leases.insert(id);
    }

    pub fn alarm(&mut self, alarm: &AlarmMember) {
        self.records.insert(keys::alarm(alarm.alarm, alarm.member_id), Vec::new());
    }

    /// Sets whether authentication is enabled, and the auth revision.
    pub fn auth(&mut self, is_enabled: bool, revision: u64) {
        if let Some(record) = auth::status_record(is_enabled, revision) {
            self.records.insert(keys::AUTH_KEY.to_vec(), record);
        }
    }

    /// Adds a user. Fails for example if its name is not UTF-8.
    pub fn user(&mut self, mut user: authpb::User) -> Result<(), &'static str> {
        user.roles.sort_unstable();
        self.add_auth_record(keys::user(&user.name), user.encode_to_vec())
    }

    /// Adds a role, with its permissions sorted by key, as the store keeps them. Fails for example
    /// if its name is not UTF-8.
    pub fn role(&mut self, mut role: authpb::Role) -> Result<(), &'static str> {
        role.key_permission.sort_by(|a, b| a.key.cmp(&b.key));
        self.add_auth_record(keys::role(&role.name), role.encode_to_vec())
    }

    fn add_auth_record(&mut self, key: Vec<u8>, record: Vec<u8>) -> Result<(), &'static str> {
        if !auth::is_valid_record(&key, &record) {
            return Err("the name is empty, or not UTF-8");
        }
        self.records.insert(key, record);
        Ok(())
    }

    /// Adds a record of v2's tables.
    pub fn v2(&mut self, key: &[u8], record: &[u8]) -> Result<(), &'static str> {
        if !keys::is_v2(key) || !v2::is_valid_record(key, record) {
            return Err("no record of v2's keys");
        }
        self.records.insert(key.to_vec(), record.to_vec());
        Ok(())
    }

    /// Builds the store. `changes` returns all changes in the order of
    /// revisions. It is called twice: first to check them and to find keys whose lease is missing,
    /// then to write them. `after_change` is called after each change, so that the caller can write
    /// a checkpoint to free memory.
    pub fn build<'a, E, I: Iterator<Item = Result<ImportedChange<'a>, E>>>(
        self,
        position: &LoadPosition,
        changes: impl Fn() -> I,
        after_change: impl FnMut(&mut Engine) -> Result<(), E>,
    ) -> Result<Store, LoadError<E>> {
        let mut loader = Loader::new(self.check_changes(changes())?);
        loader.add_all(changes(), after_change)?;
        loader.finish(&self, position).map_err(LoadError::Store)
    }

    /// Checks that the changes are valid and in order, and collects the orphans.
    fn check_changes<'a, E>(
        &self,
        changes: impl Iterator<Item = Result<ImportedChange<'a>, E>>,
    ) -> Result<Orphans, LoadError<E>> {
        let mut orphans = BTreeMap::new();
        let mut last_change = None;
        for change in changes {
            let change = change.map_err(LoadError::Other)?;
            let change_id = check_next_change(&change, &mut last_change)?;
            let lease = change.put.map_or(Lease::NONE, |put| put.lease);
            if lease == Lease::NONE || self.leases.contains(&lease) {
                orphans.remove(change.key);
            } else {
                orphans.insert(change.key, change_id);
            }
        }
        Ok(Orphans { changes: orphans.into_values().collect() })
    }
}

/// The newest changes of live keys that name a missing lease. As in etcd, such a key is kept
/// without a lease.
#[derive(Clone, Debug, Default)]
pub struct Orphans {
    changes: BTreeSet<ChangeId>,
}

/// A store that is being built from changes, which arrive in the order of revisions.
#[derive(Debug)]
pub struct Loader {
    engine: Engine,
    orphans: Orphans,
    has_compressed: bool,
    last_change: Option<ChangeId>,
    scratch: Scratch,
    cpus: usize,
}

impl Loader {
    pub fn new(orphans: Orphans) -> Self {
        let mut engine = Engine::new();
        engine.use_block_checksums();
        Self {
            engine,
            orphans,
            has_compressed: false,
            last_change: None,
            scratch: Scratch::default(),
            cpus: thread::available_parallelism().map_or(1, usize::from),
        }
    }

    /// The engine, so that the caller can run its jobs between two changes.
    pub fn engine(&mut self) -> &mut Engine {
        &mut self.engine
    }

    pub fn orphans(&self) -> &Orphans {
        &self.orphans
    }

    /// Adds the next changes, and calls `after_change` after each.
    pub fn add_all<'a, E>(
        &mut self,
        changes: impl Iterator<Item = Result<ImportedChange<'a>, E>>,
        mut after_change: impl FnMut(&mut Engine) -> Result<(), E>,
    ) -> Result<(), LoadError<E>> {
        let mut changes = changes.fuse();
        loop {
            let batch = next_batch(&mut changes).map_err(LoadError::Other)?;
            if batch.is_empty() {
                return Ok(());
            }
            let values: Vec<&[u8]> = batch.iter().map(ImportedChange::plain_value).collect();
            let mut forms = shortest_forms(&values, self.cpus).into_iter();
            for group in batch.chunks(KEYS_PER_LOOK_UP) {
                let look_ups =
                    self.engine.look_up(group.iter().map(|it| it.key), Residence::Memory)?;
                self.engine.cache_look_ups(look_ups);
                for (change, compressed) in group.iter().zip(&mut forms) {
                    self.add(change, compressed.as_ref())?;
                    after_change(&mut self.engine).map_err(LoadError::Other)?;
                }
            }
        }
    }

    fn add<E>(
        &mut self,
        change: &ImportedChange<'_>,
        compressed: Option<&CompressedValue>,
    ) -> Result<(), LoadError<E>> {
        let change_id = check_next_change(change, &mut self.last_change)?;
        let Self { engine, orphans, has_compressed, scratch, .. } = self;
        let put = change.put.map(|put| {
            let lease = if orphans.changes.contains(&change_id) { Lease::NONE } else { put.lease };
            let value = compressed.map_or(put.value, |it| StoredValue::stored(it.form, &it.bytes));
            KeyRecord { lease, value, ..put }
        });
        KeyWriter::new(engine, scratch, change_id.revision).write_copied(
            change_id,
            change.key,
            put.as_ref(),
        )?;
        // This record is part of the fingerprint of restored data, so it must not depend on the
        // release that restores them. Release 0.5.0 imports values only in the oldest form.
        let is_recorded = match compressed {
            Some(compressed) => compressed.has_oldest_form,
            None => put.is_some_and(|put| put.value.form() != ValueForm::Plain),
        };
        if is_recorded && !*has_compressed {
            *has_compressed = true;
            engine.insert(keys::HAS_COMPRESSED_KEY, &[])?;
        }
        Ok(())
    }

    /// If there are orphans that this loader did not know, returns all orphans. The caller must
    /// then start over with a new loader.
    pub fn find_orphans(&self, tables: &ImportedTables) -> Checked<Option<Orphans>> {
        let mut orphans = self.orphans.clone();
        let mut attachments =
            self.engine.cursor_in(keys::ATTACHED_BEGIN, keys::ATTACHED_END.to_vec())?;
        while let Some((attachment_key, _)) = attachments.try_next()?
            && let Some((lease, key)) = keys::parse_attached_key(attachment_key)
        {
            if !tables.leases.contains(&lease) {
                // Nothing is written here: this only finds the key's newest change.
                let (_, newest) = self.engine.look_up_for_write(key)?;
                orphans.changes.insert(newest.expect("invariant: an attached key is live").id);
            }
        }
        Ok((orphans.changes.len() > self.orphans.changes.len()).then_some(orphans))
    }

    /// Adds `tables`, and opens the store at `position`. `tables` must have every lease to which a
    /// loaded key is attached; [`Loader::find_orphans`] checks that.
    pub fn finish(
        self,
        tables: &ImportedTables,
        position: &LoadPosition,
    ) -> Result<Store, StoreFault> {
        let mut engine = self.engine;
        for (key, record) in &tables.records {
            engine.insert(key, record)?;
        }
        let meta = StoreMeta {
            applied: position.index,
            term: position.term,
            revision: position.revision,
            compacted: position.compacted.unwrap_or(NOT_COMPACTED),
            ..StoreMeta::default()
        };
        engine.insert(keys::META_KEY, &meta.encode())?;
        // Earlier cluster versions would honour such a permission, unlike etcd.
        if Auth::read(&engine)?.has_permission_without_key() {
            engine.insert(keys::VERSION_KEY, &[Feature::InvalidPermissions.needs().0])?;
        }
        engine.publish();
        let store = Store::open(engine)?;
        v2::check_values(&store.view())?;
        Ok(store)
    }
}

/// Empty after the last change.
fn next_batch<'a, E>(
    changes: &mut impl Iterator<Item = Result<ImportedChange<'a>, E>>,
) -> Result<Vec<ImportedChange<'a>>, E> {
    let mut batch = Vec::new();
    let mut value_bytes = 0;
    while batch.len() < BATCH_CHANGES_MAX
        && value_bytes < BATCH_VALUE_BYTES
        && let Some(change) = changes.next().transpose()?
    {
        value_bytes += change.plain_value().len();
        batch.push(change);
    }
    Ok(batch)
}

fn check_next_change<E>(
    change: &ImportedChange<'_>,
    last_change: &mut Option<ChangeId>,
) -> Result<ChangeId, LoadError<E>> {
    let refused = |reason| LoadError::Change { revision: change.revision, sub: change.sub, reason };
    let id = checked_change_id(change).map_err(refused)?;
    if last_change.replace(id) >= Some(id) {
        return Err(refused("not after the change before it"));
    }
    Ok(id)
}

fn checked_change_id(change: &ImportedChange<'_>) -> Result<ChangeId, &'static str> {
    let is_in_range = u64::try_from(change.revision.0).is_ok_and(|it| it <= RECEIVED_NUMBER_MAX);
    let sub = match u32::try_from(change.sub) {
        Ok(sub) if is_in_range => sub,
        _ => return Err("revision out of range"),
    };
    if change.key.is_empty() {
        return Err("the key is empty");
    }
    if let Some(put) = &change.put {
        if !(Revision(1)..=change.revision).contains(&put.create_revision) {
            return Err("create revision out of range");
        }
        if !(1..=RECEIVED_NUMBER_MAX.cast_signed()).contains(&put.version) {
            return Err("version out of range");
        }
    }
    Ok(ChangeId { revision: change.revision, sub })
}
