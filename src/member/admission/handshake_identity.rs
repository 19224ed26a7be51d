//! The card that two members show each other before they exchange a message, and its comparison.
//!
//! ```text
//! card    length of the log's id 1 (0: none) | the id | number of disks 4 | for each: member 8 | disk 8
//!         | applied 8 | raft term 8 | number of marks 4 | for each: index 8 | term 8 | number 8
//!         | from version 13, if the store is open: standing
//! ```
//!
//! Numbers are little-endian. Bytes after the [`Standing`] are ignored, so that a later release can append.

use std::collections::BTreeMap;

use bytes::BufMut;
use serde::{Deserialize, Serialize};
use urd_base::history::{DirectoryId, LogId};
use urd_base::ids::{Index, MemberId};
use urd_base::numbers::{ByteReader, put_numbers};
use urd_store::history::{TERM_NONCES_MAX, TermNonce};

use super::nonces::TermNonces;
use super::standing::Standing;

/// Most disks on an encoded card. A cluster has one for each member that it has ever had.
const DISKS_MAX: usize = 2048;

/// A member's log, and the disks that it knows, its own among them. A member of an earlier release has an empty card.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandshakeIdentity {
    pub log: Option<LogId>,
    pub disks: BTreeMap<MemberId, DirectoryId>,
    #[serde(rename = "marks")]
    pub nonces: TermNonces,
    /// `None` before version 13, and while the member repairs its files.
    #[serde(skip)]
    pub standing: Option<Box<Standing>>,
}

/// Why two members must not exchange messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentityMismatch {
    /// They have different logs. `None` is a log that has no id yet.
    History { own: Option<LogId>, other: Option<LogId> },
    /// They have one log, and different entries at `index`, or before it.
    Fork { index: Index },
    /// They know different disks of `member`, which is a third one. So each may have committed entries that the other lacks.
    Split { member: MemberId, own: DirectoryId, other: DirectoryId },
    /// `member`, which is one of the two, has another disk than the other one knows.
    Disk { member: MemberId, known: DirectoryId, found: DirectoryId },
}

impl HandshakeIdentity {
    /// Most bytes of an encoded card.
    pub const BYTES_MAX: usize =
        1 + LogId::BYTES + 4 + 16 * DISKS_MAX + 20 + 24 * TERM_NONCES_MAX + Standing::BYTES_MAX;

    /// Decides in a handshake whether the members `own_id` and `peer_id` may exchange messages. Their cards, `self` and
    /// `peer_identity`, must have the same id of the raft log, and the same disk id (the random id of a data directory) for each
    /// member that both know. Both get the same verdict.
    ///
    /// # Errors
    /// The members must not exchange messages.
    pub fn check(
        &self,
        own_id: MemberId,
        peer_id: MemberId,
        peer_identity: &Self,
    ) -> Result<(), IdentityMismatch> {
        if !may_be_same_log(self.log, peer_identity.log) {
            return Err(IdentityMismatch::History { own: self.log, other: peer_identity.log });
        }
        // A mark is a random number in a term's first entry. Different marks show that the logs have forked.
        if let Some(index) = self.nonces.fork(&peer_identity.nonces) {
            return Err(IdentityMismatch::Fork { index });
        }
        // A mismatch in the disk of one of the two is only remembered, since a `Split` over a third member takes precedence.
        let mut verdict = Ok(());
        for (&member, &peer_knows) in &peer_identity.disks {
            let Some(&self_knows) = self.disks.get(&member) else { continue };
            if self_knows == peer_knows {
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

    /// Appends the handshake card of the member `own`: the ids of its raft log and of each member's data directory (disk), its
    /// applied index and current term, and the random numbers (marks) that identify its newest terms.
    pub fn encode(&self, own: MemberId, out: &mut Vec<u8>) {
        let log_id = self.log.map(|log_id| log_id.encode()).unwrap_or_default();
        out.put_u8(u8::try_from(log_id.len()).expect("invariant: the id of a log is short"));
        out.put_slice(&log_id);
        let other_disks = self.disks.iter().filter(|(member, _)| **member != own);
        // Its own disk comes first, so that the limit never drops it.
        let own_disk = self.disks.get_key_value(&own);
        let disks: Vec<_> = own_disk.into_iter().chain(other_disks).take(DISKS_MAX).collect();
        out.put_u32_le(u32::try_from(disks.len()).expect("invariant: there are DISKS_MAX at most"));
        for (member, disk) in disks {
            put_numbers(out, &[member.0, disk.0]);
        }
        put_numbers(out, &[self.nonces.applied, self.nonces.term]);
        let nonces =
            &self.nonces.newest[self.nonces.newest.len().saturating_sub(TERM_NONCES_MAX)..];
        out.put_u32_le(
            u32::try_from(nonces.len()).expect("invariant: there are MARKS_MAX at most"),
        );
        for nonce in nonces {
            put_numbers(out, &[nonce.index, nonce.term, nonce.number]);
        }
        if let Some(standing) = &self.standing {
            standing.encode(out);
        }
    }

    /// Decodes a peer's handshake card: the ids of its raft log and of each member's data directory (disk), its applied index and
    /// current term, and the random numbers (marks) that identify its newest terms. `None` if the bytes are malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader { unread: bytes };
        let [log_id_len] = reader.array::<1>()?;
        let log = match reader.bytes(log_id_len.into())? {
            [] => None,
            id => Some(LogId::decode(id)?),
        };
        let mut disks = BTreeMap::new();
        for _ in 0..reader.u32()? {
            let [member, disk] = reader.numbers()?;
            disks.insert(MemberId(member), DirectoryId::unless_zero(disk)?);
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
            disks,
            nonces: TermNonces { applied, term, newest: newest_nonces },
            standing,
        })
    }
}

/// Whether two members can have the same log, judging by their ids of it. A member without an id matches only a log that got its
/// id from an entry (`assigned_by_upgrade`), since that member may not have the entry yet.
pub(super) fn may_be_same_log(one: Option<LogId>, other: Option<LogId>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one == other,
        (Some(log), None) | (None, Some(log)) => log.assigned_by_upgrade,
        (None, None) => true,
    }
}

/// Names a raft log in a message to operators. `log` is its random id, which includes the id of the data, their "origin". `None`
/// is a log that has no id yet, such as one from etcd or an earlier release.
pub(super) fn describe_log(log: Option<LogId>) -> String {
    log.map_or_else(|| "data without an origin".to_owned(), |log| log.to_string())
}

impl IdentityMismatch {
    /// Explains to an operator why this member, `own`, and `peer` exchange no messages, and how to go on. A disk is the id of a
    /// data directory.
    #[must_use]
    pub fn explain(&self, own: MemberId, peer: MemberId) -> String {
        const WAYS_OUT: &str = "They exchange no vote, entry or snapshot, and each keeps its data. To go on with the data of the \
            majority, move the data directory of the other member away, and let it join again. To go on with the data of that \
            member, stop all, start it with --force-new-cluster, and add the others with empty directories";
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
            Self::Disk { member, known, found } => {
                return format!(
                    "member {member} has the disk {found}, and is known with the disk {known}. It has lost its votes and entries, \
                     so it takes no part under this id. Either start it on its former data directory, or move the present one \
                     away and replace the member: with --auto-rejoin, or by `member remove` and `member add`. See docs/histories.md"
                );
            }
        };
        format!("{cause}. {WAYS_OUT}. See docs/histories.md")
    }
}
