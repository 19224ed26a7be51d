//! The keys of the tree. The first byte is the table; user keys and revisions are encoded so that byte order is the order in
//! which they are read.
//!
//! | table | key | value |
//! |---|---|---|
//! | `lease` | `00`, lease (8) | [`lease`](super::lease) |
//! | `attached` | `01`, lease (8), user key | nothing |
//! | `rev` | `02`, main (8), sub (4) | kind (1: `p` put, `t` tombstone), user key |
//! | `rev` | `02`, main (8), sub (4) | `v`: put; length of the value (varint), user key |
//! | `meta` | `03` | the store's numbers ([`meta`](super::meta)) |
//! | `alarm` | `04`, kind (4), member (8) | nothing |
//! | `member` | `05`, member (8) | `Member` message ([`members`](super::members)) |
//! | `removed` | `06`, member (8) | nothing |
//! | `version` | `07` | the [cluster version](crate::version) (1); without a record the first |
//! | `auth` | `08` | whether authentication is enabled, and the auth revision ([`super::auth`]) |
//! | `user` | `09`, name | `authpb.User` message |
//! | `role` | `0A`, name | `authpb.Role` message |
//! | `mirror` | `0B` | progress of a migration ([`super::mirror`]) |
//! | `mirror` | `0B`, part (4) | changes of a revision that is not complete yet |
//! | `mirror` | `0B 00` | the hold on the leases of a finished migration |
//! | `downgrade` | `0C` | the target of an enabled downgrade, such as `3.6.0` |
//! | `compressed` | `0D` | nothing; it exists if there may be [compressed values](super::compressed) |
//! | `v2 expiring` | `10`, expiration (8), created index (8), node's name | nothing |
//! | `v2 node` | `11`, node's name | [`v2::record`](super::v2) |
//! | `v2 history` | `12`, index (8) | [`v2::history`](super::v2) |
//! | `v2 numbers` | `13` | [`v2::meta`](super::v2) |
//! | `kv` | `F0`, escaped user key, `00 00`, !main (8), !sub (4) | [`record`](super::record) |
//!
//! `kv` is the last table, so that new user keys in ascending order go to the end of the tree, where pages fill best. `meta`
//! is after the newest revision, in a page that nearly every batch changes anyway. The tables of leases come first, so that
//! they separate neither. Numbers are big-endian. In `kv` they are inverted, so that the newest record of a key comes first,
//! and "the newest at or before revision r" is one seek.
//!
//! A user key may hold any bytes. Each `00` in it becomes `00 FF`, and `00 00` ends it: this keeps the order of user keys, and
//! no encoded key is the prefix of another one.
//!
//! The name of a v2 node is a byte for its space (`1`: clients' keys, `2`: auth), and `00` and a name for each part of its
//! path. `00` and `01` in a name become `01 01` and `01 02`. So the contents of a directory follow it as one range, depth
//! first, in the order of names. Expirations and lease ids have their sign flipped.
//!
//! Encoders of long keys write into a buffer that the caller reuses.

use bytes::BufMut;
use prost::encoding::{decode_varint, encode_varint};

use crate::ids::{LeaseId, MemberId, Revision};

const LEASE: u8 = 0x00;
const ATTACHED: u8 = 0x01;
const REV: u8 = 0x02;
const META: u8 = 0x03;
const ALARM: u8 = 0x04;
const MEMBER: u8 = 0x05;
const REMOVED: u8 = 0x06;
const VERSION: u8 = 0x07;
const AUTH: u8 = 0x08;
const USER: u8 = 0x09;
const ROLE: u8 = 0x0A;
const MIRROR: u8 = 0x0B;
const DOWNGRADE: u8 = 0x0C;
const COMPRESSED: u8 = 0x0D;
pub(super) const V2_EXPIRING: u8 = 0x10;
pub(super) const V2_NODE: u8 = 0x11;
pub(super) const V2_HISTORY: u8 = 0x12;
const V2_NUMBERS: u8 = 0x13;
pub(super) const KV: u8 = 0xF0;

const MARK_PUT: u8 = b'p';
const MARK_PUT_OF_LENGTH: u8 = b'v';
const MARK_TOMBSTONE: u8 = b't';

/// Ends a user key.
const TERMINATOR: [u8; 2] = [0x00, 0x00];
/// Encodes a 00 within a user key.
const ESCAPED_ZERO: [u8; 2] = [0x00, 0xFF];
/// Length of the inverted change id at the end of every `kv` key.
const SUFFIX_BYTES: usize = 8 + 4;
const REV_KEY_BYTES: usize = 1 + 8 + 4;
/// Length of a `lease` key, and of the part before the user key in `attached`.
const LEASE_KEY_BYTES: usize = 1 + 8;

pub(super) const META_KEY: &[u8] = &[META];
/// Around the tables `member` and `removed`.
pub(super) const MEMBERS_BEGIN: &[u8] = &[MEMBER];
pub(super) const MEMBERS_END: &[u8] = &[REMOVED + 1];
pub(super) const VERSION_KEY: &[u8] = &[VERSION];
pub(super) const AUTH_KEY: &[u8] = &[AUTH];
pub(super) const USERS_BEGIN: &[u8] = &[USER];
/// After the tables `user` and `role`.
pub(super) const ROLES_END: &[u8] = &[ROLE + 1];
pub(super) const MIRROR_KEY: &[u8] = &[MIRROR];
pub(super) const HOLD_KEY: &[u8] = &[MIRROR, 0];
pub(super) const DOWNGRADE_KEY: &[u8] = &[DOWNGRADE];
pub(super) const COMPRESSED_KEY: &[u8] = &[COMPRESSED];
pub(super) const V2_NUMBERS_KEY: &[u8] = &[V2_NUMBERS];

/// Before all tables of v2.
pub(super) const V2_BEGIN: &[u8] = &[V2_EXPIRING];

/// One change of one key: number `sub` in revision `main`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChangeId {
    pub(super) main: Revision,
    pub(super) sub: u32,
}

impl ChangeId {
    pub(super) const fn first_of(main: Revision) -> Self {
        Self { main, sub: 0 }
    }

    /// No change of revision `main` comes after this one.
    pub(super) const fn last_of(main: Revision) -> Self {
        Self { main, sub: u32::MAX }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeKind {
    Put,
    Tombstone,
}

/// Writes the whole `kv` key of a change.
pub(super) fn kv(buffer: &mut Vec<u8>, user_key: &[u8], change: ChangeId) {
    kv_prefix(buffer, user_key);
    kv_push_change(buffer, change);
}

/// Writes the common prefix of all `kv` keys of a user key. It sorts before the newest of them.
pub(super) fn kv_prefix(buffer: &mut Vec<u8>, user_key: &[u8]) {
    kv_begin(buffer, user_key);
    buffer.extend_from_slice(&TERMINATOR);
}

/// Writes the common prefix of the `kv` keys of all user keys that begin with `user_prefix`.
pub(super) fn kv_begin(buffer: &mut Vec<u8>, user_prefix: &[u8]) {
    buffer.clear();
    buffer.reserve(1 + user_prefix.len() + TERMINATOR.len() + SUFFIX_BYTES);
    buffer.push(KV);
    let mut rest = user_prefix;
    while let Some(zero) = rest.iter().position(|&byte| byte == 0) {
        let (plain, tail) = rest.split_at(zero);
        buffer.extend_from_slice(plain);
        buffer.extend_from_slice(&ESCAPED_ZERO);
        rest = tail.get(1..).unwrap_or_default();
    }
    buffer.extend_from_slice(rest);
}

/// Completes a prefix to the key of a record.
pub(super) fn kv_push_change(prefix: &mut Vec<u8>, change: ChangeId) {
    prefix.extend_from_slice(&(!unsigned(change.main)).to_be_bytes());
    prefix.extend_from_slice(&(!change.sub).to_be_bytes());
}

/// Completes a prefix to the place of the newest record that a reader at `revision` sees.
pub(super) fn kv_push_revision(prefix: &mut Vec<u8>, revision: Revision) {
    kv_push_change(prefix, ChangeId::last_of(revision));
}

/// Turns a prefix into the first place after all its records.
pub(super) fn kv_prefix_end(prefix: &mut [u8]) {
    let last = prefix.last_mut().expect("invariant: a prefix ends with the terminator");
    debug_assert_eq!(*last, TERMINATOR[1]);
    *last += 1;
}

/// Writes the place after table `kv`.
pub(super) fn kv_end(buffer: &mut Vec<u8>) {
    buffer.clear();
    buffer.push(KV + 1);
}

/// The parts of a `kv` key.
#[derive(Clone, Copy, Debug)]
pub(super) struct KvKey<'a> {
    /// See [`kv_prefix`].
    pub(super) prefix: &'a [u8],
    pub(super) change: ChangeId,
}

impl<'a> KvKey<'a> {
    pub(super) fn split(key: &'a [u8]) -> Self {
        let (prefix, suffix) = key
            .split_last_chunk::<SUFFIX_BYTES>()
            .expect("invariant: a kv key ends with a change id");
        let (main, sub) = suffix.split_at(8);
        let main = u64::from_be_bytes(main.try_into().expect("invariant: 8 of 12 bytes"));
        let sub = u32::from_be_bytes(sub.try_into().expect("invariant: 4 of 12 bytes"));
        Self { prefix, change: ChangeId { main: signed(!main), sub: !sub } }
    }

    pub(super) fn user_key(self) -> UserKey<'a> {
        UserKey::of_prefix(self.prefix)
    }

    pub(super) fn to_boxed_slice(self) -> Box<[u8]> {
        let mut key = Vec::with_capacity(self.prefix.len() + SUFFIX_BYTES);
        key.extend_from_slice(self.prefix);
        kv_push_change(&mut key, self.change);
        key.into_boxed_slice()
    }
}

/// A user key as encoded in a `kv` key, without its terminator.
#[derive(Clone, Copy, Debug)]
pub(super) struct UserKey<'a> {
    escaped: &'a [u8],
}

impl<'a> UserKey<'a> {
    pub(super) fn of_prefix(prefix: &'a [u8]) -> Self {
        debug_assert_eq!(prefix.first(), Some(&KV));
        let end = prefix.len() - TERMINATOR.len();
        Self { escaped: &prefix[1..end] }
    }

    /// Length of the user's key.
    pub(super) fn len(self) -> usize {
        self.escaped.len() - self.escaped.iter().filter(|&&byte| byte == 0).count()
    }

    /// Appends the user's key.
    pub(super) fn write(self, out: &mut impl BufMut) {
        let mut rest = self.escaped;
        while let Some(zero) = rest.iter().position(|&byte| byte == 0) {
            let (plain, tail) = rest.split_at(zero + 1);
            out.put_slice(plain);
            rest = tail.get(1..).expect("invariant: FF follows each 00 within a key");
        }
        out.put_slice(rest);
    }

    pub(super) fn to_vec(self) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.len());
        self.write(&mut key);
        key
    }
}

pub(super) fn alarm(kind: i32, member: u64) -> Vec<u8> {
    [&[ALARM][..], &kind.to_be_bytes(), &member.to_be_bytes()].concat()
}

/// `None` if the key is of another table.
pub(super) fn alarm_key(key: &[u8]) -> Option<(i32, u64)> {
    let (table, rest) = key.split_first()?;
    let (kind, member) = rest.split_first_chunk::<4>()?;
    let member = u64::from_be_bytes(member.try_into().ok()?);
    (*table == ALARM).then_some((i32::from_be_bytes(*kind), member))
}

pub(super) fn member(id: MemberId) -> [u8; 9] {
    numbered(MEMBER, id.0)
}

/// `None` if the key is of another table.
pub(super) fn member_key(key: &[u8]) -> Option<MemberId> {
    number(MEMBER, key).map(MemberId)
}

pub(super) fn removed(buffer: &mut Vec<u8>, id: MemberId) {
    numbered(REMOVED, id.0)[..].clone_into(buffer);
}

/// `None` if the key is of another table.
pub(super) fn removed_key(key: &[u8]) -> Option<MemberId> {
    number(REMOVED, key).map(MemberId)
}

/// The key of record `number` in a table.
pub(super) fn numbered(table: u8, number: u64) -> [u8; 9] {
    let mut key = [table; 9];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

/// The number in such a key; `None` if the key is of another table.
pub(super) fn number(table: u8, key: &[u8]) -> Option<u64> {
    let number = key.strip_prefix(&[table])?;
    Some(u64::from_be_bytes(number.try_into().ok()?))
}

pub(super) fn user(name: &[u8]) -> Vec<u8> {
    [&[USER], name].concat()
}

/// `None` if the key is of another table.
pub(super) fn user_key(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(&[USER])
}

pub(super) fn role(name: &[u8]) -> Vec<u8> {
    [&[ROLE], name].concat()
}

/// `None` if the key is of another table.
pub(super) fn role_key(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(&[ROLE])
}

pub(super) fn mirror_part(part: u32) -> Vec<u8> {
    [&[MIRROR][..], &part.to_be_bytes()].concat()
}

/// Whether a key is of one of v2's tables.
pub(super) fn is_v2(key: &[u8]) -> bool {
    matches!(key.first(), Some(&(V2_EXPIRING..=V2_NUMBERS)))
}

/// Whether a key is in one of the tables of users and roles.
pub(super) fn is_auth(key: &[u8]) -> bool {
    matches!(key.first(), Some(&(AUTH | USER | ROLE)))
}

pub(super) fn rev(change: ChangeId) -> [u8; REV_KEY_BYTES] {
    let mut key = [REV; REV_KEY_BYTES];
    key[1..9].copy_from_slice(&unsigned(change.main).to_be_bytes());
    key[9..].copy_from_slice(&change.sub.to_be_bytes());
    key
}

/// `None` if the key is of another table.
pub(super) fn rev_key(key: &[u8]) -> Option<ChangeId> {
    let key: &[u8; REV_KEY_BYTES] = key.try_into().ok()?;
    let (table, numbers) = key.split_first()?;
    let (main, sub) = numbers.split_first_chunk::<8>()?;
    let (sub, _) = sub.split_first_chunk::<4>()?;
    let change =
        ChangeId { main: signed(u64::from_be_bytes(*main)), sub: u32::from_be_bytes(*sub) };
    (*table == REV).then_some(change)
}

/// Begins the `rev` record of a change; the user key follows.
pub(super) fn rev_mark(buffer: &mut Vec<u8>, kind: ChangeKind) {
    buffer.clear();
    buffer.push(match kind {
        ChangeKind::Put => MARK_PUT,
        ChangeKind::Tombstone => MARK_TOMBSTONE,
    });
}

/// Begins the `rev` record of a put. `value_bytes` is the length of the value, if the `kv` record does not have it in its own
/// length.
pub(super) fn rev_put(buffer: &mut Vec<u8>, value_bytes: Option<usize>) {
    rev_mark(buffer, ChangeKind::Put);
    if let Some(bytes) = value_bytes {
        buffer.clear();
        buffer.push(MARK_PUT_OF_LENGTH);
        encode_varint(bytes as u64, buffer);
    }
}

/// The length of the value that a `rev` record names.
pub(super) fn rev_value_bytes(mut value: &[u8]) -> Option<usize> {
    let is_named = value.split_off_first() == Some(&MARK_PUT_OF_LENGTH);
    usize::try_from(is_named.then(|| decode_varint(&mut value).ok())??).ok()
}

/// Splits a `rev` record into the kind of change and the user key.
pub(super) fn rev_value(value: &[u8]) -> (ChangeKind, &[u8]) {
    match value.split_first() {
        Some((&MARK_PUT, user_key)) => (ChangeKind::Put, user_key),
        Some((&MARK_TOMBSTONE, user_key)) => (ChangeKind::Tombstone, user_key),
        Some((&MARK_PUT_OF_LENGTH, mut rest)) => {
            decode_varint(&mut rest).expect("invariant: a rev record's length is whole");
            (ChangeKind::Put, rest)
        }
        _ => panic!("invariant: a rev record starts with a mark"),
    }
}

/// Whether the functions here can decode a record. Used to check data that may be damaged. `auth` and `v2` check their own
/// records.
pub(super) fn is_sound(key: &[u8], value: &[u8]) -> bool {
    match key.first() {
        Some(&LEASE | &MEMBER | &REMOVED) => key.len() == LEASE_KEY_BYTES,
        Some(&ATTACHED) => key.len() >= LEASE_KEY_BYTES,
        Some(&REV) => {
            let is_revision = key.get(1).is_some_and(|&high| high & 0x80 == 0);
            let is_marked = matches!(value.first(), Some(&MARK_PUT | &MARK_TOMBSTONE))
                || rev_value_bytes(value).is_some();
            key.len() == REV_KEY_BYTES && is_revision && is_marked
        }
        Some(&META) => key == META_KEY,
        Some(&VERSION) => key == VERSION_KEY && value.len() == 1,
        Some(&MIRROR) => matches!(key.len(), 1 | 5) || key == HOLD_KEY,
        Some(&DOWNGRADE) => key == DOWNGRADE_KEY,
        Some(&COMPRESSED) => key == COMPRESSED_KEY,
        Some(&ALARM) => alarm_key(key).is_some(),
        Some(&KV) => is_kv_sound(key),
        _ => false,
    }
}

fn is_kv_sound(key: &[u8]) -> bool {
    let Some((prefix, suffix)) = key.split_last_chunk::<SUFFIX_BYTES>() else { return false };
    let Some(mut escaped) = prefix.get(1..).and_then(|rest| rest.strip_suffix(&TERMINATOR)) else {
        return false;
    };
    while let Some(zero) = escaped.iter().position(|&byte| byte == 0) {
        let (_, tail) = escaped.split_at(zero);
        let Some(rest) = tail.strip_prefix(&ESCAPED_ZERO) else { return false };
        escaped = rest;
    }
    // The revision is inverted.
    suffix.first().is_some_and(|&high| high & 0x80 != 0)
}

/// A lease's id may be negative. Its sign is flipped, so that byte order is the order of numbers.
fn table_and_lease(table: u8, id: LeaseId) -> [u8; LEASE_KEY_BYTES] {
    numbered(table, (id.0 ^ i64::MIN).cast_unsigned())
}

pub(super) fn lease(id: LeaseId) -> [u8; LEASE_KEY_BYTES] {
    table_and_lease(LEASE, id)
}

/// `None` if the key is of another table.
pub(super) fn lease_key(key: &[u8]) -> Option<LeaseId> {
    lease_and_rest(key, LEASE).map(|(id, _)| id)
}

/// Writes the `attached` key of a user key. An empty one gives the common prefix of the lease's keys.
pub(super) fn attached(buffer: &mut Vec<u8>, id: LeaseId, user_key: &[u8]) {
    buffer.clear();
    buffer.extend_from_slice(&table_and_lease(ATTACHED, id));
    buffer.extend_from_slice(user_key);
}

/// `None` if the key is of another table.
pub(super) fn attached_key(key: &[u8]) -> Option<(LeaseId, &[u8])> {
    lease_and_rest(key, ATTACHED)
}

fn lease_and_rest(key: &[u8], table: u8) -> Option<(LeaseId, &[u8])> {
    let (head, rest) = key.split_first_chunk::<LEASE_KEY_BYTES>()?;
    let [found, id @ ..] = head;
    (*found == table).then_some((LeaseId(i64::from_be_bytes(*id) ^ i64::MIN), rest))
}

/// Revisions in the tables are never negative.
fn unsigned(revision: Revision) -> u64 {
    u64::try_from(revision.0).expect("invariant: a revision is not negative")
}

fn signed(main: u64) -> Revision {
    Revision(i64::try_from(main).expect("invariant: a revision is at most i64::MAX"))
}
