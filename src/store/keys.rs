//! The keys of the engine's tables. The first byte is the table. Numbers are big-endian, so that
//! byte order is their order.
//!
//! Users' keys are not in a table: the engine keeps their versions, each with a
//! [`record`](super::record).
//!
//! | table | key | value |
//! |---|---|---|
//! | `lease` | `00`, lease (8) | [`lease`](super::lease) |
//! | `attached` | `01`, lease (8), user key | nothing |
//! | `meta` | `03` | the store's numbers ([`meta`](super::meta)) |
//! | `alarm` | `04`, kind (4), member (8) | nothing |
//! | `member` | `05`, member (8) | `Member` message ([`members`](super::members)) |
//! | `removed` | `06`, member (8) | nothing |
//! | `version` | `07` | the [cluster version](urd_base::version) (1); absent for the first one |
//! | `auth` | `08` | whether authentication is enabled, and the auth revision ([`super::auth`]) |
//! | `user` | `09`, name | `authpb.User` message |
//! | `role` | `0A`, name | `authpb.Role` message |
//! | `migration` | `0B` | progress of a migration ([`super::migration`]) |
//! | `migration` | `0B`, part (4) | changes of a revision that is not complete yet |
//! | `migration` | `0B 00` | the hold on the leases of a finished migration |
//! | `migration` | `0B 01` | the history of a migration's source |
//! | `migration` | `0B 02`, number (4) | a staged step of a new copy |
//! | `downgrade` | `0C` | the target of an enabled downgrade, such as `3.6.0` |
//! | `compressed` | `0D` | nothing; it exists if there may be [compressed values](super::compressed) |
//! | `history` | `0E` | the [history](urd_base::history) of the data |
//! | `history` | `0E 00` | the [id of the raft log](urd_base::history::LogId) |
//! | `history` | `0E 01`, index (8) | [term nonce](super::history::TermNonce): term (8), number (8) |
//! | `disk` | `0F`, member (8) | directory id (8, little-endian) |
//! | `v2 expiring` | `10`, expiration (8), created index (8), node's name | nothing |
//! | `v2 node` | `11`, node's name | [`v2::record`](super::v2) |
//! | `v2 history` | `12`, index (8) | [`v2::history`](super::v2) |
//! | `v2 numbers` | `13` | [`v2::meta`](super::v2) |
//! | `v2 value` | `13`, index (8) | a long value ([`v2::value`](super::v2)) |
//! | `gaps` | `14` | the [gaps](super::gaps) in the revisions; absent if there are none |
//!
//! The name of a v2 node is a byte for its space (`1`: clients' keys, `2`: auth), and `00` and a
//! name for each part of its path. `00` and `01` in a name become `01 01` and `01 02`. So the
//! contents of a directory follow it as one range, depth first, in the order of names. Expirations
//! and lease ids have their sign flipped.
//!
//! Encoders of long keys write into a buffer that the caller reuses. The `parse_*` functions return
//! `None` for a key of another table.

use urd_base::ids::{LeaseId, MemberId};
use urd_proto::etcdserverpb::AlarmMember;

const LEASE: u8 = 0x00;
const ATTACHED: u8 = 0x01;
const META: u8 = 0x03;
const ALARM: u8 = 0x04;
const MEMBER: u8 = 0x05;
const REMOVED: u8 = 0x06;
const VERSION: u8 = 0x07;
const AUTH: u8 = 0x08;
const USER: u8 = 0x09;
const ROLE: u8 = 0x0A;
const MIGRATION: u8 = 0x0B;
const DOWNGRADE: u8 = 0x0C;
const COMPRESSED: u8 = 0x0D;
const HISTORY: u8 = 0x0E;
const DISK: u8 = 0x0F;
pub(super) const V2_EXPIRING: u8 = 0x10;
pub(super) const V2_NODE: u8 = 0x11;
pub(super) const V2_HISTORY: u8 = 0x12;
const V2_NUMBERS: u8 = 0x13;
pub(super) const V2_VALUE: u8 = V2_NUMBERS;
const GAPS: u8 = 0x14;

/// Length of a table byte and a lease id: a whole key of the table `lease`, or the prefix of one in
/// `attached`.
const LEASE_KEY_BYTES: usize = 1 + 8;

pub const META_KEY: &[u8] = &[META];
pub(super) const LEASES_BEGIN: &[u8] = &[LEASE];
pub(super) const LEASES_END: &[u8] = &[LEASE + 1];
pub(super) const ATTACHED_BEGIN: &[u8] = &[ATTACHED];
pub(super) const ATTACHED_END: &[u8] = &[ATTACHED + 1];
/// `MEMBERS_BEGIN..MEMBERS_END` spans the tables `member` and `removed`.
pub(super) const MEMBERS_BEGIN: &[u8] = &[MEMBER];
pub(super) const MEMBERS_END: &[u8] = &[REMOVED + 1];
pub(super) const VERSION_KEY: &[u8] = &[VERSION];
pub(super) const AUTH_KEY: &[u8] = &[AUTH];
pub(super) const USERS_BEGIN: &[u8] = &[USER];
pub(super) const USERS_END: &[u8] = &[USER + 1];
pub(super) const ROLES_END: &[u8] = &[ROLE + 1];
pub const MIGRATION_KEY: &[u8] = &[MIGRATION];
pub(super) const LEASE_HOLD_KEY: &[u8] = &[MIGRATION, 0];
pub(super) const SOURCE_KEY: &[u8] = &[MIGRATION, 1];
const STAGED_STEP_PREFIX: &[u8] = &[MIGRATION, 2];
pub(super) const DOWNGRADE_KEY: &[u8] = &[DOWNGRADE];
pub(super) const HAS_COMPRESSED_KEY: &[u8] = &[COMPRESSED];
pub(super) const HISTORY_KEY: &[u8] = &[HISTORY];
/// `LOG_ID_KEY..DISKS_END` spans the log id, the term nonces and the table `disk`.
pub(super) const LOG_ID_KEY: &[u8] = &[HISTORY, 0];
const TERM_NONCE_PREFIX: &[u8] = &[HISTORY, 1];
pub(super) const DISKS_END: &[u8] = &[DISK + 1];
pub(super) const V2_NUMBERS_KEY: &[u8] = &[V2_NUMBERS];
pub(super) const GAPS_KEY: &[u8] = &[GAPS];

/// `V2_BEGIN..V2_END` spans all tables of v2.
pub(super) const V2_BEGIN: &[u8] = &[V2_EXPIRING];
pub(super) const V2_END: &[u8] = &[V2_NUMBERS + 1];

pub(super) fn alarm(kind: i32, member: u64) -> Vec<u8> {
    [&[ALARM][..], &kind.to_be_bytes(), &member.to_be_bytes()].concat()
}

pub(super) fn parse_alarm_key(key: &[u8]) -> Option<AlarmMember> {
    let (kind, member) = key.strip_prefix(&[ALARM])?.split_first_chunk::<4>()?;
    Some(AlarmMember {
        alarm: i32::from_be_bytes(*kind),
        member_id: u64::from_be_bytes(member.try_into().ok()?),
    })
}

pub(super) fn member(id: MemberId) -> [u8; 9] {
    numbered(MEMBER, id.0)
}

pub(super) fn parse_member_key(key: &[u8]) -> Option<MemberId> {
    parse_number(MEMBER, key).map(MemberId)
}

pub(super) fn removed_member(id: MemberId) -> [u8; 9] {
    numbered(REMOVED, id.0)
}

pub(super) fn parse_removed_key(key: &[u8]) -> Option<MemberId> {
    parse_number(REMOVED, key).map(MemberId)
}

pub(super) fn nonce(index: u64) -> Vec<u8> {
    [TERM_NONCE_PREFIX, &index.to_be_bytes()].concat()
}

pub(super) fn parse_nonce_key(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(key.strip_prefix(TERM_NONCE_PREFIX)?.try_into().ok()?))
}

pub(super) fn disk(id: MemberId) -> [u8; 9] {
    numbered(DISK, id.0)
}

pub(super) fn parse_disk_key(key: &[u8]) -> Option<MemberId> {
    parse_number(DISK, key).map(MemberId)
}

pub(super) fn numbered(table: u8, number: u64) -> [u8; 9] {
    let mut key = [table; 9];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

pub(super) fn parse_number(table: u8, key: &[u8]) -> Option<u64> {
    let number = key.strip_prefix(&[table])?;
    Some(u64::from_be_bytes(number.try_into().ok()?))
}

pub(super) fn user(name: &[u8]) -> Vec<u8> {
    [&[USER], name].concat()
}

pub(super) fn parse_user_key(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(&[USER])
}

pub(super) fn role(name: &[u8]) -> Vec<u8> {
    [&[ROLE], name].concat()
}

pub(super) fn parse_role_key(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(&[ROLE])
}

/// The key under which a migration stores part number `part` of a revision that spans several raft
/// entries.
pub(super) fn staged_part(part: u32) -> Vec<u8> {
    [&[MIGRATION][..], &part.to_be_bytes()].concat()
}

pub(super) fn staged_step(number: u32) -> Vec<u8> {
    [STAGED_STEP_PREFIX, &number.to_be_bytes()].concat()
}

pub(super) fn is_v2(key: &[u8]) -> bool {
    matches!(key.first(), Some(&(V2_EXPIRING..=V2_NUMBERS)))
}

pub(super) fn is_auth(key: &[u8]) -> bool {
    matches!(key.first(), Some(&(AUTH | USER | ROLE)))
}

/// Whether `key` is well-formed for its table. Checks `value` only for the cluster version. Not for
/// the tables of auth and v2.
pub(super) fn is_well_formed(key: &[u8], value: &[u8]) -> bool {
    match key.first() {
        // These keys are the table's byte and an id of 8 bytes.
        Some(&LEASE | &MEMBER | &REMOVED | &DISK) => key.len() == LEASE_KEY_BYTES,
        Some(&ATTACHED) => key.len() >= LEASE_KEY_BYTES,
        Some(&META) => key == META_KEY,
        Some(&VERSION) => key == VERSION_KEY && value.len() == 1,
        // 1 byte is the progress record, and 5 bytes are a staged part.
        Some(&MIGRATION) => {
            matches!(key.len(), 1 | 5)
                || key == LEASE_HOLD_KEY
                || key == SOURCE_KEY
                || key.strip_prefix(STAGED_STEP_PREFIX).is_some_and(|number| number.len() == 4)
        }
        Some(&DOWNGRADE) => key == DOWNGRADE_KEY,
        Some(&COMPRESSED) => key == HAS_COMPRESSED_KEY,
        Some(&HISTORY) => key == HISTORY_KEY || key == LOG_ID_KEY || parse_nonce_key(key).is_some(),
        Some(&GAPS) => key == GAPS_KEY,
        Some(&ALARM) => parse_alarm_key(key).is_some(),
        _ => false,
    }
}

/// The key of lease `id` in `table`. An id may be negative: its sign bit is flipped, so that byte
/// order is numeric order.
fn table_and_lease(table: u8, id: LeaseId) -> [u8; LEASE_KEY_BYTES] {
    numbered(table, (id.0 ^ i64::MIN).cast_unsigned())
}

pub(super) fn lease(id: LeaseId) -> [u8; LEASE_KEY_BYTES] {
    table_and_lease(LEASE, id)
}

pub(super) fn parse_lease_key(key: &[u8]) -> Option<LeaseId> {
    parse_lease_and_rest(key, LEASE).map(|(id, _)| id)
}

/// Writes the table key that attaches `user_key` to a lease. An empty `user_key` gives the prefix
/// of all the lease's keys.
pub(super) fn encode_attached(buffer: &mut Vec<u8>, id: LeaseId, user_key: &[u8]) {
    buffer.clear();
    buffer.extend_from_slice(&table_and_lease(ATTACHED, id));
    buffer.extend_from_slice(user_key);
}

/// The exclusive end of a lease's records in the table `attached`.
pub(super) fn attached_end(id: LeaseId) -> Vec<u8> {
    id.0.checked_add(1)
        .map_or(ATTACHED_END.to_vec(), |next| table_and_lease(ATTACHED, LeaseId(next)).to_vec())
}

pub(super) fn parse_attached_key(key: &[u8]) -> Option<(LeaseId, &[u8])> {
    parse_lease_and_rest(key, ATTACHED)
}

fn parse_lease_and_rest(key: &[u8], table: u8) -> Option<(LeaseId, &[u8])> {
    let (id, rest) = key.strip_prefix(&[table])?.split_first_chunk()?;
    Some((LeaseId(i64::from_be_bytes(*id) ^ i64::MIN), rest))
}
