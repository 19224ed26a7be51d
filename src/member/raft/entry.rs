//! Encodes raft's entries and hard state for the log. Numbers are little-endian.
//!
//! ```text
//! entry       0        8      9            13
//!             | term   | kind | context len | context .. | data ..
//! hard state  0        8      16       24
//!             | term   | vote | commit |
//! ```

use bytes::{Buf, Bytes};
use protobuf::Message as _;
use raft::eraftpb::{Entry, EntryType, HardState};
use thiserror::Error;
use urd_base::ids::Index;
use urd_base::limits::NUMBER_MAX;
use urd_base::version::NEWER;
use urd_store::command::{Batch, DecodeError};
use urd_wal::disk::Disk;
use urd_wal::{AppendError, Log};

use super::conf_state;
use super::pending::ProposalId;

/// Bytes of an encoded entry's fixed head: term, kind and length of the context.
pub const HEAD_BYTES: usize = 13;

/// Most bytes of entries per write when `write_log` creates a raft log from existing entries. A
/// longer entry is written alone.
const WRITE_BYTES: usize = 1 << 20;

pub(crate) const HARD_STATE_BYTES: usize = 24;

/// An entry or hard state in the log that this version cannot decode: it has a newer format, or it
/// is damaged although its checksum is correct.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "the log's {} cannot be read: {what}{}",
    record_name(*index),
    if *is_from_newer_release { format!(": {NEWER}") } else { String::new() }
)]
pub struct MalformedRecord {
    /// 0 for the hard state.
    pub index: u64,
    pub what: &'static str,
    /// Whether the log record has an unknown kind, which suggests that a newer release wrote it.
    pub is_from_newer_release: bool,
}

fn record_name(index: u64) -> String {
    if index == 0 { "hard state".to_owned() } else { format!("entry {index}") }
}

/// Wraps `batch` in a raft entry without a proposer, as for etcd's imported log. A membership
/// change becomes a ConfChange entry.
///
/// # Errors
/// The batch is invalid.
pub fn of_batch(index: u64, term: u64, batch: Bytes) -> Result<Entry, DecodeError> {
    let entry = Entry { index, term, ..Entry::default() };
    let decoded = Batch::decode(batch.clone())?;
    let Some(change) = decoded.commands().first().and_then(conf_state::proposed_change) else {
        return Ok(Entry { data: batch, ..entry });
    };
    Ok(Entry {
        entry_type: EntryType::EntryConfChangeV2,
        data: change.write_to_bytes().expect("invariant: it has no required fields").into(),
        // The change's batch follows the proposal id in `context`. An id of zeros belongs to no
        // proposal.
        context: [&[0; ProposalId::BYTES][..], &batch[..]].concat().into(),
        ..entry
    })
}

/// The term of an encoded entry.
pub(super) fn term_of(mut payload: &[u8]) -> Option<u64> {
    payload.try_get_u64_le().ok()
}

/// Encodes an entry's term, kind and context. The log writes the entry's data after this head, so
/// the data need no copy.
pub fn encode_head(entry: &Entry) -> Vec<u8> {
    let context_len = u32::try_from(entry.context.len())
        .expect("invariant: contexts are ours and a few bytes long");
    let mut head = Vec::with_capacity(HEAD_BYTES + entry.context.len());
    head.extend_from_slice(&entry.term.to_le_bytes());
    head.push(match entry.entry_type {
        EntryType::EntryNormal => 0,
        EntryType::EntryConfChange => 1,
        EntryType::EntryConfChangeV2 => 2,
    });
    head.extend_from_slice(&context_len.to_le_bytes());
    head.extend_from_slice(&entry.context);
    head
}

pub fn decode(index: u64, payload: impl Into<Bytes>) -> Result<Entry, MalformedRecord> {
    let mut payload: Bytes = payload.into();
    let malformed = |what| MalformedRecord { index, what, is_from_newer_release: false };
    if payload.len() < HEAD_BYTES {
        return Err(malformed("its head is incomplete"));
    }
    let term = payload.get_u64_le();
    let kind = payload.get_u8();
    if term > NUMBER_MAX {
        return Err(malformed("term out of range"));
    }
    let context_len = payload.get_u32_le() as usize;
    let entry_type = match kind {
        0 => EntryType::EntryNormal,
        1 => EntryType::EntryConfChange,
        2 => EntryType::EntryConfChangeV2,
        _ => {
            return Err(MalformedRecord {
                is_from_newer_release: true,
                ..malformed("unknown kind")
            });
        }
    };
    if payload.len() < context_len {
        return Err(malformed("its context is incomplete"));
    }
    let data = payload.split_off(context_len);
    Ok(Entry { index, term, entry_type, context: payload, data, ..Entry::default() })
}

pub fn encode_hard_state(state: &HardState) -> [u8; HARD_STATE_BYTES] {
    let numbers = [state.term, state.vote, state.commit].map(u64::to_le_bytes);
    numbers.as_flattened().try_into().expect("invariant: three numbers")
}

pub fn decode_hard_state(bytes: &[u8]) -> Result<HardState, MalformedRecord> {
    let malformed = |what| MalformedRecord { index: 0, what, is_from_newer_release: false };
    let (&[term, vote, commit], []) = bytes.as_chunks() else {
        return Err(malformed("wrong length"));
    };
    let term = u64::from_le_bytes(term);
    let vote = u64::from_le_bytes(vote);
    let commit = u64::from_le_bytes(commit);
    if term.max(commit) > NUMBER_MAX {
        return Err(malformed("term or commit index out of range"));
    }
    Ok(HardState { term, vote, commit, ..HardState::default() })
}

/// The number of leading `records` that fit into `bytes_max`. The first one counts even if it is
/// longer.
fn count_for_one_write(records: &[urd_wal::NewEntry<'_>], bytes_max: usize) -> usize {
    let mut write_bytes = 0;
    for (count, record) in records.iter().enumerate() {
        let [head, data] = record.payload;
        write_bytes += urd_wal::ENTRY_BYTES + head.len() + data.len();
        if write_bytes > bytes_max {
            return count.max(1);
        }
    }
    records.len()
}

/// Creates a raft log with `hard_state` and the entries from index `base + 1` on, in a directory
/// that has no log. Each of `payloads` is one encoded entry, given as two slices to concatenate.
///
/// # Errors
/// The log cannot be created or written.
pub async fn write_log<D: Disk>(
    disk: D,
    options: urd_wal::LogOptions,
    base: Index,
    hard_state: &HardState,
    payloads: &[[&[u8]; 2]],
) -> Result<(), String> {
    let to_text = |error: &dyn std::error::Error| error.to_string();
    let (mut log, _) = Log::open(disk, options).await.map_err(|error| to_text(&error))?;
    log.restart(base.0);
    let hard_state = encode_hard_state(hard_state);
    let numbered = (base.0 + 1..).zip(payloads);
    let records: Vec<_> =
        numbered.map(|(index, &payload)| urd_wal::NewEntry { index, payload }).collect();
    let mut unwritten = &records[..];
    let bytes_max = WRITE_BYTES.min(log.append_bytes_max());
    loop {
        let (this_write, later_records) =
            unwritten.split_at(count_for_one_write(unwritten, bytes_max));
        match log.append(Some(&hard_state), this_write) {
            // The log needs its next segment first. Prepare it, and try the same records again.
            Err(AppendError::NotReady) => {
                let preparation = log.prepare().ok_or_else(|| to_text(&AppendError::NotReady))?;
                log.finish_preparation(preparation.run().await).map_err(|error| to_text(&error))?;
                continue;
            }
            write => {
                let written = write.map_err(|error| to_text(&error))?.done.await;
                log.finish_write(written.map_err(|error| to_text(&error))?);
            }
        }
        unwritten = later_records;
        if unwritten.is_empty() {
            return log.close().await.map_err(|error| to_text(&error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_decoded_as_it_was_encoded() {
        let entry = Entry {
            index: 7,
            term: 3,
            entry_type: EntryType::EntryConfChangeV2,
            context: Bytes::from_static(b"ctx"),
            data: Bytes::from_static(b"some data"),
            ..Entry::default()
        };
        let mut payload = encode_head(&entry);
        payload.extend_from_slice(&entry.data);
        assert_eq!(decode(7, payload).unwrap(), entry);
    }

    #[test]
    fn malformed_records_are_rejected() {
        assert!(decode(1, vec![0; HEAD_BYTES - 1]).is_err());
        let mut unknown_kind = vec![0; HEAD_BYTES];
        unknown_kind[8] = 3;
        assert!(decode(1, unknown_kind).is_err());
        let mut long_context = vec![0; HEAD_BYTES];
        long_context[9] = 1;
        assert!(decode(1, long_context).is_err());
        let term = (NUMBER_MAX + 1).to_le_bytes();
        assert!(decode(1, [&term[..], &[0; HEAD_BYTES - 8]].concat()).is_err());
        assert!(decode_hard_state(&[&term[..], &[0; HARD_STATE_BYTES - 8]].concat()).is_err());
        assert!(decode_hard_state(&[&[0; HARD_STATE_BYTES - 8], &term[..]].concat()).is_err());
        assert!(decode_hard_state(&[0; HARD_STATE_BYTES - 1]).is_err());
        assert!(decode_hard_state(&[0; HARD_STATE_BYTES + 8]).is_err());
    }

    #[test]
    fn a_hard_state_is_decoded_as_it_was_encoded() {
        let state = HardState { term: 1, vote: u64::MAX, commit: 1 << 40, ..HardState::default() };
        assert_eq!(decode_hard_state(&encode_hard_state(&state)).unwrap(), state);
    }
}
