//! Other members, and the addresses that their peer URLs name.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use urd_base::ids::MemberId;
use urd_base::url::join_host_port;

/// Another member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub id: MemberId,
    pub addresses: Vec<PeerAddress>,
}

/// An address at which a member accepts connections of other members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    pub endpoint: PeerEndpoint,
    /// Whether connections use TLS, as in `https` and `unixs` URLs.
    pub is_encrypted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerEndpoint {
    Tcp {
        /// A host name or an IP address, without brackets.
        host: String,
        port: u16,
    },
    Unix(PathBuf),
}

impl PeerAddress {
    /// Whether the address depends on the resolver of the machine that dials it.
    #[must_use]
    pub fn has_host_name(&self) -> bool {
        matches!(&self.endpoint, PeerEndpoint::Tcp { host, .. } if host.parse::<IpAddr>().is_err())
    }

    /// The host name that the member's certificate must have. For a unix socket it is the file's
    /// name, as in etcd.
    pub(super) fn server_name(&self) -> &str {
        match &self.endpoint {
            PeerEndpoint::Tcp { host, .. } => host.trim_end_matches('.'),
            PeerEndpoint::Unix(path) => {
                let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
                name.split_once(':').map_or(name, |(host, _)| host)
            }
        }
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_encrypted = self.is_encrypted;
        match &self.endpoint {
            PeerEndpoint::Tcp { host, port } => {
                f.write_str(if is_encrypted { "https://" } else { "" })?;
                f.write_str(&join_host_port(host, *port))
            }
            PeerEndpoint::Unix(path) => {
                write!(f, "{}://{}", if is_encrypted { "unixs" } else { "unix" }, path.display())
            }
        }
    }
}
