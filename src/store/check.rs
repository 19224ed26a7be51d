//! Checks a view: walks all records and compares the tables.
//!
//! - Every record can be read.
//! - The versions of a key follow each other: 1 and a new create revision after a tombstone, otherwise one more and the
//!   same create revision.
//! - Exactly the live keys whose newest version names a lease are attached to it, and the lease exists.
//! - No member is in the table of removed ones, and no two share a peer URL.
//! - Each user's roles exist, and `root` has its role while authentication is enabled.
//! - v2's keys and events are consistent ([`v2`]).
//! - No change is later than the newest revision, and the view has the same numbers as the `meta` record.
//! - The engine's files are sound, and its index agrees with its history.
//!
//! The time is proportional to the data. Tests end with this check, and tools can run it.

use urd_base::ids::LeaseId;
use urd_engine::Checked;

use super::auth::{self, Auth};
use super::change_id::ChangeId;
use super::fault::{StoreFault, if_valid};
use super::keys;
use super::lease::{self, Lease};
use super::members::Members;
use super::meta::Meta;
use super::record::{self, Live, VersionRecord};
use super::table_scan::TableScan;
use super::value::UnreadValue;
use super::view::View;
use super::{mirror, v2};

/// The most faults that a check reports.
const FAULTS_MAX: usize = 20;

/// Checks the store's data in `view` for damage and inconsistencies. Returns the faults found, if any.
pub fn check(view: &View) -> Vec<StoreFault> {
    let mut check = Check { view, faults: Vec::new(), leased: 0 };
    if let Err(damage) = view.snapshot().check() {
        return vec![StoreFault::from(damage)];
    }
    if let Err(fault) = check_records(view) {
        return vec![fault];
    }
    if let Err(damage) = check.all() {
        check.faults.push(damage.into());
    }
    check.faults
}

/// Checks that all records and changes can be read, and that none is later than the newest revision.
///
/// # Errors
/// The first record or change that fails the check.
pub fn check_records(view: &View) -> Result<(), StoreFault> {
    let mut records = view.snapshot().cursor_at(&[])?;
    while let Some((key, value)) = records.try_next()? {
        if !is_readable(key, value) {
            return Err(StoreFault::new(&unreadable(key)));
        }
    }
    let mut cursor = view.snapshot().changes(Default::default())?;
    while let Some(change) = cursor.try_next()? {
        let id = ChangeId::from(change.id);
        let key = change.key.escape_ascii();
        if id.main > view.revision() {
            return Err(StoreFault::new(&format!(
                "{key} has a change beyond revision {}",
                view.revision()
            )));
        }
        if !record::is_sound(&change) {
            return Err(StoreFault::new(&format!("{key} is not readable at revision {}", id.main)));
        }
    }
    Ok(())
}

/// Whether a record of the store's tables is well-formed, by the rules of the table that its key belongs to.
pub(super) fn is_readable(key: &[u8], value: &[u8]) -> bool {
    match key {
        _ if keys::is_v2(key) => v2::is_sound(key, value),
        _ if keys::is_auth(key) => auth::is_sound(key, value),
        _ if !keys::is_sound(key, value) => false,
        _ => keys::lease_key(key).is_none() || Lease::is_sound(value),
    }
}

pub(super) fn unreadable(key: &[u8]) -> String {
    format!("the record at {} is not readable", key.escape_ascii())
}

struct Check<'a> {
    view: &'a View,
    faults: Vec<StoreFault>,
    /// Number of live keys with a lease that the check has seen so far.
    leased: u64,
}

impl Check<'_> {
    fn all(&mut self) -> Checked<()> {
        self.meta()?;
        self.versions()?;
        self.attachments()?;
        self.members()?;
        self.auth()?;
        self.mirror()?;
        v2::check(self.view, |text| self.fault(text))
    }

    fn fault(&mut self, text: String) {
        if self.faults.len() < FAULTS_MAX {
            self.faults.push(StoreFault::new(&text));
        }
    }

    fn meta(&mut self) -> Checked<()> {
        let stored = self.view.snapshot().get(keys::META_KEY)?.and_then(Meta::decode);
        if stored.as_ref() != Some(self.view.meta()) {
            self.fault(format!("the view has {:?}, its tables {stored:?}", self.view.meta()));
        }
        Ok(())
    }

    /// Checks that the view's decoded members equal the stored records, and are consistent.
    fn members(&mut self) -> Checked<()> {
        match if_valid(Members::read(self.view.snapshot()))? {
            Some(members) if members == *self.view.members() => {
                for fault in members.faults() {
                    self.fault(fault);
                }
            }
            stored => {
                self.fault(format!(
                    "the view has members {:?}, its tables {stored:?}",
                    self.view.members()
                ));
            }
        }
        Ok(())
    }

    /// Checks that the view's decoded users and roles equal the stored records, and are consistent.
    fn auth(&mut self) -> Checked<()> {
        match if_valid(Auth::read(self.view.snapshot()))? {
            Some(auth) if auth == **self.view.auth() => {
                for fault in auth.faults() {
                    self.fault(fault);
                }
            }
            stored => {
                self.fault(format!("the view has {:?}, its tables {stored:?}", self.view.auth()));
            }
        }
        Ok(())
    }

    /// Checks that the view's decoded migration state equals the stored record.
    fn mirror(&mut self) -> Checked<()> {
        let stored = mirror::read(self.view.snapshot())?;
        if stored.as_ref().map(Option::as_ref) != Ok(self.view.mirror()) {
            self.fault(format!("the view has {:?}, its tables {stored:?}", self.view.mirror()));
        }
        Ok(())
    }

    /// Checks that each key's `version` and `create_revision` are consistent across its history, and checks live keys' leases.
    fn versions(&mut self) -> Checked<()> {
        let reader = self.view.snapshot();
        // The key version that was visited last: its key, and its record unless it is a deletion.
        let mut newer: Option<(&[u8], Option<VersionRecord<UnreadValue<'_>>>)> = None;
        let mut cursor = reader.versions(&[])?;
        while let Some(entry) = cursor.try_next()? {
            let name = || format!("{} at revision {}", entry.key.escape_ascii(), entry.id.revision);
            let record = Live::of_entry(reader, entry).map(|live| live.record);
            match newer {
                Some((key, newer)) if key == entry.key => {
                    if let Some(newer) = newer {
                        self.sequence(name, record, newer);
                    }
                }
                _ => {
                    if let Some(record) = record
                        && record.lease != Lease::NONE
                    {
                        self.leased += 1;
                        self.attached(&name(), record.lease, entry.key)?;
                    }
                }
            }
            newer = Some((entry.key, record));
        }
        Ok(())
    }

    /// Checks that the lease of a live key exists, and that the key is attached to it.
    fn attached(&mut self, name: &str, id: LeaseId, user_key: &[u8]) -> Checked<()> {
        let snapshot = self.view.snapshot();
        let mut attached = Vec::new();
        keys::attached(&mut attached, id, user_key);
        if snapshot.get(&attached)?.is_none() {
            self.fault(format!("{name} is not attached to its lease {id}"));
        }
        if lease::find(snapshot, id)?.is_none() {
            self.fault(format!("{name} has lease {id}, which is not there"));
        }
        Ok(())
    }

    /// Checks that there are as many lease-to-key records as live keys with a lease. Each such key's record was found earlier, so
    /// equal counts rule out stray records.
    fn attachments(&mut self) -> Checked<()> {
        let records =
            TableScan::new(self.view.snapshot(), keys::ATTACHED_BEGIN, keys::attached_key)?;
        let attached = records.count()?;
        if attached != self.leased {
            self.fault(format!("{attached} keys are attached, {} have a lease", self.leased));
        }
        Ok(())
    }

    /// Reports a fault unless the create revision and version of `newer` may follow those of `older`. `None` is a tombstone.
    fn sequence(
        &mut self,
        name: impl Fn() -> String,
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
            let numbers =
                |record: VersionRecord<UnreadValue<'_>>| (record.create_revision, record.version);
            let older = older.map(numbers);
            let newer = numbers(newer);
            self.fault(format!("{} is {older:?}, the version after it {newer:?}", name()));
        }
    }
}
