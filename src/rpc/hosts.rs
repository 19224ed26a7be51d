//! `--host-whitelist`: the host names that HTTP requests may have.
//!
//! It prevents DNS rebinding: a web page whose host name resolves to this member's address could read its responses.
//! Over TLS the certificate prevents that.

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode, Uri, header};

use super::responses::text;
use super::scope::Scope;
use super::service::Service;

/// The error response for a request without TLS whose host is not in `--host-whitelist`. `None` if it is allowed.
pub fn refuse<S: Service>(
    service: &S,
    scope: Scope,
    uri: &Uri,
    headers: &HeaderMap,
) -> Option<Response<Bytes>> {
    let allowed = service.allowed_hosts();
    let host = host(uri, headers);
    // The list applies only to addresses that serve the clients' HTTP API. An empty list allows all hosts.
    if !scope.has_gateway() || allowed.is_empty() || allowed.iter().any(|name| name == host) {
        return None;
    }
    let body = format!("the host name {host:?} is not among those of --host-whitelist\n");
    Some(text(StatusCode::MISDIRECTED_REQUEST, body))
}

/// The name or address that a request was sent to, without the port.
fn host<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> &'a str {
    if let Some(host) = uri.host() {
        return host.trim_matches(['[', ']']);
    }
    let header = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let host = header.unwrap_or_default();
    match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => host.split_once(':').map_or(host, |(name, _)| name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_hosts_without_ports() {
        for (uri, header, expected) in [
            ("/version", "etcd.example", "etcd.example"),
            ("/version", "etcd.example:2379", "etcd.example"),
            ("/version", "10.0.0.1:2379", "10.0.0.1"),
            ("/version", "[::1]:2379", "::1"),
            ("http://other:2379/version", "etcd.example", "other"),
            ("http://[::1]:2379/version", "", "::1"),
        ] {
            let headers = HeaderMap::from_iter([(header::HOST, header.parse().unwrap())]);
            assert_eq!(host(&uri.parse().unwrap(), &headers), expected, "{uri} {header}");
        }
    }
}
