//! The values of the TLS flags. Versions and cipher suites have Go's names, as in etcd.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

/// TLS settings of client connections, or of peer connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Certificate chain of this side, its own certificate first. It is also used for outgoing
    /// connections, unless `client_cert_file` is set.
    pub cert_file: Option<PathBuf>,
    /// Private key of `cert_file`.
    pub key_file: Option<PathBuf>,
    /// Certificate chain for outgoing connections.
    pub client_cert_file: Option<PathBuf>,
    /// Private key of `client_cert_file`.
    pub client_key_file: Option<PathBuf>,
    /// CA certificates, one of which must have issued the other side's certificate. `None`: the
    /// system's.
    pub trusted_ca_file: Option<PathBuf>,
    /// Whether clients must have a certificate. `trusted_ca_file` requires one, too.
    pub client_cert_auth: bool,
    pub crl_file: Option<PathBuf>,
    /// Allowed common names of the other side's certificate. If `allowed_hostnames` is also empty,
    /// any certificate is allowed.
    pub allowed_common_names: Vec<String>,
    /// Allowed host names and addresses. A certificate needs one of them or of
    /// `allowed_common_names`, unless both are empty.
    pub allowed_hostnames: Vec<String>,
    /// Whether a peer's certificate may have other addresses than the peer's own.
    pub skip_client_san_verification: bool,
    /// Whether outgoing connections accept any certificate.
    pub skip_server_verification: bool,
    /// A domain that servers' certificates may name instead of the host.
    pub server_domain: Option<ServerDomain>,
    /// The address that outgoing connections come from, so that it matches the certificate. `None`:
    /// the kernel chooses.
    pub local_address: Option<IpAddr>,
    /// Cipher suites of TLS 1.2 that may be used. Empty: all that are supported.
    pub cipher_suites: Vec<CipherSuite>,
    pub min_version: TlsVersion,
    pub max_version: TlsVersion,
}

/// The domain in which DNS discovery has found the servers. Their certificates are checked against
/// this domain, because a forged DNS record could point to an attacker's host that has a valid
/// certificate for its own name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerDomain {
    pub name: String,
    /// Whether a server's certificate must name the DNS discovery domain. If false, the server's
    /// host name is accepted too.
    pub is_required: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            cert_file: None,
            key_file: None,
            client_cert_file: None,
            client_key_file: None,
            trusted_ca_file: None,
            client_cert_auth: false,
            crl_file: None,
            allowed_common_names: Vec::new(),
            allowed_hostnames: Vec::new(),
            skip_client_san_verification: false,
            skip_server_verification: false,
            server_domain: None,
            local_address: None,
            cipher_suites: Vec::new(),
            min_version: TlsVersion::Tls12,
            max_version: TlsVersion::Tls13,
        }
    }
}

impl Settings {
    /// Whether there is a certificate for incoming connections.
    pub fn has_certificate(&self) -> bool {
        self.cert_file.is_some() || self.key_file.is_some()
    }

    pub fn needs_client_certificate(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }

    /// The paths of all certificates, keys, CAs and revocation lists that are set.
    pub fn files(&self) -> impl Iterator<Item = &PathBuf> {
        [
            &self.cert_file,
            &self.key_file,
            &self.client_cert_file,
            &self.client_key_file,
            &self.trusted_ca_file,
            &self.crl_file,
        ]
        .into_iter()
        .flatten()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    Tls12,
    Tls13,
}

impl TlsVersion {
    /// Parses the value of `--tls-min-version` or `--tls-max-version`. An unknown value gives
    /// etcd's error text.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text {
            "TLS1.2" => Ok(Self::Tls12),
            "TLS1.3" => Ok(Self::Tls13),
            _ => Err(format!("unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)")),
        }
    }
}

impl fmt::Display for TlsVersion {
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

/// The cipher suites of `--cipher-suites` that rustls implements.
#[rustfmt::skip]
const SUPPORTED: &[CipherSuite] = &[
    suite("TLS_AES_128_GCM_SHA256", 0x1301),
    suite("TLS_AES_256_GCM_SHA384", 0x1302),
    suite("TLS_CHACHA20_POLY1305_SHA256", 0x1303),
    suite("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", 0xc02b),
    suite("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", 0xc02c),
    suite("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", 0xc02f),
    suite("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", 0xc030),
    suite("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", 0xcca8),
    suite("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", 0xcca9),
    // Former names of the two ChaCha20 suites.
    suite("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", 0xcca8),
    suite("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", 0xcca9),
];

/// The cipher suites that Go implements and rustls does not. They lack authenticated encryption or
/// forward secrecy.
#[rustfmt::skip]
const UNSUPPORTED: &[CipherSuite] = &[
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
    /// Finds a cipher suite by its name in Go. An unknown name gives etcd's error text.
    pub fn parse(name: &str) -> Result<Self, String> {
        let suite = SUPPORTED.iter().chain(UNSUPPORTED).find(|suite| suite.name == name);
        suite.copied().ok_or_else(|| format!("unexpected TLS cipher suite {name:?}"))
    }

    /// The suite's name in Go.
    pub fn name(self) -> &'static str {
        self.name
    }

    pub fn is_supported(self) -> bool {
        SUPPORTED.contains(&self)
    }

    /// The cipher suite's number in IANA's registry.
    pub fn number(self) -> u16 {
        self.number
    }
}
