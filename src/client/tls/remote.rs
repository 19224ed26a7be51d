//! Checks whether a certificate belongs to the address that its owner connects from.
//!
//! A certificate with host names or addresses is accepted only from these addresses, or from
//! addresses to which the host names resolve. As in etcd, this is checked for peers and for
//! metrics, but not for clients.

use std::io;
use std::net::IpAddr;

use super::names::CertificateNames;

/// Functions for DNS lookups. They block.
pub struct DnsLookups<Forward, Reverse> {
    pub forward: Forward,
    pub reverse: Reverse,
}

/// Checks that a verified certificate with `names` is for the address `remote`, and fails if it is
/// for other hosts. DNS is used only if no IP address in the certificate matches. A certificate
/// without any host name or address is accepted from everywhere.
pub fn check_remote<Forward, Reverse>(
    names: &CertificateNames,
    remote: IpAddr,
    resolver: &DnsLookups<Forward, Reverse>,
) -> Result<(), String>
where
    Forward: Fn(&str) -> io::Result<Vec<IpAddr>>,
    Reverse: Fn(IpAddr) -> io::Result<Vec<String>>,
{
    let remote = remote.to_canonical();
    let is_for_any_host = names.addresses.is_empty() && names.dns.is_empty();
    if is_for_any_host || names.include(&remote.to_string()) {
        return Ok(());
    }
    let mut lookup_errors = String::new();
    if !names.dns.is_empty() {
        // A wildcard name cannot be resolved, so compare the certificate with a reverse lookup of
        // the remote address.
        match (resolver.reverse)(remote) {
            Ok(found) if found.iter().any(|name| matches_dns_name(names, name)) => return Ok(()),
            Ok(_) => {}
            Err(error) => lookup_errors = format!("; looking up the name of {remote}: {error}"),
        }
        for name in names.dns.iter().filter(|name| !name.starts_with("*.")) {
            match (resolver.forward)(name) {
                Ok(found) if found.iter().any(|found| found.to_canonical() == remote) => {
                    return Ok(());
                }
                Ok(_) => {}
                Err(error) => lookup_errors += &format!("; looking up {name}: {error}"),
            }
        }
    }
    Err(format!(
        "the certificate is for {}, and its owner connects from {remote}{lookup_errors}",
        names.hosts().join(", ")
    ))
}

/// Whether a DNS name of the certificate matches `host`. As in etcd, a wildcard matches any number
/// of labels.
fn matches_dns_name(names: &CertificateNames, host: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    names.dns.iter().any(|name| {
        let name = name.to_ascii_lowercase();
        name.strip_prefix('*')
            .map_or(name == host, |suffix| suffix.starts_with('.') && host.ends_with(suffix))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `node.example.com` is 10.0.0.1, whose name is `x.y.internal`.
    fn check(dns: &[&str], addresses: &[&str], remote: &str) -> Result<(), String> {
        let names = CertificateNames {
            common_name: "node".to_owned(),
            dns: dns.iter().map(|&name| name.to_owned()).collect(),
            addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        };
        let known: IpAddr = "10.0.0.1".parse().unwrap();
        let resolver = DnsLookups {
            forward: |name: &str| match name {
                "node.example.com" => Ok(vec![known]),
                _ => Err(io::Error::other("no such host")),
            },
            reverse: |address| {
                if address == known { Ok(vec!["x.y.internal.".to_owned()]) } else { Ok(Vec::new()) }
            },
        };
        check_remote(&names, remote.parse().unwrap(), &resolver)
    }

    #[test]
    fn a_certificate_is_accepted_from_its_own_hosts() {
        for (dns, addresses, remote) in [
            (&[][..], &[][..], "10.0.0.9"),
            (&[], &["10.0.0.9"], "10.0.0.9"),
            (&[], &["10.0.0.9"], "::ffff:10.0.0.9"),
            (&["other"], &["10.0.0.9"], "10.0.0.9"),
            (&["other", "node.example.com"], &["10.0.0.2"], "10.0.0.1"),
            (&["*.internal"], &[], "10.0.0.1"),
            (&["X.Y.Internal"], &[], "10.0.0.1"),
        ] {
            assert_eq!(check(dns, addresses, remote), Ok(()), "{dns:?} {addresses:?} {remote}");
        }
    }

    #[test]
    fn a_certificate_is_refused_from_other_hosts() {
        for (dns, addresses, remote) in [
            (&[][..], &["10.0.0.2"][..], "10.0.0.1"),
            (&["other"], &[], "10.0.0.1"),
            (&["node.example.com"], &[], "10.0.0.2"),
            (&["*.y.example.com"], &["10.0.0.2"], "10.0.0.1"),
        ] {
            let text = check(dns, addresses, remote).unwrap_err();
            assert!(text.contains(&format!("connects from {remote}")), "{text}");
            assert!(dns.iter().chain(addresses).all(|name| text.contains(name)), "{text}");
        }
    }
}
