//! The addresses of machines. Each has a name, an IPv4 address and an IPv6 address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostAddress(pub(super) u8);

impl HostAddress {
    pub(super) fn peer_url(self) -> String {
        format!("http://host{}:2380", self.0)
    }

    pub(super) fn of_name(name: &str) -> Option<Self> {
        name.strip_prefix("host")?.parse().ok().map(Self)
    }

    /// In the order in which a resolver returns them.
    pub(super) fn ips(self) -> [IpAddr; 2] {
        let v6 = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, self.0.into());
        [v6.into(), Ipv4Addr::new(192, 0, 2, self.0).into()]
    }

    pub(super) fn of_ip(ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(ip) => Self(ip.octets()[3]),
            IpAddr::V6(ip) => Self(ip.octets()[15]),
        }
    }
}
