//! Certificate policies (RFC 5280, 6.1), as Go evaluates them for TLS.
//!
//! TLS asks for no particular policy. So a chain fails only if one of its certificates requires a
//! policy, and none is valid for the whole chain. For that answer the last level of the RFC's tree
//! of policies is enough.

use std::collections::BTreeSet;

use super::der::{self, DerReader, INTEGER, OBJECT_IDENTIFIER, SEQUENCE};

/// The encoded identifier of `anyPolicy`.
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0];

/// A certificate's policy extensions. Each constraint is the number of certificates that may follow
/// in a chain before it applies.
#[derive(Debug, Default)]
pub(super) struct Policies {
    asserted_oids: BTreeSet<Vec<u8>>,
    /// The extension `policyMappings`: pairs of an issuer's policy OID and the subject's equivalent
    /// one.
    mappings: Vec<(Vec<u8>, Vec<u8>)>,
    require_explicit: Option<u32>,
    inhibit_mapping: Option<u32>,
    inhibit_any: Option<u32>,
}

impl Policies {
    /// Reads the extension `certificatePolicies`, in which a duplicate is invalid.
    pub(super) fn read_asserted(&mut self, mut value: DerReader<'_>) -> Option<()> {
        for id in value.enter(SEQUENCE)?.read_each(|list| list.enter(SEQUENCE)?.read_oid_bytes())? {
            if !self.asserted_oids.insert(id.to_vec()) {
                return None;
            }
        }
        Some(())
    }

    /// Reads the extension `policyMappings`.
    pub(super) fn read_mappings(&mut self, mut value: DerReader<'_>) -> Option<()> {
        self.mappings = value.enter(SEQUENCE)?.read_each(|list| {
            let mut pair = list.enter(SEQUENCE)?;
            Some((
                pair.read_content(OBJECT_IDENTIFIER)?.to_vec(),
                pair.read_content(OBJECT_IDENTIFIER)?.to_vec(),
            ))
        })?;
        Some(())
    }

    /// Reads the extension `policyConstraints`.
    pub(super) fn read_constraints(&mut self, mut value: DerReader<'_>) -> Option<()> {
        let mut fields = value.enter(SEQUENCE)?;
        if fields.next_is(der::primitive_field_tag(0)) {
            self.require_explicit = to_countdown(fields.read_i64(der::primitive_field_tag(0))?);
        }
        if fields.next_is(der::primitive_field_tag(1)) {
            self.inhibit_mapping = to_countdown(fields.read_i64(der::primitive_field_tag(1))?);
        }
        Some(())
    }

    /// Reads the extension `inhibitAnyPolicy`.
    pub(super) fn read_inhibit_any(&mut self, mut value: DerReader<'_>) -> Option<()> {
        self.inhibit_any = to_countdown(value.read_i64(INTEGER)?);
        Some(())
    }

    /// This certificate's policy OIDs that its issuers allow (`expected`). If `allows_any`, its
    /// `anyPolicy` matches all of those.
    fn valid_among<'a>(
        &'a self,
        expected: &BTreeSet<&'a [u8]>,
        allows_any: bool,
    ) -> BTreeSet<&'a [u8]> {
        let is_expected = |id: &&[u8]| {
            *id != ANY_POLICY && (expected.contains(id) || expected.contains(ANY_POLICY))
        };
        let mut valid: BTreeSet<&[u8]> =
            self.asserted_oids.iter().map(Vec::as_slice).filter(is_expected).collect();
        if allows_any && self.asserted_oids.contains(ANY_POLICY) {
            valid.extend(expected);
        }
        valid
    }

    /// Applies this CA's `policyMappings` to its `valid` policy OIDs. Returns the OIDs allowed in
    /// certificates that it issues.
    fn apply_mappings<'a>(
        &'a self,
        valid: &BTreeSet<&'a [u8]>,
        allows_mapping: bool,
    ) -> BTreeSet<&'a [u8]> {
        let mut expected = valid.clone();
        // A mapped policy is replaced by its equivalent. If mapping is inhibited, it is dropped
        // (RFC 5280, 6.1.4).
        for (issuer_policy, _) in &self.mappings {
            expected.remove(issuer_policy.as_slice());
        }
        for (issuer_policy, subject_policy) in &self.mappings {
            if allows_mapping
                && (valid.contains(issuer_policy.as_slice()) || valid.contains(ANY_POLICY))
            {
                expected.insert(subject_policy);
            }
        }
        expected
    }
}

/// Converts RFC 5280's `SkipCerts`. `None` if the constraint never applies: Go ignores a negative
/// number, and no chain reaches one beyond 32 bits.
fn to_countdown(certificates: i64) -> Option<u32> {
    certificates.try_into().ok()
}

/// Whether a certificate chain meets its policy constraints. `intermediates` run from the root
/// towards `leaf`, without the trusted root, whose policies are ignored. The `bool` marks a
/// self-issued certificate.
pub(super) fn is_chain_valid<'a>(
    intermediates: impl Iterator<Item = (&'a Policies, bool)>,
    leaf: &'a Policies,
) -> bool {
    // RFC 5280's countdowns (6.1.2) of certificates until `requireExplicitPolicy`,
    // `inhibitPolicyMapping` and `inhibitAnyPolicy` take effect.
    let mut until_explicit = u32::MAX;
    let mut until_no_mapping = u32::MAX;
    let mut until_no_any = u32::MAX;
    let mut allowed_policies = BTreeSet::from([ANY_POLICY]);
    let mut all_have_policies = true;
    for (policies, is_self_issued) in intermediates {
        all_have_policies &= !policies.asserted_oids.is_empty();
        // A mapping from or to `anyPolicy` is invalid (RFC 5280, 6.1.4). Go notices that only while
        // mappings are allowed, and before the first certificate without policies.
        let maps_any =
            policies.mappings.iter().any(|(from, to)| from == ANY_POLICY || to == ANY_POLICY);
        if all_have_policies && until_no_mapping > 0 && maps_any {
            return false;
        }
        let valid_policies =
            policies.valid_among(&allowed_policies, until_no_any > 0 || is_self_issued);
        allowed_policies = policies.apply_mappings(&valid_policies, until_no_mapping > 0);
        // A certificate counts down unless it is self-issued. Its own constraints may lower the
        // countdowns further.
        for (countdown, limit) in [
            (&mut until_explicit, policies.require_explicit),
            (&mut until_no_mapping, policies.inhibit_mapping),
            (&mut until_no_any, policies.inhibit_any),
        ] {
            *countdown =
                countdown.saturating_sub(u32::from(!is_self_issued)).min(limit.unwrap_or(u32::MAX));
        }
    }
    // The leaf counts too, so a countdown of 1 reaches 0 with it.
    let is_policy_required = until_explicit <= 1 || leaf.require_explicit == Some(0);
    !is_policy_required || !leaf.valid_among(&allowed_policies, until_no_any > 0).is_empty()
}
