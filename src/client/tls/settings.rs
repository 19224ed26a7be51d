//! The TLS flags.

use std::net::IpAddr;
use std::path::PathBuf;

use super::ciphers::{CipherSuite, Version};

/// TLS settings of client connections, or of peer connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Certificate chain of this side, its own certificate first. It is also used for outgoing connections, unless
    /// `client_cert_file` is set.
    pub cert_file: Option<PathBuf>,
    /// Private key of `cert_file`.
    pub key_file: Option<PathBuf>,
    /// Certificate chain for outgoing connections.
    pub client_cert_file: Option<PathBuf>,
    /// Private key of `client_cert_file`.
    pub client_key_file: Option<PathBuf>,
    /// CA certificates, one of which must have issued the other side's certificate. `None`: the system's.
    pub trusted_ca_file: Option<PathBuf>,
    /// Whether clients must have a certificate. `trusted_ca_file` requires one, too.
    pub client_cert_auth: bool,
    pub crl_file: Option<PathBuf>,
    /// Common names of which the other side's certificate must have one. Empty: any.
    pub allowed_common_names: Vec<String>,
    /// Host names or addresses of which the other side's certificate must have one. Empty: any.
    pub allowed_hostnames: Vec<String>,
    /// Whether a peer's certificate may have other addresses than the peer's own.
    pub skip_client_san_verification: bool,
    /// Whether outgoing connections accept any certificate.
    pub skip_server_verification: bool,
    /// A domain that servers' certificates may name instead of the host.
    pub server_domain: Option<ServerDomain>,
    /// The address that outgoing connections come from, so that it matches the certificate. `None`: the kernel chooses.
    pub local_address: Option<IpAddr>,
    /// Cipher suites of TLS 1.2 that may be used. Empty: all that are supported.
    pub cipher_suites: Vec<CipherSuite>,
    pub min_version: Version,
    pub max_version: Version,
}

/// The domain whose DNS records list the servers. A forged record could name any host, with a valid certificate for that host.
/// So the certificate must be for the domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerDomain {
    pub name: String,
    /// Whether certificates must name the domain. Otherwise they may also name the host.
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
            min_version: Version::Tls12,
            max_version: Version::Tls13,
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
