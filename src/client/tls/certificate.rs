//! A certificate, read by the rules of Go's `x509.ParseCertificate`.

use rustls::{CertificateError, OtherError};

use super::der::{self, DerReader, DerValue, INTEGER, SEQUENCE, SET};
use super::extensions::Extensions;
use super::period::ValidityPeriod;
use super::signature::{PublicKey, SUPPORTED_KEYS, SigningScheme};

/// Limits the certificate name and the reason in an error. Both can contain text from untrusted
/// clients, and errors are logged.
const QUOTED_CHARS_MAX: usize = 300;
/// The versions of X.509 as a certificate encodes them. Version 2 has added unique identifiers, and
/// version 3 extensions.
const VERSION_1: i64 = 0;
const VERSION_3: i64 = 2;
const COMMON_NAME_OID: &str = "2.5.4.3";

#[derive(Debug)]
pub(super) struct Certificate {
    pub(super) der: Vec<u8>,
    /// The serial number, without leading zeros.
    pub(super) serial: Vec<u8>,
    has_negative_serial: bool,
    /// Issuer and subject are DER. As in Go, they are compared byte by byte.
    pub(super) issuer: Vec<u8>,
    pub(super) subject: Vec<u8>,
    /// The subject's common name. Empty if it has none.
    pub(super) common_name: String,
    pub(super) period: ValidityPeriod,
    pub(super) key: PublicKey,
    pub(super) is_version_3: bool,
    pub(super) extensions: Extensions,
    /// The certificate's name in errors.
    display_name: String,
    signed_bytes: Vec<u8>,
    scheme: Result<SigningScheme, String>,
    signature: Vec<u8>,
}

/// Why a certificate is refused.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct CertificateViolation(String);

impl CertificateViolation {
    fn new(display_name: &str, reason: &str) -> Self {
        let cut = |text: &str| text.chars().take(QUOTED_CHARS_MAX).collect::<String>();
        Self(format!("the certificate {:?} {}", cut(display_name), cut(reason)))
    }
}

impl From<CertificateViolation> for CertificateError {
    fn from(violation: CertificateViolation) -> Self {
        Self::Other(OtherError(std::sync::Arc::new(violation)))
    }
}

impl From<CertificateViolation> for rustls::Error {
    fn from(violation: CertificateViolation) -> Self {
        Self::InvalidCertificate(violation.into())
    }
}

/// The fields of a certificate, with valid tags and lengths.
struct Fields<'a> {
    signed_bytes: &'a [u8],
    /// The X.509 version as it is encoded: 0 means version 1.
    version: i64,
    serial: DerValue<'a>,
    /// The signature algorithm within the signed part. X.509 states it again after that part, as
    /// `outer_algorithm`.
    algorithm: DerValue<'a>,
    outer_algorithm: DerValue<'a>,
    issuer: DerValue<'a>,
    validity: DerValue<'a>,
    subject: DerValue<'a>,
    key: DerValue<'a>,
    /// The content of the list of extensions.
    extensions: &'a [u8],
    signature: Vec<u8>,
}

impl<'a> Fields<'a> {
    /// Splits a DER certificate into the fields of RFC 5280, 4.1. `None` if one is missing or has a
    /// wrong tag or length.
    fn split(bytes: &'a [u8]) -> Option<Self> {
        let mut whole = DerReader::new(bytes);
        let mut outer = whole.enter(SEQUENCE)?;
        if !whole.is_empty() {
            return None;
        }
        // A certificate has three parts: the signed one (`TBSCertificate`), the signature's
        // algorithm, and the signature.
        let signed_part = outer.read_value(SEQUENCE)?;
        let mut signed_fields = DerReader::new(signed_part.content);
        let version = Self::read_version(&mut signed_fields)?;
        Some(Self {
            signed_bytes: signed_part.encoded,
            version,
            serial: signed_fields.read_value(INTEGER)?,
            algorithm: signed_fields.read_value(SEQUENCE)?,
            outer_algorithm: outer.read_value(SEQUENCE)?,
            issuer: signed_fields.read_value(SEQUENCE)?,
            validity: signed_fields.read_value(SEQUENCE)?,
            subject: signed_fields.read_value(SEQUENCE)?,
            key: signed_fields.read_value(SEQUENCE)?,
            extensions: Self::read_extensions(&mut signed_fields, version)?,
            signature: outer.read_bit_string()?.right_aligned(),
        })
    }

    fn read_version(signed_fields: &mut DerReader<'a>) -> Option<i64> {
        if !signed_fields.next_is(der::constructed_field_tag(0)) {
            return Some(VERSION_1);
        }
        signed_fields.enter_explicit(0)?.read_i64(INTEGER)
    }

    /// Reads the fields after the key, and returns the content of the list of extensions, which may
    /// be empty.
    fn read_extensions(signed_fields: &mut DerReader<'a>, version: i64) -> Option<&'a [u8]> {
        if version > VERSION_1 {
            // The unique identifiers of the issuer and the subject.
            signed_fields.read_content_or_empty(der::primitive_field_tag(1))?;
            signed_fields.read_content_or_empty(der::primitive_field_tag(2))?;
        }
        if version < VERSION_3 || !signed_fields.next_is(der::constructed_field_tag(3)) {
            return Some(&[]);
        }
        signed_fields.enter(der::constructed_field_tag(3))?.read_content(SEQUENCE)
    }
}

/// One attribute of a subject or issuer.
struct Attribute {
    id: String,
    text: String,
}

impl Certificate {
    /// Like Go, refuses a negative serial number.
    pub(super) fn parse(der: &[u8]) -> Result<Self, CertificateViolation> {
        let certificate = Self::parse_with_any_serial(der)?;
        if certificate.has_negative_serial {
            return Err(certificate.violation("has a negative serial number"));
        }
        Ok(certificate)
    }

    /// Like [`Self::parse`], but accepts a negative serial number, as OpenSSL does.
    pub(super) fn parse_with_any_serial(der: &[u8]) -> Result<Self, CertificateViolation> {
        let unreadable =
            || CertificateViolation("a certificate cannot be read: it is not X.509".to_owned());
        let fields = Fields::split(der).ok_or_else(unreadable)?;
        let subject = parse_attributes(fields.subject);
        let subject =
            subject.ok_or_else(|| CertificateViolation::new("", "has an invalid subject"))?;
        // Of several common names, the last one counts, as in Go.
        let common_name = subject.iter().rfind(|it| it.id == COMMON_NAME_OID).map(|it| &it.text);
        let display_name = common_name.cloned().unwrap_or_else(|| {
            subject.iter().map(|it| it.text.as_str()).collect::<Vec<_>>().join(", ")
        });
        Self::from_fields(&fields, der, common_name.cloned().unwrap_or_default(), &display_name)
            .map_err(|reason| CertificateViolation::new(&display_name, &reason))
    }

    /// An error text continues the sentence "the certificate NAME".
    fn from_fields(
        fields: &Fields<'_>,
        der: &[u8],
        common_name: String,
        display_name: &str,
    ) -> Result<Self, String> {
        if !(VERSION_1..=VERSION_3).contains(&fields.version) {
            return Err("has an unknown version of X.509".to_owned());
        }
        let serial_bytes = DerReader::new(fields.serial.encoded).read_integer_bytes(INTEGER);
        let serial_bytes = serial_bytes.ok_or("has an invalid serial number")?;
        if fields.algorithm.encoded != fields.outer_algorithm.encoded {
            return Err("has inconsistent signature algorithms".to_owned());
        }
        let algorithm = DerReader::new(fields.algorithm.encoded).read_algorithm();
        let algorithm = algorithm.ok_or("has an invalid signature algorithm")?;
        parse_attributes(fields.issuer).ok_or("has an invalid issuer")?;
        Ok(Self {
            der: der.to_vec(),
            serial: normalize_serial(serial_bytes),
            has_negative_serial: matches!(serial_bytes, [0x80..=0xff, ..]),
            issuer: fields.issuer.encoded.to_vec(),
            subject: fields.subject.encoded.to_vec(),
            common_name,
            period: ValidityPeriod::parse(fields.validity.content).ok_or("has an invalid date")?,
            key: PublicKey::parse(fields.key)?,
            is_version_3: fields.version == VERSION_3,
            extensions: Extensions::parse(fields.extensions)?,
            display_name: display_name.to_owned(),
            signed_bytes: fields.signed_bytes.to_vec(),
            scheme: SigningScheme::of(&algorithm),
            signature: fields.signature.clone(),
        })
    }

    /// An error about this certificate. `reason` continues the sentence "the certificate NAME".
    pub(super) fn violation(&self, reason: impl AsRef<str>) -> CertificateViolation {
        CertificateViolation::new(&self.display_name, reason.as_ref())
    }

    pub(super) fn check_key(&self) -> Result<(), CertificateViolation> {
        if self.key.is_supported() {
            return Ok(());
        }
        Err(self.violation(format!("has an unsupported key ({}); {SUPPORTED_KEYS}", self.key.kind)))
    }

    /// Whether the key of `issuer` has signed this certificate. Fails if the key or the scheme is
    /// not supported.
    pub(super) fn is_signed_by(&self, issuer: &Self) -> Result<bool, CertificateViolation> {
        let scheme = self.scheme.as_ref();
        let scheme = scheme
            .map_err(|unsupported| self.violation(format!("is signed with {unsupported}")))?;
        issuer.check_key()?;
        Ok(issuer.key.has_signed(*scheme, &self.signed_bytes, &self.signature))
    }
}

/// The encoded `SubjectPublicKeyInfo` of a DER certificate, whose other fields are not validated.
/// `None` if `der` is not X.509.
pub fn certificate_public_key(der: &[u8]) -> Option<&[u8]> {
    Some(Fields::split(der)?.key.encoded)
}

pub(super) fn normalize_serial(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().copied().skip_while(|byte| *byte == 0).collect()
}

/// The attributes of a subject or issuer. `None` if one is invalid.
fn parse_attributes(name: DerValue<'_>) -> Option<Vec<Attribute>> {
    let attribute = |set: &mut DerReader<'_>| {
        let mut fields = set.enter(SEQUENCE)?;
        Some(Attribute { id: fields.read_oid()?, text: der::attribute_text(fields.read_any()?)? })
    };
    // The name is a sequence of sets, and each set has pairs of an OID and a text.
    let sets =
        DerReader::new(name.content).read_each(|sets| sets.enter(SET)?.read_each(attribute))?;
    Some(sets.into_iter().flatten().collect())
}
