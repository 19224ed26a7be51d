//! Checks a view: walks all records and compares the tables.
//!
//! - Every record can be read.
//! - The versions of a key follow each other: 1 and a new create revision after a tombstone,
//!   otherwise one more and the same create revision.
//! - Exactly the live keys whose newest version names a lease are attached to it, and the lease
//!   exists.
//! - No member is in the table of removed ones, and no two share a peer URL.
//! - Each user's roles exist, and `root` has its role while authentication is enabled.
//! - v2's keys and events are consistent ([`v2`]).
//! - No change is later than the newest revision, and the view has the same numbers as the `meta`
//!   record.
//! - No change lies in a gap.
//! - The engine's files are sound, and its index agrees with its history.
//!
//! The time is proportional to the data. Tests end with this check, and tools can run it.

use prost::Message;
use urd_base::ids::LeaseId;
use urd_engine::{ChangeId, Checked};

use super::auth::{self, Auth};
use super::fault::{StoreFault, none_if_invalid};
use super::gaps::Gaps;
use super::keys;
use super::lease::{self, Lease};
use super::members::Members;
use super::meta::StoreMeta;
use super::record::{self, LiveKeyValue, VersionRecord};
use super::table_scan::TableScan;
use super::value::UnreadValue;
use super::view::View;
use super::{migration, v2};

/// The most faults that a check reports.
const FAULTS_MAX: usize = 20;

/// Checks the store's data in `view` for damage and inconsistencies. Returns the faults found, if
/// any.
pub fn check(view: &View) -> Vec<StoreFault> {
    let mut check = Check { view, faults: Vec::new(), leased_keys: 0 };
    if let Err(fault) = check.check_all() {
        check.faults.push(fault);
    }
    check.faults
}

/// Checks that all records and changes can be read, and that none is later than the newest
/// revision.
///
/// # Errors
/// The first record or change that fails the check.
pub fn check_records(view: &View) -> Result<(), StoreFault> {
    let mut records = view.snapshot().cursor_at(&[])?;
    while let Some((key, value)) = records.try_next()? {
        if !is_valid_record(key, value) {
            return Err(StoreFault::new(&unreadable_record_message(key)));
        }
    }
    v2::check_values(view)?;
    let mut cursor = view.snapshot().changes(ChangeId::default())?;
    while let Some(change) = cursor.try_next()? {
        let revision = change.id.revision;
        let key = change.key.escape_ascii();
        if revision > view.revision() {
            return Err(StoreFault::new(&format!(
                "{key} has a change beyond revision {}",
                view.revision()
            )));
        }
        if !record::is_valid_change(&change) {
            return Err(StoreFault::new(&format!("{key} is not readable at revision {revision}")));
        }
    }
    Ok(())
}

pub fn is_valid_record(key: &[u8], value: &[u8]) -> bool {
    match key {
        _ if keys::is_v2(key) => v2::is_valid_record(key, value),
        _ if keys::is_auth(key) => auth::is_valid_record(key, value),
        _ if !keys::is_well_formed(key, value) => false,
        // This record is only written with a valid history.
        keys::SOURCE_KEY => {
            migration::Source::decode(value).is_ok_and(|source| source.history().is_some())
        }
        keys::GAPS_KEY => Gaps::decode(value).is_some(),
        _ => keys::parse_lease_key(key).is_none() || Lease::decode(value).is_some(),
    }
}

pub fn unreadable_record_message(key: &[u8]) -> String {
    format!("the record at {} is not readable", key.escape_ascii())
}

struct Check<'a> {
    view: &'a View,
    faults: Vec<StoreFault>,
    /// Number of live keys with a lease that the check has seen so far.
    leased_keys: u64,
}

impl Check<'_> {
    /// Runs all consistency checks, and collects their faults. Fails only if a file is damaged, or
    /// a record is invalid.
    fn check_all(&mut self) -> Result<(), StoreFault> {
        // The engine's files and the encoding of the records come first: the other checks assume
        // that both are valid.
        self.view.snapshot().check()?;
        check_records(self.view)?;
        self.check_meta()?;
        self.check_gaps()?;
        self.check_versions()?;
        self.check_attachment_count()?;
        self.check_members()?;
        self.check_auth()?;
        self.check_migration()?;
        Ok(v2::check(self.view, |text| self.add_fault(text))?)
    }

    fn add_fault(&mut self, text: String) {
        if self.faults.len() < FAULTS_MAX {
            self.faults.push(StoreFault::new(&text));
        }
    }

    fn check_meta(&mut self) -> Checked<()> {
        let stored = self.view.snapshot().get(keys::META_KEY)?.and_then(StoreMeta::decode);
        if stored.as_ref() != Some(self.view.meta()) {
            self.add_fault(format!("the view has {:?}, its tables {stored:?}", self.view.meta()));
        }
        Ok(())
    }

    fn check_gaps(&mut self) -> Result<(), StoreFault> {
        let stored = Gaps::read(self.view.snapshot())?;
        let gaps = self.view.gaps();
        if stored != *gaps || self.view.fitting_gaps(gaps)?.closed() != gaps.closed() {
            self.add_fault(format!("{gaps:?} contradict the history, or the stored {stored:?}"));
        }
        Ok(())
    }

    fn check_members(&mut self) -> Checked<()> {
        match none_if_invalid(Members::read(self.view.snapshot()))? {
            Some(members) if members == **self.view.members() => {
                for fault in members.inconsistencies() {
                    self.add_fault(fault);
                }
            }
            stored => {
                self.add_fault(format!(
                    "the view has members {:?}, its tables {stored:?}",
                    self.view.members()
                ));
            }
        }
        Ok(())
    }

    fn check_auth(&mut self) -> Checked<()> {
        match none_if_invalid(Auth::read(self.view.snapshot()))? {
            Some(auth) if auth == **self.view.auth() => {
                for fault in auth.inconsistencies() {
                    self.add_fault(fault);
                }
            }
            stored => {
                self.add_fault(format!(
                    "the view has {:?}, its tables {stored:?}",
                    self.view.auth()
                ));
            }
        }
        Ok(())
    }

    fn check_migration(&mut self) -> Checked<()> {
        let stored = migration::read(self.view.snapshot())?;
        if stored.as_ref().map(Option::as_ref) != Ok(self.view.migration_record()) {
            self.add_fault(format!(
                "the view has {:?}, its tables {stored:?}",
                self.view.migration_record()
            ));
        }
        Ok(())
    }

    /// Checks that each key's `version` and `create_revision` are consistent across its history,
    /// and checks live keys' leases.
    fn check_versions(&mut self) -> Checked<()> {
        let reader = self.view.snapshot();
        // The cursor yields each key's versions from the newest to the oldest. This is the version
        // that it yielded last: its key, and its record unless it is a deletion.
        let mut last_visited: Option<(&[u8], Option<VersionRecord<UnreadValue<'_>>>)> = None;
        let mut cursor = reader.versions(&[])?;
        while let Some(entry) = cursor.try_next()? {
            let describe =
                || format!("{} at revision {}", entry.key.escape_ascii(), entry.id.revision);
            let record = LiveKeyValue::of_entry(reader, entry).map(|live| live.record);
            match (last_visited, record) {
                (Some((key, Some(newer))), _) if key == entry.key => {
                    self.check_version_sequence(describe, record, newer)
                }
                // A deletion may follow any version.
                (Some((key, None)), _) if key == entry.key => {}
                // This is the newest version of another key. Only that one is attached to a lease.
                (_, Some(newest)) if newest.lease != Lease::NONE => {
                    self.leased_keys += 1;
                    self.check_attached(&describe(), newest.lease, entry.key)?;
                }
                _ => {}
            }
            last_visited = Some((entry.key, record));
        }
        Ok(())
    }

    fn check_attached(&mut self, description: &str, id: LeaseId, user_key: &[u8]) -> Checked<()> {
        let snapshot = self.view.snapshot();
        let mut attachment_key = Vec::new();
        keys::encode_attached(&mut attachment_key, id, user_key);
        if snapshot.get(&attachment_key)?.is_none() {
            self.add_fault(format!("{description} is not attached to its lease {id}"));
        }
        if lease::find(snapshot, id)?.is_none() {
            self.add_fault(format!("{description} has lease {id}, which is not there"));
        }
        Ok(())
    }

    /// Checks that there are as many lease-to-key records as live keys with a lease. Each such
    /// key's record was found earlier, so equal counts rule out stray records.
    fn check_attachment_count(&mut self) -> Checked<()> {
        let records =
            TableScan::new(self.view.snapshot(), keys::ATTACHED_BEGIN, keys::parse_attached_key)?;
        let attached_keys = records.count()?;
        if attached_keys != self.leased_keys {
            self.add_fault(format!(
                "{attached_keys} keys are attached, {} have a lease",
                self.leased_keys
            ));
        }
        Ok(())
    }

    /// Reports a fault unless `newer` may follow `older`, where `None` is a tombstone. `describe`
    /// names the older version.
    fn check_version_sequence(
        &mut self,
        describe: impl Fn() -> String,
        older: Option<VersionRecord<UnreadValue<'_>>>,
        newer: VersionRecord<UnreadValue<'_>>,
    ) {
        let follows = match older {
            None => newer.version == 1,
            Some(older) => {
                newer.create_revision == older.create_revision && newer.version == older.version + 1
            }
        };
        if !follows {
            let create_revision_and_version =
                |record: VersionRecord<UnreadValue<'_>>| (record.create_revision, record.version);
            let older = older.map(create_revision_and_version);
            let newer = create_revision_and_version(newer);
            self.add_fault(format!("{} is {older:?}, the version after it {newer:?}", describe()));
        }
    }
}
