//! A cluster that a client connects to, as flags describe it.

use std::time::Duration;

use crate::credentials::ClientCredentials;
use crate::tls;
use urd_base::url::Url;

/// A running cluster of etcd or Urd, and how to connect to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceCluster {
    pub endpoints: Vec<Url>,
    /// Certificates for `https` and `unixs` endpoints.
    pub tls: tls::Settings,
    /// User and password, needed if authentication is enabled and the client certificate does not
    /// name a user.
    pub login: ClientCredentials,
    /// Name of the flag that sets the trusted CAs. The error about an untrusted certificate
    /// suggests this flag.
    pub ca_flag: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Time for one endpoint to accept a connection and to respond to a first request.
    pub dial_timeout: Duration,
    /// Silence after which the client sends a ping. etcd closes connections with more than one ping
    /// in 5 s.
    pub keepalive_interval: Duration,
    /// Time for the response to a ping.
    pub keepalive_timeout: Duration,
}

impl Default for Timing {
    /// With these values, a client notices a dead endpoint after 9 s.
    fn default() -> Self {
        Self {
            dial_timeout: Duration::from_secs(2),
            keepalive_interval: Duration::from_secs(6),
            keepalive_timeout: Duration::from_secs(3),
        }
    }
}
