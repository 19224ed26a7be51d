//! Checks what each certificate of a chain may be used for, by the rules of Go's `crypto/x509`, and so of etcd.
//!
//! `webpki` takes only the name, the key and the name constraints from a trusted certificate, and ignores the key usage of
//! all issuers.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, OtherError};
use x509_parser::extensions::X509Extension;
use x509_parser::prelude::{X509Certificate, X509Version};

use super::pem;

/// The first bytes of the ids of X.509's extensions: 2.5.29.
const EXTENSION_ARC: [u8; 2] = [0x55, 0x1d];
/// The last numbers of the extensions that Go knows. A certificate with another critical extension is invalid.
const KNOWN_EXTENSIONS: &[u8] = &[14, 15, 17, 19, 30, 31, 32, 33, 35, 36, 37, 54];

/// The side of a connection that a certificate has to prove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Client,
    Server,
}

/// A certificate of a chain forbids this use.
#[derive(thiserror::Error)]
#[error("the certificate {subject:?} {reason}")]
pub(super) struct Violation {
    subject: String,
    reason: String,
}

/// `rustls` prints the causes of its errors with `Debug`.
impl fmt::Debug for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<Violation> for CertificateError {
    fn from(violation: Violation) -> Self {
        Self::Other(OtherError(std::sync::Arc::new(violation)))
    }
}

/// Checks a chain from the other side's certificate to a trusted one. The caller checks the signatures.
pub(super) fn check_chain(
    chain: &[CertificateDer<'_>],
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), Violation> {
    for (position, certificate) in chain.iter().enumerate() {
        let certificate = pem::parse(certificate)
            .map_err(|reason| Violation { subject: String::new(), reason })?;
        let as_issuer = match position.checked_sub(1) {
            Some(intermediates) => check_issuer(&certificate, intermediates),
            None => Ok(()),
        };
        as_issuer
            .and_then(|()| check_use(&certificate, purpose, now))
            .map_err(|reason| Violation { subject: certificate.subject().to_string(), reason })?;
    }
    Ok(())
}

/// The rules for every certificate of a chain.
fn check_use(
    certificate: &X509Certificate<'_>,
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), String> {
    let now = UNIX_EPOCH + Duration::from_secs(now.as_secs());
    let validity = certificate.validity();
    if pem::check_validity(validity, now).is_err() {
        return Err(format!("is valid from {} to {}", validity.not_before, validity.not_after));
    }
    if let Some(unknown) = certificate.extensions().iter().find(|it| it.critical && !is_known(it)) {
        return Err(format!("has the unknown critical extension {}", unknown.oid));
    }
    let usage = certificate.extended_key_usage().map_err(invalid)?;
    match (usage.map(|usage| usage.value).filter(|usage| !usage.any), purpose) {
        (Some(usage), Purpose::Client) if !usage.client_auth => {
            Err("has an extended key usage without clientAuth".to_owned())
        }
        (Some(usage), Purpose::Server) if !usage.server_auth => {
            Err("has an extended key usage without serverAuth".to_owned())
        }
        _ => Ok(()),
    }
}

/// The rules for an issuer that has so many intermediate CAs below it.
fn check_issuer(issuer: &X509Certificate<'_>, intermediates: usize) -> Result<(), String> {
    let constraints = issuer.basic_constraints().map_err(invalid)?.map(|found| found.value);
    // Certificates before version 3 have no extensions.
    if !constraints.map_or(issuer.version() != X509Version::V3, |constraints| constraints.ca) {
        return Err("may not issue certificates: it lacks the basic constraint CA:TRUE".to_owned());
    }
    let usage = issuer.key_usage().map_err(invalid)?;
    if usage.is_some_and(|usage| usage.value.flags != 0 && !usage.value.key_cert_sign()) {
        return Err("may not issue certificates: its key usage lacks keyCertSign".to_owned());
    }
    match constraints.and_then(|constraints| constraints.path_len_constraint) {
        Some(length) if intermediates > length as usize => {
            Err(format!("allows {length} intermediate CAs, and the chain has {intermediates}"))
        }
        _ => Ok(()),
    }
}

fn is_known(extension: &X509Extension<'_>) -> bool {
    let last = extension.oid.as_bytes().strip_prefix(&EXTENSION_ARC);
    matches!(last, Some([number]) if KNOWN_EXTENSIONS.contains(number))
}

fn invalid(error: impl fmt::Display) -> String {
    format!("has an invalid extension: {error}")
}
