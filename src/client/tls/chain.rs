//! Finds a valid chain from the other side's certificate to a trusted one, by the rules of Go's
//! `Certificate.Verify`.
//!
//! The search is depth-first. Certificates may be sent in any order, and those that no chain needs
//! are ignored. An invalid chain does not end the search, since a cross-signed CA may offer another
//! one.

use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::UnixTime;

use super::certificate::{Certificate, CertificateViolation};
use super::extensions::Purpose;
use super::period::{CertificateTime, OutOfDate};
use super::policies;

/// Maximum number of issuers that one search tries, as in Go. Each costs a signature check.
const ISSUERS_MAX: usize = 100;
/// Maximum number of name constraint comparisons in one search.
const COMPARISONS_MAX: usize = 250_000;

/// Checks that `leaf` is one of `trusted`, or has a valid chain to one of them through the
/// certificates that were `sent` with it. Host names are not compared. The kind of the error
/// decides which alert `rustls` sends.
pub(super) fn verify(
    leaf: &Certificate,
    sent: &[Certificate],
    trusted: &[Certificate],
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let to_unix_time = |CertificateTime(seconds): CertificateTime| {
        UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or_default()))
    };
    leaf.period.check(now.into()).map_err(|cause| match cause {
        OutOfDate::Expired(at) => {
            CertificateError::ExpiredContext { time: now, not_after: to_unix_time(at) }
        }
        OutOfDate::NotYetValid(at) => {
            CertificateError::NotValidYetContext { time: now, not_before: to_unix_time(at) }
        }
    })?;
    let mut search = Search {
        sent,
        trusted,
        purpose,
        now: now.into(),
        issuers_tried: 0,
        name_comparisons: 0,
        first_violation: None,
    };
    search.check_usable(leaf)?;
    if trusted.iter().any(|it| it.der == leaf.der) || search.can_complete(&mut vec![leaf]) {
        return Ok(());
    }
    Err(search.first_violation.map_or(CertificateError::UnknownIssuer, Into::into))
}

struct Search<'a> {
    sent: &'a [Certificate],
    trusted: &'a [Certificate],
    purpose: Purpose,
    now: CertificateTime,
    issuers_tried: usize,
    name_comparisons: usize,
    /// Why the first certificate chain with valid signatures was refused. Reported if the search
    /// finds no valid chain.
    first_violation: Option<CertificateViolation>,
}

impl<'a> Search<'a> {
    /// Whether `chain`, which begins with the leaf, can be extended to a trusted certificate.
    /// Leaves `chain` as it was.
    fn can_complete(&mut self, chain: &mut Vec<&'a Certificate>) -> bool {
        let Some(&child) = chain.last() else { return false };
        let trusted = self.trusted.iter().map(|issuer| (issuer, true));
        let issuers_with_trust = trusted.chain(self.sent.iter().map(|issuer| (issuer, false)));
        let mut candidates: Vec<_> =
            issuers_with_trust.filter(|(it, _)| it.subject == child.issuer).collect();
        // Try trusted issuers first, and in each group those with the key id that `child` names.
        candidates.sort_by_key(|(issuer, is_trusted)| {
            (!is_trusted, issuer.extensions.key_id != child.extensions.issuer_key_id)
        });
        for (issuer, is_trusted) in candidates {
            self.issuers_tried += 1;
            if self.issuers_tried > ISSUERS_MAX {
                let reason = format!("has no valid chain within the first {ISSUERS_MAX} issuers");
                self.first_violation.get_or_insert_with(|| child.violation(reason));
                return false;
            }
            if chain.iter().any(|in_chain| is_same_ca(in_chain, issuer)) {
                continue;
            }
            chain.push(issuer);
            let outcome = self.complete_through(child, issuer, is_trusted, chain);
            chain.pop();
            match outcome {
                Ok(true) => return true,
                Ok(false) => {}
                Err(violation) => {
                    self.first_violation.get_or_insert(violation);
                }
            }
        }
        false
    }

    /// Tries to extend `chain`, which ends with `child` and then `issuer`, up to a trusted
    /// certificate. `Ok(false)` if `issuer` has not signed `child`, or leads to no trusted
    /// certificate. An error names a certificate that breaks a rule.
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
        // The intermediate CAs below `issuer` are all of the chain except the leaf and `issuer`
        // itself.
        check_issuer(issuer, is_trusted, chain.len() - 2).map_err(|it| issuer.violation(it))?;
        self.check_usable(issuer)?;
        if !is_trusted {
            return Ok(self.can_complete(chain));
        }
        // The chain is complete, so the rules that span several certificates can be checked.
        self.check_name_constraints(chain)?;
        check_policies(chain)?;
        Ok(true)
    }

    fn check_usable(&self, certificate: &Certificate) -> Result<(), CertificateViolation> {
        let Certificate { period, extensions, .. } = certificate;
        period.check(self.now).map_err(|cause| certificate.violation(cause.to_string()))?;
        if let Some(id) = &extensions.unknown_critical {
            let reason = format!("has the critical extension {id}, which is not understood");
            return Err(certificate.violation(reason));
        }
        extensions.check_purpose(self.purpose).map_err(|reason| certificate.violation(reason))
    }

    /// Checks the name constraints of each CA in `chain` against all certificates below that CA.
    fn check_name_constraints(
        &mut self,
        chain: &[&Certificate],
    ) -> Result<(), CertificateViolation> {
        for (position, issuer) in chain.iter().enumerate() {
            let Some(constraints) = &issuer.extensions.constraints else { continue };
            for name in
                chain.iter().take(position).flat_map(|below| &below.extensions.alternative_names)
            {
                // The work grows with names times constraints, and the other side may choose both.
                // So it is limited for the whole search.
                self.name_comparisons += constraints.count().max(1);
                if self.name_comparisons > COMPARISONS_MAX {
                    return Err(issuer.violation("has too many name constraints for so many names"));
                }
                constraints.check(name).map_err(|reason| issuer.violation(reason))?;
            }
        }
        Ok(())
    }
}

/// Whether two certificates are for the same CA, so that a chain with both has a loop.
fn is_same_ca(one: &Certificate, other: &Certificate) -> bool {
    one.subject == other.subject
        && one.key.public_key_info == other.key.public_key_info
        && one.extensions.alternative_names == other.extensions.alternative_names
}

/// Checks that `issuer` may issue certificates, with `intermediates` intermediate CAs below it.
fn check_issuer(
    issuer: &Certificate,
    is_trusted: bool,
    intermediates: usize,
) -> Result<(), String> {
    let extensions = &issuer.extensions;
    // Certificates before X.509 version 3 have no CA flag, so they count as CAs only if they are
    // trusted.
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

/// Checks the certificate policies (RFC 5280, 6.1) of `chain`, which runs from the leaf to a
/// trusted certificate.
fn check_policies(chain: &[&Certificate]) -> Result<(), CertificateViolation> {
    let [leaf, intermediates @ .., _trusted] = chain else { return Ok(()) };
    let from_root = intermediates.iter().rev();
    // The `bool` marks a self-issued certificate: one whose subject is also its issuer.
    let from_root = from_root.map(|it| (&it.extensions.policies, it.subject == it.issuer));
    if policies::is_chain_valid(from_root, &leaf.extensions.policies) {
        return Ok(());
    }
    Err(leaf.violation("lacks a certificate policy that its chain requires and allows"))
}
