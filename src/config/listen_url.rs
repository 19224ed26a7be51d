//! URLs that this process can listen on: the host is an IP address or the path of a unix socket.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use urd_base::url::{Scheme, Url};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenUrl {
    url: Url,
    address: ListenAddress,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ListenAddress {
    Tcp(SocketAddr),
    /// The path of a unix socket. Relative to the working directory unless it begins with a slash.
    Unix(PathBuf),
}

impl ListenUrl {
    /// The address to bind. `localhost` is 127.0.0.1, as etcd binds it.
    pub fn address(&self) -> &ListenAddress {
        &self.address
    }

    pub fn is_encrypted(&self) -> bool {
        self.url.is_encrypted()
    }

    /// Whether both URLs have the same address, and only one of them uses TLS. A single socket
    /// serves both.
    pub fn is_twin(&self, other: &ListenUrl) -> bool {
        self.address == other.address && self.is_encrypted() != other.is_encrypted()
    }

    /// The URL as configured.
    pub fn url(&self) -> &Url {
        &self.url
    }
}

impl fmt::Display for ListenUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.url.fmt(f)
    }
}

impl TryFrom<Url> for ListenUrl {
    type Error = String;

    fn try_from(url: Url) -> Result<ListenUrl, String> {
        let is_unix = matches!(url.scheme(), Scheme::Unix | Scheme::Unixs);
        let address = match url.host() {
            "" if is_unix => {
                return Err(format!("{url} has no path; add one, like unix:///run/urd.sock"));
            }
            path if is_unix => ListenAddress::Unix(path.into()),
            "localhost" => ListenAddress::Tcp((Ipv4Addr::LOCALHOST, url.port()).into()),
            host => match host.parse::<IpAddr>() {
                Ok(ip) => ListenAddress::Tcp(SocketAddr::new(ip, url.port())),
                Err(_) => {
                    return Err(format!(
                        "expected IP in URL for binding ({url}); write an address of this machine, or \
                         0.0.0.0 for all of them"
                    ));
                }
            },
        };
        Ok(ListenUrl { url, address })
    }
}
