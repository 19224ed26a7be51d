//! Checks the other side's certificate during the handshake. [`Trusted`] checks the chain, and [`Rules`] the rest.
//!
//! Go, and so etcd, accepts two kinds of certificates that `rustls` does not: a trusted certificate that is marked as a CA
//! (`openssl req -x509` makes such certificates), and clients' certificates of X.509's first version.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::prelude::X509Version;

use super::constraints::Purpose;
use super::names::Names;
use super::pem;
use super::rules::Rules;
use super::trusted::Trusted;

/// The methods that check the handshake's signature, for both verifiers.
macro_rules! check_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let verified =
                verify_tls13_signature(message, certificate, signature, &self.algorithms);
            match pem::parse(certificate) {
                // `rustls` reads only the key of such a certificate.
                Ok(parsed) if verified.is_err() && parsed.version() == X509Version::V1 => {
                    let key = SubjectPublicKeyInfoDer::from(parsed.public_key().raw);
                    verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
                }
                _ => verified,
            }
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

#[derive(Debug)]
pub(super) struct ClientVerifier {
    subjects: Vec<DistinguishedName>,
    trusted: Trusted,
    rules: Rules,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientVerifier {
    pub(super) fn new(
        trusted: Trusted,
        rules: Rules,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, String> {
        let subjects = trusted.subjects();
        if subjects.is_empty() {
            return Err("there is no trusted CA for the certificates of clients".to_owned());
        }
        let algorithms = provider.signature_verification_algorithms;
        Ok(Self { subjects, trusted, rules, algorithms })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trusted.verify(end_entity, intermediates, Purpose::Client, now, &self.algorithms)?;
        self.rules.check(end_entity, intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    check_signatures!();
}

#[derive(Debug)]
pub(super) struct ServerVerifier {
    chain: Chain,
    /// The domain that a certificate may name, and whether it must.
    domain: Option<(ServerName<'static>, bool)>,
    rules: Rules,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
enum Chain {
    Any,
    /// A trusted CA must have issued the certificate to the server's name.
    Issued(Trusted),
    /// The same with the system's CAs. They are read for the first certificate, because most members never need them.
    IssuedBySystem(OnceLock<Trusted>),
}

/// The servers that are accepted: those with a certificate of the given or the system's CAs, or all.
pub(super) enum Servers {
    Any,
    IssuedBy(Trusted),
    IssuedBySystem,
}

impl ServerVerifier {
    pub(super) fn new(
        servers: Servers,
        domain: Option<(ServerName<'static>, bool)>,
        rules: Rules,
        provider: &Arc<CryptoProvider>,
    ) -> Self {
        let algorithms = provider.signature_verification_algorithms;
        let chain = match servers {
            Servers::Any => Chain::Any,
            Servers::IssuedBy(trusted) => Chain::Issued(trusted),
            Servers::IssuedBySystem => Chain::IssuedBySystem(OnceLock::new()),
        };
        Self { chain, domain, rules, algorithms }
    }

    fn verify_name(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let trusted = match &self.chain {
            Chain::Any => return Ok(()),
            Chain::Issued(trusted) => trusted,
            Chain::IssuedBySystem(trusted) => trusted.get_or_init(Trusted::of_system),
        };
        trusted.verify(end_entity, intermediates, Purpose::Server, now, &self.algorithms)?;
        // `rustls` cannot read every certificate that may be in the trusted file.
        let is_trusted_for_name = trusted.has(end_entity)
            && pem::parse(end_entity)
                .is_ok_and(|own| Names::of(&own).include(&server_name.to_str()));
        if is_trusted_for_name {
            return Ok(());
        }
        verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |name: &ServerName<'_>| self.verify_name(end_entity, intermediates, name, now);
        match &self.domain {
            Some((domain, true)) => verify(domain)?,
            Some((domain, false)) => verify(server_name).or_else(|_| verify(domain))?,
            None => verify(server_name)?,
        }
        if let Chain::Any = self.chain {
            return Ok(ServerCertVerified::assertion());
        }
        self.rules.check(end_entity, intermediates)?;
        Ok(ServerCertVerified::assertion())
    }

    check_signatures!();
}
