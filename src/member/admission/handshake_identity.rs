//! The identity that two members compare before they exchange any message.
//!
//! ```text
//! identity   length of the log id 1 (0: none) | log id
//!            | number of directories 4 | for each: member 8 | directory 8
//!            | applied 8 | raft term 8
//!            | number of nonces 4 | for each: index 8 | term 8 | number 8
//!            | if the store is open: standing
//! ```
//!
//! Numbers are little-endian. Bytes after the [`Standing`] are ignored, so that a later release can
//! append.

use std::collections::BTreeMap;

use bytes::BufMut;
use serde::{Deserialize, Serialize};
use urd_base::history::{DirectoryId, LogId};
use urd_base::ids::{Index, MemberId};
use urd_base::numbers::{ByteReader, put_numbers};
use urd_store::history::{TERM_NONCES_MAX, TermNonce};

use super::nonces::TermNonces;
use super::standing::Standing;

/// Limits the directory ids that are encoded. A cluster has one for each member it has ever had.
const DISKS_MAX: usize = 2048;

/// Identifies a member's log and the data directories that it knows, including its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandshakeIdentity {
    pub log: Option<LogId>,
    #[serde(rename = "disks")]
    pub directory_ids: BTreeMap<MemberId, DirectoryId>,
    #[serde(rename = "marks")]
    pub nonces: TermNonces,
    /// `None` while the member repairs its files.
    #[serde(skip)]
    pub standing: Option<Box<Standing>>,
}

/// Why two members must not exchange messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentityMismatch {
    /// They have different logs. `None` is a log that has no id yet.
    History { own: Option<LogId>, other: Option<LogId> },
    /// They have the same log id, but different entries at or before `index`.
    Fork { index: Index },
    /// They know a third `member` by different directories, so each may have committed entries that
    /// the other lacks.
    Split { member: MemberId, own: DirectoryId, other: DirectoryId },
    /// One of the two, `member`, runs on a different directory than the other has recorded for it.
    Disk { member: MemberId, known: DirectoryId, found: DirectoryId },
}

impl HandshakeIdentity {
    /// The maximum encoded size.
    pub const BYTES_MAX: usize =
        1 + LogId::BYTES + 4 + 16 * DISKS_MAX + 20 + 24 * TERM_NONCES_MAX + Standing::BYTES_MAX;

    /// Whether etcd's tools have restored this member from a backup of the cluster of `other`. It
    /// has no log id yet, and would otherwise pass for a member that lags behind a takeover.
    fn is_restored_from(&self, other: &Self) -> bool {
        let standings = self.standing.as_ref().zip(other.standing.as_ref());
        self.log.is_none() && standings.is_some_and(|(own, other)| own.descends_from(other))
    }

    fn fork(&self, other: &Self) -> Option<Index> {
        let under_etcd =
            |one: &Self, other: &Self| one.standing.as_ref()?.last_etcd_entry?.fork(&other.nonces);
        let forks =
            [self.nonces.fork(&other.nonces), under_etcd(self, other), under_etcd(other, self)];
        forks.into_iter().flatten().min()
    }

    /// Checks whether the two members may exchange messages. Both sides reach the same verdict.
    pub fn check(
        &self,
        own_id: MemberId,
        peer_id: MemberId,
        peer_identity: &Self,
    ) -> Result<(), IdentityMismatch> {
        if !may_be_same_log(self.log, peer_identity.log)
            || self.is_restored_from(peer_identity)
            || peer_identity.is_restored_from(self)
        {
            return Err(IdentityMismatch::History { own: self.log, other: peer_identity.log });
        }
        if let Some(index) = self.fork(peer_identity) {
            return Err(IdentityMismatch::Fork { index });
        }
        // Do not return early on a `Disk` mismatch, because a `Split` takes precedence.
        let mut verdict = Ok(());
        for (&member, &peer_knows) in &peer_identity.directory_ids {
            let Some(&self_knows) = self.directory_ids.get(&member) else { continue };
            // Others may not know yet that a member has started over, but it must not go back.
            if self_knows == peer_knows
                || (member != own_id && peer_knows.succeeds(self_knows))
                || (member != peer_id && self_knows.succeeds(peer_knows))
            {
                continue;
            }
            if member == own_id {
                verdict =
                    Err(IdentityMismatch::Disk { member, known: peer_knows, found: self_knows });
            } else if member == peer_id {
                verdict =
                    Err(IdentityMismatch::Disk { member, known: self_knows, found: peer_knows });
            } else {
                return Err(IdentityMismatch::Split { member, own: self_knows, other: peer_knows });
            }
        }
        verdict
    }

    pub fn encode(&self, own: MemberId, out: &mut Vec<u8>) {
        let log_id = self.log.map(|log_id| log_id.encode()).unwrap_or_default();
        out.put_u8(u8::try_from(log_id.len()).expect("invariant: the id of a log is short"));
        out.put_slice(&log_id);
        let other_disks = self.directory_ids.iter().filter(|(member, _)| **member != own);
        // Our own directory comes first, so that the limit never drops it.
        let own_disk = self.directory_ids.get_key_value(&own);
        let directory_ids: Vec<_> =
            own_disk.into_iter().chain(other_disks).take(DISKS_MAX).collect();
        out.put_u32_le(
            u32::try_from(directory_ids.len()).expect("invariant: there are DISKS_MAX at most"),
        );
        for (member, directory_id) in directory_ids {
            put_numbers(out, &[member.0, directory_id.0]);
        }
        put_numbers(out, &[self.nonces.applied, self.nonces.term]);
        let nonces =
            &self.nonces.newest[self.nonces.newest.len().saturating_sub(TERM_NONCES_MAX)..];
        out.put_u32_le(
            u32::try_from(nonces.len()).expect("invariant: there are TERM_NONCES_MAX at most"),
        );
        for nonce in nonces {
            put_numbers(out, &[nonce.index, nonce.term, nonce.number]);
        }
        if let Some(standing) = &self.standing {
            standing.encode(out);
        }
    }

    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader { unread: bytes };
        let [log_id_len] = reader.array::<1>()?;
        let log = match reader.bytes(log_id_len.into())? {
            [] => None,
            id => Some(LogId::decode(id)?),
        };
        let mut directory_ids = BTreeMap::new();
        for _ in 0..reader.u32()? {
            let [member, directory_id] = reader.numbers()?;
            directory_ids.insert(MemberId(member), DirectoryId::unless_zero(directory_id)?);
        }
        let [applied, term] = reader.numbers()?;
        let mut newest_nonces = Vec::new();
        for _ in 0..reader.u32()? {
            let [index, term, number] = reader.numbers()?;
            newest_nonces.push(TermNonce { index, term, number });
        }
        let standing = match reader.unread {
            [] => None,
            _ => Some(Box::new(Standing::decode(&mut reader)?)),
        };
        Some(Self {
            log,
            directory_ids,
            nonces: TermNonces { applied, term, newest: newest_nonces },
            standing,
        })
    }
}

/// A member without a log id matches only an id that was assigned by an upgrade, because it may not
/// have received that entry yet.
pub(super) fn may_be_same_log(one: Option<LogId>, other: Option<LogId>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one == other,
        (Some(log), None) | (None, Some(log)) => log.assigned_by_upgrade,
        (None, None) => true,
    }
}

/// Names a log for operators. A log from etcd or an earlier release may have no id yet.
fn describe_log(log: Option<LogId>) -> String {
    log.map_or_else(|| "data without an origin".to_owned(), |log| log.to_string())
}

impl IdentityMismatch {
    /// Explains the mismatch to an operator, and how to resolve it.
    #[must_use]
    pub fn explain(&self, own: MemberId, peer: MemberId) -> String {
        const WAYS_OUT: &str = "They exchange no votes, entries or snapshots, and each keeps its data. To continue \
             with the majority's data, move the other member's data directory away and replace that \
             member. To continue with that member's data, stop all members, start it with \
             --force-new-cluster, and add the others with empty data directories";
        let cause = match *self {
            Self::History { own: here, other } => format!(
                "members {own} and {peer} have different histories: {own} has {}, and {peer} has {}",
                describe_log(here),
                describe_log(other)
            ),
            Self::Fork { index } => format!(
                "members {own} and {peer} have different histories: they have different entries up to {index}, as after a \
                 start on older copies of data directories"
            ),
            Self::Split { member, own: here, other } => format!(
                "members {own} and {peer} may have different histories: {own} knows member {member} with the disk {here}, and \
                 {peer} with the disk {other}"
            ),
            Self::Disk { member, known, found } if known.succeeds(found) => {
                return format!(
                    "member {member} runs on the disk {found} of an interrupted join, but has \
                     since started over on the disk {known}. Start it on that newer data \
                     directory, or move the current one away and start it empty. See \
                     docs/operating/histories.md"
                );
            }
            Self::Disk { member, known, found } => {
                return format!(
                    "member {member} has the disk {found}, and is known with the disk {known}. It \
                     has lost its votes and entries, so it cannot participate under this id. \
                     Either start it on its former data directory, or move the current one away \
                     and replace the member: with --auto-rejoin, or by `member remove` and \
                     `member add`. See docs/operating/histories.md"
                );
            }
        };
        format!("{cause}. {WAYS_OUT}. See docs/operating/recovery.md")
    }
}
