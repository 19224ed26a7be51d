//! Endpoints in all forms that etcdctl accepts: the address, the use of TLS, and the name in the
//! server's certificate.
//!
//! | form | connects to | TLS |
//! |---|---|---|
//! | `host:port` | TCP | if the flags configure it |
//! | `http://host:port` | TCP | never |
//! | `https://host:port` | TCP | always |
//! | `unix:path`, `unix://path` | a unix socket | if the flags configure it |
//! | `unixs:path`, `unixs://path` | a unix socket | always |
//!
//! A path or query in a URL is ignored, as by etcdctl.

use std::str::FromStr;

pub use urd_client::connect::ServerAddress;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointTarget {
    pub server: ServerAddress,
    pub tls_use: TlsUse,
}

/// Whether connections to an endpoint use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsUse {
    Always,
    Never,
    IfConfigured,
}

/// An endpoint with an unknown scheme, or without a host or path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    #[error("{0}:// is not supported; write HOST:PORT, http://, https://, unix:// or unixs://")]
    Scheme(String),
    #[error("the {0} is missing")]
    Empty(&'static str),
}

impl FromStr for EndpointTarget {
    type Err = TargetError;

    fn from_str(text: &str) -> Result<EndpointTarget, TargetError> {
        let text = text.trim();
        let unix_schemes = [("unix:", TlsUse::IfConfigured), ("unixs:", TlsUse::Always)];
        for (scheme, tls_use) in unix_schemes {
            if let Some(path) = text.strip_prefix(scheme) {
                let path = path.strip_prefix("//").unwrap_or(path);
                return match path {
                    "" => Err(TargetError::Empty("path")),
                    path => {
                        Ok(EndpointTarget { server: ServerAddress::Unix(path.into()), tls_use })
                    }
                };
            }
        }
        let (tls_use, rest) = match text.split_once("://") {
            None => (TlsUse::IfConfigured, text),
            Some(("http", rest)) => (TlsUse::Never, rest),
            Some(("https", rest)) => (TlsUse::Always, rest),
            Some((scheme, _)) => return Err(TargetError::Scheme(scheme.to_owned())),
        };
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let host_and_port = authority.rsplit('@').next().unwrap_or_default();
        match host_and_port {
            "" => Err(TargetError::Empty("host")),
            port if port.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok()) => {
                Ok(EndpointTarget {
                    server: ServerAddress::Tcp(format!("localhost{port}")),
                    tls_use,
                })
            }
            host_and_port => {
                Ok(EndpointTarget { server: ServerAddress::Tcp(host_and_port.to_owned()), tls_use })
            }
        }
    }
}

impl EndpointTarget {
    /// The name that the server's certificate must have. For a unix socket it is the file's name,
    /// so that TLS works there too.
    pub fn server_name(&self) -> String {
        match &self.server {
            ServerAddress::Tcp(authority) => host_without_port(authority).to_owned(),
            ServerAddress::Unix(path) => {
                // Strip the port from a socket file that is named like `localhost:2379`.
                host_without_port(&path.file_name().unwrap_or_default().to_string_lossy())
                    .to_owned()
            }
        }
    }
}

/// `host:port` without the port, and without the brackets of an IPv6 address.
fn host_without_port(authority: &str) -> &str {
    if let Some(rest) = authority.strip_prefix('[') {
        return rest.split(']').next().unwrap_or_default();
    }
    match authority.rsplit_once(':') {
        // An IPv6 address without brackets has no port.
        Some((host, _)) if !host.contains(':') => host,
        _ => authority,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> (ServerAddress, TlsUse, String) {
        let target: EndpointTarget = text.parse().unwrap();
        let name = target.server_name();
        (target.server, target.tls_use, name)
    }

    #[test]
    fn each_form_of_an_endpoint_determines_tls() {
        let tcp = |server: &str| ServerAddress::Tcp(server.into());
        let unix = |path: &str| ServerAddress::Unix(path.into());
        for (text, server, tls_use, name) in [
            ("a:1", tcp("a:1"), TlsUse::IfConfigured, "a"),
            (":1", tcp("localhost:1"), TlsUse::IfConfigured, "localhost"),
            (" http://a:1/ ", tcp("a:1"), TlsUse::Never, "a"),
            ("https://me@b.c:2/path?x", tcp("b.c:2"), TlsUse::Always, "b.c"),
            ("https://[::1]:2", tcp("[::1]:2"), TlsUse::Always, "::1"),
            ("unix:sock:7", unix("sock:7"), TlsUse::IfConfigured, "sock"),
            ("unix:///run/urd:7", unix("/run/urd:7"), TlsUse::IfConfigured, "urd"),
            ("unixs://localhost:7", unix("localhost:7"), TlsUse::Always, "localhost"),
        ] {
            assert_eq!(read(text), (server, tls_use, name.to_owned()), "{text}");
        }
    }

    #[test]
    fn invalid_forms_are_refused() {
        let error = |text: &str| text.parse::<EndpointTarget>().unwrap_err().to_string();
        assert!(error("ftp://a:1").starts_with("ftp:// is not supported"));
        assert_eq!(error("https://"), "the host is missing");
        assert_eq!(error("unixs:"), "the path is missing");
    }
}
