//! Certificate policies (RFC 5280, 6.1), as Go evaluates them for TLS.
//!
//! TLS asks for no particular policy. So a chain fails only if one of its certificates requires a policy, and none is valid
//! for the whole chain. For that answer the last level of the RFC's tree of policies is enough.

use std::collections::BTreeSet;

use super::der::{self, DerReader, IDENTIFIER, INTEGER, SEQUENCE};

/// The encoded identifier of `anyPolicy`.
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0];

/// A certificate's policy extensions. Each constraint is the number of certificates that may follow in a chain before it applies.
#[derive(Debug, Default)]
pub(super) struct Policies {
    asserted: BTreeSet<Vec<u8>>,
    /// The extension `policyMappings`: pairs of an issuer's policy OID and the subject's equivalent one.
    mappings: Vec<(Vec<u8>, Vec<u8>)>,
    require_explicit: Option<u32>,
    inhibit_mapping: Option<u32>,
    inhibit_any: Option<u32>,
}

impl Policies {
    /// Reads the value of the extension `certificatePolicies`. `None` if it is invalid or has a policy twice.
    pub(super) fn read_asserted(&mut self, mut value: DerReader<'_>) -> Option<()> {
        for id in value.enter(SEQUENCE)?.each(|list| list.enter(SEQUENCE)?.long_identifier())? {
            if !self.asserted.insert(id.to_vec()) {
                return None;
            }
        }
        Some(())
    }

    /// Reads the value of the extension `policyMappings`. `None` if it is invalid.
    pub(super) fn read_mappings(&mut self, mut value: DerReader<'_>) -> Option<()> {
        self.mappings = value.enter(SEQUENCE)?.each(|list| {
            let mut pair = list.enter(SEQUENCE)?;
            Some((pair.content(IDENTIFIER)?.to_vec(), pair.content(IDENTIFIER)?.to_vec()))
        })?;
        Some(())
    }

    /// Reads the value of the extension `policyConstraints`. `None` if it is invalid.
    pub(super) fn read_constraints(&mut self, mut value: DerReader<'_>) -> Option<()> {
        let mut fields = value.enter(SEQUENCE)?;
        if fields.next_is(der::primitive(0)) {
            self.require_explicit = constraint(fields.number(der::primitive(0))?);
        }
        if fields.next_is(der::primitive(1)) {
            self.inhibit_mapping = constraint(fields.number(der::primitive(1))?);
        }
        Some(())
    }

    /// Reads the value of the extension `inhibitAnyPolicy`. `None` if it is invalid.
    pub(super) fn read_inhibit_any(&mut self, mut value: DerReader<'_>) -> Option<()> {
        self.inhibit_any = constraint(value.number(INTEGER)?);
        Some(())
    }

    /// This certificate's policy OIDs that its issuers allow (`expected`). If `allows_any`, its `anyPolicy` matches all of those.
    fn narrow<'a>(&'a self, expected: &BTreeSet<&'a [u8]>, allows_any: bool) -> BTreeSet<&'a [u8]> {
        let is_expected =
            |id: &&[u8]| *id != ANY && (expected.contains(id) || expected.contains(ANY));
        let mut valid: BTreeSet<&[u8]> =
            self.asserted.iter().map(Vec::as_slice).filter(is_expected).collect();
        if allows_any && self.asserted.contains(ANY) {
            valid.extend(expected);
        }
        valid
    }

    /// Applies this CA's `policyMappings` to its `valid` policy OIDs. Returns the OIDs allowed in certificates that it issues.
    fn map<'a>(&'a self, valid: &BTreeSet<&'a [u8]>, allows_mapping: bool) -> BTreeSet<&'a [u8]> {
        let mut expected = valid.clone();
        for (from, _) in &self.mappings {
            expected.remove(from.as_slice());
        }
        for (from, to) in &self.mappings {
            if allows_mapping && (valid.contains(from.as_slice()) || valid.contains(ANY)) {
                expected.insert(to);
            }
        }
        expected
    }
}

/// A constraint from its encoded number. Go ignores a negative one, and no chain is long enough for one beyond 32 bits.
fn constraint(certificates: i64) -> Option<u32> {
    certificates.try_into().ok()
}

/// Whether a certificate chain meets its policy constraints. `intermediates` run from the root towards `leaf`, without the
/// trusted root, whose policies are ignored. The `bool` marks a self-issued certificate.
pub(super) fn are_valid<'a>(
    intermediates: impl Iterator<Item = (&'a Policies, bool)>,
    leaf: &'a Policies,
) -> bool {
    // RFC 5280's countdowns (6.1.2) of certificates until `requireExplicitPolicy`, `inhibitPolicyMapping` and `inhibitAnyPolicy`
    // take effect.
    let mut explicit = u32::MAX;
    let mut mapping = u32::MAX;
    let mut any = u32::MAX;
    let mut expected = BTreeSet::from([ANY]);
    let mut all_have_policies = true;
    for (policies, is_self_issued) in intermediates {
        all_have_policies &= !policies.asserted.is_empty();
        let maps_any = policies.mappings.iter().any(|(from, to)| from == ANY || to == ANY);
        if all_have_policies && mapping > 0 && maps_any {
            return false;
        }
        let valid = policies.narrow(&expected, any > 0 || is_self_issued);
        expected = policies.map(&valid, mapping > 0);
        for (left, limit) in [
            (&mut explicit, policies.require_explicit),
            (&mut mapping, policies.inhibit_mapping),
            (&mut any, policies.inhibit_any),
        ] {
            *left = left.saturating_sub(u32::from(!is_self_issued)).min(limit.unwrap_or(u32::MAX));
        }
    }
    // The leaf counts too, so a countdown of 1 reaches 0 with it.
    let is_required = explicit <= 1 || leaf.require_explicit == Some(0);
    !is_required || !leaf.narrow(&expected, any > 0).is_empty()
}
