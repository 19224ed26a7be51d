//! Trusted certificates: those of `--trusted-ca-file`, or the system's. Finds a chain from the other side's certificate to one
//! of them.

use std::cell::Cell;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, DistinguishedName, OtherError, RootCertStore};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, VerifiedPath};
use x509_parser::prelude::X509Version;

use super::constraints::{Purpose, Violation, check_chain};
use super::error::{Cause, Error, Role};
use super::pem;

/// Files with the system's trusted certificates on Linux distributions.
const SYSTEM_FILES: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

#[derive(Clone, Debug)]
pub(super) struct Trusted {
    certificates: Arc<[CertificateDer<'static>]>,
    /// The same certificates for `webpki`, in the same order.
    roots: Arc<RootCertStore>,
}

impl Trusted {
    /// Reads a file. At least one of its certificates must be valid now.
    pub(super) fn read(path: &Path) -> Result<Self, Error> {
        let failed = |cause| Error::file(Role::Authorities, path, cause);
        let (trusted, invalid) = Self::of(pem::certificates(Role::Authorities, path)?);
        invalid.map_or(Ok(trusted), |cause| Err(failed(cause)))
    }

    /// Reads the system's certificates. There may be none.
    pub(super) fn of_system() -> Self {
        let bytes = SYSTEM_FILES.iter().find_map(|path| fs::read(path).ok()).unwrap_or_default();
        Self::of(CertificateDer::pem_slice_iter(&bytes).flatten().collect()).0
    }

    /// Skips damaged certificates. If no certificate is valid now, returns the reason for the last one.
    fn of(mut certificates: Vec<CertificateDer<'static>>) -> (Self, Option<Cause>) {
        let now = SystemTime::now();
        let mut roots = RootCertStore::empty();
        let (mut invalid, mut has_valid) = (None, false);
        certificates.retain(|certificate| {
            let added = pem::parse(certificate).and_then(|parsed| {
                roots.add(certificate.clone()).map_err(|error| error.to_string())?;
                Ok(pem::check_validity(parsed.validity(), now))
            });
            let is_added = added.is_ok();
            match added {
                Ok(Ok(())) => has_valid = true,
                Ok(Err(cause)) => invalid = Some(cause),
                Err(reason) => invalid = Some(Cause::Damaged(reason)),
            }
            is_added
        });
        let trusted = Self { certificates: certificates.into(), roots: Arc::new(roots) };
        (trusted, invalid.filter(|_| !has_valid))
    }

    /// The names by which a client chooses its certificate.
    pub(super) fn subjects(&self) -> Vec<DistinguishedName> {
        self.roots.subjects()
    }

    /// Whether this very certificate is trusted.
    pub(super) fn has(&self, certificate: &CertificateDer<'_>) -> bool {
        self.certificates.iter().any(|trusted| trusted.as_ref() == certificate.as_ref())
    }

    /// Checks that a certificate is trusted, or has a valid chain to a trusted one. Host names are not compared.
    pub(super) fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), CertificateError> {
        if self.has(end_entity) {
            return Ok(check_chain(std::slice::from_ref(end_entity), purpose, now)?);
        }
        // A rejected chain does not end the search. If no other is found, its violation is the error.
        let violation: Cell<Option<Violation>> = Cell::new(None);
        let is_valid = |chain: &[CertificateDer<'_>]| {
            check_chain(chain, purpose, now).map_err(|found| violation.set(Some(found))).is_ok()
        };
        let check_path = |path: &VerifiedPath<'_>| match self.chain(path) {
            Some(chain) if is_valid(&chain) => Ok(()),
            _ => Err(webpki::Error::UnknownIssuer),
        };
        let verified = EndEntityCert::try_from(end_entity).and_then(|certificate| {
            let (all, roots) = (algorithms.all, &self.roots.roots);
            certificate
                .verify_for_usage(all, roots, intermediates, now, AnyUsage, None, Some(&check_path))
                .map(drop)
        });
        let Err(error) = verified else { return Ok(()) };
        let mut issuers = self.issuers_of_v1(end_entity, algorithms).into_iter();
        if purpose == Purpose::Client
            && issuers.any(|issuer| is_valid(&[end_entity.clone(), issuer.clone()]))
        {
            return Ok(());
        }
        Err(violation.take().map_or_else(|| certificate_error(error), Into::into))
    }

    /// The certificates of a path, from the other side's to the trusted one.
    fn chain<'p>(&self, path: &'p VerifiedPath<'p>) -> Option<Vec<CertificateDer<'p>>> {
        // Two trusted certificates may have the same name and key.
        let position =
            self.roots.roots.iter().position(|root| std::ptr::eq(root, path.anchor()))?;
        let mut chain = vec![path.end_entity().der()];
        chain.extend(path.intermediate_certificates().map(|certificate| certificate.der()));
        chain.push(self.certificates.get(position)?.clone());
        Some(chain)
    }

    /// The trusted certificates that have signed one of X.509's first version, which has no extensions. `openssl x509 -req`
    /// makes such certificates. etcd accepts them from clients, but `webpki` does not.
    fn issuers_of_v1(
        &self,
        certificate: &CertificateDer<'_>,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Vec<&CertificateDer<'static>> {
        let parsed = pem::parse(certificate).ok();
        let Some(certificate) = parsed.filter(|parsed| parsed.version() == X509Version::V1) else {
            return Vec::new();
        };
        let signed = (certificate.tbs_certificate.as_ref(), certificate.signature_value.as_ref());
        let has_signed = |issuer: &&CertificateDer<'static>| {
            let Ok(issuer) = pem::parse(issuer) else { return false };
            let key = issuer.public_key().subject_public_key.as_ref();
            issuer.subject().as_raw() == certificate.issuer().as_raw()
                && algorithms
                    .all
                    .iter()
                    .any(|algorithm| algorithm.verify_signature(key, signed.0, signed.1).is_ok())
        };
        self.certificates.iter().filter(has_signed).collect()
    }
}

/// Leaves the extended key usage to [`check_chain`]: unlike Go, `webpki` does not know `anyExtendedKeyUsage`.
struct AnyUsage;

impl ExtendedKeyUsageValidator for AnyUsage {
    fn validate(&self, _: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        Ok(())
    }
}

/// `rustls` chooses the alert for the other side by this error.
fn certificate_error(error: webpki::Error) -> CertificateError {
    use webpki::Error as Cause;
    match error {
        Cause::BadDer | Cause::BadDerTime | Cause::TrailingData(_) => CertificateError::BadEncoding,
        Cause::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Cause::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        Cause::UnknownIssuer => CertificateError::UnknownIssuer,
        Cause::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}
