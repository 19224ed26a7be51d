//! Checks a view: walks all records and compares the tables.
//!
//! - Every record can be read.
//! - Every `rev` record has its `kv` record of the same kind, and the other way round. Only a superseded change may
//!   lack its `rev` record, until its [removal](super::compaction) is complete.
//! - Exactly the newest versions of live keys are counted.
//! - The versions of a key follow each other: 1 and a new create revision after a tombstone, otherwise one more and the
//!   same create revision.
//! - Exactly the live keys whose newest version names a lease are attached to it, and the lease exists.
//! - No member is in the table of removed ones, and no two share a peer URL.
//! - Each user's roles exist, and `root` has its role while authentication is enabled.
//! - v2's keys and events are consistent ([`v2`]).
//! - No change is later than the newest revision, and the view has the same numbers as the `meta` record.
//! - The tree is sound by its own check; for a [`Store`](super::Store), its page accounting too.
//!
//! The time is proportional to the data. Tests end with this check, and tools can run it.

use super::auth::{self, Auth};
use super::compaction::is_superseded;
use super::fault::Fault;
use super::keys::{self, ChangeId, ChangeKind, KvKey};
use super::lease::{self, Lease};
use super::members::Members;
use super::meta::Meta;
use super::record::{self, Record, is_tombstone};
use super::view::View;
use super::{mirror, v2};
use crate::ids::{LeaseId, Revision};
use crate::tree::{Cursor, Read};

/// The check stops after this many faults.
const FAULTS_MAX: usize = 20;

/// The faults of a view; none if it is sound.
pub fn check(view: &View) -> Vec<Fault> {
    let mut check = Check { view, faults: Vec::new(), changes: 0, live: 0, leased: 0 };
    if let Err(damage) = view.snapshot().check() {
        // The other checks rely on the order of keys.
        return vec![Fault::from(damage)];
    }
    check.records();
    if !check.faults.is_empty() {
        // The other checks need readable records.
        return check.faults;
    }
    check.meta();
    check.versions();
    check.revisions();
    check.counts();
    check.attachments();
    check.members();
    check.auth();
    check.mirror();
    v2::check(view, |text| check.fault(text));
    check.faults
}

/// Checks that records from `from` on can be read, until they have `bytes`. Returns the key to continue with; `None` at the end.
///
/// # Errors
/// The first record that cannot be read.
pub fn check_records(view: &View, from: &[u8], bytes: usize) -> Result<Option<Vec<u8>>, Fault> {
    let mut cursor = view.snapshot().cursor_at(from);
    let mut seen = 0;
    while cursor.valid() {
        if seen >= bytes {
            return Ok(Some(cursor.key().to_vec()));
        }
        let (key, value) = (cursor.key(), cursor.value());
        if !is_readable(key, value) {
            return Err(Fault::new(&unreadable(key)));
        }
        seen += key.len() + value.len();
        cursor.next();
    }
    Ok(None)
}

fn is_readable(key: &[u8], value: &[u8]) -> bool {
    match key.first() {
        _ if keys::is_v2(key) => v2::is_sound(key, value),
        _ if keys::is_auth(key) => auth::is_sound(key, value),
        _ if !keys::is_sound(key, value) => false,
        Some(&keys::KV) => record::is_sound(KvKey::split(key).change, value),
        _ => keys::lease_key(key).is_none() || Lease::is_sound(value),
    }
}

fn unreadable(key: &[u8]) -> String {
    format!("the record at {} is not readable", key.escape_ascii())
}

struct Check<'a> {
    view: &'a View,
    faults: Vec<Fault>,
    /// Records of `kv` that must have one in `rev`.
    changes: u64,
    /// Newest versions of live keys.
    live: u64,
    /// Live keys with a lease.
    leased: u64,
}

/// The previous record of the walk over `kv`.
struct Seen {
    prefix: Vec<u8>,
    change: ChangeId,
    /// Create revision and version; `None` for a tombstone.
    numbers: Option<(Revision, i64)>,
}

impl Check<'_> {
    fn fault(&mut self, text: String) {
        if self.faults.len() < FAULTS_MAX {
            self.faults.push(Fault::new(&text));
        }
    }

    /// Checks that each record can be read.
    fn records(&mut self) {
        let mut cursor = self.view.snapshot().cursor_at(&[]);
        while cursor.valid() {
            if !is_readable(cursor.key(), cursor.value()) {
                self.fault(unreadable(cursor.key()));
            }
            cursor.next();
        }
    }

    fn meta(&mut self) {
        let stored = self.view.snapshot().get(keys::META_KEY).and_then(Meta::decode);
        if stored.as_ref() != Some(self.view.meta()) {
            self.fault(format!("the view has {:?}, its tree {stored:?}", self.view.meta()));
        }
    }

    /// Compares the members' tables with the view.
    fn members(&mut self) {
        let snapshot = self.view.snapshot();
        match Members::read(snapshot) {
            Some(members) if members == *self.view.members() => {
                members.faults(snapshot).into_iter().for_each(|fault| self.fault(fault));
            }
            stored => {
                self.fault(format!(
                    "the view has members {:?}, its tree {stored:?}",
                    self.view.members()
                ));
            }
        }
    }

    /// Compares users and roles with the view.
    fn auth(&mut self) {
        match Auth::read(self.view.snapshot()) {
            Some(auth) if auth == **self.view.auth() => {
                auth.faults().into_iter().for_each(|fault| self.fault(fault));
            }
            stored => {
                self.fault(format!("the view has {:?}, its tree {stored:?}", self.view.auth()));
            }
        }
    }

    /// Compares the record of a migration with the view.
    fn mirror(&mut self) {
        let stored = mirror::read(self.view.snapshot());
        if stored.as_ref().map(Option::as_ref) != Ok(self.view.mirror()) {
            self.fault(format!("the view has {:?}, its tree {stored:?}", self.view.mirror()));
        }
    }

    /// Table `kv`: compares each record with the next older one of its key, and with `rev`.
    fn versions(&mut self) {
        let snapshot = self.view.snapshot();
        let mut cursor = snapshot.cursor_at(&[keys::KV]);
        // The record before the cursor: the next newer version, if it is of the same key.
        let mut newer: Option<Seen> = None;
        while cursor.valid() && cursor.key().first() == Some(&keys::KV) {
            let key = KvKey::split(cursor.key());
            let name = cursor.key().escape_ascii().to_string();
            let record = Record::read(key.change, cursor.value());
            let is_newest = newer.as_ref().is_none_or(|newer| newer.prefix != key.prefix);
            let is_live = is_newest && record.is_some();
            self.live += u64::from(is_live);
            if cursor.counted() != is_live {
                self.fault(format!("{name} counts: {}, live: {is_live}", cursor.counted()));
            }
            if key.change.main > self.view.revision() {
                self.fault(format!("{name} is beyond revision {}", self.view.revision()));
            }
            if let Some(record) = record
                && is_live
                && record.lease != 0
            {
                self.leased += 1;
                self.attached(&name, LeaseId(record.lease), &key.user_key().to_vec());
            }
            let numbers = record.map(|record| (record.create_revision, record.version));
            let of_key = newer.filter(|_| !is_newest);
            if let Some(Seen { numbers: Some(newer), .. }) = of_key {
                self.sequence(&name, numbers, newer);
            }
            self.revision(&name, key, record.is_none(), of_key.map(|newer| newer.change));
            newer = Some(Seen { prefix: key.prefix.to_vec(), change: key.change, numbers });
            cursor.next();
        }
    }

    /// Checks the `rev` record of a change. `newer` is the next change of its key.
    fn revision(&mut self, name: &str, key: KvKey<'_>, is_deletion: bool, newer: Option<ChangeId>) {
        let view = self.view;
        let stored = view.snapshot().get(&keys::rev(key.change)).map(keys::rev_value);
        let may_be_removed = view.may_lack_revisions()
            && is_superseded(key.change, is_deletion, newer, view.compacted());
        if stored.is_none() && may_be_removed {
            return;
        }
        self.changes += 1;
        let expected = if is_deletion { ChangeKind::Tombstone } else { ChangeKind::Put };
        if stored != Some((expected, &key.user_key().to_vec())) {
            self.fault(format!("{name} is in rev as {stored:?}"));
        }
    }

    /// Checks a live key with a lease.
    fn attached(&mut self, name: &str, id: LeaseId, user_key: &[u8]) {
        let snapshot = self.view.snapshot();
        let mut attached = Vec::new();
        keys::attached(&mut attached, id, user_key);
        if snapshot.get(&attached).is_none() {
            self.fault(format!("{name} is not attached to its lease {id}"));
        }
        if lease::find(snapshot, id).is_none() {
            self.fault(format!("{name} has lease {id}, which is not there"));
        }
    }

    /// Table `attached`: it has the right records, given their number and [`Check::attached`].
    fn attachments(&mut self) {
        let mut place = Vec::new();
        keys::attached(&mut place, LeaseId(i64::MIN), &[]);
        let mut cursor = self.view.snapshot().cursor_at(&place);
        let mut attached = 0;
        while cursor.valid() && keys::attached_key(cursor.key()).is_some() {
            attached += 1;
            cursor.next();
        }
        if attached != self.leased {
            self.fault(format!("{attached} keys are attached, {} have a lease", self.leased));
        }
    }

    /// Compares create revision and version of two consecutive versions; `None` is a tombstone.
    fn sequence(&mut self, name: &str, older: Option<(Revision, i64)>, newer: (Revision, i64)) {
        let follows = match older {
            None => newer.1 == 1,
            Some((created, version)) => newer == (created, version + 1),
        };
        if !follows {
            self.fault(format!("{name} is {older:?}, the version after it {newer:?}"));
        }
    }

    /// Table `rev`: each change has its record. It has the right ones, given their number and [`Check::versions`].
    fn revisions(&mut self) {
        let snapshot = self.view.snapshot();
        let first = ChangeId::first_of(Revision(0));
        let mut cursor = snapshot.cursor_at(&keys::rev(first));
        let (mut buffer, mut changes) = (Vec::new(), 0);
        while cursor.valid()
            && let Some(change) = keys::rev_key(cursor.key())
        {
            changes += 1;
            let (kind, user_key) = keys::rev_value(cursor.value());
            keys::kv(&mut buffer, user_key, change);
            let is_sound = snapshot
                .get(&buffer)
                .is_some_and(|record| is_tombstone(record) == (kind == ChangeKind::Tombstone));
            if !is_sound {
                self.fault(format!("{change:?} has no record of its kind in kv"));
            }
            cursor.next();
        }
        if changes != self.changes {
            self.fault(format!("{changes} changes in rev, {} in kv", self.changes));
        }
    }

    fn counts(&mut self) {
        let counted = self.view.snapshot().count(&[], None);
        if counted != self.live {
            self.fault(format!("the tree counts {counted} live keys, there are {}", self.live));
        }
    }
}
