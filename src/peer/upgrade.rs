//! The HTTP upgrade with which a connection begins, so that HTTP proxies between members pass it
//! on.

use httparse::Status;

use super::address::{PeerAddress, PeerEndpoint};
use super::frame::MalformedFrame;

/// The name of the peer protocol, in HTTP's `Upgrade` header and in ALPN.
pub const PROTOCOL: &str = "urd-peer";
/// The first bytes of the request. The path is below `/raft`, because proxies that were set up for
/// etcd forward that.
pub const UPGRADE_REQUEST_START: &str = "GET /raft/urd ";

pub(super) const SWITCHING_PROTOCOLS: u16 = 101;
pub(super) const ACCEPTED: &[u8] =
    b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: urd-peer\r\n\r\n";
pub(super) const REJECTED: &[u8] =
    b"HTTP/1.1 426 Upgrade Required\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
pub(super) const PROXY_REMEDY: &str = "an HTTP proxy between members must use HTTP/1.1 and pass the headers `Upgrade: urd-peer` \
    and `Connection: Upgrade`. Otherwise, use a TCP proxy. See docs/operating/network.md";

/// Limits for the head of a request or response. Proxies add headers, and some of them contain
/// whole certificates.
const HEAD_BYTES_MAX: usize = 64 * 1024;
const HEADERS_MAX: usize = 128;

/// How a connection to this member begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Opening {
    Frames,
    Upgrade,
    /// A request from which a proxy has removed the `Upgrade` header.
    StrippedUpgrade,
}

pub(super) fn request(address: &PeerAddress) -> String {
    let host = match &address.endpoint {
        PeerEndpoint::Tcp { host, port } => urd_base::url::join_host_port(host, *port),
        PeerEndpoint::Unix(_) => "localhost".to_owned(),
    };
    format!(
        "{UPGRADE_REQUEST_START}HTTP/1.1\r\nHost: {host}\r\nConnection: Upgrade\r\nUpgrade: {PROTOCOL}\r\n\r\n"
    )
}

/// The opening of a connection that begins with `bytes`, and its length. `None` if more bytes are
/// needed.
pub(super) fn parse_opening(bytes: &[u8]) -> Result<Option<(Opening, usize)>, MalformedFrame> {
    if !bytes.iter().zip(UPGRADE_REQUEST_START.as_bytes()).all(|(one, other)| one == other) {
        return Ok(Some((Opening::Frames, 0)));
    }
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let length = head_length(request.parse(bytes), bytes)?;
    let has_upgrade = request.headers.iter().any(|header| {
        header.name.eq_ignore_ascii_case("upgrade")
            && header.value.eq_ignore_ascii_case(PROTOCOL.as_bytes())
    });
    let opening = if has_upgrade { Opening::Upgrade } else { Opening::StrippedUpgrade };
    Ok(length.map(|length| (opening, length)))
}

/// The status of the response that `bytes` begin with, and the length of its head. `None` if more
/// bytes are needed.
pub(super) fn parse_status(bytes: &[u8]) -> Result<Option<(u16, usize)>, MalformedFrame> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let length = head_length(response.parse(bytes), bytes)?;
    Ok(response.code.zip(length))
}

fn head_length(
    parsed: httparse::Result<usize>,
    bytes: &[u8],
) -> Result<Option<usize>, MalformedFrame> {
    match parsed {
        Ok(Status::Complete(length)) => Ok(Some(length)),
        Ok(Status::Partial) if bytes.len() < HEAD_BYTES_MAX => Ok(None),
        _ => Err(MalformedFrame::Body("an HTTP head that is invalid or too long")),
    }
}

/// The cause of a response other than [`SWITCHING_PROTOCOLS`], and its remedy.
pub(super) fn explain(status: u16) -> String {
    match status {
        426 => format!("a proxy has removed the upgrade from the request: {PROXY_REMEDY}"),
        502..=504 => format!(
            "a proxy responds with HTTP status {status}: it cannot reach the member, or {PROXY_REMEDY}"
        ),
        _ => format!(
            "the response has HTTP status {status}: this is not the peer port of an Urd member, or that member is too old \
            (see docs/operating/upgrade.md), or {PROXY_REMEDY}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heads_are_parsed_only_when_they_are_complete() {
        let request = request(&PeerAddress::plain("::1", 2380));
        assert!(request.contains("\r\nHost: [::1]:2380\r\n"), "{request}");
        for cut in 0..request.len() {
            assert_eq!(parse_opening(&request.as_bytes()[..cut]), Ok(None));
        }
        let with_frames = format!("{request}frames");
        assert_eq!(
            parse_opening(with_frames.as_bytes()),
            Ok(Some((Opening::Upgrade, request.len())))
        );
        assert!((0..ACCEPTED.len()).all(|cut| parse_status(&ACCEPTED[..cut]) == Ok(None)));
        assert_eq!(parse_status(ACCEPTED), Ok(Some((SWITCHING_PROTOCOLS, ACCEPTED.len()))));
    }

    #[test]
    fn other_openings_are_recognized_and_bounded() {
        assert_eq!(parse_opening(&[40, 0]), Ok(Some((Opening::Frames, 0))));
        let stripped = b"GET /raft/urd HTTP/1.0\r\nConnection: close\r\n\r\n";
        assert_eq!(parse_opening(stripped), Ok(Some((Opening::StrippedUpgrade, stripped.len()))));
        let endless = format!("GET /raft/urd HTTP/1.1\r\nA: {}", "a".repeat(HEAD_BYTES_MAX));
        assert!(parse_opening(endless.as_bytes()).is_err());
    }
}
