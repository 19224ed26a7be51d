//! Decodes frames as a connection does, without a socket, for the simulator and for fuzzing.

use bytes::Bytes;
use raft::eraftpb::Message;
use urd_base::ids::MemberId;
use urd_base::limits;
use urd_member::raft::message;

use super::frame::{self, Hello, MalformedFrame, PeerDeframer, PeerFrameKind, RequestOrResponse};

pub const MESSAGE: u8 = PeerFrameKind::Message as u8;
pub const REQUEST: u8 = PeerFrameKind::Request as u8;
pub const PING: u8 = PeerFrameKind::Ping as u8;
/// The kind of the frame that begins a snapshot transfer.
pub const SNAPSHOT: u8 = PeerFrameKind::Header as u8;
pub const HEAD_BYTES: usize = frame::HEAD_BYTES;

/// A valid peer frame, decoded for the simulator or a fuzzer. Unlike on a real connection, any kind
/// may come in any order.
#[derive(Debug)]
pub enum Received {
    Message(Message),
    /// The first frame of a snapshot transfer, with raft's `MsgSnapshot`.
    Snapshot(Message),
    /// A frame with a peer's request or response: the request's kind or the response's status (0:
    /// success), and the body.
    Request(u8, Bytes),
    Ping(Bytes),
    /// A valid frame without its content. Holds the frame's kind as a number; for a HELLO, the
    /// connection's purpose instead.
    Other(u8),
}

/// Encodes a frame of the peer protocol. `None` if `kind` is not the number of a frame kind.
pub fn frame(kind: u8, body: &[u8]) -> Option<Vec<u8>> {
    let kind = PeerFrameKind::try_from(i32::from(kind)).ok()?;
    let mut out = Vec::new();
    frame::put(&mut out, kind, |out| out.extend_from_slice(body));
    Some(out)
}

/// Decodes the frames that member `from` has sent to `to`. Stops at the first invalid frame, and
/// returns its error as well.
pub fn receive(received: &[u8], from: MemberId, to: MemberId) -> (Vec<Received>, Option<String>) {
    receive_chunks([received], from, to)
}

/// Like [`receive`], for bytes that arrive in `chunks`.
pub fn receive_chunks<'a>(
    chunks: impl IntoIterator<Item = &'a [u8]>,
    from: MemberId,
    to: MemberId,
) -> (Vec<Received>, Option<String>) {
    let mut deframer = PeerDeframer::default();
    let mut frames = Vec::new();
    for chunk in chunks {
        deframer.extend(chunk);
        loop {
            let next = deframer.next_frame(limits::PEER_MESSAGE_BYTES_MAX);
            let decoded = next.and_then(|frame| {
                frame.map(|(kind, body)| decode(kind, body, from, to)).transpose()
            });
            match decoded {
                Ok(None) => break,
                Ok(Some(frame)) => frames.push(frame),
                Err(malformed) => return (frames, Some(malformed.to_string())),
            }
        }
    }
    (frames, None)
}

/// Some bodies are only validated. They yield `Received::Other`, whose number is just a label in
/// the fuzzer's statistics.
fn decode(
    kind: PeerFrameKind,
    body: Bytes,
    from: MemberId,
    to: MemberId,
) -> Result<Received, MalformedFrame> {
    Ok(match kind {
        PeerFrameKind::Message => match message::decode(&body, from, to)? {
            Some(message) => Received::Message(message),
            None => Received::Other(kind as u8),
        },
        PeerFrameKind::Request | PeerFrameKind::Response => {
            let RequestOrResponse { kind, body, .. } = RequestOrResponse::decode(body)?;
            Received::Request(kind, body)
        }
        PeerFrameKind::Header => {
            Received::Snapshot(message::read_snapshot_message(&body, from, to)?)
        }
        PeerFrameKind::Ping => Received::Ping(body),
        // The frame's head is not at hand. Zeros in its place mean that the sender supports only
        // one version.
        PeerFrameKind::Hello => Received::Other(Hello::decode([0; 2], &body)?.purpose as u8),
        PeerFrameKind::HandshakeIdentity => {
            frame::decode_identity(&body).map(|_| Received::Other(kind as u8))?
        }
        PeerFrameKind::Condition => {
            frame::decode_condition(&body).map(|_| Received::Other(kind as u8))?
        }
        PeerFrameKind::Process => {
            frame::decode_process(&body).map(|_| Received::Other(kind as u8))?
        }
        PeerFrameKind::Refusal => {
            frame::decode_refusal(&body).map(|_| Received::Other(kind as u8))?
        }
        _ => Received::Other(kind as u8),
    })
}
