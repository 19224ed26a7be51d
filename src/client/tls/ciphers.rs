//! TLS versions and cipher suites, with Go's names, which etcd's flags use.

use std::fmt;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{ProtocolVersion, SupportedCipherSuite, SupportedProtocolVersion};

use super::server_name::CIPHER_SUITES;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// `TLS1.2`
    Tls12,
    /// `TLS1.3`
    Tls13,
}

impl Version {
    /// Reads the value of `--tls-min-version` or `--tls-max-version`.
    ///
    /// # Errors
    /// Etcd's text for a value that it does not know.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text {
            "TLS1.2" => Ok(Self::Tls12),
            "TLS1.3" => Ok(Self::Tls13),
            _ => Err(format!("unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)")),
        }
    }

    /// The versions from `min` to `max`.
    pub(super) fn range(min: Self, max: Self) -> Vec<&'static SupportedProtocolVersion> {
        let all = [(Self::Tls13, &rustls::version::TLS13), (Self::Tls12, &rustls::version::TLS12)];
        all.into_iter()
            .filter(|(version, _)| (min..=max).contains(version))
            .map(|(_, supported)| supported)
            .collect()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tls12 => "TLS1.2",
            Self::Tls13 => "TLS1.3",
        })
    }
}

/// A cipher suite that etcd accepts in `--cipher-suites`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CipherSuite {
    name: &'static str,
    number: u16,
}

#[rustfmt::skip]
const SUITES: &[CipherSuite] = &[
    suite("TLS_AES_128_GCM_SHA256", 0x1301),
    suite("TLS_AES_256_GCM_SHA384", 0x1302),
    suite("TLS_CHACHA20_POLY1305_SHA256", 0x1303),
    suite("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", 0xc02b),
    suite("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", 0xc02c),
    suite("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", 0xc02f),
    suite("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", 0xc030),
    suite("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", 0xcca8),
    suite("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", 0xcca9),
    // Former names of the two above.
    suite("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", 0xcca8),
    suite("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", 0xcca9),
    // Without authenticated encryption or without forward secrecy. Only Go has them.
    suite("TLS_RSA_WITH_RC4_128_SHA", 0x0005),
    suite("TLS_RSA_WITH_3DES_EDE_CBC_SHA", 0x000a),
    suite("TLS_RSA_WITH_AES_128_CBC_SHA", 0x002f),
    suite("TLS_RSA_WITH_AES_256_CBC_SHA", 0x0035),
    suite("TLS_RSA_WITH_AES_128_CBC_SHA256", 0x003c),
    suite("TLS_RSA_WITH_AES_128_GCM_SHA256", 0x009c),
    suite("TLS_RSA_WITH_AES_256_GCM_SHA384", 0x009d),
    suite("TLS_ECDHE_ECDSA_WITH_RC4_128_SHA", 0xc007),
    suite("TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA", 0xc009),
    suite("TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA", 0xc00a),
    suite("TLS_ECDHE_RSA_WITH_RC4_128_SHA", 0xc011),
    suite("TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA", 0xc012),
    suite("TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA", 0xc013),
    suite("TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA", 0xc014),
    suite("TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256", 0xc023),
    suite("TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256", 0xc027),
];

const fn suite(name: &'static str, number: u16) -> CipherSuite {
    CipherSuite { name, number }
}

impl CipherSuite {
    /// Finds a suite by Go's name.
    ///
    /// # Errors
    /// Etcd's text for a name that it does not know.
    pub fn parse(name: &str) -> Result<Self, String> {
        let suite = SUITES.iter().find(|suite| suite.name == name);
        suite.copied().ok_or_else(|| format!("unexpected TLS cipher suite {name:?}"))
    }

    /// Go's name.
    pub fn name(self) -> &'static str {
        self.name
    }

    pub fn is_supported(self) -> bool {
        aws_lc_rs::ALL_CIPHER_SUITES.iter().any(|suite| self.is(suite))
    }

    fn is(self, suite: &SupportedCipherSuite) -> bool {
        u16::from(suite.suite()) == self.number
    }
}

/// The cryptography with the `allowed` suites, or with all if there are none. As in Go, the suites of TLS 1.3 are always
/// allowed.
pub(super) fn provider(allowed: &[CipherSuite]) -> CryptoProvider {
    let cipher_suites = CIPHER_SUITES.clone();
    let mut provider = CryptoProvider { cipher_suites, ..aws_lc_rs::default_provider() };
    if !allowed.is_empty() {
        provider.cipher_suites.retain(|suite| {
            suite.version().version == ProtocolVersion::TLSv1_3
                || allowed.iter().any(|allowed| allowed.is(suite))
        });
    }
    provider
}
