//! The bytes of a raft entry: a batch of requests, in order.
//!
//! ```text
//! version    1        FORMAT_VERSION
//! then for each request:
//!   kind     1        1 put, 2 delete range, 3 transaction, 4 compaction, 5 lease grant,
//!                     6 lease revoke, 7 lease checkpoints, 8 lease expiry, 9 alarm, 10 member add,
//!                     11 member remove, 12 member promote, 13 member update, 14 member publish,
//!                     15 v2 request, 16 v2 expiry, 17 cluster version, 18 caller,
//!                     19 change of users and roles, 20 migration step, 21 downgrade,
//!                     22 put with a compressed value, 23 transaction with compressed values,
//!                     24 etcd marker, 25 history and directory ids
//!   length   4        little-endian
//!   message  length   protobuf, without fields that the proposer does not know
//! ```
//!
//! A caller (18) is not a request: it names the caller of the next request only. An etcd marker
//! (24) is not a request: it marks the entry as one [from etcd's log](FromEtcd). A change of raft's
//! voters and learners (10 to 12) is the only request of its entry: [`Command::is_conf_change`].
//! Raft's empty entries (a new leader's first) are batches without requests.
//!
//! A member stops at an entry with an unknown kind of request. So a new kind is proposed only once
//! all members know it; see [`version`](urd_base::version).
//!
//! The batches of several shards are joined without decoding, and a long request is copied only
//! into the finished entry. Decoded requests share the entry's memory. The bytes come from a peer
//! or the disk, so [`Batch::decode`] trusts nothing.
//!
//! [`compressed`] describes kinds 22 and 23.
//!
//! Requests are not validated here: [`validate`](super::validate) does that before they are
//! proposed.

#![deny(clippy::indexing_slicing)]

mod builder;

use std::borrow::Cow;

use bytes::{Buf, Bytes};
use prost::Message;
use thiserror::Error;
use urd_base::version::{NEWER, SUPPORTED_VERSIONS, Version};
use urd_proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, LeaseCheckpoint, LeaseGrantRequest,
    LeaseRevokeRequest, Member, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    PutRequest, TxnRequest,
};
use urd_proto::schema::{self, MessageType};
use urd_proto::txn;

pub use self::builder::BatchBuilder;
use super::auth::request::{AuthRequest, Envelope};
use super::auth::state::Caller;
use super::history::{Identify, TermNonce};
use super::v2::request::{Expiry as V2Expiry, V2Request, WriteAction};
use super::value::StoredValue;
use super::{compressed, migration};

/// The version of the entry format, which is an entry's first byte. Other versions are rejected
/// with a distinct error.
pub const FORMAT_VERSION: u8 = 1;

const ENTRY_HEADER: [u8; 1] = [FORMAT_VERSION];
/// Size of the header before each request in a raft entry: its kind (1) and its length (4).
const RECORD_HEADER_BYTES: usize = 1 + 4;

/// The type of a request, as the byte before its length in a raft entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum CommandKind {
    Put = 1,
    DeleteRange = 2,
    Txn = 3,
    Compaction = 4,
    LeaseGrant = 5,
    LeaseRevoke = 6,
    LeaseCheckpoints = 7,
    LeaseExpiry = 8,
    Alarm = 9,
    MemberAdd = 10,
    MemberRemove = 11,
    MemberPromote = 12,
    MemberUpdate = 13,
    MemberPublish = 14,
    V2 = 15,
    V2Expiry = 16,
    ClusterVersion = 17,
    Auth = 19,
    Migration = 20,
    Downgrade = 21,
    CompressedPut = 22,
    CompressedTxn = 23,
    Identify = 25,
}

impl CommandKind {
    /// The message's schema, if a client's own bytes may be proposed. `None` if a member always
    /// encodes the message itself.
    fn client_schema(self) -> Option<&'static MessageType> {
        match self {
            Self::Put => Some(schema::PUT_REQUEST),
            Self::DeleteRange => Some(schema::DELETE_RANGE_REQUEST),
            Self::Txn => Some(schema::TXN_REQUEST),
            Self::Compaction => Some(schema::COMPACTION_REQUEST),
            Self::LeaseRevoke => Some(schema::LEASE_REVOKE_REQUEST),
            Self::Alarm => Some(schema::ALARM_REQUEST),
            Self::LeaseGrant
            | Self::LeaseCheckpoints
            | Self::LeaseExpiry
            | Self::MemberAdd
            | Self::MemberRemove
            | Self::MemberPromote
            | Self::MemberUpdate
            | Self::MemberPublish
            | Self::V2
            | Self::V2Expiry
            | Self::ClusterVersion
            | Self::Auth
            | Self::Migration
            | Self::Downgrade
            | Self::CompressedPut
            | Self::CompressedTxn
            | Self::Identify => None,
        }
    }
}

/// The kind of the record that names the next request's caller.
const CALLER_KIND: u8 = 18;
/// The kind of the [`FromEtcd`] record.
const FROM_ETCD_KIND: u8 = 24;

/// A request that changes the store.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compaction(CompactionRequest),
    /// Grants a lease. The proposer has already chosen the id, and raised a TTL that is too short.
    LeaseGrant(LeaseGrantRequest),
    LeaseRevoke(LeaseRevokeRequest),
    LeaseCheckpoints(LeaseCheckpoints),
    LeaseExpiry(LeaseExpiry),
    Alarm(AlarmRequest),
    MemberAdd(MemberAdd),
    MemberRemove(MemberRemoveRequest),
    MemberPromote(MemberPromoteRequest),
    MemberUpdate(MemberUpdateRequest),
    /// A member's name and client URLs, which it publishes after its start. Other fields are
    /// ignored.
    MemberPublish(Member),
    V2(V2Request),
    V2Expiry(V2Expiry),
    /// Raises the cluster version. Must be the only request of its entry.
    ClusterVersion(ClusterVersion),
    Auth(AuthRequest),
    Migration(migration::MigrationRequest),
    Downgrade(Downgrade),
    /// A put with a [marked](super::compressed) value.
    CompressedPut(PutRequest),
    /// A transaction whose puts have [marked](super::compressed) values.
    CompressedTxn(TxnRequest),
    Identify(Identify),
}

/// Raises the cluster version to one that all members understand.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ClusterVersion {
    #[prost(uint32, tag = "1")]
    version: u32,
}

impl ClusterVersion {
    pub fn new(version: Version) -> Self {
        Self { version: version.0.into() }
    }

    pub fn version(&self) -> Version {
        // A number that is too large becomes the highest version, which decoding then refuses as
        // unknown.
        Version(u8::try_from(self.version).unwrap_or(u8::MAX))
    }
}

/// A request to enable or cancel a downgrade of the cluster, as by etcd's `Maintenance.Downgrade`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Downgrade {
    /// The version of etcd to downgrade to, such as `3.6.0`. Empty: cancels the downgrade.
    #[prost(string, tag = "1")]
    pub target: String,
    /// The cluster version for the `DowngradeResponse`. The proposer sets it, so that members of
    /// all releases report the same.
    #[prost(string, tag = "2")]
    pub version: String,
}

/// The new cluster version, if `entry` raises it. For other entries this reads only the first two
/// bytes.
pub fn raised_version(entry: &Bytes) -> Option<Version> {
    let request =
        ClusterVersion::decode(message_if_first_is(entry, CommandKind::ClusterVersion)?).ok()?;
    Some(request.version())
}

/// The term nonce in `entry`, if any. For other entries this reads only the first two bytes.
pub fn nonce_of(entry: &Bytes) -> Option<TermNonce> {
    Identify::decode(message_if_first_is(entry, CommandKind::Identify)?).ok()?.nonce
}

/// The protobuf message of the first request in a raft entry, if that request is of `kind`. Only
/// for kinds that members propose alone: the message is taken to run to the entry's end.
fn message_if_first_is(entry: &[u8], kind: CommandKind) -> Option<&[u8]> {
    if entry.get(..2)? != [FORMAT_VERSION, kind as u8] {
        return None;
    }
    entry.get(ENTRY_HEADER.len() + RECORD_HEADER_BYTES..)
}

/// Marks an entry that was translated from etcd's log. Other members may have applied it while they
/// still ran etcd, so Urd must get the same result: alarms block no v2 request, and a transaction
/// may compare any number of keys.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct FromEtcd {
    /// How much etcd raises its v2 index for the translated entry's change of members or of the
    /// cluster version; at most 2. etcd keeps both in its v2 store.
    #[prost(uint32, tag = "1")]
    pub v2_changes: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct CallerRecord {
    #[prost(string, tag = "1")]
    user: String,
    #[prost(uint64, tag = "2")]
    revision: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct MemberAdd {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The new member's peer URLs, sorted.
    #[prost(string, repeated, tag = "2")]
    pub peer_urls: Vec<String>,
    #[prost(bool, tag = "3")]
    pub is_learner: bool,
    /// The most learners allowed. The entry carries the proposer's setting, so that all members
    /// decide alike.
    #[prost(uint64, tag = "4")]
    pub learners_max: u64,
    /// Whether the added learner is promoted automatically once it has caught up.
    #[prost(bool, tag = "5")]
    pub auto_promotes: bool,
    /// The member that this entry removes, because the added learner takes its place; or 0.
    #[prost(uint64, tag = "6")]
    pub replaces: u64,
    /// The added member's [directory id](urd_base::history::DirectoryId), or 0 if it is not known
    /// yet.
    #[prost(fixed64, tag = "7")]
    pub directory_id: u64,
}

/// The remaining TTLs of leases, recorded for the next leader. A remaining TTL of 0 means the
/// lease's full TTL.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LeaseCheckpoints {
    /// The leader's applied index when it read the leases' remaining TTLs. A lease granted later
    /// under the same id is unchanged.
    #[prost(uint64, tag = "1")]
    pub as_of: u64,
    #[prost(message, repeated, tag = "2")]
    pub checkpoints: Vec<LeaseCheckpoint>,
}

/// A request to revoke the leases that the leader found expired. Leases that no longer exist are
/// ignored.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LeaseExpiry {
    /// The leader's applied index when it found `leases` expired. A lease granted later under the
    /// same id is not revoked.
    #[prost(uint64, tag = "1")]
    pub as_of: u64,
    #[prost(int64, repeated, tag = "2")]
    pub leases: Vec<i64>,
}

impl Command {
    /// Whether the request changes raft's voters or learners, and so must be in a configuration
    /// change entry.
    pub fn is_conf_change(&self) -> bool {
        self.rules().is_conf_change
    }

    /// A copy of this put or transaction with compressed values. `None` for other requests, or if
    /// compression saves too little.
    pub fn compressed(&self) -> Option<Self> {
        match self {
            Self::Put(request) => compressed::put(request).map(Self::CompressedPut),
            Self::Txn(request) => compressed::txn(request).map(Self::CompressedTxn),
            _ => None,
        }
    }

    /// A copy of this put or transaction with its values decompressed. `None` for a request without
    /// compressed values.
    pub fn decompressed(&self) -> Option<Self> {
        match self {
            Self::CompressedPut(request) => Some(Self::Put(compressed::decompress_put(request))),
            Self::CompressedTxn(request) => Some(Self::Txn(compressed::decompress_txn(request))),
            Self::Put(_)
            | Self::DeleteRange(_)
            | Self::Txn(_)
            | Self::Compaction(_)
            | Self::LeaseGrant(_)
            | Self::LeaseRevoke(_)
            | Self::LeaseCheckpoints(_)
            | Self::LeaseExpiry(_)
            | Self::Alarm(_)
            | Self::MemberAdd(_)
            | Self::MemberRemove(_)
            | Self::MemberPromote(_)
            | Self::MemberUpdate(_)
            | Self::MemberPublish(_)
            | Self::V2(_)
            | Self::V2Expiry(_)
            | Self::ClusterVersion(_)
            | Self::Auth(_)
            | Self::Migration(_)
            | Self::Downgrade(_)
            | Self::Identify(_) => None,
        }
    }

    /// Whether `is_value_valid` accepts every value that may be compressed.
    fn all_values_satisfy(&self, is_value_valid: impl Fn(StoredValue<'_>) -> bool) -> bool {
        let is_valid = |marked_value: &[u8]| {
            compressed::parse_marked(marked_value).is_some_and(&is_value_valid)
        };
        match self {
            Self::CompressedPut(request) => is_valid(&request.value),
            Self::CompressedTxn(request) => {
                !compressed::any_put(request, &|put| !is_valid(&put.value))
            }
            Self::Migration(request) => request.all_values_satisfy(is_value_valid),
            Self::Put(_)
            | Self::DeleteRange(_)
            | Self::Txn(_)
            | Self::Compaction(_)
            | Self::LeaseGrant(_)
            | Self::LeaseRevoke(_)
            | Self::LeaseCheckpoints(_)
            | Self::LeaseExpiry(_)
            | Self::Alarm(_)
            | Self::MemberAdd(_)
            | Self::MemberRemove(_)
            | Self::MemberPromote(_)
            | Self::MemberUpdate(_)
            | Self::MemberPublish(_)
            | Self::V2(_)
            | Self::V2Expiry(_)
            | Self::ClusterVersion(_)
            | Self::Auth(_)
            | Self::Downgrade(_)
            | Self::Identify(_) => true,
        }
    }

    /// Splits this request into requests that each make one revision at most.
    pub fn split_by_revision(&self) -> Vec<Cow<'_, Self>> {
        match self {
            // Each lease's keys are deleted in a separate revision.
            Self::LeaseExpiry(LeaseExpiry { as_of, leases }) => leases
                .iter()
                .map(|&lease| LeaseExpiry { as_of: *as_of, leases: vec![lease] })
                .map(|expiry| Cow::Owned(Self::LeaseExpiry(expiry)))
                .collect(),
            // A step may carry several of the source's revisions.
            Self::Migration(request) => {
                let parts = request.split_by_revision().into_iter();
                parts.map(|part| Cow::Owned(Self::Migration(part))).collect()
            }
            Self::Put(_)
            | Self::DeleteRange(_)
            | Self::Txn(_)
            | Self::Compaction(_)
            | Self::LeaseGrant(_)
            | Self::LeaseRevoke(_)
            | Self::LeaseCheckpoints(_)
            | Self::Alarm(_)
            | Self::MemberAdd(_)
            | Self::MemberRemove(_)
            | Self::MemberPromote(_)
            | Self::MemberUpdate(_)
            | Self::MemberPublish(_)
            | Self::V2(_)
            | Self::V2Expiry(_)
            | Self::ClusterVersion(_)
            | Self::Auth(_)
            | Self::Downgrade(_)
            | Self::CompressedPut(_)
            | Self::CompressedTxn(_)
            | Self::Identify(_) => vec![Cow::Borrowed(self)],
        }
    }

    /// Decodes the protobuf message of a request. `None` for a change of users that this release
    /// does not know.
    fn decode(kind: CommandKind, message: Bytes) -> Result<Option<Self>, prost::DecodeError> {
        Ok(Some(match kind {
            CommandKind::Put => Self::Put(PutRequest::decode(message)?),
            CommandKind::DeleteRange => Self::DeleteRange(DeleteRangeRequest::decode(message)?),
            CommandKind::Txn => Self::Txn(txn::decode(&message)?),
            CommandKind::CompressedPut => Self::CompressedPut(PutRequest::decode(message)?),
            CommandKind::CompressedTxn => Self::CompressedTxn(txn::decode(&message)?),
            CommandKind::Compaction => Self::Compaction(CompactionRequest::decode(message)?),
            CommandKind::LeaseGrant => Self::LeaseGrant(LeaseGrantRequest::decode(message)?),
            CommandKind::LeaseRevoke => Self::LeaseRevoke(LeaseRevokeRequest::decode(message)?),
            CommandKind::LeaseCheckpoints => {
                Self::LeaseCheckpoints(LeaseCheckpoints::decode(message)?)
            }
            CommandKind::LeaseExpiry => Self::LeaseExpiry(LeaseExpiry::decode(message)?),
            CommandKind::Alarm => Self::Alarm(AlarmRequest::decode(message)?),
            CommandKind::MemberAdd => Self::MemberAdd(MemberAdd::decode(message)?),
            CommandKind::MemberRemove => Self::MemberRemove(MemberRemoveRequest::decode(message)?),
            CommandKind::MemberPromote => {
                Self::MemberPromote(MemberPromoteRequest::decode(message)?)
            }
            CommandKind::MemberUpdate => Self::MemberUpdate(MemberUpdateRequest::decode(message)?),
            CommandKind::MemberPublish => Self::MemberPublish(Member::decode(message)?),
            CommandKind::V2 => Self::V2(V2Request::decode(message)?),
            CommandKind::V2Expiry => Self::V2Expiry(V2Expiry::decode(message)?),
            CommandKind::ClusterVersion => Self::ClusterVersion(ClusterVersion::decode(message)?),
            CommandKind::Downgrade => Self::Downgrade(Downgrade::decode(message)?),
            CommandKind::Identify => Self::Identify(Identify::decode(message)?),
            CommandKind::Auth => {
                return Ok(Envelope::decode(message)?.request.map(Self::Auth));
            }
            CommandKind::Migration => {
                Self::Migration(migration::MigrationRequest::decode(message)?)
            }
        }))
    }
}

/// The decoded requests of one raft entry, with the users who sent them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Batch {
    commands: Vec<Command>,
    /// Each caller with the index of its command, in order.
    callers: Vec<(usize, Caller)>,
    etcd_marker: Option<FromEtcd>,
}

enum Record {
    Command(Command),
    Caller(Caller),
    FromEtcd(FromEtcd),
}

/// Why a raft entry cannot be decoded. In the variants, `at` is the byte offset of the bad request
/// in the entry.
#[derive(Clone, Debug, PartialEq, Error)]
pub enum DecodeError {
    #[error("entry has format {found}, this binary reads format {FORMAT_VERSION}: {NEWER}")]
    Version { found: u8 },
    #[error("request at byte {at} of the entry is truncated: {missing} bytes are missing")]
    Truncated { at: usize, missing: usize },
    #[error(
        "request at byte {at} of the entry is of kind {found}, which this binary does not know: {NEWER}"
    )]
    Kind { at: usize, found: u8 },
    #[error("the entry raises the cluster version to {found}, this binary understands {}: {NEWER}", SUPPORTED_VERSIONS.highest)]
    ClusterVersion { found: Version },
    #[error("request at byte {at} of the entry is not a valid message: {source}")]
    Message { at: usize, source: prost::DecodeError },
    #[error("request at byte {at} of the entry has v2 action {found}, which does not exist")]
    V2Action { at: usize, found: i32 },
    #[error(
        "request at byte {at} of the entry changes users in a way that this binary does not know: {NEWER}"
    )]
    Auth { at: usize },
    #[error(
        "request at byte {at} of the entry copies from another cluster in a way that this binary does not know: {NEWER}"
    )]
    Migration { at: usize },
    #[error("a compressed value in the entry is damaged, or too long")]
    Value,
    #[error("a caller is named at byte {at} of the entry, and no request follows")]
    Caller { at: usize },
}

impl DecodeError {
    /// Whether a newer release wrote the entry. An unknown format or request is not damage, because
    /// the entry's checksum was right.
    pub fn is_newer(&self) -> bool {
        matches!(
            self,
            Self::Version { .. }
                | Self::Kind { .. }
                | Self::ClusterVersion { .. }
                | Self::Auth { .. }
                | Self::Migration { .. }
        )
    }
}

impl Batch {
    /// Decodes the requests of a raft entry. Their keys and values point into `entry`, without a
    /// copy.
    pub fn decode(entry: Bytes) -> Result<Self, DecodeError> {
        let mut batch = Self::default();
        batch.etcd_marker = Self::for_each_request(entry, |command, caller| {
            batch.callers.extend(caller.map(|caller| (batch.commands.len(), caller)));
            batch.commands.push(command);
        })?;
        Ok(batch)
    }

    /// Checks that [`Batch::decode`] can read an entry of another member, and that all its values
    /// can be decompressed. Returns the number of requests, and how many of them are [changes of
    /// the configuration](Command::is_conf_change).
    pub fn check(entry: Bytes) -> Result<(usize, usize), DecodeError> {
        let mut request_count = 0;
        let mut conf_changes = 0;
        let mut is_readable = true;
        Self::for_each_request(entry, |command, _| {
            is_readable = is_readable && command.all_values_satisfy(|value| value.is_readable());
            request_count += 1;
            if command.is_conf_change() {
                conf_changes += 1;
            }
        })?;
        if is_readable { Ok((request_count, conf_changes)) } else { Err(DecodeError::Value) }
    }

    /// Calls `visit` with each request and its caller, and returns the entry's [`FromEtcd`] marker.
    fn for_each_request(
        mut entry: Bytes,
        mut visit: impl FnMut(Command, Option<Caller>),
    ) -> Result<Option<FromEtcd>, DecodeError> {
        let entry_bytes = entry.len();
        // Raft's empty entries, such as a new leader's first, have no format version and no
        // requests.
        if entry.is_empty() {
            return Ok(None);
        }
        let version = entry.get_u8();
        if version != FORMAT_VERSION {
            return Err(DecodeError::Version { found: version });
        }
        // The next request's caller, with the offset of its record for errors.
        let mut caller: Option<(usize, Caller)> = None;
        let mut etcd_marker = None;
        while entry.has_remaining() {
            let offset = entry_bytes - entry.remaining();
            match (Self::decode_record(offset, &mut entry)?, caller.take()) {
                (Record::Command(command), caller) => visit(command, caller.map(|(_, it)| it)),
                (Record::Caller(next_caller), None) => caller = Some((offset, next_caller)),
                (Record::FromEtcd(marker), None) => etcd_marker = Some(marker),
                (_, Some((offset, _))) => return Err(DecodeError::Caller { at: offset }),
            }
        }
        caller.map_or(Ok(etcd_marker), |(offset, _)| Err(DecodeError::Caller { at: offset }))
    }

    /// Takes the next record from `entry`. `offset` is its position, for errors.
    fn decode_record(offset: usize, entry: &mut Bytes) -> Result<Record, DecodeError> {
        require_bytes(offset, entry, RECORD_HEADER_BYTES)?;
        let invalid = |source| DecodeError::Message { at: offset, source };
        let kind_byte = entry.get_u8();
        let length = entry.get_u32_le() as usize;
        if kind_byte == CALLER_KIND {
            let message = take_message(offset, entry, length)?;
            let CallerRecord { user, revision } = CallerRecord::decode(message).map_err(invalid)?;
            return Ok(Record::Caller(Caller { user: user.into(), revision }));
        }
        if kind_byte == FROM_ETCD_KIND {
            return FromEtcd::decode(take_message(offset, entry, length)?)
                .map(Record::FromEtcd)
                .map_err(invalid);
        }
        let kind = CommandKind::try_from(i32::from(kind_byte))
            .map_err(|_| DecodeError::Kind { at: offset, found: kind_byte })?;
        Self::decode_request(offset, kind, take_message(offset, entry, length)?)
            .map(Record::Command)
    }

    /// Also rejects contents that are valid protobuf, but that this release cannot apply.
    fn decode_request(
        offset: usize,
        kind: CommandKind,
        message: Bytes,
    ) -> Result<Command, DecodeError> {
        let command = Command::decode(kind, message);
        let command = command.map_err(|source| DecodeError::Message { at: offset, source })?;
        // `None` is an auth request, and `step: None` a migration step, that this release does not
        // know.
        match command.ok_or(DecodeError::Auth { at: offset })? {
            Command::Migration(migration::MigrationRequest { step: None }) => {
                Err(DecodeError::Migration { at: offset })
            }
            Command::V2(V2Request { action: found, .. }) if !WriteAction::is_valid(found) => {
                Err(DecodeError::V2Action { at: offset, found })
            }
            Command::ClusterVersion(request) if request.version() > SUPPORTED_VERSIONS.highest => {
                Err(DecodeError::ClusterVersion { found: request.version() })
            }
            // This checks only the structure of compressed values, and does not decompress them.
            command if !command.all_values_satisfy(|_| true) => Err(DecodeError::Value),
            command => Ok(command),
        }
    }

    /// Set if this entry was translated from etcd's log.
    pub fn etcd_marker(&self) -> Option<FromEtcd> {
        self.etcd_marker
    }

    pub fn commands(&self) -> &[Command] {
        &self.commands
    }

    pub fn requests(&self) -> impl Iterator<Item = (&Command, Option<&Caller>)> {
        let mut callers = self.callers.iter().peekable();
        self.commands.iter().enumerate().map(move |(index, command)| {
            (command, callers.next_if(|(position, _)| *position == index).map(|(_, caller)| caller))
        })
    }

    pub fn len(&self) -> usize {
        self.commands.len()
    }

    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }
}

#[inline]
fn take_message(offset: usize, entry: &mut Bytes, length: usize) -> Result<Bytes, DecodeError> {
    require_bytes(offset, entry, length)?;
    Ok(entry.split_to(length))
}

fn require_bytes(offset: usize, entry: &Bytes, needed_bytes: usize) -> Result<(), DecodeError> {
    match needed_bytes.saturating_sub(entry.remaining()) {
        0 => Ok(()),
        missing => Err(DecodeError::Truncated { at: offset, missing }),
    }
}
