//! A migration: the copy of another cluster's keys, leases and users, while this cluster follows
//! that one.
//!
//! The leader reads from an etcd and proposes the data as [`MigrationRequest`]s. The store writes
//! each change with the revision, sub-revision, version and lease that etcd gave it, so both have
//! the same `HashKV`. `apply` applies the requests.
//!
//! ```text
//! Begin    -> Copying: from a snapshot. Changes come in the order of revisions, each revision whole.
//! Copied   -> Following: changes, compactions, leases and users as they happen.
//! Stage    -> Copying, after the last one: the steps of a new copy, stored beside the old (`next_copy`).
//! Install: applies one of those steps.
//! SetPhase -> Switching: etcd takes no writes any more. Or back to Following.
//! Settled: compactions, leases and users are as they were when etcd stopped.
//! Finish   -> the record is removed, and the cluster takes writes. etcd's leases are held (`hold`).
//! Release: held leases may expire.
//! Failover -> instead of Finish, if the source is lost: the revision is raised, and no lease is held.
//! Source: the history of a source that is Urd (`source`).
//! Gaps: the revisions that recoveries of a source that is Urd have skipped.
//! Succession -> Finish or Failover, and a new timeline begins.
//! ```
//!
//! **Progress** is a record in the tables ([`MigrationRecord`]), so it always matches the data.
//! [`Changes`] name the revision that they follow. A request that was proposed twice, or after a
//! lost one, is rejected and changes nothing.
//!
//! **Clients' writes** are rejected with
//! [`Rejected::Migrating`](urd_base::error::Rejected::Migrating) until the migration ends. Changes
//! of the members, alarms, logins and the cluster version continue.

mod apply;
mod hold;
mod next_copy;
mod source;
mod staging;

use std::ops::Range;

use prost::Message;
use urd_base::ids::Revision;
use urd_base::limits::NUMBER_MAX;
use urd_engine::{ChangeId, Checked, EngineReader};
use urd_proto::authpb;

pub(crate) use self::apply::Migrator;
pub use self::hold::{Hold, Release};
pub use self::source::Source;

use super::fault::StoreFault;
use super::imported_values::shortest_form;
use super::keys::MIGRATION_KEY;
use super::old_entries;
use super::value::{StoredValue, ValueForm};

/// Progress of a migration.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct MigrationRecord {
    /// The id of the copied cluster.
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    #[prost(enumeration = "Phase", tag = "2")]
    pub phase: i32,
    /// The source's changes are copied up to this revision. 0: none yet. Negative within an old
    /// log's series of [`Clear`] steps.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    #[prost(int64, tag = "4")]
    pub source_revision: i64,
    /// The revision of the source's snapshot that was copied last, or is being copied.
    #[prost(int64, tag = "5")]
    pub snapshot_revision: i64,
    /// The compacted revision of the source's latest snapshot, negative if there was no compaction.
    #[prost(int64, tag = "6")]
    pub snapshot_compacted: i64,
    /// In [`Phase::Switching`]: whether the copied compactions, leases and users match those of the
    /// source etcd.
    #[prost(bool, tag = "8")]
    pub is_settled: bool,
    /// Counts the attempts to switch over from etcd: how often the phase became
    /// [`Phase::Switching`].
    #[prost(uint32, tag = "9")]
    pub switches: u32,
    /// Whether the source's users are copied, so that it is known if authentication is enabled. See
    /// [`MigratedUsers::is_marked`].
    #[prost(bool, tag = "10")]
    pub has_users: bool,
    /// A random number in the alarms that this cluster's switch raises at the source. 0: none yet.
    #[prost(uint32, tag = "11")]
    pub switch_owner: u32,
    #[prost(enumeration = "Divergence", tag = "12")]
    pub divergence: i32,
    /// How often a switch was undone since there is a `switch_owner`.
    #[prost(uint32, tag = "13")]
    pub undone_switches: u32,
    /// The number of steps that were staged for a new copy, and how many of them are installed.
    #[prost(uint32, tag = "14")]
    pub staged_steps: u32,
    #[prost(uint32, tag = "15")]
    installed_steps: u32,
    /// Number of stored parts of a revision that spans several entries. They are applied when the
    /// last part arrives.
    #[prost(uint32, tag = "7")]
    staged: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Phase {
    /// This cluster is copying a snapshot of the source cluster, so its own data are incomplete.
    Copying = 0,
    /// The cluster has a complete copy of the source, and applies each new change of the source.
    Following = 1,
    /// The source etcd takes no more writes. Its leases, users and compactions are compared with
    /// the copy once more.
    Switching = 2,
    /// An operator ended the migration. The data stay as they are.
    Aborted = 3,
}

/// How the source was found to lack changes that were copied from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Divergence {
    None = 0,
    /// It reports another history. This ends if it returns with the copied one.
    History = 1,
    /// Its revision or its keys differ. This ends if its `HashKV` equals that of the copy.
    Data = 2,
}

/// A step of the migration, proposed by the leader.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MigrationRequest {
    /// `None` if this release does not know the step.
    #[prost(
        oneof = "Step",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20"
    )]
    pub step: Option<Step>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Step {
    /// Begins a migration. The store must be empty.
    #[prost(message, tag = "1")]
    Begin(Begin),
    /// Begins to copy a snapshot of the source cluster: records its newest and its compacted
    /// revision. Its keys follow.
    #[prost(message, tag = "2")]
    Snapshot(SourceSnapshot),
    #[prost(message, tag = "3")]
    Changes(Changes),
    /// Ends the copying phase: all changes of the source's snapshot have been applied.
    #[prost(message, tag = "4")]
    Copied(Copied),
    #[prost(message, tag = "5")]
    Leases(Leases),
    /// Replaces all users and roles.
    #[prost(message, tag = "6")]
    Users(MigratedUsers),
    #[prost(message, tag = "7")]
    Compaction(MigratedCompaction),
    /// Removes the data copied from the source cluster, so that copying can start over.
    #[prost(message, tag = "8")]
    Clear(Clear),
    #[prost(message, tag = "9")]
    SetPhase(SetPhase),
    /// Ends the migration: the cluster accepts clients' writes after this entry.
    #[prost(message, tag = "10")]
    Finish(Finish),
    /// Records that compactions, leases and users match the source's. Changes of keys may still be
    /// missing.
    #[prost(message, tag = "11")]
    Settled(Settled),
    /// Lets held leases expire.
    #[prost(message, tag = "12")]
    Release(Release),
    /// Ends the migration without contacting the source cluster.
    #[prost(message, tag = "13")]
    Failover(StandbyFailover),
    /// Records the history of the source cluster.
    #[prost(message, tag = "14")]
    Source(Source),
    /// Ends the migration, and begins a new timeline.
    #[prost(message, tag = "15")]
    Succession(Succession),
    /// Sets [`MigrationRecord::switch_owner`] unless it is set.
    #[prost(uint32, tag = "16")]
    SwitchOwner(u32),
    /// Records whether the source lacks changes that were copied from it.
    #[prost(enumeration = "Divergence", tag = "17")]
    Diverged(i32),
    /// Stores a step of a new copy.
    #[prost(message, tag = "18")]
    Stage(StagedStep),
    /// Applies the staged step with this number.
    #[prost(uint32, tag = "19")]
    Install(u32),
    #[prost(message, tag = "20")]
    Gaps(SourceGaps),
}

/// Replaces the [gaps](crate::gaps) by those of the source.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SourceGaps {
    #[prost(bytes = "vec", tag = "1")]
    pub encoded: Vec<u8>,
    /// The source's newest revision. If the source has passed a gap at which the copy has arrived,
    /// the copy passes it too.
    #[prost(int64, tag = "2")]
    pub source_revision: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct StagedStep {
    /// Must equal [`MigrationRecord::revision`].
    #[prost(int64, tag = "1")]
    pub replaces: i64,
    /// Counts from 0, which discards the steps of an earlier attempt.
    #[prost(uint32, tag = "2")]
    pub number: u32,
    /// One of the steps from [`Step::Users`] to [`Step::Copied`] that copy a snapshot.
    #[prost(message, optional, boxed, tag = "3")]
    pub request: Option<Box<MigrationRequest>>,
}

impl MigrationRequest {
    /// Whether the values of all key changes in this migration step have a known form and satisfy
    /// `is_valid`.
    pub(super) fn all_values_satisfy(&self, is_valid: impl Fn(StoredValue<'_>) -> bool) -> bool {
        let step = match &self.step {
            Some(Step::Stage(StagedStep { request: Some(staged), .. })) => &staged.step,
            step => step,
        };
        let Some(Step::Changes(request)) = step else { return true };
        request.changes.iter().all(|change| change.stored_value().is_some_and(&is_valid))
    }

    /// Splits this migration step into steps that each make one revision at most.
    pub(super) fn split_by_revision(&self) -> Vec<Self> {
        let Some(Step::Changes(request)) = &self.step else { return vec![self.clone()] };
        // A part of a revision that continues in a later entry makes no revision yet.
        if request.has_more || request.changes.is_empty() {
            return vec![self.clone()];
        }
        // Each step names the revision that it follows. Only the first step can complete a revision
        // whose earlier parts are staged, so it keeps the part number, and the others get 0.
        let mut after = request.after;
        let mut steps = Vec::new();
        for changes in request.changes.chunk_by(|one, other| one.revision == other.revision) {
            let step = Step::Changes(Changes {
                after,
                changes: changes.to_vec(),
                part: if steps.is_empty() { request.part } else { 0 },
                source_revision: request.source_revision,
                ..Changes::default()
            });
            steps.push(Self { step: Some(step) });
            after = changes[0].revision;
        }
        steps
    }
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Begin {
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct SourceSnapshot {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// Negative if there was no compaction.
    #[prost(int64, tag = "2")]
    pub compacted: i64,
}

impl MigrationRecord {
    /// The numbers of the steps that complete the copy without the source. Empty unless a new copy
    /// is completely staged.
    pub fn steps_to_install(&self) -> Range<u32> {
        if self.phase() == Phase::Copying { self.installed_steps..self.staged_steps } else { 0..0 }
    }

    /// Whether copying can resume from the source's new `snapshot`: true unless the source has
    /// compacted changes that are not copied yet. If false, the copied data must be
    /// [cleared](Step::Clear) first.
    pub fn can_continue_from(&self, snapshot: SourceSnapshot) -> bool {
        let is_nothing_copied = self.revision == 0;
        let has_no_new_compaction = snapshot.compacted <= self.snapshot_compacted;
        let misses_nothing = !old_entries::is_within_clear_series(self.revision)
            && (has_no_new_compaction || snapshot.compacted <= self.revision);
        is_nothing_copied || misses_nothing
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Changes {
    /// Must equal [`MigrationRecord::revision`], or the step is rejected.
    #[prost(int64, tag = "1")]
    pub after: i64,
    /// In the order of revisions and sub-revisions.
    #[prost(message, repeated, tag = "2")]
    pub changes: Vec<Change>,
    /// The source etcd's newest revision, as last reported to this cluster's leader.
    #[prost(int64, tag = "3")]
    pub source_revision: i64,
    /// Position of this entry, from 0, among those that carry one revision that is too large for a
    /// single entry.
    #[prost(uint32, tag = "4")]
    pub part: u32,
    /// Whether a later step has more changes of the same source revision. Readers see a revision
    /// only once it is complete.
    #[prost(bool, tag = "5")]
    pub has_more: bool,
    /// A fragment of an encoded [`Changes`] with uncompressed values, used when a single key change
    /// is too large for one raft entry. If set, `has_more` must be true and `changes` empty.
    #[prost(bytes = "bytes", tag = "6")]
    pub piece: bytes::Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Change {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// The sub-revision: the position among the revision's changes, from 0.
    #[prost(uint32, tag = "2")]
    pub sub: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub key: bytes::Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub value: bytes::Bytes,
    #[prost(int64, tag = "5")]
    pub create_revision: i64,
    /// Counts the puts since the key was created, from 1. 0: the change deletes the key.
    #[prost(int64, tag = "6")]
    pub version: i64,
    /// The id of the key's lease, or 0 without a lease.
    #[prost(int64, tag = "7")]
    pub lease: i64,
    /// The number of the value's [`ValueForm`].
    #[prost(uint32, tag = "8")]
    pub form: u32,
}

/// Changes that a step has accepted but not yet written.
pub(crate) type UnwrittenChanges = std::vec::IntoIter<Change>;

impl Change {
    fn id(&self) -> ChangeId {
        ChangeId { revision: Revision(self.revision), sub: self.sub }
    }

    fn is_deletion(&self) -> bool {
        self.version == 0
    }

    fn is_valid(&self) -> bool {
        let is_valid_put = (1..=self.revision).contains(&self.create_revision)
            && (1..=NUMBER_MAX).contains(&self.version.cast_unsigned());
        let has_key_and_revision =
            !self.key.is_empty() && checked_revision(self.revision).is_some();
        has_key_and_revision && (self.is_deletion() || is_valid_put)
    }

    /// Compresses the value of this copied change if it is uncompressed, and if that saves enough.
    pub fn compress(&mut self) {
        if self.form == ValueForm::Plain as u32
            && let Some(compressed) = shortest_form(&self.value)
        {
            self.form = compressed.form as u32;
            self.value = compressed.bytes.into();
        }
    }

    /// `None` if this release cannot read the value.
    pub(super) fn stored_value(&self) -> Option<StoredValue<'_>> {
        let form = ValueForm::from_number(u8::try_from(self.form).ok()?)?;
        Some(StoredValue::stored(form, &self.value)).filter(|value| value.is_well_formed())
    }
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Copied {}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Leases {
    /// The source cluster's leases to create or update in the copy.
    #[prost(message, repeated, tag = "1")]
    pub set: Vec<MigratedLease>,
    /// Ids of leases that the source no longer has. A lease that still has keys in the copy stays
    /// until a later step lists it again.
    #[prost(int64, repeated, tag = "2")]
    pub gone: Vec<i64>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct MigratedLease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The granted TTL, in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// The lease's remaining TTL at the source cluster, in seconds. 0: the whole granted TTL.
    #[prost(int64, tag = "3")]
    pub remaining: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub struct MigratedUsers {
    #[prost(bool, tag = "1")]
    pub is_enabled: bool,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The source cluster's users, with their password hashes.
    #[prost(message, repeated, tag = "3")]
    pub users: Vec<authpb::User>,
    #[prost(message, repeated, tag = "4")]
    pub roles: Vec<authpb::Role>,
    /// Whether to record in [`MigrationRecord::has_users`] that the source's users are copied.
    /// False only in old logs.
    #[prost(bool, tag = "5")]
    pub is_marked: bool,
}

/// Omits the password hashes.
impl std::fmt::Debug for MigratedUsers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MigratedUsers")
            .field("is_enabled", &self.is_enabled)
            .field("revision", &self.revision)
            .field("users", &self.users.len())
            .field("roles", &self.roles.len())
            .field("is_marked", &self.is_marked)
            .finish()
    }
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct MigratedCompaction {
    #[prost(int64, tag = "1")]
    pub revision: i64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Clear {
    /// Only in old logs, which clear the copy in a series of steps: the revision up to which this
    /// step was meant to clear.
    #[prost(int64, tag = "1")]
    pub up_to: i64,
    /// The last step also removes the leases, and resets the copied revision to 0.
    #[prost(bool, tag = "2")]
    pub is_last: bool,
}

impl Clear {
    pub const ALL: Self = Self { up_to: 0, is_last: true };
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct SetPhase {
    /// The new phase of the migration: [`Phase::Following`], [`Phase::Switching`] or
    /// [`Phase::Aborted`].
    #[prost(enumeration = "Phase", tag = "1")]
    pub phase: i32,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Settled {}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Finish {
    /// etcd's final revision. The migration ends only if the copy has exactly this revision.
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// Keeps the copied leases from expiring after the migration ([`Hold`]).
    #[prost(bool, tag = "2")]
    pub holds_leases: bool,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct StandbyFailover {
    /// The last revision copied from the source cluster before the failover. Must equal
    /// [`MigrationRecord::revision`].
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// The revision to which a failover raises the store.
    #[prost(int64, tag = "2")]
    pub raised: i64,
    /// Whether the revisions up to `raised` become a gap. Otherwise all before it are compacted.
    #[prost(bool, tag = "3")]
    pub leaves_gap: bool,
}

/// The end of a migration together with a new timeline: both happen, or neither. The timeline's
/// origin and parent are the [`Source`]'s if that is recorded, and otherwise this cluster's.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Succession {
    /// The new timeline, which the proposer has drawn at random.
    #[prost(fixed64, tag = "1")]
    pub timeline: u64,
    #[prost(oneof = "End", tags = "2, 3")]
    pub end: Option<End>,
    /// If set, must equal [`MigrationRecord::undone_switches`]: after any undo since the attempt
    /// began, its alarms may still be disarmed.
    #[prost(uint32, optional, tag = "4")]
    pub undone_switches: Option<u32>,
}

/// The ways in which a cluster stops following, and takes writes.
#[derive(Clone, Copy, PartialEq, prost::Oneof)]
pub enum End {
    #[prost(message, tag = "2")]
    Finish(Finish),
    #[prost(message, tag = "3")]
    Failover(StandbyFailover),
}

impl From<End> for Step {
    fn from(end: End) -> Self {
        match end {
            End::Finish(request) => Self::Finish(request),
            End::Failover(request) => Self::Failover(request),
        }
    }
}

pub(super) fn open(reader: &EngineReader) -> Result<Option<MigrationRecord>, StoreFault> {
    read(reader)?.map_err(|error| {
        StoreFault::new(&format!("the record of the migration is not readable: {error}"))
    })
}

/// The outer error is a damaged file, the inner one an invalid record.
pub(super) fn read(
    reader: &EngineReader,
) -> Checked<Result<Option<MigrationRecord>, prost::DecodeError>> {
    Ok(reader.get(MIGRATION_KEY)?.map(MigrationRecord::decode).transpose())
}

fn checked_revision(number: i64) -> Option<Revision> {
    let is_valid = u64::try_from(number).is_ok_and(|number| number <= NUMBER_MAX);
    is_valid.then_some(Revision(number))
}
