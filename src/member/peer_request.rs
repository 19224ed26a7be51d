//! Requests that members send each other beside raft's messages, and their responses, as bytes.
//!
//! Little-endian. The sender may run a later release: a request of an unknown kind gets an error,
//! and after an unknown reason the caller retries.
//!
//! ```text
//! leases      request:   (kind u8: 0 renew, 1 remaining | lease i64) ...
//!             response:  (kind u8: 0 no such lease, 1 seconds, 2 + error code | seconds i64) ...
//! change      request:   the proposal's name and its batch, as the entry's context will have them
//!             response:  empty if it was proposed, or why not u8
//! hash        request:   revision i64
//!             response:  hash u32 | compacted i64 | revision i64
//! report      request:   empty, or a byte to make the member sample its load
//!             response:  `MemberReport`
//! repair      see `repair::pieces`
//! differs     request:   empty
//!             response:  empty
//! statement   request:   `StatementRequest` of the server's conversion check
//!             response:  `Statement`
//! rejoin      request:   `admission::rejoin::RejoinRequest`
//!             response:  the list of members, as for `PeerRequestKind::Members`
//! admission   request:   `admission::AdmissionRequest` as JSON
//!             response:  `admission::AdmissionResponse` as JSON | line feed
//!                        | a running member's list of members, if it has one
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Enumeration;
use urd_base::error::Unavailable;
use urd_base::ids::{LeaseId, MemberId, Revision};

use super::repair::WantedPiece;
use crate::lease_request::{LeaseRequest, LeaseResponse};

/// The kind of a request to a peer, as its number on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum PeerRequestKind {
    /// Asks the leader to renew leases, or for their remaining TTLs.
    Leases = 1,
    /// Asks the leader to propose a membership change.
    ChangeMembers = 2,
    /// Asks for the hash of the keys' history up to a revision.
    Hash = 3,
    /// Asks for the members of the cluster. A process that is about to join may send it.
    Members = 4,
    /// Asks a member for its status, as a `MemberReport`.
    Report = 5,
    /// Asks for data that a member under [repair](super::repair) lacks.
    Repair = 6,
    /// Reports that the receiver's data differ from those of a majority.
    Differs = 7,
    /// Asks the leader to replace a member that has lost its directory. A process that is not a
    /// member sends it.
    Rejoin = 8,
    /// Asks a bootstrap peer or a running member for its state. A newcomer sends it.
    Admission = 9,
    /// Asks for a hash of the leases and users, and whether the member has converted them itself.
    Statement = 10,
}

impl PeerRequestKind {
    pub fn from_byte(byte: u8) -> Option<Self> {
        Self::try_from(i32::from(byte)).ok()
    }
}

/// A request from another member that is served in a pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerRequest {
    Leases(Vec<LeaseRequest>),
    /// Asks the leader to propose a membership change. The bytes, a proposal id and a batch, become
    /// the raft entry's `context`.
    ChangeMembers(Bytes),
    /// The member with this id is under repair, and asks for data.
    Repair(MemberId, WantedPiece),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerResponse {
    /// One response for each lease request, in order.
    Leases(Vec<LeaseResponse>),
    ChangeMembers(ChangeResponse),
    /// The data for a repair. `None` if the responding member does not have them.
    Repair(Option<Bytes>),
}

impl PeerRequest {
    pub fn encode(self) -> (PeerRequestKind, Bytes) {
        match self {
            Self::Leases(requests) => (PeerRequestKind::Leases, encode_lease_requests(&requests)),
            Self::ChangeMembers(context) => (PeerRequestKind::ChangeMembers, context),
            Self::Repair(requester, piece) => (PeerRequestKind::Repair, piece.encode(requester)),
        }
    }

    /// Decodes a peer's request. `None` if it is malformed, or of a kind that `Member::pass` does
    /// not serve, such as `Hash`.
    pub fn decode(kind: PeerRequestKind, body: Bytes) -> Option<Self> {
        match kind {
            PeerRequestKind::Leases => decode_lease_requests(body).map(Self::Leases),
            PeerRequestKind::ChangeMembers => Some(Self::ChangeMembers(body)),
            PeerRequestKind::Repair => {
                WantedPiece::decode(&body).map(|(from, wanted)| Self::Repair(from, wanted))
            }
            PeerRequestKind::Hash
            | PeerRequestKind::Members
            | PeerRequestKind::Report
            | PeerRequestKind::Differs
            | PeerRequestKind::Statement
            | PeerRequestKind::Rejoin
            | PeerRequestKind::Admission => None,
        }
    }
}

impl PeerResponse {
    /// For a repair, an empty body means that this member lacks the data.
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Leases(responses) => encode_lease_responses(responses),
            Self::ChangeMembers(outcome) => encode_change_response(*outcome),
            Self::Repair(bytes) => bytes.clone().unwrap_or_default(),
        }
    }

    /// Decodes the response to a request of `kind`. `None` if it is malformed, or if no
    /// `PeerRequest` has that kind.
    pub fn decode(kind: PeerRequestKind, body: Bytes) -> Option<Self> {
        match kind {
            PeerRequestKind::Leases => decode_lease_responses(body).map(Self::Leases),
            PeerRequestKind::ChangeMembers => {
                decode_change_response(&body).map(Self::ChangeMembers)
            }
            PeerRequestKind::Repair => {
                Some(Self::Repair(Some(body).filter(|body| !body.is_empty())))
            }
            PeerRequestKind::Hash
            | PeerRequestKind::Members
            | PeerRequestKind::Report
            | PeerRequestKind::Differs
            | PeerRequestKind::Statement
            | PeerRequestKind::Rejoin
            | PeerRequestKind::Admission => None,
        }
    }
}

const PAIR_BYTES: usize = 9;

fn encode_pairs(pairs: impl ExactSizeIterator<Item = (u8, i64)>) -> Bytes {
    let mut bytes = BytesMut::with_capacity(pairs.len() * PAIR_BYTES);
    for (kind, number) in pairs {
        bytes.put_u8(kind);
        bytes.put_i64_le(number);
    }
    bytes.freeze()
}

fn decode_pairs<T>(bytes: &[u8], decode: impl Fn(u8, i64) -> Option<T>) -> Option<Vec<T>> {
    let (pairs, []) = bytes.as_chunks::<PAIR_BYTES>() else { return None };
    let mut decoded = Vec::with_capacity(pairs.len());
    for &[kind, number @ ..] in pairs {
        decoded.push(decode(kind, i64::from_le_bytes(number))?);
    }
    Some(decoded)
}

fn encode_lease_requests(requests: &[LeaseRequest]) -> Bytes {
    encode_pairs(requests.iter().map(|request| match request {
        LeaseRequest::Renew(id) => (0, id.0),
        LeaseRequest::Remaining(id) => (1, id.0),
    }))
}

fn decode_lease_requests(bytes: Bytes) -> Option<Vec<LeaseRequest>> {
    decode_pairs(&bytes, |kind, id| match kind {
        0 => Some(LeaseRequest::Renew(LeaseId(id))),
        1 => Some(LeaseRequest::Remaining(LeaseId(id))),
        _ => None,
    })
}

/// Errors that a response to a peer can carry. An error's position in this array is its code on the
/// wire.
const ERRORS_BY_CODE: [Unavailable; 9] = [
    Unavailable::NoLeader,
    Unavailable::LeaderChanged,
    Unavailable::TimedOut,
    Unavailable::TooManyRequests,
    Unavailable::DiskFull,
    Unavailable::Stopped,
    Unavailable::NotEnoughStarted,
    Unavailable::Unhealthy,
    Unavailable::LearnerNotReady,
];

fn encode_lease_responses(responses: &[LeaseResponse]) -> Bytes {
    encode_pairs(responses.iter().map(|response| match response {
        Ok(None) => (0, 0),
        Ok(Some(seconds)) => (1, *seconds),
        Err(error) => (2 + code_of_error(*error), 0),
    }))
}

fn decode_lease_responses(bytes: Bytes) -> Option<Vec<LeaseResponse>> {
    decode_pairs(&bytes, |kind, seconds| match kind {
        0 => Some(Ok(None)),
        1 => Some(Ok(Some(seconds))),
        error_kind => Some(Err(error_of_code(error_kind - 2))),
    })
}

fn error_of_code(code: u8) -> Unavailable {
    ERRORS_BY_CODE.get(usize::from(code)).copied().unwrap_or(Unavailable::NoLeader)
}

fn code_of_error(error: Unavailable) -> u8 {
    // Errors with an unknown outcome are all sent as `TimedOut`: the protocol has no other
    // code for them.
    let error = if error.leaves_outcome_open() { Unavailable::TimedOut } else { error };
    let position = ERRORS_BY_CODE.iter().position(|other| *other == error);
    // Errors without a wire code are sent as code 0, `NoLeader`, after which the peer retries.
    position.and_then(|position| u8::try_from(position).ok()).unwrap_or(0)
}

/// Whether a membership change was proposed, or why not.
pub type ChangeResponse = Result<(), Unavailable>;

fn encode_change_response(response: ChangeResponse) -> Bytes {
    match response {
        Ok(()) => Bytes::new(),
        Err(error) => Bytes::copy_from_slice(&[code_of_error(error)]),
    }
}

fn decode_change_response(bytes: &[u8]) -> Option<ChangeResponse> {
    match *bytes {
        [] => Some(Ok(())),
        [code] => Some(Err(error_of_code(code))),
        _ => None,
    }
}

/// A hash of the keys' history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryHash {
    pub hash: u32,
    /// The revision before which the history was compacted.
    pub compacted: Revision,
    /// The revision up to which the keys' history was hashed.
    pub revision: Revision,
}

impl HistoryHash {
    pub fn encode(self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(20);
        bytes.put_u32_le(self.hash);
        bytes.put_i64_le(self.compacted.0);
        bytes.put_i64_le(self.revision.0);
        bytes.freeze()
    }

    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.len() != 20 {
            return None;
        }
        let hash = bytes.get_u32_le();
        let compacted = Revision(bytes.get_i64_le());
        let revision = Revision(bytes.get_i64_le());
        Some(Self { hash, compacted, revision })
    }
}

#[cfg(test)]
mod tests {
    use urd_base::ids::{Index, Term};
    use urd_engine::ChangeId;

    use super::*;

    #[test]
    fn requests_and_responses_about_leases_survive_the_wire() {
        let requests = vec![LeaseRequest::Renew(LeaseId(-7)), LeaseRequest::Remaining(LeaseId(9))];
        let (kind, bytes) = PeerRequest::Leases(requests.clone()).encode();
        for cut in 1..bytes.len() {
            let cut_short = decode_lease_requests(bytes.slice(..cut));
            assert!(cut_short.is_none_or(|found| found.len() < requests.len()));
        }
        assert_eq!(PeerRequest::decode(kind, bytes), Some(PeerRequest::Leases(requests)));
        let mut responses: Vec<LeaseResponse> = vec![Ok(None), Ok(Some(60))];
        responses.extend(ERRORS_BY_CODE.map(Err));
        let response = PeerResponse::Leases(responses);
        let bytes = response.encode();
        assert_eq!(PeerResponse::decode(kind, bytes.clone()), Some(response));
        assert_eq!(PeerResponse::decode(kind, bytes.slice(1..)), None);
    }

    #[test]
    fn responses_to_changes_survive_the_wire() {
        let mut responses: Vec<ChangeResponse> = vec![Ok(())];
        responses.extend(ERRORS_BY_CODE.map(Err));
        for response in responses {
            assert_eq!(decode_change_response(&encode_change_response(response)), Some(response));
        }
        let lost = encode_change_response(Err(Unavailable::LeaderFailed));
        assert_eq!(decode_change_response(&lost), Some(Err(Unavailable::TimedOut)));
        assert_eq!(decode_change_response(&[200]), Some(Err(Unavailable::NoLeader)));
        assert_eq!(decode_change_response(&[1, 1]), None);
    }

    #[test]
    fn requests_and_responses_of_a_repair_survive_the_wire() {
        let pieces = [
            WantedPiece::Change(ChangeId { revision: Revision(7), sub: 2 }),
            WantedPiece::EntryBefore { index: Index(7), term: Term(2) },
            WantedPiece::Snapshot { min_index: Index(7), only_from_leader: false },
            WantedPiece::Snapshot { min_index: Index(7), only_from_leader: true },
            WantedPiece::FreshSnapshot,
        ];
        for wanted in pieces {
            let request = PeerRequest::Repair(MemberId(3), wanted);
            let (kind, bytes) = request.clone().encode();
            assert_eq!(PeerRequest::decode(kind, bytes.slice(..bytes.len() - 1)), None);
            assert_eq!(PeerRequest::decode(kind, bytes), Some(request));
        }
        for piece in [None, Some(Bytes::from_static(b"piece"))] {
            let response = PeerResponse::Repair(piece);
            assert_eq!(
                PeerResponse::decode(PeerRequestKind::Repair, response.encode()),
                Some(response)
            );
        }
    }

    #[test]
    fn unknown_bytes_are_refused() {
        assert_eq!(decode_lease_requests(Bytes::from_static(&[2, 0, 0, 0, 0, 0, 0, 0, 0])), None);
        assert_eq!(
            decode_lease_responses(Bytes::from_static(&[99, 0, 0, 0, 0, 0, 0, 0, 0])),
            Some(vec![Err(Unavailable::NoLeader)]),
            "a reason of a later version"
        );
        assert_eq!(HistoryHash::decode(&[0; 19]), None);
        let hash = HistoryHash { hash: 1, compacted: Revision(-1), revision: Revision(9) };
        assert_eq!(HistoryHash::decode(&hash.encode()), Some(hash));
        assert_eq!(PeerRequestKind::from_byte(0), None);
        assert_eq!(
            PeerRequestKind::from_byte(PeerRequestKind::Hash as u8),
            Some(PeerRequestKind::Hash)
        );
    }
}
