//! The dialling side of a handshake: the HTTP upgrade, the HELLO, the identities and the verdict.

use std::time::Duration;

use thiserror::Error;
use urd_base::limits;
use urd_base::link::LinkFailure;
use urd_member::admission::HandshakeIdentity;

use super::address::PeerAddress;
use super::connection::{BrokenConnection, FrameStream, split_stream};
use super::dial::Dialler;
use super::error::{PeerRefusal, RequestError};
use super::frame::{self, Hello, PeerFrameKind, Welcome};
use super::revocation::until_revoked;
use super::upgrade::{self, PROTOCOL, SWITCHING_PROTOCOLS};

/// Why a connection could not be made, or ended.
#[derive(Clone, Debug, Error)]
pub(super) enum ConnectionEnd {
    #[error(transparent)]
    Refused(PeerRefusal),
    #[error("{address}: {}", upgrade::explain(*.status))]
    NoUpgrade { address: String, status: u16 },
    #[error("{0}")]
    Broken(LinkFailure),
}

impl ConnectionEnd {
    pub(super) fn other(text: impl Into<String>) -> Self {
        Self::Broken(LinkFailure::other(text))
    }

    pub(super) fn to_failure(&self) -> LinkFailure {
        RequestError::from(self.clone()).into()
    }

    /// The most informative of the errors at a member's addresses.
    pub(super) fn of_all(mut ends: Vec<Self>) -> Self {
        ends.sort_by_key(|end| (end.is_verdict_of_member(), !matches!(end, Self::Broken(_))));
        ends.pop().unwrap_or_else(|| Self::other("the member has no address"))
    }

    /// Whether the member has refused, and would do so on any other route, too.
    pub(super) fn is_verdict_of_member(&self) -> bool {
        matches!(self, Self::Refused(refusal) if !refusal.reason.depends_on_route())
    }
}

impl From<BrokenConnection> for ConnectionEnd {
    fn from(broken: BrokenConnection) -> Self {
        Self::Broken(LinkFailure { cause: broken.cause(), text: broken.to_string() })
    }
}

impl From<ConnectionEnd> for RequestError {
    fn from(end: ConnectionEnd) -> Self {
        match end {
            ConnectionEnd::Refused(refusal) => Self::Refused(refusal),
            ConnectionEnd::Broken(failure) => Self::Unreachable(failure),
            ConnectionEnd::NoUpgrade { .. } => {
                Self::Unreachable(LinkFailure::other(end.to_string()))
            }
        }
    }
}

/// The listening side's part of a handshake.
pub(super) struct HandshakeReply {
    pub(super) stream: FrameStream,
    /// `None` if the peer has refused at once, or if the dialling side is not a member.
    pub(super) handshake_identity: Option<HandshakeIdentity>,
    pub(super) verdict: Result<Welcome, PeerRefusal>,
}

/// The dialling side's part of a handshake.
#[derive(Clone, Copy)]
pub(super) struct Greeting<'a> {
    pub(super) hello: Hello,
    /// Encodes the frames with which a member responds to the other's identity.
    pub(super) introduction: &'a dyn Fn() -> Vec<u8>,
}

impl Greeting<'_> {
    /// Does the handshake on a stream that is ready for frames. `address` only names the stream in
    /// a refusal.
    pub(super) async fn exchange(
        self,
        (mut reader, writer): FrameStream,
        address: String,
        timeout: Duration,
    ) -> Result<HandshakeReply, BrokenConnection> {
        let mut out = Vec::new();
        frame::put_hello(&mut out, &self.hello);
        writer.write(&out, timeout).await?;
        let mut handshake_identity = None;
        let mut frame = reader.read_frame_within(timeout).await?;
        if let (PeerFrameKind::HandshakeIdentity, body) = &frame {
            handshake_identity = Some(frame::decode_identity(body)?);
            writer.write(&(self.introduction)(), timeout).await?;
            frame = reader.read_frame_within(timeout).await?;
        }
        let verdict = match frame {
            (PeerFrameKind::Welcome, body) => Ok(Welcome::decode(&body)?),
            (PeerFrameKind::Refusal, body) => {
                let (reason, text) = frame::decode_refusal(&body)?;
                Err(PeerRefusal { peer: self.hello.to, address, reason, text })
            }
            _ => return Err(BrokenConnection::unexpected_frame()),
        };
        Ok(HandshakeReply { stream: (reader, writer), handshake_identity, verdict })
    }
}

impl Dialler<'_> {
    /// Connects to `address`, and does the handshake.
    pub(super) async fn greet(
        self,
        address: &PeerAddress,
        greeting: Greeting<'_>,
    ) -> Result<HandshakeReply, ConnectionEnd> {
        let broken = |broken: BrokenConnection| {
            ConnectionEnd::Broken(LinkFailure {
                cause: broken.cause(),
                text: format!("{address}: {broken}"),
            })
        };
        let (mut stream, needs_upgrade) = self.open(address).await.map_err(broken)?;
        if needs_upgrade {
            let status = self.upgrade(&mut stream, address).await.map_err(broken)?;
            if status != SWITCHING_PROTOCOLS {
                return Err(ConnectionEnd::NoUpgrade { address: address.to_string(), status });
            }
        }
        greeting.exchange(stream, address.to_string(), self.timeout).await.map_err(broken)
    }

    /// Connects to the first of `addresses` that accepts `hello`, as a process that is not a
    /// member.
    pub(super) async fn greet_as_non_member(
        self,
        addresses: &[PeerAddress],
        hello: Hello,
    ) -> Result<(FrameStream, Welcome), ConnectionEnd> {
        let attempts = addresses.iter().map(|address| async move {
            let reply = self.greet(address, Greeting { hello, introduction: &Vec::new }).await?;
            Ok((reply.stream, reply.verdict.map_err(ConnectionEnd::Refused)?))
        });
        self.first_success(attempts).await.map_err(ConnectionEnd::of_all)
    }

    /// Connects, and also returns whether the stream needs an upgrade. It does not if TLS has
    /// negotiated the peer protocol.
    async fn open(self, address: &PeerAddress) -> Result<(FrameStream, bool), BrokenConnection> {
        let stream = self.connect(address).await?;
        let needs_upgrade = stream.protocol() != Some(PROTOCOL.as_bytes());
        let stream = until_revoked(stream, self.identity);
        Ok((split_stream(self.host, stream, limits::UNKNOWN_PEER_REQUEST_BYTES_MAX), needs_upgrade))
    }

    /// Requests the upgrade, and returns the status of the response.
    async fn upgrade(
        self,
        (reader, writer): &mut FrameStream,
        address: &PeerAddress,
    ) -> Result<u16, BrokenConnection> {
        writer.write(upgrade::request(address).as_bytes(), self.timeout).await?;
        reader.read_preamble(self.timeout, upgrade::parse_status).await
    }
}
