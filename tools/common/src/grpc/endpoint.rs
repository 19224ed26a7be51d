//! Servers as users write them, and how to connect to them.

use std::io::{Error, ErrorKind};
use std::net::ToSocketAddrs;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use urd_settings::url_credentials;

use super::dial::Dial;
use super::login::SharedLogin;
use super::request_head::RequestHead;
use super::transport::ResolvedAddress;
use crate::target::{EndpointTarget, ServerAddress, TargetError};
use crate::tls::{ClientTls, Encryption, HTTP_2, TlsError};

const PORT_DEFAULT: u16 = 2379;

/// A gRPC server's address, with the TLS settings and the login for it. [`EndpointTarget`] has the
/// accepted address syntax.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// `host:port`, also the `:authority` of requests.
    pub authority: String,
    server: ServerAddress,
    encryption: Option<Encryption>,
    login: Option<Arc<SharedLogin>>,
}

#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    #[error("{0:?} is not HOST:PORT or http://HOST:PORT")]
    Malformed(String),
    #[error("{}, and use --user", url_credentials::REFUSAL)]
    Credentials,
    #[error("{0:?}: {1}")]
    Target(String, TargetError),
    #[error("{0}: {1}")]
    Tls(String, TlsError),
    #[error("{authority}: {error}")]
    Unresolved { authority: String, error: Error },
    #[error("{0}: host name too long")]
    Authority(String),
}

impl FromStr for Endpoint {
    type Err = EndpointError;

    /// Parses an endpoint without any TLS flags: it uses TLS only if its scheme requires it.
    fn from_str(text: &str) -> Result<Endpoint, EndpointError> {
        Endpoint::new(text, &ClientTls::none(HTTP_2))
    }
}

impl Endpoint {
    /// Parses an endpoint such as `host:port`, `https://host:port` or `unix://path`. Its scheme and
    /// `tls` decide whether it uses TLS.
    pub fn new(text: &str, tls: &ClientTls) -> Result<Endpoint, EndpointError> {
        if url_credentials::are_in_endpoints(text) {
            return Err(EndpointError::Credentials);
        }
        let target: EndpointTarget =
            text.parse().map_err(|error| EndpointError::Target(text.into(), error))?;
        let encryption = tls.encryption(&target, &target);
        let encryption = encryption.map_err(|error| EndpointError::Tls(text.into(), error))?;
        let authority = match &target.server {
            ServerAddress::Unix(_) => target.server.authority().to_owned(),
            ServerAddress::Tcp(authority) => {
                with_default_port(authority).ok_or_else(|| EndpointError::Malformed(text.into()))?
            }
        };
        Ok(Endpoint { authority, server: target.server, encryption, login: None })
    }

    pub fn with_login(self, login: Option<Arc<SharedLogin>>) -> Endpoint {
        Endpoint { login, ..self }
    }

    /// An endpoint for another member's client `url`, with the login of `self`. `None` if `url` is
    /// unusable, or if `self` uses TLS and `url` does not, which would expose the auth token.
    pub fn of_member(&self, url: &str, tls: &ClientTls) -> Option<Endpoint> {
        let other = Endpoint::new(url, tls).ok()?.with_login(self.login.clone());
        if self.encryption.is_some() && other.encryption.is_none() {
            return None;
        }
        Some(other)
    }

    /// Prepares connections for calls of `paths` (`/package.Service/Method` each). Blocks if the
    /// host must be looked up in DNS.
    pub fn dial(&self, paths: &[&'static str], timeout: Duration) -> Result<Dial, EndpointError> {
        let request_head = RequestHead::new(&self.authority, paths)
            .ok_or_else(|| EndpointError::Authority(self.authority.clone()))?;
        let host_and_port = match self.server {
            ServerAddress::Tcp(_) => Some(self.authority.clone()),
            ServerAddress::Unix(_) => None,
        };
        Ok(Dial {
            address: self.resolve()?,
            host_and_port,
            request_head,
            timeout,
            encryption: self.encryption.clone(),
            login: self.login.clone(),
        })
    }

    /// The first address of the host.
    fn resolve(&self) -> Result<ResolvedAddress, EndpointError> {
        if let ServerAddress::Unix(path) = &self.server {
            return Ok(ResolvedAddress::Unix(path.clone()));
        }
        let unresolved =
            |error| EndpointError::Unresolved { authority: self.authority.clone(), error };
        let mut addresses = self.authority.to_socket_addrs().map_err(unresolved)?;
        let first = addresses.next().map(ResolvedAddress::Tcp);
        first.ok_or_else(|| unresolved(ErrorKind::AddrNotAvailable.into()))
    }
}

/// `authority` with the default port if it has none. `None` if it is invalid.
fn with_default_port(authority: &str) -> Option<String> {
    if authority.contains(' ') {
        return None;
    }
    let host_end = authority.rfind(']').map_or(0, |bracket| bracket + 1);
    match authority[host_end..].split_once(':') {
        None => Some(format!("{authority}:{PORT_DEFAULT}")),
        Some((_, port)) if port.parse::<u16>().is_ok() => Some(authority.to_owned()),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authority(text: &str) -> String {
        text.parse::<Endpoint>().map_or_else(|error| error.to_string(), |e| e.authority)
    }

    #[test]
    fn valid_endpoints_are_parsed() {
        assert_eq!(authority("127.0.0.1:2379"), "127.0.0.1:2379");
        assert_eq!(authority(" http://localhost:1/ "), "localhost:1");
        assert_eq!(authority("example"), "example:2379");
        assert_eq!(authority("http://[::1]:7"), "[::1]:7");
        assert_eq!(authority("[::1]"), "[::1]:2379");
        let unix: Endpoint = "unix:///run/urd".parse().unwrap();
        assert_eq!(unix.resolve().unwrap(), ResolvedAddress::Unix("/run/urd".into()));
    }

    #[test]
    fn invalid_endpoints_are_refused() {
        for text in ["a b:1", "host:port", "host:70000", "::1"] {
            let error = text.parse::<Endpoint>();
            assert!(matches!(error, Err(EndpointError::Malformed(_))), "{text}: {error:?}");
        }
        assert!(authority("").contains("is missing"));
        assert!(authority("ftp://a").contains("not supported"));
    }
}
