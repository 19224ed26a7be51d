//! gRPC's framing over HTTP/2: message frames, timeouts, percent-encoded texts and content types.
//!
//! All input comes from clients: lengths are compared with a limit before they are used, and an
//! error becomes a [`Status`], not a closed connection. The texts are those of Go's gRPC, which
//! etcd's users know from their logs.

#![deny(clippy::indexing_slicing)]

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use urd_rpc::status::too_large;
use urd_rpc::{Code, Encoded, Status};

use super::gzip;

/// Size of the head before each gRPC message: a compression flag and the message's length,
/// big-endian.
const HEAD_BYTES: usize = Encoded::HEAD_BYTES;

/// Accepted encodings, for `grpc-accept-encoding`.
pub(super) const ENCODINGS: &[u8] = b"identity,gzip";

/// The value of `grpc-encoding`. A flag in each frame shows whether its message is compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Encoding {
    #[default]
    Identity,
    Gzip,
}

/// Collects the body of a request that has exactly one message.
///
/// The buffer grows with the bytes that arrive, not with the length that the client claims. It
/// becomes the message without another copy.
#[derive(Debug)]
pub(super) struct Assembler {
    bytes_max: usize,
    /// `Some`: the body is one gRPC frame. `None`: it is the message itself, as in a plain HTTP
    /// request.
    frame_encoding: Option<Encoding>,
    body: Vec<u8>,
}

impl Assembler {
    pub(super) fn framed(bytes_max: usize, encoding: Encoding) -> Self {
        Self { bytes_max, frame_encoding: Some(encoding), body: Vec::new() }
    }

    pub(super) fn plain(bytes_max: usize) -> Self {
        Self { bytes_max, frame_encoding: None, body: Vec::new() }
    }

    /// Adds the next chunk of the body. After an error, the rest of the body is not needed.
    pub(super) fn push(&mut self, chunk: &[u8]) -> Result<(), Status> {
        if self.body.is_empty() {
            // Most bodies have one chunk, and a vector without spare capacity becomes `Bytes`
            // without an allocation.
            self.body.reserve_exact(chunk.len());
        } else if self.frame_encoding.is_some()
            && self.body.spare_capacity_mut().len() < chunk.len()
        {
            // Double the buffer, but not beyond the frame, which is all that is reserved.
            let missing_bytes = self.expected_bytes(None).saturating_sub(self.body.len());
            self.body.reserve_exact(missing_bytes.min(self.body.len()).max(chunk.len()));
        }
        self.body.extend_from_slice(chunk);
        self.check_body().inspect_err(|_| self.clear())
    }

    fn check_body(&self) -> Result<(), Status> {
        let body_bytes = self.body.len();
        let Some(encoding) = self.frame_encoding else {
            return if body_bytes > self.bytes_max {
                Err(too_large(body_bytes, self.bytes_max))
            } else {
                Ok(())
            };
        };
        match parse_frame_head(&self.body, self.bytes_max, encoding)? {
            Some(head) if body_bytes > head.frame_bytes => {
                Err(Status::new(Code::Internal, "grpc: more than one request message in the call"))
            }
            _ => Ok(()),
        }
    }

    /// Bytes of the request body that are buffered so far, including gRPC's 5-byte prefix.
    pub(super) fn len(&self) -> usize {
        self.body.len()
    }

    /// The most memory that the request takes, as far as that is known. `missing_bytes` is what
    /// `content-length` announces beyond the buffered bytes.
    pub(super) fn expected_bytes(&self, missing_bytes: Option<u64>) -> usize {
        let Some(encoding) = self.frame_encoding else {
            let missing_bytes = missing_bytes.map_or(1, |it| it.try_into().unwrap_or(usize::MAX));
            return self.body.len().saturating_add(missing_bytes);
        };
        let head = parse_frame_head(&self.body, self.bytes_max, encoding).ok().flatten();
        head.map_or(0, |head| head.frame_bytes)
    }

    /// The size to reserve for a request of `expected_bytes`. It is the limit if the size is not
    /// exact, or if the message is compressed.
    pub(super) fn bytes_to_reserve(&self, expected_bytes: usize, has_length: bool) -> usize {
        // A body that is too large must be able to arrive until it is refused.
        let bytes_max = self.bytes_max + HEAD_BYTES;
        let is_exact =
            if self.frame_encoding.is_some() { !self.is_compressed() } else { has_length };
        if is_exact { expected_bytes.min(bytes_max) } else { bytes_max }
    }

    #[inline]
    fn is_compressed(&self) -> bool {
        self.frame_encoding == Some(Encoding::Gzip) && self.body.first() == Some(&1)
    }

    /// The size that a complete, compressed message claims to have. 0 for other messages.
    #[inline]
    pub(super) fn decompressed_bytes(&self) -> usize {
        if self.is_compressed() { gzip::claimed_bytes(&self.body).min(self.bytes_max) } else { 0 }
    }

    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub(super) fn clear(&mut self) {
        self.body = Vec::new();
    }

    /// Takes the request message, once the whole body has arrived.
    pub(super) fn finish(&mut self) -> Result<Bytes, Status> {
        let mut body = Bytes::from(std::mem::take(&mut self.body));
        let Some(encoding) = self.frame_encoding else { return Ok(body) };
        match parse_frame_head(&body, self.bytes_max, encoding)? {
            Some(head) if body.len() == head.frame_bytes => {
                body.advance(HEAD_BYTES);
                if head.is_compressed { gzip::decompress(&body, self.bytes_max) } else { Ok(body) }
            }
            _ if body.is_empty() => {
                Err(Status::new(Code::Internal, "grpc: no request message in the call"))
            }
            _ => Err(incomplete_message()),
        }
    }
}

/// The status for a request body that ends within a gRPC message.
pub(super) fn incomplete_message() -> Status {
    Status::new(Code::Internal, "unexpected EOF")
}

/// Splits a request stream into messages.
#[derive(Debug, Default)]
pub(super) struct GrpcDeframer {
    bytes: BytesMut,
    /// The encoding of the stream's gRPC frames. `None`: it has no frames, and all bytes received
    /// so far are one message.
    frame_encoding: Option<Encoding>,
}

impl GrpcDeframer {
    pub(super) fn new(encoding: Encoding) -> Self {
        Self { bytes: BytesMut::new(), frame_encoding: Some(encoding) }
    }

    pub(super) fn plain() -> Self {
        Self { bytes: BytesMut::new(), frame_encoding: None }
    }

    pub(super) fn is_plain_http(&self) -> bool {
        self.frame_encoding.is_none()
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// The size of the next message with its head, if that message has begun and is incomplete.
    pub(super) fn incomplete_frame_bytes(&self, bytes_max: usize) -> Option<usize> {
        let head = parse_frame_head(&self.bytes, bytes_max, self.frame_encoding?).ok()??;
        (head.frame_bytes > self.bytes.len()).then_some(head.frame_bytes)
    }

    /// Takes the next message, if one has arrived in full.
    pub(super) fn next(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Status> {
        let Some(encoding) = self.frame_encoding else {
            if self.bytes.is_empty() {
                return Ok(None);
            }
            return Ok(Some(std::mem::take(&mut self.bytes).freeze()));
        };
        match parse_frame_head(&self.bytes, bytes_max, encoding)? {
            Some(head) if self.bytes.len() >= head.frame_bytes => {
                let mut message = self.bytes.split_to(head.frame_bytes);
                message.advance(HEAD_BYTES);
                let message = if head.is_compressed {
                    gzip::decompress(&message, bytes_max)?
                } else {
                    Bytes::copy_from_slice(&message)
                };
                if self.bytes.len() < head.frame_bytes {
                    // Free the used part of the buffer: streams are long-lived, and mostly idle.
                    self.bytes = self.bytes[..].into();
                }
                Ok(Some(message))
            }
            _ => Ok(None),
        }
    }
}

struct GrpcFrameHead {
    is_compressed: bool,
    /// Size of the head and the message together.
    frame_bytes: usize,
}

/// Reads the head of a gRPC frame, whose message must not exceed `bytes_max`. `None` while the head
/// is incomplete.
fn parse_frame_head(
    bytes: &[u8],
    bytes_max: usize,
    encoding: Encoding,
) -> Result<Option<GrpcFrameHead>, Status> {
    let Some((&[compression_flag, a, b, c, d], _)) = bytes.split_first_chunk::<HEAD_BYTES>() else {
        return Ok(None);
    };
    let is_compressed = match compression_flag {
        0 => false,
        1 if encoding == Encoding::Gzip => true,
        1 => {
            let text = "grpc: compressed flag set with identity or empty encoding";
            return Err(Status::new(Code::Internal, text));
        }
        other => {
            let text = format!("grpc: received unexpected payload format {other}");
            return Err(Status::new(Code::Internal, text));
        }
    };
    let length = u32::from_be_bytes([a, b, c, d]);
    match usize::try_from(length) {
        Ok(length) if length <= bytes_max => {
            Ok(Some(GrpcFrameHead { is_compressed, frame_bytes: HEAD_BYTES + length }))
        }
        _ => Err(too_large(length, bytes_max)),
    }
}

/// Whether a content type is gRPC's: `application/grpc`, alone or with a `+codec` or `;parameters`.
pub(super) fn is_grpc(content_type: &[u8]) -> bool {
    let base = b"application/grpc";
    content_type.split_at_checked(base.len()).is_some_and(|(head, rest)| {
        head.eq_ignore_ascii_case(base) && matches!(rest.first(), None | Some(b'+' | b';'))
    })
}

pub(super) fn parse_encoding(encoding: &[u8]) -> Result<Encoding, Status> {
    match encoding {
        b"" | b"identity" => Ok(Encoding::Identity),
        b"gzip" => Ok(Encoding::Gzip),
        other => {
            let other = String::from_utf8_lossy(other);
            let text = format!("grpc: Decompressor is not installed for grpc-encoding {other:?}");
            Err(Status::new(Code::Unimplemented, text))
        }
    }
}

/// Reads `grpc-timeout`: at most eight digits and a unit. Zero means that the deadline has already
/// passed.
pub(super) fn parse_timeout(value: &[u8]) -> Result<Duration, Status> {
    let parse = || -> Option<Duration> {
        let (&unit, digits) = value.split_last()?;
        if !(1..=8).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
            return None;
        }
        let amount = digits.iter().fold(0, |amount, digit| amount * 10 + u64::from(digit - b'0'));
        Some(match unit {
            b'n' => Duration::from_nanos(amount),
            b'u' => Duration::from_micros(amount),
            b'm' => Duration::from_millis(amount),
            b'S' => Duration::from_secs(amount),
            b'M' => Duration::from_secs(amount * 60),
            b'H' => Duration::from_secs(amount * 3600),
            _ => return None,
        })
    };
    parse().ok_or_else(|| {
        let value = String::from_utf8_lossy(value);
        Status::new(Code::Internal, format!("malformed grpc-timeout: {value:?}"))
    })
}

/// Percent-encodes a status text for `grpc-message`. Printable ASCII stays, except for the percent
/// sign.
pub(super) fn encode_message(text: &str) -> Bytes {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    utf8_percent_encode(text, ESCAPED).to_string().into()
}

/// The error for an unknown path. Like Go's gRPC, it distinguishes unknown services from unknown
/// methods.
pub(super) fn unknown_method(path: &str, is_known_service: impl Fn(&str) -> bool) -> Status {
    let text = match path.strip_prefix('/').and_then(|rest| rest.rsplit_once('/')) {
        Some((service, method)) if is_known_service(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    };
    Status::new(Code::Unimplemented, text)
}

#[cfg(test)]
mod tests;
