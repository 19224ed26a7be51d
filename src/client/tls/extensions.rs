//! The certificate extensions that Go's verifier knows.
//!
//! Error texts continue the sentence "the certificate NAME".

use std::collections::BTreeSet;

use super::constraints::{Name, NameConstraints};
use super::der::{self, DerReader, INTEGER, OCTET_STRING, SEQUENCE};
use super::policies::Policies;

/// Identifiers of extensions (RFC 5280, 4.2).
const SUBJECT_KEY_ID: &str = "2.5.29.14";
const KEY_USAGE: &str = "2.5.29.15";
const ALTERNATIVE_NAMES: &str = "2.5.29.17";
const BASIC_CONSTRAINTS: &str = "2.5.29.19";
const NAME_CONSTRAINTS: &str = "2.5.29.30";
const CRL_DISTRIBUTION_POINTS: &str = "2.5.29.31";
const CERTIFICATE_POLICIES: &str = "2.5.29.32";
const POLICY_MAPPINGS: &str = "2.5.29.33";
const AUTHORITY_KEY_ID: &str = "2.5.29.35";
const POLICY_CONSTRAINTS: &str = "2.5.29.36";
const EXTENDED_KEY_USAGE: &str = "2.5.29.37";
const INHIBIT_ANY_POLICY: &str = "2.5.29.54";
const AUTHORITY_INFO_ACCESS: &str = "1.3.6.1.5.5.7.1.1";

/// Identifiers of extended key usages.
const ANY_USAGE: &str = "2.5.29.37.0";
const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";
const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";
/// The nine bits of a key usage that X.509 defines, in its first two bytes.
const KEY_USAGE_BITS: u16 = 0xff80;
const KEY_CERT_SIGN: u16 = 0x0400;
/// The tag of a URI among general names.
const URI_TAG: u8 = der::primitive_field_tag(6);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Client,
    Server,
}

#[derive(Debug, Default)]
pub(super) struct Extensions {
    /// `CA` of the basic constraints. `None` without that extension.
    pub(super) is_ca: Option<bool>,
    /// The maximum number of intermediate CAs below this certificate.
    pub(super) path_length: Option<u64>,
    /// Whether there is a key usage that lacks `keyCertSign`.
    pub(super) forbids_issuing: bool,
    /// The identifiers in the extended key usage. An empty list allows any usage.
    extended_key_usages: Vec<String>,
    pub(super) alternative_names: Vec<Name>,
    pub(super) constraints: Option<NameConstraints>,
    pub(super) policies: Policies,
    /// The subject key identifier. It decides only which issuer is tried first.
    pub(super) key_id: Vec<u8>,
    pub(super) issuer_key_id: Vec<u8>,
    /// The identifier of a critical extension that is not understood. The certificate is invalid in
    /// any chain.
    pub(super) unknown_critical: Option<String>,
}

/// One extension, with its value still encoded.
struct Extension<'a> {
    id: String,
    is_critical: bool,
    value: &'a [u8],
}

impl<'a> Extension<'a> {
    fn read(list: &mut DerReader<'a>) -> Option<Self> {
        let mut fields = list.enter(SEQUENCE)?;
        Some(Self {
            id: fields.read_oid()?,
            is_critical: fields.read_boolean_or_false()?,
            value: fields.read_content(OCTET_STRING)?,
        })
    }
}

impl Extensions {
    pub(super) fn parse(list: &[u8]) -> Result<Self, String> {
        let encoded_extensions =
            DerReader::new(list).read_each(Extension::read).ok_or("has an invalid extension")?;
        let mut extensions = Self::default();
        let mut seen = BTreeSet::new();
        for Extension { id: oid, is_critical, value } in encoded_extensions {
            if !seen.insert(oid.clone()) {
                return Err(format!("has the extension {oid} twice"));
            }
            // The key identifiers and the authority information access must not be critical (RFC
            // 5280, 4.2).
            if is_critical
                && matches!(&*oid, SUBJECT_KEY_ID | AUTHORITY_KEY_ID | AUTHORITY_INFO_ACCESS)
            {
                return Err(format!(
                    "has the extension {oid} as a critical one, which is forbidden"
                ));
            }
            let is_understood = extensions
                .add(&oid, DerReader::new(value))
                .ok_or_else(|| invalid_extension_text(&oid))?;
            if !is_understood && is_critical {
                extensions.unknown_critical = Some(oid);
            }
        }
        Ok(extensions)
    }

    /// Parses and stores the extension with the OID `id`. Returns whether it is understood, or
    /// `None` if it is invalid.
    fn add(&mut self, id: &str, mut value: DerReader<'_>) -> Option<bool> {
        match id {
            SUBJECT_KEY_ID => self.key_id = value.read_content(OCTET_STRING)?.to_vec(),
            // As in Go, a key usage without any bit restricts nothing.
            KEY_USAGE => {
                let bytes = value.read_bit_string()?.bytes;
                let first_two_bytes = [0, 1].map(|index| bytes.get(index).copied().unwrap_or(0));
                let usage = u16::from_be_bytes(first_two_bytes) & KEY_USAGE_BITS;
                self.forbids_issuing = usage != 0 && usage & KEY_CERT_SIGN == 0;
            }
            // Subject alternative names count as understood only if one is of a known kind.
            ALTERNATIVE_NAMES => {
                self.alternative_names = Name::parse_alternatives(value.enter(SEQUENCE)?)?;
                return Some(!self.alternative_names.is_empty());
            }
            BASIC_CONSTRAINTS => {
                let mut fields = value.enter(SEQUENCE)?;
                self.is_ca = Some(fields.read_boolean_or_false()?);
                if fields.next_is(INTEGER) {
                    self.path_length = Some(fields.read_i64(INTEGER)?.try_into().ok()?);
                }
            }
            // Name constraints count as understood only if all are of known kinds.
            NAME_CONSTRAINTS => {
                let constraints = self.constraints.insert(NameConstraints::parse(value)?);
                return Some(!constraints.has_unknown_kinds);
            }
            // As in Go, only the form is checked.
            CRL_DISTRIBUTION_POINTS => {
                _ = value.enter(SEQUENCE)?.read_each(skip_distribution_point)?
            }
            CERTIFICATE_POLICIES => self.policies.read_asserted(value)?,
            POLICY_MAPPINGS => self.policies.read_mappings(value)?,
            AUTHORITY_KEY_ID => {
                let key_id =
                    value.enter(SEQUENCE)?.read_content_or_empty(der::primitive_field_tag(0))?;
                self.issuer_key_id = key_id.to_vec();
            }
            POLICY_CONSTRAINTS => self.policies.read_constraints(value)?,
            EXTENDED_KEY_USAGE => {
                self.extended_key_usages = value.enter(SEQUENCE)?.read_each(DerReader::read_oid)?
            }
            INHIBIT_ANY_POLICY => self.policies.read_inhibit_any(value)?,
            // As in Go, only the form is checked.
            AUTHORITY_INFO_ACCESS => {
                _ = value.enter(SEQUENCE)?.read_each(skip_access_description)?
            }
            _ => return Some(false),
        }
        Some(true)
    }

    /// Fails if the extended key usage excludes the purpose.
    pub(super) fn check_purpose(&self, purpose: Purpose) -> Result<(), String> {
        let (needed_oid, name) = match purpose {
            Purpose::Client => (CLIENT_AUTH, "clientAuth"),
            Purpose::Server => (SERVER_AUTH, "serverAuth"),
        };
        let allows = |usage: &String| [needed_oid, ANY_USAGE].contains(&usage.as_str());
        if self.extended_key_usages.is_empty() || self.extended_key_usages.iter().any(allows) {
            return Ok(());
        }
        Err(format!("has an extended key usage without {name}"))
    }
}

/// Validates a CRL distribution point as far as Go does.
fn skip_distribution_point(list: &mut DerReader<'_>) -> Option<()> {
    let mut point = list.enter(SEQUENCE)?;
    if point.next_is(der::constructed_field_tag(0)) {
        // The field `distributionPoint`, and in it the choice `fullName`: both have the tag `[0]`.
        let mut names =
            point.enter(der::constructed_field_tag(0))?.enter(der::constructed_field_tag(0))?;
        while names.next_is(URI_TAG) {
            names.read_any()?;
        }
    }
    Some(())
}

/// Validates an element of the authority information access as far as Go does.
fn skip_access_description(list: &mut DerReader<'_>) -> Option<()> {
    let mut description = list.enter(SEQUENCE)?;
    description.read_oid()?;
    description.read_content_or_empty(URI_TAG)?;
    Some(())
}

fn invalid_extension_text(id: &str) -> String {
    match id {
        KEY_USAGE => "has an invalid key usage".to_owned(),
        ALTERNATIVE_NAMES => "has an invalid subject alternative name".to_owned(),
        BASIC_CONSTRAINTS => "has invalid basic constraints".to_owned(),
        NAME_CONSTRAINTS => "has invalid name constraints".to_owned(),
        EXTENDED_KEY_USAGE => "has an invalid extended key usage".to_owned(),
        _ => format!("has the invalid extension {id}"),
    }
}
