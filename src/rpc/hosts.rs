//! `--host-whitelist`: the host names that HTTP requests may have.
//!
//! It prevents DNS rebinding: a web page whose host name resolves to this member's address could
//! read its responses. Over TLS the certificate prevents that.

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode, Uri, header};

use super::responses::text;
use super::scope::Scope;

/// The error response for a request without TLS whose host is not in `--host-whitelist`. `None` if
/// it is allowed.
pub fn refusal_of_host(
    allowed: &[String],
    scope: Scope,
    uri: &Uri,
    headers: &HeaderMap,
) -> Option<Response<Bytes>> {
    let host = host(uri, headers);
    // The list applies only to addresses for clients. An empty list allows all hosts.
    let is_guarded = matches!(scope, Scope::Clients | Scope::Grpc | Scope::Http | Scope::NotReady);
    if !is_guarded || allowed.is_empty() || allowed.iter().any(|name| name == host) {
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
    // An IPv6 address is in brackets, and has colons itself.
    match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => host.split_once(':').map_or(host, |(name, _)| name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_hosts_are_refused_wherever_the_console_is() {
        let allowed = ["etcd.example".to_owned()];
        let status = |scope, uri: &str| {
            let refusal =
                refusal_of_host(&allowed, scope, &uri.parse().unwrap(), &HeaderMap::new());
            refusal.map(|response| response.status().as_u16())
        };
        for scope in [Scope::Clients, Scope::Http, Scope::NotReady] {
            assert_eq!(status(scope, "http://other/console"), Some(421), "{scope:?}");
            assert_eq!(status(scope, "http://etcd.example/console"), None, "{scope:?}");
        }
        assert_eq!(status(Scope::Metrics, "http://other/metrics"), None);
    }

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
