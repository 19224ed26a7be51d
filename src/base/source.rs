//! A cluster that a client connects to, as flags describe it.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use crate::tls;
use crate::url::Url;

/// A running cluster of etcd or Urd, and how to connect to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceCluster {
    /// Client URLs of the members of the cluster to connect to.
    pub endpoints: Vec<Url>,
    /// Certificates for `https` and `unixs` endpoints.
    pub tls: tls::Settings,
    /// User and password, needed if authentication is enabled and the client certificate does not name a user.
    pub login: Option<Login>,
    /// Name of the flag that sets the trusted CAs. The error about an untrusted certificate suggests this flag.
    pub ca_flag: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Time for one endpoint to accept a connection and to respond to a first request.
    pub dial_timeout: Duration,
    /// Silence after which the client sends a ping. etcd closes connections with more than one ping in 5 s.
    pub keepalive_interval: Duration,
    /// Time for the response to a ping.
    pub keepalive_timeout: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            dial_timeout: Duration::from_secs(2),
            keepalive_interval: Duration::from_secs(6),
            keepalive_timeout: Duration::from_secs(3),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    pub user: String,
    pub password: Password,
}

/// A password, or the path of a file that contains it.
#[derive(Clone, PartialEq, Eq)]
pub enum Password {
    /// The password itself, which `Debug` does not show.
    Text(String),
    /// A file that has only the password. A line feed at its end is ignored.
    File(PathBuf),
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Password::Text(_) => f.write_str("(secret)"),
            Password::File(path) => path.fmt(f),
        }
    }
}
