//! etcd's rules for the other side's certificate: revoked certificates and allowed names.

use std::collections::HashSet;

use rustls::CertificateError;

use super::certificate::Certificate;
use super::names::CertificateNames;

#[derive(Debug, Default)]
pub(super) struct Rules {
    /// Serial numbers of revoked certificates, without leading zeros. As in etcd, they apply to all
    /// issuers.
    pub(super) revoked_serials: HashSet<Vec<u8>>,
    pub(super) allowed_common_names: Vec<String>,
    /// Allowed host names and addresses. A certificate needs one of them or one of
    /// `allowed_common_names`, unless both are empty.
    pub(super) allowed_hostnames: Vec<String>,
}

impl Rules {
    pub(super) fn check(
        &self,
        leaf: &Certificate,
        intermediates: &[Certificate],
    ) -> Result<(), CertificateError> {
        if intermediates
            .iter()
            .chain([leaf])
            .any(|certificate| self.revoked_serials.contains(&certificate.serial))
        {
            return Err(CertificateError::Revoked);
        }
        if self.allowed_common_names.is_empty() && self.allowed_hostnames.is_empty() {
            return Ok(());
        }
        let names = CertificateNames::of(leaf);
        let is_allowed = self.allowed_common_names.contains(&names.common_name)
            || self.allowed_hostnames.iter().any(|host| names.include(host));
        if is_allowed {
            return Ok(());
        }
        let reason = format!(
            "has names that are not allowed: common name {:?}, hosts {}; allowed: {}",
            names.common_name,
            names.hosts().join(" "),
            [&self.allowed_common_names[..], &self.allowed_hostnames].concat().join(" "),
        );
        Err(leaf.violation(reason).into())
    }
}
