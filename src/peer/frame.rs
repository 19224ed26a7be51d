//! The frames that members exchange, as bytes. `FORMAT.md` describes them.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Enumeration;
use thiserror::Error;
use urd_base::ids::{ClusterId, MemberId};
use urd_base::version::{Version, VersionRange};
use urd_member::admission::HandshakeIdentity;
use urd_member::condition::Condition;

use super::error::{RefusalReason, RequestError};
use super::occupant::ProcessId;

/// Bytes before a frame's body: length, kind, checksum.
pub(super) const HEAD_BYTES: usize = 12;
pub(super) const PING_BYTES: usize = 8;
/// Offset of the sender's highest protocol version in the head of a HELLO frame. The frame's
/// checksum does not cover this byte, so the next byte repeats it with inverted bits as a check.
const HIGHEST_VERSION_OFFSET: usize = 5;
const MAGIC: [u8; 8] = *b"urd-peer";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub(super) enum PeerFrameKind {
    Hello = 1,
    Welcome = 2,
    Refusal = 3,
    Message = 4,
    Ping = 5,
    Pong = 6,
    Request = 7,
    Response = 8,
    Header = 9,
    Chunk = 10,
    End = 11,
    Outcome = 12,
    ChunkAck = 13,
    Resume = 14,
    HandshakeIdentity = 15,
    Condition = 16,
    Process = 17,
    CallBack = 18,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(super) enum MalformedFrame {
    #[error("a frame of {found} bytes, where at most {max} are allowed")]
    Length { found: usize, max: usize },
    #[error("a frame with checksum {found:08x} instead of {expected:08x}")]
    Checksum { expected: u32, found: u32 },
    #[error("{0}")]
    Body(&'static str),
    #[error(transparent)]
    Message(#[from] urd_member::raft::message::Invalid),
}

/// The CRC-32 in a frame's head. It covers the kind, the body's length as 8 bytes, and the body.
fn checksum(kind: u8, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[kind]);
    hasher.update(&(body.len() as u64).to_le_bytes());
    hasher.update(body);
    hasher.finalize()
}

/// Appends a frame whose body `fill` writes.
pub(super) fn put(out: &mut Vec<u8>, kind: PeerFrameKind, fill: impl FnOnce(&mut Vec<u8>)) {
    let frame_start = out.len();
    out.resize(frame_start + HEAD_BYTES, 0);
    fill(out);
    let body = &out[frame_start + HEAD_BYTES..];
    let length = u32::try_from(body.len()).expect("invariant: bodies are bounded far below");
    let crc = checksum(kind as u8, body);
    let head = &mut out[frame_start..frame_start + HEAD_BYTES];
    head[..4].copy_from_slice(&length.to_le_bytes());
    head[4] = kind as u8;
    // Bytes 5 to 7 of the head stay zero.
    head[8..].copy_from_slice(&crc.to_le_bytes());
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub(super) enum ConnectionPurpose {
    Control = 1,
    Bulk = 2,
    Snapshot = 3,
    Request = 4,
    Callback = 5,
}

/// Appends a HELLO, the first frame of a connection. Its body has the sender's lowest protocol
/// version, and spare bytes of its head have the highest.
pub(super) fn put_hello(out: &mut Vec<u8>, hello: &Hello) {
    let frame_start = out.len();
    put(out, PeerFrameKind::Hello, |out| hello.encode(out));
    let Version(highest) = hello.supported_versions.highest;
    out[frame_start + HIGHEST_VERSION_OFFSET..][..2].copy_from_slice(&[highest, !highest]);
}

/// The first frame that the dialling side sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    /// The protocol versions that the sender's release understands.
    pub(super) supported_versions: VersionRange,
    pub(super) cluster: ClusterId,
    /// The sender's id; 0 if it is not a member.
    pub(super) from: MemberId,
    /// The member that the sender wants to reach; 0 for any.
    pub(super) to: MemberId,
    pub(super) purpose: ConnectionPurpose,
}

/// Size of a HELLO frame's body. Extra bytes are ignored.
pub(super) const HELLO_BYTES: usize = 40;

impl Hello {
    /// False for a process that is not a member yet, such as one that is about to join.
    pub(super) fn is_from_member(&self) -> bool {
        self.from != MemberId(0)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_slice(&MAGIC);
        out.put_u32_le(self.supported_versions.lowest.0.into());
        out.put_u32_le(self.purpose as u32);
        out.put_u64_le(self.cluster.0);
        out.put_u64_le(self.from.0);
        out.put_u64_le(self.to.0);
    }

    /// Decodes a HELLO frame's body, which has the sender's lowest protocol version.
    /// `highest_version_bytes` are from the frame's head: the highest version and a check byte, or
    /// zeros if the sender supports only one version.
    pub(super) fn decode(
        highest_version_bytes: [u8; 2],
        mut body: &[u8],
    ) -> Result<Self, MalformedFrame> {
        if body.len() < HELLO_BYTES || !body.starts_with(&MAGIC) {
            return Err(MalformedFrame::Body("not a hello of a member"));
        }
        body.advance(MAGIC.len());
        let lowest = Version(u8::try_from(body.get_u32_le()).unwrap_or(u8::MAX));
        let highest = match highest_version_bytes {
            [0, 0] => lowest,
            [highest, inverted] if inverted == !highest && highest >= lowest.0 => Version(highest),
            _ => return Err(MalformedFrame::Body("a hello with damaged versions")),
        };
        let supported_versions = VersionRange { lowest, highest };
        let purpose = ConnectionPurpose::try_from(body.get_i32_le())
            .map_err(|_| MalformedFrame::Body("a hello with an unknown purpose"))?;
        let cluster = ClusterId(body.get_u64_le());
        let from = MemberId(body.get_u64_le());
        let to = MemberId(body.get_u64_le());
        Ok(Self { supported_versions, cluster, from, to, purpose })
    }
}

/// The status byte of an OUTCOME or a RESPONSE without an error.
pub(super) const SUCCEEDED: u8 = 0;
/// The status byte that is sent before an error text. A receiver takes all but [`SUCCEEDED`] for an
/// error.
pub(super) const FAILED: u8 = 1;

/// The body of an OUTCOME frame, which ends a snapshot transfer.
pub(super) fn encode_outcome(outcome: &Result<(), String>) -> Vec<u8> {
    match outcome {
        Ok(()) => vec![SUCCEEDED],
        Err(text) => [&[FAILED], text.as_bytes()].concat(),
    }
}

/// The body of a WELCOME frame, which accepts a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Welcome {
    pub(super) supported_versions: VersionRange,
    /// The sender's `--leader-priority`.
    pub(super) leader_priority: u32,
    pub(super) process: ProcessId,
}

const WELCOME_BYTES: usize = 14;

impl Welcome {
    pub(super) fn encode(self) -> Vec<u8> {
        let VersionRange { lowest, highest } = self.supported_versions;
        let mut body = vec![lowest.0, highest.0];
        body.put_u32_le(self.leader_priority);
        body.put_u64_le(self.process.0);
        body
    }

    /// Extra bytes are ignored, so that later releases can add fields.
    pub(super) fn decode(mut body: &[u8]) -> Result<Self, MalformedFrame> {
        if body.len() < WELCOME_BYTES {
            return Err(MalformedFrame::Body("a welcome that is truncated"));
        }
        let (lowest, highest) = (Version(body.get_u8()), Version(body.get_u8()));
        if lowest > highest {
            return Err(MalformedFrame::Body("a welcome with damaged versions"));
        }
        Ok(Self {
            supported_versions: VersionRange { lowest, highest },
            leader_priority: body.get_u32_le(),
            process: ProcessId(body.get_u64_le()),
        })
    }
}

pub(super) fn decode_identity(body: &[u8]) -> Result<HandshakeIdentity, MalformedFrame> {
    HandshakeIdentity::decode(body)
        .ok_or(MalformedFrame::Body("a card that is truncated or invalid"))
}

pub(super) fn decode_process(mut body: &[u8]) -> Result<ProcessId, MalformedFrame> {
    let id = body.try_get_u64_le().map(ProcessId);
    id.map_err(|_| MalformedFrame::Body("a process id that is truncated"))
}

pub(super) fn decode_condition(body: &[u8]) -> Result<Condition, MalformedFrame> {
    Condition::decode(body).ok_or(MalformedFrame::Body("a condition that is truncated"))
}

pub(super) fn encode_refusal(reason: RefusalReason, text: &str) -> Vec<u8> {
    [&[reason as u8], text.as_bytes()].concat()
}

/// A reason that a later version has added becomes `Other`.
pub(super) fn decode_refusal(body: &[u8]) -> Result<(RefusalReason, String), MalformedFrame> {
    let malformed = MalformedFrame::Body("a refusal without a reason");
    let (number, text) = body.split_first().ok_or(malformed)?;
    let reason = RefusalReason::try_from(i32::from(*number)).unwrap_or(RefusalReason::Other);
    Ok((reason, String::from_utf8_lossy(text).into_owned()))
}

/// A request to a peer or its response, matched by `number`. In a response, `kind` is [`SUCCEEDED`]
/// or [`FAILED`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RequestOrResponse {
    pub(super) number: u64,
    pub(super) kind: u8,
    pub(super) body: Bytes,
}

impl RequestOrResponse {
    /// The size of `number` and `kind`.
    pub(super) const HEAD_BYTES: usize = 9;

    /// The body of a successful response, or else the peer's error text.
    pub(super) fn into_result(self) -> Result<Bytes, RequestError> {
        match self.kind {
            SUCCEEDED => Ok(self.body),
            _ => Err(RequestError::Failed(String::from_utf8_lossy(&self.body).into_owned())),
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.number);
        out.put_u8(self.kind);
        out.put_slice(&self.body);
    }

    pub(super) fn decode(mut body: Bytes) -> Result<Self, MalformedFrame> {
        if body.len() < Self::HEAD_BYTES {
            return Err(MalformedFrame::Body("a request or a response without a number"));
        }
        Ok(Self { number: body.get_u64_le(), kind: body.get_u8(), body })
    }
}

/// Splits the received bytes of a connection into frames.
#[derive(Debug, Default)]
pub(super) struct PeerDeframer {
    received: BytesMut,
    /// The peer's highest protocol version and a check byte, if the last frame was a HELLO. Zeros
    /// after any other frame.
    highest_version_bytes: [u8; 2],
}

impl PeerDeframer {
    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.received.extend_from_slice(bytes);
    }

    pub(super) fn unread(&self) -> &[u8] {
        &self.received
    }

    /// Drops bytes that precede the first frame.
    pub(super) fn skip(&mut self, bytes: usize) {
        self.received.advance(bytes);
    }

    /// The bytes that the next frame lacks, after [`PeerDeframer::next_frame`] has returned `None`.
    /// `None` until its head has arrived. Read no more than these: the frame would else move to a
    /// buffer of twice the size, which its entries then keep.
    pub(super) fn missing_bytes(&self) -> Option<usize> {
        let length = self.received.get(..HEAD_BYTES)?.get_u32_le() as usize;
        Some(HEAD_BYTES + length - self.received.len())
    }

    pub(super) fn highest_version_bytes(&self) -> [u8; 2] {
        self.highest_version_bytes
    }

    /// The next frame's kind and body (not copied), or `None` until it is complete. A body of over
    /// `body_bytes_max` is an error. Frames of unknown kinds are skipped: a peer of a later version
    /// may send them.
    pub(super) fn next_frame(
        &mut self,
        body_bytes_max: usize,
    ) -> Result<Option<(PeerFrameKind, Bytes)>, MalformedFrame> {
        loop {
            let Some(mut head) = self.received.get(..HEAD_BYTES) else { return Ok(None) };
            let length = head.get_u32_le() as usize;
            let kind = head.get_u8();
            // Only a HELLO uses these two bytes. The byte after them is unused.
            let highest_version_bytes = [head.get_u8(), head.get_u8()];
            head.advance(1);
            let crc = head.get_u32_le();
            if self.received.starts_with(b"HTTP/") {
                return Err(MalformedFrame::Body(
                    "an HTTP response in place of a frame: a proxy must use HTTP/1.1 and pass the upgrade",
                ));
            }
            // Refuse a long body before memory is reserved for it.
            if length > body_bytes_max {
                return Err(MalformedFrame::Length { found: length, max: body_bytes_max });
            }
            let frame_bytes = HEAD_BYTES + length;
            if self.received.capacity() < frame_bytes {
                // `reserve` could double the old buffer. `with_capacity` would set a minimum size
                // for all later buffers.
                let begun = std::mem::take(&mut self.received);
                self.received.reserve(frame_bytes);
                self.received.extend_from_slice(&begun);
            }
            if self.received.len() < frame_bytes {
                return Ok(None);
            }
            let mut frame = self.received.split_to(frame_bytes).freeze();
            frame.advance(HEAD_BYTES);
            let expected = checksum(kind, &frame);
            if crc != expected {
                return Err(MalformedFrame::Checksum { expected, found: crc });
            }
            self.highest_version_bytes = highest_version_bytes;
            if let Ok(kind) = PeerFrameKind::try_from(i32::from(kind)) {
                return Ok(Some((kind, frame)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use urd_base::version::SUPPORTED_VERSIONS;

    use super::*;

    fn framed(kind: PeerFrameKind, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put(&mut out, kind, |out| out.extend_from_slice(body));
        out
    }

    #[test]
    fn frames_are_found_wherever_the_bytes_are_split() {
        let mut wire = framed(PeerFrameKind::Message, b"first");
        wire.extend(framed(PeerFrameKind::Ping, b""));
        for step in 1..wire.len() {
            let mut deframer = PeerDeframer::default();
            let mut frames = Vec::new();
            for chunk in wire.chunks(step) {
                deframer.extend(chunk);
                while let Some((kind, body)) = deframer.next_frame(100).unwrap() {
                    frames.push((kind, body.to_vec()));
                }
            }
            assert_eq!(
                frames,
                [(PeerFrameKind::Message, b"first".to_vec()), (PeerFrameKind::Ping, Vec::new())]
            );
        }
    }

    #[test]
    fn each_frame_gets_a_buffer_of_its_size() {
        let wire = framed(PeerFrameKind::Message, &[7; 3000]);
        let mut deframer = PeerDeframer::default();
        assert_eq!(deframer.missing_bytes(), None);
        deframer.extend(&wire[..2000]);
        assert_eq!(deframer.next_frame(3000), Ok(None));
        assert_eq!(deframer.missing_bytes(), Some(wire.len() - 2000));
        assert_eq!(deframer.received.capacity(), wire.len());
        deframer.extend(&wire[2000..]);
        let _kept = deframer.next_frame(3000).unwrap().unwrap();
        deframer.extend(&wire[..20]);
        assert_eq!(deframer.received.capacity(), 20);
    }

    #[test]
    fn a_frame_of_an_unknown_kind_is_ignored() {
        let mut wire = framed(PeerFrameKind::Ping, b"of a later version");
        wire[4] = 200;
        let crc = checksum(200, &wire[HEAD_BYTES..]);
        wire[8..HEAD_BYTES].copy_from_slice(&crc.to_le_bytes());
        wire.extend(framed(PeerFrameKind::Message, b"known"));
        let mut deframer = PeerDeframer::default();
        deframer.extend(&wire);
        assert_eq!(
            deframer.next_frame(100),
            Ok(Some((PeerFrameKind::Message, Bytes::from_static(b"known"))))
        );
        assert_eq!(deframer.next_frame(100), Ok(None));
    }

    #[test]
    fn the_handshake_has_the_versions_of_both_sides() {
        let supported_versions = VersionRange { lowest: Version(14), highest: Version(15) };
        let hello = Hello {
            supported_versions,
            cluster: ClusterId(7),
            from: MemberId(1),
            to: MemberId(2),
            purpose: ConnectionPurpose::Control,
        };
        let mut wire = Vec::new();
        put_hello(&mut wire, &hello);
        assert_eq!(wire[5..7], [15, !15]);
        assert_eq!(wire[HEAD_BYTES..][8..12], [14, 0, 0, 0]);
        let mut deframer = PeerDeframer::default();
        deframer.extend(&wire);
        let (_, body) = deframer.next_frame(HELLO_BYTES).unwrap().unwrap();
        assert_eq!(Hello::decode(deframer.highest_version_bytes(), &body), Ok(hello));
        let [highest, inverted] = deframer.highest_version_bytes();
        assert!(Hello::decode([highest ^ 64, inverted], &body).is_err());

        let welcome = Welcome { supported_versions, leader_priority: 7, process: ProcessId(9) };
        let mut body = welcome.encode();
        assert_eq!(body, [14, 15, 7, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0]);
        assert!((0..body.len()).all(|cut| Welcome::decode(&body[..cut]).is_err()));
        assert_eq!(Welcome::decode(&body), Ok(welcome));
        body.extend(b"of a later version");
        assert_eq!(Welcome::decode(&body), Ok(welcome));
        body.swap(0, 1);
        assert!(Welcome::decode(&body).is_err());
    }

    #[test]
    fn a_flipped_bit_is_detected() {
        let wire = framed(PeerFrameKind::Message, b"some body");
        for bit in 0..wire.len() * 8 {
            let mut damaged = wire.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let mut deframer = PeerDeframer::default();
            deframer.extend(&damaged);
            // Bytes 5 to 7 are not covered by the checksum. With a greater length, the rest is
            // still awaited.
            let is_ignored = matches!(bit / 8, 5..8);
            match deframer.next_frame(1 << 20) {
                Ok(Some((kind, body))) => {
                    assert!(
                        is_ignored && kind == PeerFrameKind::Message && body == b"some body"[..]
                    );
                }
                Ok(None) => assert!(bit / 8 < 4, "bit {bit}"),
                Err(_) => {}
            }
        }
    }

    #[test]
    fn a_frame_that_is_too_long_is_refused_before_its_body_arrives() {
        let mut deframer = PeerDeframer::default();
        deframer.extend(&framed(PeerFrameKind::Message, &[0; 101])[..HEAD_BYTES]);
        assert_eq!(deframer.next_frame(100), Err(MalformedFrame::Length { found: 101, max: 100 }));
    }

    #[test]
    fn random_bytes_never_panic() {
        let mut random = urd_base::random::SplitMix64::new(7);
        for _ in 0..20_000 {
            let length = usize::try_from(random.draw() % 64).unwrap();
            let bytes: Vec<u8> = (0..length).map(|_| random.draw().to_le_bytes()[0]).collect();
            let mut deframer = PeerDeframer::default();
            deframer.extend(&bytes);
            while let Ok(Some(_)) = deframer.next_frame(1 << 16) {}
            Hello::decode(bytes.first_chunk().copied().unwrap_or_default(), &bytes).ok();
            Welcome::decode(&bytes).ok();
            decode_refusal(&bytes).ok();
            decode_process(&bytes).ok();
            RequestOrResponse::decode(Bytes::from(bytes)).ok();
        }
    }

    #[test]
    fn bodies_are_decoded_as_they_were_encoded() {
        let hello = Hello {
            supported_versions: SUPPORTED_VERSIONS,
            cluster: ClusterId(7),
            from: MemberId(0),
            to: MemberId(u64::MAX),
            purpose: ConnectionPurpose::Request,
        };
        let mut body = Vec::new();
        hello.encode(&mut body);
        assert_eq!(body.len(), HELLO_BYTES);
        let highest = [SUPPORTED_VERSIONS.highest.0, !SUPPORTED_VERSIONS.highest.0];
        assert_eq!(Hello::decode(highest, &body), Ok(hello));
        assert!((0..HELLO_BYTES).all(|cut| Hello::decode(highest, &body[..cut]).is_err()));
        for reason in (0..=255).filter_map(|number| RefusalReason::try_from(number).ok()) {
            let body = encode_refusal(reason, "because");
            assert_eq!(decode_refusal(&body), Ok((reason, "because".to_owned())));
        }
        // A reason of a later version.
        assert_eq!(
            decode_refusal(b"\xc8because"),
            Ok((RefusalReason::Other, "because".to_owned()))
        );
        let request = RequestOrResponse { number: 9, kind: 3, body: Bytes::from_static(b"?") };
        let mut body = Vec::new();
        request.encode(&mut body);
        assert_eq!(RequestOrResponse::decode(body.into()), Ok(request));
    }
}
