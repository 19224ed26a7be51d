//! Checks the other side's certificate and signature during the handshake. [`chain`] checks the
//! chain, and [`Rules`] the rest.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved,
    SignatureScheme,
};
use urd_settings::tls::TlsVersion;

use super::certificate::{Certificate, CertificateViolation};
use super::extensions::Purpose;
use super::failure::TlsFailure;
use super::names::CertificateNames;
use super::rules::Rules;
use super::signature::HANDSHAKE_SCHEMES;
use super::{chain, pem, server_name};

/// The trusted CA certificates against which the other side's chain is verified.
pub(super) type Trusted = Arc<[Certificate]>;

/// Defines rustls' methods that verify a TLS handshake's signature, for the verifiers of both
/// client and server certificates. `$signed_bytes` turns the message that `rustls` passes in TLS
/// 1.2 into the bytes that the other side has signed.
macro_rules! check_signatures {
    ($signed_bytes:path) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let certificate = Certificate::parse(certificate)?;
            check_signature(TlsVersion::Tls12, &$signed_bytes(message), &certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            check_signature(
                TlsVersion::Tls13,
                message,
                &Certificate::parse(certificate)?,
                signature,
            )
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            HANDSHAKE_SCHEMES.iter().map(|(number, _)| *number).collect()
        }
    };
}

/// Checks that the key of `certificate` has signed the handshake's `message`, with a scheme that
/// was offered and that this TLS version allows for the key.
pub(super) fn check_signature(
    version: TlsVersion,
    message: &[u8],
    certificate: &Certificate,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    certificate.check_key()?;
    let offered = HANDSHAKE_SCHEMES.iter().find(|(code_point, _)| *code_point == signature.scheme);
    let scheme = offered
        .map(|(_, scheme)| *scheme)
        .filter(|scheme| version == TlsVersion::Tls12 || certificate.key.suits_tls13(*scheme))
        .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    if !certificate.key.has_signed(scheme, message, signature.signature()) {
        return Err(CertificateError::BadSignature.into());
    }
    Ok(HandshakeSignatureValid::assertion())
}

/// Parses the certificates sent after the leaf, without duplicates. As in Go, a malformed one is an
/// error even if it is unneeded.
fn parse_distinct(sent: &[CertificateDer<'_>]) -> Result<Vec<Certificate>, CertificateViolation> {
    let mut seen: BTreeSet<&[u8]> = BTreeSet::new();
    sent.iter().filter(|der| seen.insert(der)).map(|der| Certificate::parse(der)).collect()
}

/// Checks a client's certificates as a handshake does, and returns its names. `sent` are the
/// certificates after the leaf.
///
/// # Errors
/// A certificate is unreadable, or there is no valid chain.
pub fn check_client(
    leaf: &CertificateDer<'_>,
    sent: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Result<CertificateNames, TlsFailure> {
    let check = || {
        let verifier = ClientVerifier::new(Some(parse_distinct(trusted)?.into()), Rules::default());
        verifier.verify_client_cert(leaf, sent, UnixTime::now())?;
        Ok(CertificateNames::of(&Certificate::parse(leaf)?))
    };
    check().map_err(TlsFailure)
}

#[derive(Debug)]
pub(super) struct ClientVerifier {
    /// Subjects of the trusted CAs, sent to a client so that it can choose a certificate. If empty,
    /// it may choose any.
    subjects: Vec<DistinguishedName>,
    trusted: Trusted,
    rules: Rules,
}

impl ClientVerifier {
    /// A verifier of client certificates. Without `trusted` it uses the system's CAs and, like Go,
    /// does not send their names.
    pub(super) fn new(trusted: Option<Trusted>, rules: Rules) -> Self {
        let listed = trusted.iter().flat_map(|trusted| trusted.iter());
        let subjects = listed.map(|certificate| certificate.subject.clone().into()).collect();
        Self {
            subjects,
            trusted: trusted.unwrap_or_else(|| pem::system_authorities().into()),
            rules,
        }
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
        let leaf = Certificate::parse(end_entity)?;
        let sent = parse_distinct(intermediates)?;
        chain::verify(&leaf, &sent, &self.trusted, Purpose::Client, now)?;
        self.rules.check(&leaf, &sent)?;
        Ok(ClientCertVerified::assertion())
    }

    // A client's signature covers its `ClientHello` as it was sent, before an invalid server name
    // was hidden from `rustls`.
    check_signatures!(server_name::with_name_restored);
}

#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub(super) accepted_servers: AcceptedServers,
    pub(super) expected_name: ExpectedName,
    pub(super) rules: Rules,
}

/// The name that a server's certificate must have: the host that was dialed, or the domain of DNS
/// discovery.
#[derive(Debug)]
pub(super) enum ExpectedName {
    Host,
    Domain(ServerName<'static>),
    HostOrDomain(ServerName<'static>),
}

/// Which server certificates a client accepts.
#[derive(Debug)]
pub(super) enum AcceptedServers {
    Any,
    /// A trusted CA must have issued the certificate to the server's name.
    IssuedBy(Trusted),
    /// One of the system's CAs must have issued the server's certificate. They are loaded lazily:
    /// most members never need them.
    IssuedBySystem(OnceLock<Trusted>),
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let trusted = match &self.accepted_servers {
            AcceptedServers::Any => return Ok(ServerCertVerified::assertion()),
            AcceptedServers::IssuedBy(trusted) => trusted,
            AcceptedServers::IssuedBySystem(trusted) => {
                trusted.get_or_init(|| pem::system_authorities().into())
            }
        };
        let leaf = Certificate::parse(end_entity)?;
        let sent = parse_distinct(intermediates)?;
        chain::verify(&leaf, &sent, trusted, Purpose::Server, now)?;
        let names = CertificateNames::of(&leaf);
        match &self.expected_name {
            ExpectedName::Host => names.check_server(server_name)?,
            ExpectedName::HostOrDomain(_) if names.include(&server_name.to_str()) => {}
            ExpectedName::HostOrDomain(domain) | ExpectedName::Domain(domain) => {
                names.check_server(domain)?
            }
        }
        self.rules.check(&leaf, &sent)?;
        Ok(ServerCertVerified::assertion())
    }

    // A server's signature does not cover the server name in the `ClientHello`, so the message
    // stays unchanged.
    check_signatures!(Cow::Borrowed);
}
