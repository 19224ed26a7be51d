//! The extensions of a certificate that Go's verifier knows.

use std::collections::BTreeSet;

use x509_parser::prelude::{ParsedExtension, X509Extension};

use super::constraints::{Name, NameConstraints};
use super::der;
use super::policies::Policies;

/// Encoded identifiers of extended key usages.
const ANY_USAGE: &[u8] = &[0x55, 0x1d, 0x25, 0];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
/// The nine bits of a key usage that X.509 defines.
const KEY_USAGE_BITS: u16 = 0x1ff;

/// Whether a certificate is used to authenticate a client or a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Client,
    Server,
}

#[derive(Debug, Default)]
pub(super) struct Extensions {
    /// `CA` of the basic constraints. `None` without that extension.
    pub(super) is_ca: Option<bool>,
    /// Most intermediate CAs that a chain may have below this certificate. `None`: no limit.
    pub(super) path_length: Option<u32>,
    /// Whether there is a key usage that lacks `keyCertSign`.
    pub(super) forbids_issuing: bool,
    /// The encoded OIDs of the extended key usage. An empty list allows any usage.
    usages: Vec<Vec<u8>>,
    /// The subject alternative names: DNS names, e-mail addresses, URIs and IP addresses.
    pub(super) names: Vec<Name>,
    pub(super) constraints: Option<NameConstraints>,
    pub(super) policies: Policies,
    /// The subject key identifier. It decides only which issuer is tried first.
    pub(super) key_id: Vec<u8>,
    pub(super) issuer_key_id: Vec<u8>,
    /// The identifier of a critical extension that is not understood. The certificate is invalid in any chain.
    pub(super) unknown_critical: Option<String>,
}

impl Extensions {
    /// Parses a certificate's extensions. An error text, such as "has the extension X twice", follows the certificate's name.
    pub(super) fn parse(all: &[X509Extension<'_>]) -> Result<Self, String> {
        let mut extensions = Self::default();
        let mut seen = BTreeSet::new();
        for extension in all {
            let id = der::dotted(&extension.oid)?;
            if !seen.insert(extension.oid.as_bytes()) {
                return Err(format!("has the extension {id} twice"));
            }
            // The key identifiers and the authority information access must not be critical (RFC 5280, 4.2).
            if extension.critical && matches!(&*id, "2.5.29.14" | "2.5.29.35" | "1.3.6.1.5.5.7.1.1")
            {
                return Err(format!(
                    "has the extension {id} as a critical one, which is forbidden"
                ));
            }
            let is_understood = extensions.add(&id, extension);
            if !is_understood.ok_or_else(|| invalid(&id))? && extension.critical {
                extensions.unknown_critical = Some(id);
            }
        }
        Ok(extensions)
    }

    /// Stores one extension. Returns whether it is understood, or `None` if it is invalid.
    fn add(&mut self, id: &str, extension: &X509Extension<'_>) -> Option<bool> {
        match (id, extension.parsed_extension()) {
            (_, ParsedExtension::BasicConstraints(basic)) => {
                (self.is_ca, self.path_length) = (Some(basic.ca), basic.path_len_constraint);
            }
            (_, ParsedExtension::KeyUsage(usage)) => {
                self.forbids_issuing = usage.flags & KEY_USAGE_BITS != 0 && !usage.key_cert_sign();
            }
            (_, ParsedExtension::SubjectAlternativeName(names)) => {
                self.names = Name::alternatives(&names.general_names)?;
                return Some(!self.names.is_empty());
            }
            ("2.5.29.37", _) => {
                let usages = der::sequence(extension.value)?;
                let usages = usages.iter().map(|usage| der::identifier(usage).map(<[u8]>::to_vec));
                self.usages = usages.collect::<Option<_>>()?;
            }
            ("2.5.29.30", _) => {
                let constraints = self.constraints.insert(NameConstraints::parse(extension.value)?);
                return Some(!constraints.has_unknown_kinds);
            }
            ("2.5.29.32", _) => self.policies.set_asserted(extension.value)?,
            (_, ParsedExtension::PolicyMappings(found)) => {
                let pairs = found.mappings.iter().map(|pair| {
                    let (from, to) = (&pair.issuer_domain_policy, &pair.subject_domain_policy);
                    (from.as_bytes().to_vec(), to.as_bytes().to_vec())
                });
                self.policies.mappings = pairs.collect();
            }
            (_, ParsedExtension::PolicyConstraints(found)) => {
                self.policies.require_explicit = found.require_explicit_policy;
                self.policies.inhibit_mapping = found.inhibit_policy_mapping;
            }
            (_, ParsedExtension::InhibitAnyPolicy(found)) => {
                self.policies.inhibit_any = Some(found.skip_certs);
            }
            (_, ParsedExtension::SubjectKeyIdentifier(key)) => self.key_id = key.0.to_vec(),
            (_, ParsedExtension::AuthorityKeyIdentifier(found)) => {
                let key = found.key_identifier.as_ref();
                self.issuer_key_id = key.map(|key| key.0.to_vec()).unwrap_or_default();
            }
            // Accept any DER sequence for CRL distribution points, the authority key identifier and authority information access:
            // no check depends on them, and Go parses them only in part.
            ("2.5.29.31" | "2.5.29.35" | "1.3.6.1.5.5.7.1.1", _) => {
                der::sequence(extension.value)?;
            }
            // Refuse an extension with a known OID that `x509-parser` could not parse.
            ("2.5.29.14" | "2.5.29.15" | "2.5.29.17" | "2.5.29.19", _)
            | ("2.5.29.33" | "2.5.29.36" | "2.5.29.54", _) => return None,
            _ => return Some(false),
        }
        Some(true)
    }

    /// Fails if the extended key usage excludes the purpose. The error continues the sentence "the certificate NAME".
    pub(super) fn check_purpose(&self, purpose: Purpose) -> Result<(), String> {
        let (needed, name) = match purpose {
            Purpose::Client => (CLIENT_AUTH, "clientAuth"),
            Purpose::Server => (SERVER_AUTH, "serverAuth"),
        };
        let allows = |usage: &Vec<u8>| [needed, ANY_USAGE].contains(&usage.as_slice());
        if self.usages.is_empty() || self.usages.iter().any(allows) {
            return Ok(());
        }
        Err(format!("has an extended key usage without {name}"))
    }
}

fn invalid(id: &str) -> String {
    match id {
        "2.5.29.15" => "has an invalid key usage".to_owned(),
        "2.5.29.17" => "has an invalid subject alternative name".to_owned(),
        "2.5.29.19" => "has invalid basic constraints".to_owned(),
        "2.5.29.30" => "has invalid name constraints".to_owned(),
        "2.5.29.37" => "has an invalid extended key usage".to_owned(),
        _ => format!("has the invalid extension {id}"),
    }
}
