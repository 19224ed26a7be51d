//! The addresses that a proxy listens on and advertises.

use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};

use http::uri::Authority;
use urd_base::url::join_host_port;

/// Resolves an address to listen on. As in Go, an address without a host means all interfaces, and
/// a name means its IPv4 address if it has one. As for a member, `localhost` is always 127.0.0.1.
pub(crate) fn listen_address(flag: &str, text: &str) -> Result<SocketAddr, String> {
    let with_host = match text.split_once(':') {
        Some(("", port)) => format!("[::]:{port}"),
        Some(("localhost", port)) => format!("{}:{port}", Ipv4Addr::LOCALHOST),
        _ => text.to_owned(),
    };
    let invalid_address = |reason: String| format!("{flag} {text}: {reason}; write HOST:PORT");
    let addresses =
        with_host.to_socket_addrs().map_err(|error| invalid_address(error.to_string()))?;
    let preferred = addresses.min_by_key(SocketAddr::is_ipv6);
    preferred.ok_or_else(|| invalid_address("the host has no address".into()))
}

/// The default of `--advertise-client-url`, for a `--listen-addr` of `text` that resolves to
/// `address`. Clients that sync their endpoints move there, so it must lead to this proxy, and not
/// to one with another namespace or cluster. The host name is for `--resolver-prefix`, where other
/// proxies pass the address on.
pub(crate) fn advertised_address(text: &str, address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        join_host_port(&host_name(), address.port())
    } else if address.ip().is_loopback() {
        address.to_string()
    } else {
        text.to_owned()
    }
}

/// The address by which a client has reached the proxy. Depending on its release, etcd's Go client
/// sends a whole URL, omits the port, or sends something that is no address.
pub(crate) fn address_in_authority(authority: &str, listen_port: u16) -> Option<String> {
    let authority: Authority =
        authority.split_once("://").map_or(authority, |it| it.1).parse().ok()?;
    Some(format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(listen_port)))
}

pub(crate) fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_authorities_of_all_clients_are_understood() {
        for (authority, address) in [
            ("proxy:1", Some("proxy:1")),
            ("[::1]:1", Some("[::1]:1")),
            ("https://proxy:1", Some("proxy:1")),
            ("proxy", Some("proxy:2")),
            ("#initially=[proxy:1]", None),
            ("", None),
        ] {
            assert_eq!(address_in_authority(authority, 2).as_deref(), address, "{authority}");
        }
    }
}
