//! Reads a request's header fields and finds its target.
//!
//! `:authority` is not checked: old Go clients (etcdctl 3.4 with `--endpoints=http://host:port`)
//! send a whole URL.

#![deny(clippy::indexing_slicing)]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Request, StatusCode, Version};
use urd_proto::http2::hpack::HeaderFields;
use urd_rpc::arrival::long_wait_bytes;
use urd_rpc::cors::{self, Origins};
use urd_rpc::counters::ClientVersion;
use urd_rpc::trace_parent::TraceParent;
use urd_rpc::{Code, Method, Redacted, Status};

use crate::grpc::{self, Encoding};

/// The header fields are not valid (RFC 9113, section 8.1.1). The stream is reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MalformedHeaders;

#[derive(Debug)]
pub(super) enum RequestTarget {
    Call(Method, CallMetadata),
    /// An invalid gRPC call, with the HTTP status that Go's gRPC uses.
    Refused(StatusCode, Status),
    /// A request for a gRPC method's path without gRPC's content type. It gets HTTP status 415.
    Unsupported,
    Http(Box<Parts>),
}

impl RequestTarget {
    /// The gRPC method that is called, directly or through the gateway.
    #[inline]
    pub(super) fn method(&self) -> Option<Method> {
        match self {
            Self::Call(method, _) => Some(*method),
            Self::Http(parts) => urd_rpc::gateway::method_at(parts.uri.path()),
            Self::Refused(..) | Self::Unsupported => None,
        }
    }

    /// Estimates what the request keeps beyond an ordinary gRPC call, above all of its header `fields`.
    #[inline]
    pub(super) fn retained_bytes(&self, fields: &HeaderFields) -> usize {
        const ORDINARY_TOKEN_BYTES: usize = 128;
        /// With the parts of a large response that the gateway queues even if memory is short.
        const HTTP_TASK_BYTES: usize = 16 * 1024;
        match self {
            Self::Call(method, CallMetadata { token, .. }) => {
                let token_bytes = token.as_ref().map_or(0, |token| token.0.len());
                let wait_bytes = if method.keeps_request() { long_wait_bytes(0) } else { 0 };
                token_bytes.saturating_sub(ORDINARY_TOKEN_BYTES) + wait_bytes
            }
            // A `HeaderMap` takes more for a field than the 32 bytes that the list counts.
            Self::Http(_) => HTTP_TASK_BYTES + 4 * fields.list_bytes(),
            Self::Refused(..) | Self::Unsupported => 0,
        }
    }
}

/// Metadata of a gRPC call that etcd uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CallMetadata {
    /// From the header `hasleader`: the client wants an error instead of waiting for a leader.
    pub(super) needs_leader: bool,
    /// The user's auth token, from the header `token`, or else from `authorization`.
    pub(super) token: Option<Redacted<Bytes>>,
    /// Whether the header `grpcgateway-accept` is set. The caller is then a gateway, and its
    /// certificate does not name the user.
    pub(super) is_from_gateway: bool,
    /// The client's tracing span, from the header `traceparent`.
    pub(super) parent: Option<TraceParent>,
    /// From the header `client-api-version`.
    pub(super) version: ClientVersion,
    /// See [`urd_rpc::ClientInfo::authority`].
    pub(super) authority: Option<Arc<str>>,
}

#[derive(Debug)]
pub(super) struct Http2RequestHead {
    pub(super) target: RequestTarget,
    /// The value of the header `grpc-timeout`.
    pub(super) timeout: Option<Duration>,
    pub(super) content_length: Option<u64>,
    /// The messages' compression, from the header `grpc-encoding`.
    pub(super) encoding: Encoding,
}

/// The raw values of the request headers that the server interprets.
#[derive(Default)]
struct KnownHeaders<'a> {
    method: Option<&'a [u8]>,
    scheme: Option<&'a [u8]>,
    path: Option<&'a [u8]>,
    authority: Option<&'a [u8]>,
    content_type: Option<&'a [u8]>,
    content_length: Option<&'a [u8]>,
    timeout: Option<&'a [u8]>,
    encoding: Option<&'a [u8]>,
    needs_leader: Option<&'a [u8]>,
    token: Option<&'a [u8]>,
    authorization: Option<&'a [u8]>,
    grpcgateway_accept: Option<&'a [u8]>,
    client_version: Option<&'a [u8]>,
    trace_parent: Option<&'a [u8]>,
    origin: Option<&'a [u8]>,
}

/// Validates a request's header fields, and finds its target: a gRPC call, or a plain HTTP request.
/// An invalid gRPC call is not an error here: its target has the response that refuses it.
pub(super) fn read(
    fields: &HeaderFields,
    origins: &Origins,
) -> Result<Http2RequestHead, MalformedHeaders> {
    let known = KnownHeaders::collect(fields)?;
    let http_method = known.method.ok_or(MalformedHeaders)?;
    let path =
        known.path.and_then(|path| std::str::from_utf8(path).ok()).ok_or(MalformedHeaders)?;
    if known.scheme.is_none() || path.is_empty() {
        return Err(MalformedHeaders);
    }
    let content_length = known.content_length.map(parse_content_length).transpose()?;
    let target = if known.content_type.is_some_and(grpc::is_grpc) {
        match parse_call(http_method, path, content_length, &known, origins) {
            Ok(head) => return Ok(head),
            Err((http_status, status)) => RequestTarget::Refused(http_status, status),
        }
    } else if Method::parse(path).is_some() {
        RequestTarget::Unsupported
    } else {
        let parts = to_http_parts(fields, http_method, path, known.authority);
        RequestTarget::Http(Box::new(parts.map_err(|_| MalformedHeaders)?))
    };
    Ok(Http2RequestHead { target, timeout: None, content_length, encoding: Encoding::Identity })
}

/// Checks the names of trailers. Their values are not used.
pub(super) fn check_trailers(fields: &HeaderFields) -> Result<(), MalformedHeaders> {
    if fields.iter().all(|(name, _)| is_field_name(name)) { Ok(()) } else { Err(MalformedHeaders) }
}

impl<'a> KnownHeaders<'a> {
    /// Picks the headers that the server interprets; of a repeated one, the first. Fails for those
    /// that HTTP/2 forbids, and for a pseudo-header that is repeated or follows a regular header.
    fn collect(fields: &'a HeaderFields) -> Result<Self, MalformedHeaders> {
        let mut known = Self::default();
        let mut has_seen_regular_header = false;
        for (name, value) in fields.iter() {
            let known_value = match name {
                b":method" => &mut known.method,
                b":scheme" => &mut known.scheme,
                b":path" => &mut known.path,
                b":authority" => &mut known.authority,
                b"content-type" => &mut known.content_type,
                b"content-length" => &mut known.content_length,
                b"grpc-timeout" => &mut known.timeout,
                b"grpc-encoding" => &mut known.encoding,
                b"hasleader" => &mut known.needs_leader,
                b"token" => &mut known.token,
                b"authorization" => &mut known.authorization,
                b"grpcgateway-accept" => &mut known.grpcgateway_accept,
                b"client-api-version" => &mut known.client_version,
                b"traceparent" => &mut known.trace_parent,
                b"origin" => &mut known.origin,
                b"te" if value != b"trailers" => return Err(MalformedHeaders),
                b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding"
                | b"upgrade" => return Err(MalformedHeaders),
                name if is_field_name(name) => {
                    has_seen_regular_header = true;
                    continue;
                }
                _ => return Err(MalformedHeaders),
            };
            let is_pseudo = name.first() == Some(&b':');
            if is_pseudo && (has_seen_regular_header || known_value.is_some()) {
                return Err(MalformedHeaders);
            }
            has_seen_regular_header |= !is_pseudo;
            known_value.get_or_insert(value);
        }
        Ok(known)
    }

    #[inline(always)]
    fn metadata(&self, method: Method) -> CallMetadata {
        /// The longest host name, with a scheme and a port.
        const AUTHORITY_BYTES_MAX: usize = 270;
        let authority = self
            .authority
            .filter(|it| method == Method::MemberList && it.len() <= AUTHORITY_BYTES_MAX);
        let token = self.token.or(self.authorization);
        let version = std::str::from_utf8(self.client_version.unwrap_or_default());
        CallMetadata {
            needs_leader: self.needs_leader == Some(b"true"),
            token: token.map(|token| Redacted(Bytes::copy_from_slice(token))),
            is_from_gateway: self.grpcgateway_accept.is_some(),
            parent: self.trace_parent.and_then(TraceParent::parse),
            version: version.unwrap_or_default().into(),
            authority: authority.map(|it| String::from_utf8_lossy(it).into()),
        }
    }
}

/// Whether `name` is valid for a header that is no pseudo-header: an HTTP token without capital
/// letters.
#[inline(always)]
fn is_field_name(name: &[u8]) -> bool {
    // gRPC's clients send these with each call.
    if matches!(name, b"te" | b"user-agent") {
        return true;
    }
    !name.is_empty()
        && name.iter().all(|byte| {
            matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'!' | b'#'..=b'\''
                | b'*' | b'+' | b'^' | b'`' | b'|' | b'~')
        })
}

/// Parses the header `content-length`: only digits, without the sign that `str::parse` would
/// accept.
fn parse_content_length(text: &[u8]) -> Result<u64, MalformedHeaders> {
    if !text.iter().all(u8::is_ascii_digit) {
        return Err(MalformedHeaders);
    }
    let digits = std::str::from_utf8(text).map_err(|_| MalformedHeaders)?;
    digits.parse().map_err(|_| MalformedHeaders)
}

/// Reads the head of a gRPC call. The error is the response to an invalid call.
fn parse_call(
    http_method: &[u8],
    path: &str,
    content_length: Option<u64>,
    known: &KnownHeaders<'_>,
    origins: &Origins,
) -> Result<Http2RequestHead, (StatusCode, Status)> {
    if let Some(origin) = known.origin.map(String::from_utf8_lossy)
        && !origins.allows(&origin, &String::from_utf8_lossy(known.authority.unwrap_or_default()))
    {
        let status = Status::new(Code::PermissionDenied, cors::refusal_text(&origin));
        return Err((StatusCode::FORBIDDEN, status));
    }
    if http_method != b"POST" {
        let method = String::from_utf8_lossy(http_method);
        let text = format!("a gRPC call needs the method POST, not {method}");
        return Err((StatusCode::METHOD_NOT_ALLOWED, Status::new(Code::Internal, text)));
    }
    let timeout = known.timeout.map(grpc::parse_timeout).transpose();
    let timeout = timeout.map_err(|status| (StatusCode::BAD_REQUEST, status))?;
    let Some(method) = Method::parse(path) else {
        return Err((StatusCode::OK, grpc::unknown_method(path, Method::is_service)));
    };
    if known.client_version.is_some_and(|version| std::str::from_utf8(version).is_err()) {
        let text = "etcdserver: invalid client api version";
        return Err((StatusCode::OK, Status::new(Code::InvalidArgument, text)));
    }
    let encoding = known.encoding.map(grpc::parse_encoding).transpose();
    let encoding = encoding.map_err(|status| (StatusCode::OK, status))?.unwrap_or_default();
    Ok(Http2RequestHead {
        target: RequestTarget::Call(method, known.metadata(method)),
        timeout,
        content_length,
        encoding,
    })
}

/// Converts the header fields of a non-gRPC request to the `http` crate's form. `:authority`
/// replaces a missing `Host`. Fails for an invalid field, and for more fields than a `HeaderMap`
/// can hold.
fn to_http_parts(
    fields: &HeaderFields,
    method: &[u8],
    path: &str,
    authority: Option<&[u8]>,
) -> http::Result<Parts> {
    let mut request =
        Request::builder().version(Version::HTTP_2).method(method).uri(path).body(())?;
    let headers = request.headers_mut();
    for (name, value) in fields.iter().filter(|(name, _)| name.first() != Some(&b':')) {
        headers.try_append(HeaderName::from_bytes(name)?, HeaderValue::from_bytes(value)?)?;
    }
    if let Some(authority) = authority {
        headers
            .try_entry(http::header::HOST)?
            .or_try_insert(HeaderValue::from_bytes(authority)?)?;
    }
    Ok(request.into_parts().0)
}

#[cfg(test)]
mod tests {
    use urd_proto::http2::hpack::{HeaderDecoder, NEW_NAME, Prefix, put_literal};

    use super::*;

    fn read(fields: &HeaderFields) -> Result<Http2RequestHead, MalformedHeaders> {
        super::read(fields, &Origins::default())
    }

    const GRPC: [(&str, &str); 6] = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/etcdserverpb.KV/Put"),
        (":authority", "http://127.0.0.1:2379"),
        ("content-type", "application/grpc+proto"),
        ("te", "trailers"),
    ];

    fn fields(list: &[(&str, &str)]) -> HeaderFields {
        let mut block = Vec::new();
        for (name, value) in list {
            put_literal(
                &mut block,
                Prefix::WITHOUT_INDEXING,
                NEW_NAME,
                name.as_bytes(),
                value.as_bytes(),
            );
        }
        let mut fields = HeaderFields::new(4096);
        HeaderDecoder::new(0).decode(&block, &mut fields).unwrap();
        fields
    }

    fn with(change: &[(&str, &str)]) -> Result<Http2RequestHead, MalformedHeaders> {
        let mut list: Vec<(&str, &str)> = GRPC.to_vec();
        for (name, value) in change {
            match list.iter_mut().find(|(known, _)| known == name) {
                Some(field) => field.1 = value,
                None => list.push((name, value)),
            }
        }
        read(&fields(&list))
    }

    #[test]
    fn path_and_content_type_identify_a_call() {
        let head = with(&[("grpc-timeout", "5S"), ("content-length", "12")]).unwrap();
        assert!(
            matches!(head.target, RequestTarget::Call(Method::Put, metadata) if metadata == CallMetadata::default())
        );
        assert_eq!(head.timeout, Some(Duration::from_secs(5)));
        assert_eq!(head.content_length, Some(12));
        assert_eq!(head.encoding, Encoding::Identity);
        assert_eq!(with(&[("grpc-encoding", "gzip")]).unwrap().encoding, Encoding::Gzip);
        let head = with(&[("hasleader", "true")]).unwrap();
        assert!(
            matches!(head.target, RequestTarget::Call(Method::Put, metadata) if metadata.needs_leader)
        );
        let head = with(&[("authorization", "b"), ("token", "a")]).unwrap();
        let token = Some(Redacted(Bytes::from_static(b"a")));
        assert!(matches!(head.target, RequestTarget::Call(_, metadata) if metadata.token == token));
        let head = with(&[("content-type", "application/json")]).unwrap();
        assert!(matches!(head.target, RequestTarget::Unsupported));
    }

    #[test]
    fn invalid_calls_get_the_status_of_gos_grpc() {
        let refused = |change: &[(&str, &str)]| match with(change).unwrap().target {
            RequestTarget::Refused(http_status, status) => (http_status.as_u16(), status.code),
            other => panic!("{other:?}"),
        };
        assert_eq!(refused(&[(":method", "GET")]), (405, Code::Internal));
        assert_eq!(refused(&[("grpc-timeout", "soon")]), (400, Code::Internal));
        assert_eq!(refused(&[(":path", "/etcdserverpb.KV/No")]), (200, Code::Unimplemented));
        assert_eq!(refused(&[("grpc-encoding", "snappy")]), (200, Code::Unimplemented));
    }

    #[test]
    fn a_plain_request_keeps_its_fields() {
        let list = [
            (":method", "GET"),
            (":scheme", "http"),
            (":path", "/health?serializable=true"),
            (":authority", "host:1"),
            ("accept", "a"),
            ("accept", "b"),
        ];
        let RequestTarget::Http(parts) = read(&fields(&list)).unwrap().target else { panic!() };
        assert_eq!(parts.uri.query(), Some("serializable=true"));
        assert_eq!(parts.headers.get("host").unwrap(), "host:1");
        assert_eq!(parts.headers.get_all("accept").iter().count(), 2);
    }

    #[test]
    fn malformed_heads_are_refused() {
        for change in [
            ("te", "gzip"),
            ("connection", "close"),
            ("Upper", "case"),
            ("", "nameless"),
            ("content-length", "-1"),
            (":path", ""),
            (":unknown", "pseudo"),
        ] {
            assert!(with(&[change]).is_err(), "{change:?}");
        }
        let without_path: Vec<_> = GRPC.into_iter().filter(|(name, _)| *name != ":path").collect();
        assert!(read(&fields(&without_path)).is_err());
        let mut late = GRPC.to_vec();
        late.rotate_left(1);
        assert!(read(&fields(&late)).is_err(), "a pseudo field after a regular one");
        let twice: Vec<_> = GRPC[..1].iter().chain(&GRPC).copied().collect();
        assert!(read(&fields(&twice)).is_err());
    }

    #[test]
    fn an_empty_header_block_is_valid_only_as_trailers() {
        // The connections of a thread reuse one list, which still has the fields of the last
        // request.
        let mut reused = fields(&GRPC);
        HeaderDecoder::new(0).decode(&[], &mut reused).unwrap();
        assert!(read(&reused).is_err());
        assert_eq!(check_trailers(&reused), Ok(()));
    }
}
