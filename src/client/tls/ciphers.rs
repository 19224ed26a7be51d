//! The TLS versions and cipher suites of rustls that the flags select.

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{ProtocolVersion, SupportedProtocolVersion};
use urd_settings::tls::{CipherSuite, TlsVersion};

use super::server_name::CIPHER_SUITES;

/// A provider with the `allowed` cipher suites, or with all if the list is empty. As in Go, TLS 1.3
/// keeps all its suites.
pub(super) fn crypto_provider(allowed: &[CipherSuite]) -> CryptoProvider {
    let cipher_suites = CIPHER_SUITES.clone();
    let mut provider = CryptoProvider { cipher_suites, ..aws_lc_rs::default_provider() };
    if !allowed.is_empty() {
        provider.cipher_suites.retain(|suite| {
            suite.version().version == ProtocolVersion::TLSv1_3
                || allowed.iter().any(|allowed| allowed.number() == u16::from(suite.suite()))
        });
    }
    provider
}

/// The TLS versions of `rustls` from `min` to `max`, the newest first.
pub(super) fn versions(min: TlsVersion, max: TlsVersion) -> Vec<&'static SupportedProtocolVersion> {
    let all = [
        (TlsVersion::Tls13, &rustls::version::TLS13),
        (TlsVersion::Tls12, &rustls::version::TLS12),
    ];
    all.into_iter()
        .filter(|(version, _)| (min..=max).contains(version))
        .map(|(_, supported)| supported)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_suite_of_rustls_counts_as_supported() {
        for suite in aws_lc_rs::ALL_CIPHER_SUITES {
            let name = format!("{:?}", suite.suite()).replace("TLS13_", "TLS_");
            let known = CipherSuite::parse(&name).unwrap();
            assert!(known.is_supported() && known.number() == u16::from(suite.suite()), "{name}");
        }
        assert_eq!(aws_lc_rs::ALL_CIPHER_SUITES.len(), 9);
    }
}
