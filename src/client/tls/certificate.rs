//! A certificate, read by the rules of Go's `x509.ParseCertificate`. `x509-parser` reads its parts.

use rustls::{CertificateError, OtherError};
use x509_parser::asn1_rs::{Any, Class, Tag};
use x509_parser::prelude::{
    AlgorithmIdentifier, FromDer, SubjectPublicKeyInfo, X509Extension, X509Name,
};

use super::der;
use super::extensions::Extensions;
use super::period::Period;
use super::signature::{PublicKey, SUPPORTED_KEYS, Scheme};

/// Most characters that an error quotes of a certificate's name, and of the reason for refusing the certificate. Both can contain
/// text from untrusted clients, and errors are logged.
const QUOTED_CHARS_MAX: usize = 300;

#[derive(Debug)]
pub(super) struct Certificate {
    pub(super) der: Vec<u8>,
    /// The serial number, without leading zeros.
    pub(super) serial: Vec<u8>,
    /// Issuer and subject are DER. As in Go, they are compared byte by byte.
    pub(super) issuer: Vec<u8>,
    pub(super) subject: Vec<u8>,
    /// The subject's common name. Empty if it has none.
    pub(super) common_name: String,
    pub(super) period: Period,
    pub(super) key: PublicKey,
    /// Whether the certificate is X.509 version 3. Earlier versions have no extensions.
    pub(super) is_version_3: bool,
    pub(super) extensions: Extensions,
    /// The certificate's name in errors.
    title: String,
    signed: Vec<u8>,
    scheme: Result<Scheme, String>,
    signature: Vec<u8>,
}

/// Why a certificate is refused.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Violation(String);

impl Violation {
    /// Builds the error text "the certificate TITLE REASON", with both parts truncated.
    fn new(title: &str, reason: &str) -> Self {
        let cut = |text: &str| text.chars().take(QUOTED_CHARS_MAX).collect::<String>();
        Self(format!("the certificate {:?} {}", cut(title), cut(reason)))
    }
}

impl From<Violation> for CertificateError {
    fn from(violation: Violation) -> Self {
        Self::Other(OtherError(std::sync::Arc::new(violation)))
    }
}

impl From<Violation> for rustls::Error {
    fn from(violation: Violation) -> Self {
        Self::InvalidCertificate(violation.into())
    }
}

/// The fields of a certificate. The byte slices are DER, but `serial` and `signature` lack their tag and length.
struct Fields<'a> {
    signed: &'a [u8],
    /// The X.509 version as it is encoded: 0 means version 1.
    version: u8,
    serial: &'a [u8],
    /// The signature algorithm, which X.509 states twice: within the signed part, and after it.
    algorithms: [&'a [u8]; 2],
    issuer: &'a [u8],
    validity: &'a [u8],
    subject: &'a [u8],
    key: &'a [u8],
    extensions: Vec<X509Extension<'a>>,
    signature: &'a [u8],
}

impl<'a> Fields<'a> {
    fn split(bytes: &'a [u8]) -> Option<Self> {
        let is_field = |value: &Any<'_>, number: u32| {
            (value.class(), value.tag().0) == (Class::ContextSpecific, number)
        };
        let [whole] = <[_; 1]>::try_from(der::values(bytes)?).ok()?;
        let parts = <[_; 3]>::try_from(der::encoded_values(whole.data)?).ok()?;
        let [(body, signed), (_, outer), (signature, _)] = parts;
        let mut fields = der::encoded_values(body.data)?.into_iter().peekable();
        let version = match fields.next_if(|(value, _)| is_field(value, 0)) {
            Some((value, _)) => u8::from_der(value.data).ok()?.1,
            None => 0,
        };
        let (serial, _) = fields.next()?;
        let tags = [&whole, &body, &serial, &signature].map(der::kind);
        if tags != [Tag::Sequence, Tag::Sequence, Tag::Integer, Tag::BitString].map(Some) {
            return None;
        }
        let mut next = || fields.next().map(|(_, encoded)| encoded);
        let (inner, issuer, validity, subject, key) = (next()?, next()?, next()?, next()?, next()?);
        let mut extensions = Vec::new();
        if let Some((list, _)) = fields.find(|(value, _)| version == 2 && is_field(value, 3)) {
            for (_, encoded) in der::encoded_values(der::values(list.data)?.first()?.data)? {
                extensions.push(X509Extension::from_der(encoded).ok()?.1);
            }
        }
        // A BIT STRING begins with its number of unused bits, which must be 0 in a signature.
        let signature = signature.data.strip_prefix(&[0])?;
        let (serial, algorithms) = (serial.data, [inner, outer]);
        Some(Self {
            signed,
            version,
            serial,
            algorithms,
            issuer,
            validity,
            subject,
            key,
            extensions,
            signature,
        })
    }
}

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> Result<Self, Violation> {
        let unreadable = || Violation("a certificate cannot be read: it is not X.509".to_owned());
        let fields = Fields::split(der).ok_or_else(unreadable)?;
        let subject = attributes(fields.subject).map_err(|reason| Violation::new("", &reason))?;
        // Of several common names, the last one counts, as in Go.
        let common_name = subject.iter().rfind(|(id, _)| id == "2.5.4.3").map(|(_, text)| text);
        let title = common_name.cloned().unwrap_or_else(|| {
            subject.iter().map(|(_, text)| text.as_str()).collect::<Vec<_>>().join(", ")
        });
        Self::of(&fields, der, common_name.cloned().unwrap_or_default(), &title)
            .map_err(|reason| Violation::new(&title, &reason))
    }

    fn of(
        fields: &Fields<'_>,
        der: &[u8],
        common_name: String,
        title: &str,
    ) -> Result<Self, String> {
        if fields.version > 2 {
            return Err("has an unknown version of X.509".to_owned());
        }
        match fields.serial {
            [0x80..=0xff, ..] => return Err("has a negative serial number".to_owned()),
            [] | [0, 0..=0x7f, ..] => return Err("has an invalid serial number".to_owned()),
            _ => {}
        }
        let [inner, outer] = fields.algorithms;
        let algorithm = AlgorithmIdentifier::from_der(inner).ok().filter(|_| inner == outer);
        let (_, algorithm) = algorithm.ok_or("does not name one algorithm for its signature")?;
        let (_, key) = SubjectPublicKeyInfo::from_der(fields.key).or(Err("has an invalid key"))?;
        attributes(fields.issuer)?;
        Ok(Self {
            der: der.to_vec(),
            serial: serial(fields.serial),
            issuer: fields.issuer.to_vec(),
            subject: fields.subject.to_vec(),
            common_name,
            period: Period::parse(fields.validity).ok_or("has an invalid date")?,
            key: PublicKey::parse(&key)?,
            is_version_3: fields.version == 2,
            extensions: Extensions::parse(&fields.extensions)?,
            title: title.to_owned(),
            signed: fields.signed.to_vec(),
            scheme: Scheme::of(&algorithm),
            signature: fields.signature.to_vec(),
        })
    }

    /// An error about this certificate. `reason` continues the sentence "the certificate NAME".
    pub(super) fn violation(&self, reason: impl AsRef<str>) -> Violation {
        Violation::new(&self.title, reason.as_ref())
    }

    /// Fails if the certificate's public key is of an unsupported kind or size.
    pub(super) fn check_key(&self) -> Result<(), Violation> {
        if self.key.is_supported() {
            return Ok(());
        }
        Err(self.violation(format!("has an unsupported key ({}); {SUPPORTED_KEYS}", self.key.kind)))
    }

    /// Whether the key of `issuer` has signed this certificate. Fails if the key or the scheme is not supported.
    pub(super) fn is_signed_by(&self, issuer: &Self) -> Result<bool, Violation> {
        let scheme = self.scheme.as_ref();
        let scheme = scheme.map_err(|scheme| self.violation(format!("is signed with {scheme}")))?;
        issuer.check_key()?;
        Ok(issuer.key.has_signed(*scheme, &self.signed, &self.signature))
    }
}

/// A serial number without leading zeros.
pub(super) fn serial(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().copied().skip_while(|byte| *byte == 0).collect()
}

/// Parses a subject or issuer into its attributes: the dotted OID and the text of each.
fn attributes(name: &[u8]) -> Result<Vec<(String, String)>, String> {
    let (_, name) = X509Name::from_der(name).or(Err("has an invalid subject or issuer"))?;
    let attributes = name.iter_attributes().map(|attribute| {
        let text = der::text(attribute.attr_value());
        let text = text.ok_or("has an invalid string in its subject or issuer")?;
        Ok((der::dotted(attribute.attr_type())?, text))
    });
    attributes.collect()
}
