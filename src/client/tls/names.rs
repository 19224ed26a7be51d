//! The names in a certificate. They are compared with hosts as in Go, and so as in etcd.

use std::net::IpAddr;
use std::path::Path;

use rustls::CertificateError;
use rustls::pki_types::ServerName;

use super::certificate::Certificate;
use super::constraints::{Name, parse_ip_address};
use super::error::Error;
use super::pem;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateNames {
    /// The subject's common name. Empty if it has none.
    pub common_name: String,
    /// The host names in the subject alternative names, which may begin with `*.`.
    pub dns: Vec<String>,
    /// The IP addresses in the subject alternative names.
    pub addresses: Vec<IpAddr>,
}

impl CertificateNames {
    /// Reads the names of the first certificate in a file.
    ///
    /// # Errors
    /// The file has no certificate, or a damaged one.
    pub fn read(path: &Path) -> Result<Self, Error> {
        Ok(Self::of(&pem::read_chain(path)?.leaf))
    }

    pub(super) fn of(certificate: &Certificate) -> Self {
        let mut names = Self { common_name: certificate.common_name.clone(), ..Self::default() };
        for name in &certificate.extensions.alternative_names {
            match name {
                Name::Dns(name) => names.dns.push(name.clone()),
                Name::Address(bytes) => names.addresses.extend(parse_ip_address(bytes)),
                Name::Email(_) | Name::Uri(_) => {}
            }
        }
        names
    }

    /// The host names and addresses, for an error text.
    pub(super) fn hosts(&self) -> Vec<String> {
        let names = self.dns.iter().map(|name| name.escape_debug().to_string());
        names.chain(self.addresses.iter().map(ToString::to_string)).collect()
    }

    pub(super) fn check_server(&self, name: &ServerName<'_>) -> Result<(), CertificateError> {
        if self.include(&name.to_str()) {
            return Ok(());
        }
        Err(CertificateError::NotValidForNameContext {
            expected: name.to_owned(),
            presented: self.hosts(),
        })
    }

    /// Whether the certificate is for `host`, a name or an address. The common name does not count.
    pub fn include(&self, host: &str) -> bool {
        let without_brackets =
            host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        if let Ok(address) = without_brackets.parse::<IpAddr>() {
            let address = address.to_canonical();
            return self.addresses.iter().any(|named| named.to_canonical() == address);
        }
        self.dns.iter().any(|pattern| matches_pattern(pattern, host))
    }
}

/// Whether `host` matches `pattern`, a name in a certificate. A `*` matches exactly the first
/// label, and the host may end with a dot. Invalid host names match only literally.
fn matches_pattern(pattern: &str, host: &str) -> bool {
    let without_final_dot = host.strip_suffix('.').unwrap_or(host);
    let wildcard_parent = pattern.strip_prefix("*.");
    if !is_host_name(without_final_dot) || !is_host_name(wildcard_parent.unwrap_or(pattern)) {
        return !without_final_dot.is_empty() && pattern.eq_ignore_ascii_case(host);
    }
    match wildcard_parent {
        Some(wildcard_parent) => without_final_dot
            .split_once('.')
            .is_some_and(|(_, host_parent)| host_parent.eq_ignore_ascii_case(wildcard_parent)),
        None => pattern.eq_ignore_ascii_case(without_final_dot),
    }
}

fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    name.split('.').all(|it| !it.is_empty() && !it.starts_with('-') && it.bytes().all(is_allowed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_compared_as_in_go() {
        let names = CertificateNames {
            common_name: "node".to_owned(),
            dns: vec!["a.example.com".to_owned(), "*.Cluster.Local".to_owned()],
            addresses: vec!["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()],
        };
        for host in [
            "a.example.com",
            "A.EXAMPLE.com.",
            "x.cluster.local",
            "10.0.0.1",
            "::ffff:10.0.0.1",
            "[fd00::1]",
        ] {
            assert!(names.include(host), "{host}");
        }
        for host in [
            "node",
            "example.com",
            "x.y.cluster.local",
            "cluster.local",
            ".cluster.local",
            "10.0.0.2",
            "",
        ] {
            assert!(!names.include(host), "{host}");
        }
    }
}
