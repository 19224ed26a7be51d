//! Decodes and checks the raft messages of other members.
//!
//! raft-rs trusts its messages and panics on an invalid one. So a message is checked here first, as
//! far as that is possible without this member's own raft state.
//! [`Driver::step`](crate::raft::Driver::step) checks the rest, and the requests in forwarded
//! proposals. The data of appended entries is not checked: the leader has done that.

use bytes::Bytes;
use protobuf::ProtobufError;
use protobuf::error::WireError;
use raft::eraftpb::{ConfState, EntryType, Message, MessageType};
use urd_base::ids::MemberId;
use urd_base::limits::{self, RECEIVED_NUMBER_MAX};

/// The defect of a raft message that no correct member sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub &'static str);

/// Decodes and checks a peer's raft message, without copying its entries. `None` if only a later
/// release knows its type.
pub fn decode(body: &Bytes, from: MemberId, to: MemberId) -> Result<Option<Message>, Invalid> {
    let message: Message = match protobuf::Message::parse_from_carllerche_bytes(body) {
        Ok(message) => message,
        Err(ProtobufError::WireError(WireError::InvalidEnumValue(_))) => return Ok(None),
        Err(_) => return Err(Invalid("not a raft message")),
    };
    check_sender_and_receiver(&message, from, to)?;
    if message.get_msg_type() == MessageType::MsgSnapshot {
        return Err(Invalid("a snapshot message without its snapshot"));
    }
    check(&message)?;
    Ok(Some(message))
}

/// The raft message in the header of a snapshot transfer. The snapshot itself follows in chunks.
///
/// # Errors
/// `header` is not a valid snapshot message, or its sender is not `from`, or its receiver is not
/// `to`.
pub fn snapshot_message(header: &[u8], from: MemberId, to: MemberId) -> Result<Message, String> {
    read_snapshot_message(header, from, to).map_err(|malformed| malformed.to_string())
}

/// Decodes and checks the raft message with which the member `from` announces a snapshot to `to`.
pub fn read_snapshot_message(
    header: &[u8],
    from: MemberId,
    to: MemberId,
) -> Result<Message, Invalid> {
    let message: Message =
        protobuf::Message::parse_from_bytes(header).map_err(|_| Invalid("not a raft message"))?;
    check_sender_and_receiver(&message, from, to)?;
    let metadata = message.get_snapshot().get_metadata();
    let is_valid = message.get_msg_type() == MessageType::MsgSnapshot
        && metadata.index > 0
        && (1..=message.term).contains(&metadata.term)
        && is_valid_conf(metadata.get_conf_state());
    if !is_valid {
        return Err(Invalid("not a snapshot message"));
    }
    check(&message)?;
    Ok(message)
}

fn check_sender_and_receiver(
    message: &Message,
    from: MemberId,
    to: MemberId,
) -> Result<(), Invalid> {
    if message.from == from.0 && message.to == to.0 {
        return Ok(());
    }
    Err(Invalid("a message from or to another member"))
}

/// Whether `conf` has a voter, no id twice or 0, and is not joint: members change one at a time.
fn is_valid_conf(conf: &ConfState) -> bool {
    let mut ids = [&conf.voters[..], &conf.learners].concat();
    let listed_ids = ids.len();
    ids.sort_unstable();
    ids.dedup();
    let is_joint =
        !conf.voters_outgoing.is_empty() || !conf.learners_next.is_empty() || conf.auto_leave;
    !conf.voters.is_empty() && ids.len() == listed_ids && !ids.contains(&0) && !is_joint
}

fn check(message: &Message) -> Result<(), Invalid> {
    let malformed = |what| Err(Invalid(what));
    check_numbers(message)?;
    // Refuse a priority, which Urd never sets: raft-rs would compare priorities when it grants
    // votes.
    if message.priority != 0 || message.deprecated_priority != 0 {
        return malformed("a message with a priority");
    }
    // Refuse a follower's request for a snapshot, which Urd never sends: raft-rs would stop sending
    // entries to that follower.
    if message.request_snapshot != 0 {
        return malformed("a request for a snapshot, which only a leader starts");
    }
    match message.get_msg_type() {
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgCheckQuorum
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus => return malformed("a message that is local to a member"),
        MessageType::MsgAppend => check_append(message)?,
        MessageType::MsgPropose if message.entries.is_empty() => {
            return malformed("a proposal without entries");
        }
        // Refuse forwarded membership changes: followers send those as peer requests, and the
        // leader proposes them itself.
        MessageType::MsgPropose
            if message.entries.iter().any(|it| it.entry_type != EntryType::EntryNormal) =>
        {
            return malformed("a forwarded proposal that is not a normal entry");
        }
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp if message.entries.len() != 1 => {
            return malformed("a read index without a context");
        }
        _ => {}
    }
    // All messages but forwarded requests need a term: raft-rs treats a message without one as
    // local.
    let needs_term =
        !matches!(message.get_msg_type(), MessageType::MsgPropose | MessageType::MsgReadIndex);
    match message.term {
        0 if needs_term => malformed("a message without a term"),
        1.. if !needs_term => malformed("a forwarded request with a term"),
        _ => Ok(()),
    }
}

/// Limits the number of a message's entries, and its terms and indexes, so that adding to them
/// cannot overflow.
fn check_numbers(message: &Message) -> Result<(), Invalid> {
    if message.entries.len() > limits::PEER_ENTRIES_PER_MESSAGE_MAX {
        return Err(Invalid("a message with too many entries"));
    }
    let metadata = message.get_snapshot().get_metadata();
    let numbers = [
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.reject_hint,
        metadata.index,
        metadata.term,
    ];
    let entry_numbers = message.entries.iter().flat_map(|entry| [entry.index, entry.term]);
    if numbers.into_iter().chain(entry_numbers).any(|number| number > RECEIVED_NUMBER_MAX) {
        return Err(Invalid("a message with a number out of range"));
    }
    Ok(())
}

/// Checks that an append's entries follow `message.index` without a gap, and that their terms do
/// not decrease.
fn check_append(message: &Message) -> Result<(), Invalid> {
    // The preceding entry needs a term: raft-rs gives missing entries term 0, so it would find a
    // match and append after a gap.
    let has_term = message.log_term > 0 || message.index == 0;
    if !has_term || message.log_term > message.term {
        return Err(Invalid("an append after an entry without a valid term"));
    }
    let with_expected_index = message.entries.iter().zip(message.index + 1..);
    if !with_expected_index.into_iter().all(|(entry, index)| entry.index == index) {
        return Err(Invalid("an append with a gap between entries"));
    }
    // Refuse an entry of term 0: raft-rs gives missing entries that term, and would skip the entry
    // as already appended.
    if message.entries.first().is_some_and(|first| first.term == 0) {
        return Err(Invalid("an append with an entry without a term"));
    }
    let terms = message.entries.iter().map(|entry| entry.term);
    let terms = std::iter::once(message.log_term).chain(terms).chain([message.term]);
    if !terms.is_sorted() {
        return Err(Invalid("an append with decreasing terms"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use protobuf::Message as _;
    use raft::eraftpb::Entry;

    use super::*;

    const FROM: MemberId = MemberId(2);
    const TO: MemberId = MemberId(1);

    fn message(message_type: MessageType) -> Message {
        let mut message = Message { from: FROM.0, to: TO.0, term: 5, ..Message::default() };
        message.set_msg_type(message_type);
        message
    }

    /// Appends entries with these indexes and terms after entry 7 of term 3.
    fn append(entries: &[(u64, u64)]) -> Message {
        let mut append = message(MessageType::MsgAppend);
        append.index = 7;
        append.log_term = 3;
        let entry = |&(index, term): &(u64, u64)| Entry { index, term, ..Entry::default() };
        append.set_entries(entries.iter().map(entry).collect());
        append
    }

    fn snapshot(index: u64, term: u64, conf: ConfState) -> Message {
        let mut message = message(MessageType::MsgSnapshot);
        let metadata = message.mut_snapshot().mut_metadata();
        metadata.index = index;
        metadata.term = term;
        metadata.set_conf_state(conf);
        message
    }

    fn conf(voters: &[u64], learners: &[u64]) -> ConfState {
        ConfState { voters: voters.to_vec(), learners: learners.to_vec(), ..ConfState::default() }
    }

    fn decoded(message: &Message) -> Result<Message, Invalid> {
        let decoded = decode(&message.write_to_bytes().unwrap().into(), FROM, TO)?;
        Ok(decoded.expect("a known type"))
    }

    /// Later versions of the protobuf crate skip unknown groups by recursion (RUSTSEC-2024-0437).
    #[test]
    fn nested_groups_are_refused() {
        // Each pair of bytes begins a group as field 100.
        let groups = [0xa3, 0x06].repeat(1 << 20);
        assert_eq!(decode(&groups.into(), FROM, TO), Err(Invalid("not a raft message")));
    }

    fn decoded_snapshot(message: &Message) -> Result<Message, String> {
        snapshot_message(&message.write_to_bytes().unwrap(), FROM, TO)
    }

    #[test]
    fn valid_messages_are_accepted() {
        for entries in [&[][..], &[(8, 3)], &[(8, 3), (9, 4), (10, 5)]] {
            assert_eq!(decoded(&append(entries)), Ok(append(entries)));
        }
        // The first entry of an empty log.
        let mut first = append(&[(1, 1)]);
        first.index = 0;
        first.log_term = 0;
        assert!(decoded(&first).is_ok());
        for message_type in [
            MessageType::MsgAppendResponse,
            MessageType::MsgHeartbeat,
            MessageType::MsgHeartbeatResponse,
            MessageType::MsgRequestVote,
            MessageType::MsgRequestVoteResponse,
            MessageType::MsgRequestPreVote,
            MessageType::MsgRequestPreVoteResponse,
            MessageType::MsgTimeoutNow,
            MessageType::MsgTransferLeader,
        ] {
            assert!(decoded(&message(message_type)).is_ok(), "{message_type:?}");
        }
        for message_type in [MessageType::MsgPropose, MessageType::MsgReadIndex] {
            let mut forwarded = message(message_type);
            forwarded.term = 0;
            forwarded.mut_entries().push(Entry::default());
            assert!(decoded(&forwarded).is_ok(), "{message_type:?}");
        }
        assert!(decoded_snapshot(&snapshot(9, 5, conf(&[1, 2], &[3]))).is_ok());
    }

    #[test]
    fn messages_on_which_raft_would_panic_are_refused() {
        let mut cases = vec![
            ("a gap", append(&[(9, 3)])),
            ("a gap within", append(&[(8, 3), (10, 3)])),
            ("a decreasing term", append(&[(8, 4), (9, 3)])),
            ("a term below that of the entry before", append(&[(8, 2)])),
            ("a term above the message's", append(&[(8, 6)])),
            ("a snapshot without chunks", snapshot(9, 5, conf(&[1], &[]))),
            ("a proposal without entries", Message { term: 0, ..message(MessageType::MsgPropose) }),
            (
                "a read index without a context",
                Message { term: 0, ..message(MessageType::MsgReadIndex) },
            ),
            ("a read index response without a context", message(MessageType::MsgReadIndexResp)),
        ];
        let mut change = Message { term: 0, ..message(MessageType::MsgPropose) };
        let entry_type = EntryType::EntryConfChangeV2;
        change.mut_entries().push(Entry { entry_type, ..Entry::default() });
        cases.push(("a change of membership", change));
        for local in [
            MessageType::MsgHup,
            MessageType::MsgBeat,
            MessageType::MsgCheckQuorum,
            MessageType::MsgUnreachable,
            MessageType::MsgSnapStatus,
        ] {
            cases.push(("a local message", message(local)));
        }
        for (what, message) in [
            ("an append", append(&[])),
            ("a heartbeat", message(MessageType::MsgHeartbeat)),
            ("a vote request", message(MessageType::MsgRequestVote)),
            ("a pre-vote response", message(MessageType::MsgRequestPreVoteResponse)),
        ] {
            cases.push((what, Message { term: 0, ..message }));
        }
        let edited = |edit: fn(&mut Message)| {
            let mut append = append(&[(8, 3)]);
            edit(&mut append);
            append
        };
        cases.push(("after an entry without a term", edited(|it| it.log_term = 0)));
        cases.push(("after an entry of a later term", edited(|it| it.log_term = 6)));
        cases.push(("the highest term", edited(|it| it.term = u64::MAX)));
        cases.push(("a term just out of range", edited(|it| it.term = (1 << 61) + 1)));
        cases.push(("the highest index", edited(|it| it.index = u64::MAX)));
        cases.push(("the highest commit index", edited(|it| it.commit = u64::MAX)));
        cases.push(("a priority", edited(|it| it.priority = -1)));
        cases.push(("a priority in the deprecated field", edited(|it| it.deprecated_priority = 1)));
        cases.push(("a request for a snapshot", edited(|it| it.request_snapshot = 1)));
        let first = |entries| Message { index: 0, log_term: 0, ..append(entries) };
        cases.push(("an entry without a term", first(&[(1, 0)])));
        cases.push((
            "entries without a term before one with a term",
            first(&[(1, 0), (2, 0), (3, 1)]),
        ));
        cases.push(("another sender", edited(|it| it.from = 3)));
        cases.push(("another receiver", edited(|it| it.to = 3)));
        for (what, message) in cases {
            assert!(decoded(&message).is_err(), "{what}");
        }
        assert!(decode(&Bytes::from_static(b"\xff"), FROM, TO).is_err());
    }

    #[test]
    fn a_message_type_of_a_later_version_is_ignored() {
        let mut bytes = message(MessageType::MsgHeartbeat).write_to_bytes().unwrap();
        bytes.extend([1 << 3, 99]);
        assert_eq!(decode(&bytes.into(), FROM, TO), Ok(None));
    }

    #[test]
    fn invalid_snapshot_messages_are_refused() {
        let mut joint = conf(&[1, 2], &[]);
        joint.voters_outgoing.push(3);
        for (what, message) in [
            ("no index", snapshot(0, 5, conf(&[1], &[]))),
            ("no term", snapshot(9, 0, conf(&[1], &[]))),
            ("a later term", snapshot(9, 6, conf(&[1], &[]))),
            ("no voters", snapshot(9, 5, conf(&[], &[1]))),
            ("a voter twice", snapshot(9, 5, conf(&[1, 1], &[]))),
            ("a voter that is also a learner", snapshot(9, 5, conf(&[1, 2], &[2]))),
            ("member 0", snapshot(9, 5, conf(&[0, 1], &[]))),
            ("a joint configuration", snapshot(9, 5, joint)),
            ("another message type", message(MessageType::MsgHeartbeat)),
        ] {
            assert!(decoded_snapshot(&message).is_err(), "{what}");
        }
    }
}
