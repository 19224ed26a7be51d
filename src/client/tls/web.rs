//! TLS to a web server, such as an S3 server, with the certificates that curl accepts.
//!
//! Neither Go's rules nor those of `rustls` accept all of them, so a certificate passes if it
//! passes one of the two:
//!
//! - Only Go's rules ([`chain`]) accept a trusted certificate as the server's own, and `CA:TRUE` or
//!   X.509 version 1 for a server.
//! - Only those of `rustls` accept a trusted CA without basic constraints.
//!
//! As in curl, the common name counts if a certificate has no alternative name for a host, and a
//! serial number may be negative.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use urd_settings::tls::TlsVersion;

use super::certificate::Certificate;
use super::chain;
use super::constraints::Name;
use super::extensions::Purpose;
use super::names::CertificateNames;
use super::signature::HANDSHAKE_SCHEMES;
use super::verifier::check_signature;

/// Trusts the CAs in `authorities` (DER), skipping those that cannot be parsed.
///
/// # Errors
/// If `rustls` supports no version of TLS with its own cipher suites.
pub fn web_tls_config(authorities: &[Vec<u8>]) -> Result<ClientConfig, Error> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities.iter().map(|der| der.as_slice().into()));
    let verifier_builder =
        WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let verifier = WebVerifier {
        trusted: authorities
            .iter()
            .filter_map(|der| Certificate::parse_with_any_serial(der).ok())
            .collect(),
        rustls_verifier: verifier_builder.build().ok(),
        provider: Arc::clone(&provider),
    };
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth())
}

#[derive(Debug)]
struct WebVerifier {
    trusted: Vec<Certificate>,
    /// `None` if `rustls` can use none of the trusted certificates.
    rustls_verifier: Option<Arc<WebPkiServerVerifier>>,
    provider: Arc<CryptoProvider>,
}

impl WebVerifier {
    fn verify_as_go(
        &self,
        leaf: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let mut leaf = Certificate::parse_with_any_serial(leaf)?;
        let names = CertificateNames::of(&leaf);
        if names.dns.is_empty() && names.addresses.is_empty() {
            // The common name becomes an alternative name before the chain is checked, so that name
            // constraints hold for it.
            let address = leaf.common_name.parse::<IpAddr>();
            let name = address.map_or_else(|_| Name::Dns(leaf.common_name.clone()), Name::from);
            leaf.extensions.alternative_names.push(name);
        }
        let sent: Vec<_> =
            sent.iter().filter_map(|der| Certificate::parse_with_any_serial(der).ok()).collect();
        chain::verify(&leaf, &sent, &self.trusted, Purpose::Server, now)?;
        CertificateNames::of(&leaf).check_server(host)?;
        Ok(ServerCertVerified::assertion())
    }
}

impl ServerCertVerifier for WebVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(verifier) = &self.rustls_verifier
            && let Ok(verified) = verifier.verify_server_cert(leaf, sent, host, ocsp_response, now)
        {
            return Ok(verified);
        }
        self.verify_as_go(leaf, sent, host, now)
    }

    /// Falls back to Urd's own check, because `rustls` cannot parse every accepted certificate,
    /// such as one of X.509 version 1.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms).or_else(|_| {
            check_signature(
                TlsVersion::Tls12,
                message,
                &Certificate::parse_with_any_serial(certificate)?,
                signature,
            )
        })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms).or_else(|_| {
            check_signature(
                TlsVersion::Tls13,
                message,
                &Certificate::parse_with_any_serial(certificate)?,
                signature,
            )
        })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        HANDSHAKE_SCHEMES.iter().map(|(number, _)| *number).collect()
    }
}
