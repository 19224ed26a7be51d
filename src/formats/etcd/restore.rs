//! Builds a store from a member's database.
//!
//! Revisions, versions, leases, users, roles and alarms are kept. Members are not: the caller sets
//! those of the new cluster. The store's log continues after the last raft entry in the database.
//!
//! Two kinds of records have no place in a store. A restore with `--bump-revision` leaves a change
//! without a key, which only counts as a revision. A key may name a lease that is gone; then it has
//! none.

use std::cell::Cell;
use std::io;

use prost::Message;
use urd_base::ids::{Index, LeaseId, Revision, Term};
use urd_base::limits::RECEIVED_NUMBER_MAX;
use urd_base::progress::Tracker;
use urd_engine::Engine;
use urd_proto::authpb::{Role, User};
use urd_proto::etcdserverpb::AlarmMember;
use urd_store::load::{ImportedChange, ImportedTables, LoadError, LoadPosition};
use urd_store::{KeyRecord, Store, StoredValue};

use super::EtcdFileError;
use super::bolt::read::Database;
use super::buckets::{self, ChangeKey, EtcdLease, KeyValue, auth, meta, refused};

/// The lowest raft index of a restored store. Index 1 means a new cluster without data.
const INDEX_MIN: u64 = 2;
/// Progress is reported in steps of this size, since each report reads the clock.
const PROGRESS_STEP_BYTES: u64 = 64 << 10;

/// Builds a store from the contents of an etcd database. `after_change` is called after each
/// change, so that the caller can write a checkpoint to free memory.
///
/// `bump` is added to the newest revision. Unless it is 0, all revisions up to the new one count as
/// compacted, so that clients never see a revision again that they know from before the restore.
pub fn build(
    database: &Database,
    bump: u64,
    after_change: impl FnMut(&mut Engine) -> io::Result<()>,
) -> Result<Store, EtcdFileError> {
    build_with_progress(database, bump, &Tracker::default(), after_change)
}

/// Like [`build`], and reports the bytes of the written changes to `tracker`.
pub fn build_with_progress(
    database: &Database,
    bump: u64,
    tracker: &Tracker,
    mut after_change: impl FnMut(&mut Engine) -> io::Result<()>,
) -> Result<Store, EtcdFileError> {
    let mut position = position(database)?;
    if bump > 0 {
        let bumped = position.revision.0.checked_add_unsigned(bump);
        let bumped = bumped.filter(|it| it.cast_unsigned() <= RECEIVED_NUMBER_MAX);
        position.revision = Revision(bumped.ok_or(EtcdFileError::BumpTooFar(RECEIVED_NUMBER_MAX))?);
        position.compacted = Some(position.revision);
    }
    let bucket = database.bucket(buckets::KEY.as_bytes())?;
    // The changes are read twice. The first pass checks them, and gives the total for the second.
    let has_begun = Cell::new(false);
    let unreported_bytes = &Cell::new(0);
    let changes = || {
        let is_writing = has_begun.replace(true);
        if is_writing {
            tracker.start(unreported_bytes.take());
        }
        let entries = bucket.into_iter().flat_map(|bucket| bucket.entries());
        let entries = entries.inspect(move |entry| {
            let bytes = entry.as_ref().map_or(0, |(key, value)| key.len() + value.len());
            unreported_bytes.update(|it| it + bytes as u64);
            if is_writing && unreported_bytes.get() >= PROGRESS_STEP_BYTES {
                tracker.advance(unreported_bytes.take());
            }
        });
        entries.filter_map(|entry| entry.and_then(|(key, value)| change(key, value)).transpose())
    };
    let after_change = |engine: &mut Engine| after_change(engine).map_err(EtcdFileError::Write);
    let store = contents(database)?.build(&position, changes, after_change)?;
    tracker.advance(unreported_bytes.get());
    Ok(store)
}

/// Builds a store in memory from the contents of an etcd database, without a bump of its revision.
pub fn read(database: &Database) -> Result<Store, EtcdFileError> {
    build(database, 0, |_| Ok(()))
}

impl From<LoadError<EtcdFileError>> for EtcdFileError {
    /// A refused change is reported as damage to its record in the bucket `key`.
    fn from(failure: LoadError<EtcdFileError>) -> Self {
        match failure {
            LoadError::Other(error) => error,
            LoadError::Store(fault) => Self::Store(fault),
            LoadError::Change { revision: main, sub, reason } => {
                let mut key = Vec::new();
                ChangeKey { main, sub, is_deletion: false }.encode(&mut key);
                buckets::refused(buckets::KEY, &key, reason)
            }
        }
    }
}

/// Reads the database's leases, alarms, users, roles and v2 keys into tables for a new store.
pub fn contents(database: &Database) -> Result<ImportedTables, EtcdFileError> {
    let mut tables = ImportedTables::default();
    for EtcdLease { id, ttl, remaining_ttl } in messages(database, buckets::LEASE)? {
        tables.lease(LeaseId(id), ttl, remaining_ttl);
    }
    for alarm in records(database, buckets::ALARM, |key, _| decode::<AlarmMember>(key))? {
        tables.alarm(&alarm);
    }
    let (is_enabled, auth_revision) = auth(database)?;
    tables.auth(is_enabled, auth_revision);
    records(database, buckets::AUTH_USERS, |_, value| tables.user(decode::<User>(value)?))?;
    records(database, buckets::AUTH_ROLES, |_, value| tables.role(decode::<Role>(value)?))?;
    records(database, buckets::URD, |key, value| tables.v2(key, value))?;
    Ok(tables)
}

/// Returns (whether authentication is enabled, the auth revision). The revision is 0 if the
/// database has none.
pub fn auth(database: &Database) -> Result<(bool, u64), EtcdFileError> {
    let revision = database.get(buckets::AUTH, auth::REVISION)?.and_then(buckets::number);
    Ok((database.get(buckets::AUTH, auth::ENABLED)? == Some(&[1]), revision.unwrap_or(0)))
}

/// Decodes the values of a bucket as protobuf messages. A missing bucket counts as empty.
pub fn messages<M: Message + Default>(
    database: &Database,
    name: &'static str,
) -> Result<Vec<M>, EtcdFileError> {
    records(database, name, |_, value| decode(value))
}

/// The result of `read` for each key and value of a bucket. A missing bucket counts as empty.
pub(super) fn records<T, E: ToString>(
    database: &Database,
    name: &'static str,
    mut read: impl FnMut(&[u8], &[u8]) -> Result<T, E>,
) -> Result<Vec<T>, EtcdFileError> {
    let Some(bucket) = database.bucket(name.as_bytes())? else { return Ok(Vec::new()) };
    let records = bucket.entries().map(|entry| {
        let (key, value) = entry?;
        read(key, value).map_err(|reason| refused(name, key, reason))
    });
    records.collect()
}

fn decode<M: Message + Default>(message: &[u8]) -> Result<M, &'static str> {
    M::decode(message).map_err(|_| "not a valid message for this bucket")
}

/// Decodes a record of etcd's bucket `key`. `None` for the keyless placeholder that a restore with
/// `--bump-revision` writes.
pub fn change<'a>(
    key: &[u8],
    value: &'a [u8],
) -> Result<Option<ImportedChange<'a>>, EtcdFileError> {
    let (change_key, record) = buckets::decode_change(key, value)?;
    if record.key.is_empty() {
        return Ok(None);
    }
    if !change_key.is_deletion && Revision(record.mod_revision) != change_key.main {
        return Err(refused(buckets::KEY, key, "its value belongs to a different revision"));
    }
    let KeyValue { key, create_revision, version, lease, value, .. } = record;
    let create_revision = Revision(create_revision);
    let value = StoredValue::plain(value);
    let record = KeyRecord { create_revision, version, lease: LeaseId(lease), value };
    let put = (!change_key.is_deletion).then_some(record);
    Ok(Some(ImportedChange { revision: change_key.main, sub: change_key.sub, key, put }))
}

/// The database's raft index, term and revisions as etcd reads them at its start.
pub fn position(database: &Database) -> Result<LoadPosition, EtcdFileError> {
    let meta_number = |key: &[u8]| match database.get(buckets::META, key)? {
        Some(value) => buckets::number(value)
            .filter(|number| *number <= RECEIVED_NUMBER_MAX)
            .ok_or_else(|| refused(buckets::META, key, "not a number in range")),
        None => Ok(0),
    };
    let finished_compaction = compaction_revision(database, meta::FINISHED_COMPACTION)?;
    let compacted =
        compaction_revision(database, meta::SCHEDULED_COMPACTION)?.max(finished_compaction);
    // The revision is at least the compacted one: the newest changes may be deletions that the
    // compaction has removed.
    let revision =
        newest_revision(database)?.max(Revision(1)).max(compacted.unwrap_or(Revision(1)));
    Ok(LoadPosition {
        index: Index(meta_number(meta::CONSISTENT_INDEX)?.max(INDEX_MIN)),
        term: Term(meta_number(meta::TERM)?.max(1)),
        revision,
        compacted,
    })
}

/// Whether `etcdutl snapshot restore --bump-revision` has made this database, and no etcd has
/// carried out its compaction yet.
pub fn is_bumped(database: &Database) -> Result<bool, EtcdFileError> {
    let Some(bucket) = database.bucket(buckets::KEY.as_bytes())? else { return Ok(false) };
    let ends_with_placeholder = bucket.last()?.is_some_and(|(_, value)| value.is_empty());
    let scheduled = compaction_revision(database, meta::SCHEDULED_COMPACTION)?;
    Ok(ends_with_placeholder
        && scheduled == Some(newest_revision(database)?)
        && scheduled > compaction_revision(database, meta::FINISHED_COMPACTION)?)
}

/// The revision of the compaction that the bucket `meta` has under `key`, if any.
pub(super) fn compaction_revision(
    database: &Database,
    key: &[u8],
) -> Result<Option<Revision>, EtcdFileError> {
    let Some(value) = database.get(buckets::META, key)? else { return Ok(None) };
    main_revision(value).map(Some).map_err(|reason| refused(buckets::META, key, reason))
}

/// The main revision in an encoded [`ChangeKey`].
fn main_revision(encoded: &[u8]) -> Result<Revision, &'static str> {
    match ChangeKey::decode(encoded) {
        Some(change_key) if change_key.main.0.cast_unsigned() <= RECEIVED_NUMBER_MAX => {
            Ok(change_key.main)
        }
        _ => Err("not a revision in range"),
    }
}

pub(super) fn members(database: &Database) -> Result<Vec<buckets::EtcdMember>, EtcdFileError> {
    records(database, buckets::MEMBERS, |_, value| serde_json::from_slice(value))
}

pub fn role_names(database: &Database) -> Result<Vec<String>, EtcdFileError> {
    records(database, buckets::AUTH_ROLES, |name, _| {
        Ok::<_, &str>(String::from_utf8_lossy(name).into_owned())
    })
}

/// The highest revision in the database's bucket `key`, or 0 if that is empty or missing.
fn newest_revision(database: &Database) -> Result<Revision, EtcdFileError> {
    let Some(bucket) = database.bucket(buckets::KEY.as_bytes())? else { return Ok(Revision(0)) };
    let Some((key, _)) = bucket.last()? else { return Ok(Revision(0)) };
    main_revision(key).map_err(|reason| refused(buckets::KEY, key, reason))
}
