//! Finds a valid chain from the other side's certificate to a trusted one, by the rules of Go's `Certificate.Verify`.
//!
//! The search is depth-first. Certificates may be sent in any order, and those that no chain needs are ignored. An invalid
//! chain does not end the search, since a cross-signed CA may offer another one.

use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::UnixTime;

use super::certificate::{Certificate, CertificateViolation};
use super::extensions::Purpose;
use super::period::{CertificateTime, OutOfDate};
use super::policies;

/// Most issuers that the search for a chain tries, as in Go. Each costs a signature check.
const ISSUERS_MAX: usize = 100;
/// Most comparisons of names with name constraints in the search for a chain.
const COMPARISONS_MAX: usize = 250_000;

/// Checks that `leaf` is one of `trusted`, or has a valid chain to one through `sent`. Host names are not compared. The kind of
/// the error decides which alert `rustls` sends.
pub(super) fn verify(
    leaf: &Certificate,
    sent: &[Certificate],
    trusted: &[Certificate],
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let unix = |time: CertificateTime| {
        UnixTime::since_unix_epoch(Duration::from_secs(time.0.try_into().unwrap_or_default()))
    };
    leaf.period.check(now.into()).map_err(|cause| match cause {
        OutOfDate::Expired(at) => {
            CertificateError::ExpiredContext { time: now, not_after: unix(at) }
        }
        OutOfDate::NotYetValid(at) => {
            CertificateError::NotValidYetContext { time: now, not_before: unix(at) }
        }
    })?;
    let mut search =
        Search { sent, trusted, purpose, now: now.into(), issuers: 0, comparisons: 0, hint: None };
    search.check_use(leaf)?;
    if trusted.iter().any(|it| it.der == leaf.der) || search.extend(&mut vec![leaf]) {
        return Ok(());
    }
    Err(search.hint.map_or(CertificateError::UnknownIssuer, Into::into))
}

struct Search<'a> {
    sent: &'a [Certificate],
    trusted: &'a [Certificate],
    purpose: Purpose,
    now: CertificateTime,
    /// Issuers tried and names compared so far, up to [`ISSUERS_MAX`] and [`COMPARISONS_MAX`].
    issuers: usize,
    comparisons: usize,
    /// Why the first certificate chain with valid signatures was refused. Reported if the search finds no valid chain.
    hint: Option<CertificateViolation>,
}

impl<'a> Search<'a> {
    /// Whether issuers can be added to `chain`, which begins with the leaf, up to a trusted certificate.
    fn extend(&mut self, chain: &mut Vec<&'a Certificate>) -> bool {
        let Some(&last) = chain.last() else { return false };
        let trusted = self.trusted.iter().map(|issuer| (issuer, true));
        let all = trusted.chain(self.sent.iter().map(|issuer| (issuer, false)));
        let mut candidates: Vec<_> = all.filter(|(it, _)| it.subject == last.issuer).collect();
        // Try trusted issuers first, and in each group those with the key id that `last` names.
        candidates.sort_by_key(|(issuer, is_trusted)| {
            (!is_trusted, issuer.extensions.key_id != last.extensions.issuer_key_id)
        });
        for (issuer, is_trusted) in candidates {
            self.issuers += 1;
            if self.issuers > ISSUERS_MAX {
                let reason = format!("has no valid chain within the first {ISSUERS_MAX} issuers");
                self.hint.get_or_insert_with(|| last.violation(reason));
                return false;
            }
            if chain.iter().any(|used| is_same(used, issuer)) {
                continue;
            }
            chain.push(issuer);
            let outcome = self.complete_through(last, issuer, is_trusted, chain);
            chain.pop();
            match outcome {
                Ok(true) => return true,
                Ok(false) => {}
                Err(violation) => self.hint = self.hint.take().or(Some(violation)),
            }
        }
        false
    }

    /// Tries to extend `chain`, which ends with `child` and then `issuer`, up to a trusted certificate. `Ok(false)` if `issuer`
    /// has not signed `child`, or leads to no trusted certificate. An error names a certificate that breaks a rule.
    fn complete_through(
        &mut self,
        child: &Certificate,
        issuer: &Certificate,
        is_trusted: bool,
        chain: &mut Vec<&'a Certificate>,
    ) -> Result<bool, CertificateViolation> {
        if !child.is_signed_by(issuer)? {
            return Ok(false);
        }
        check_issuer(issuer, is_trusted, chain.len() - 2).map_err(|it| issuer.violation(it))?;
        self.check_use(issuer)?;
        if !is_trusted {
            return Ok(self.extend(chain));
        }
        self.check_names(chain)?;
        check_policies(chain)?;
        Ok(true)
    }

    /// Checks the validity period, the critical extensions and the extended key usage of one certificate of a chain.
    fn check_use(&self, certificate: &Certificate) -> Result<(), CertificateViolation> {
        let Certificate { period, extensions, .. } = certificate;
        period.check(self.now).map_err(|cause| certificate.violation(cause.to_string()))?;
        if let Some(id) = &extensions.unknown_critical {
            let reason = format!("has the critical extension {id}, which is not understood");
            return Err(certificate.violation(reason));
        }
        extensions.check_purpose(self.purpose).map_err(|reason| certificate.violation(reason))
    }

    /// Checks the name constraints of each CA in `chain` against all certificates below that CA.
    fn check_names(&mut self, chain: &[&Certificate]) -> Result<(), CertificateViolation> {
        for (position, issuer) in chain.iter().enumerate() {
            let Some(constraints) = &issuer.extensions.constraints else { continue };
            for name in chain.iter().take(position).flat_map(|below| &below.extensions.names) {
                self.comparisons += constraints.count().max(1);
                if self.comparisons > COMPARISONS_MAX {
                    return Err(issuer.violation("has too many name constraints for so many names"));
                }
                constraints.check(name).map_err(|reason| issuer.violation(reason))?;
            }
        }
        Ok(())
    }
}

/// Whether two certificates are for the same CA, so that a chain with both has a loop.
fn is_same(one: &Certificate, other: &Certificate) -> bool {
    one.subject == other.subject
        && one.key.info == other.key.info
        && one.extensions.names == other.extensions.names
}

/// Checks that `issuer` may issue certificates, with `intermediates` intermediate CAs below it.
fn check_issuer(
    issuer: &Certificate,
    is_trusted: bool,
    intermediates: usize,
) -> Result<(), String> {
    let extensions = &issuer.extensions;
    // Certificates before X.509 version 3 have no CA flag, so they count as CAs only if they are trusted.
    if !extensions.is_ca.unwrap_or(is_trusted && !issuer.is_version_3) {
        return Err("may not issue certificates: it lacks the basic constraint CA:TRUE".to_owned());
    }
    if extensions.forbids_issuing {
        return Err("may not issue certificates: its key usage lacks keyCertSign".to_owned());
    }
    match extensions.path_length {
        Some(length) if intermediates as u64 > length => {
            Err(format!("allows {length} intermediate CAs, and the chain has {intermediates}"))
        }
        _ => Ok(()),
    }
}

/// Checks the certificate policies (RFC 5280, 6.1) of `chain`, which runs from the leaf to a trusted certificate.
fn check_policies(chain: &[&Certificate]) -> Result<(), CertificateViolation> {
    let [leaf, intermediates @ .., _trusted] = chain else { return Ok(()) };
    let downwards = intermediates.iter().rev();
    // The flag marks a self-issued certificate.
    let downwards = downwards.map(|it| (&it.extensions.policies, it.subject == it.issuer));
    if policies::are_valid(downwards, &leaf.extensions.policies) {
        return Ok(());
    }
    Err(leaf.violation("lacks a certificate policy that its chain requires and allows"))
}
