//! Public keys, and the signatures that they check: those on certificates and those of handshakes.

use std::fmt;

use aws_lc_rs::signature::{self as algorithms, UnparsedPublicKey, VerificationAlgorithm};
use rustls::SignatureScheme;
use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::prelude::{AlgorithmIdentifier, SubjectPublicKeyInfo};
use x509_parser::public_key;
use x509_parser::signature_algorithm::RsaSsaPssParams;

use super::der::dotted;

/// Advice for error messages, which lists the supported types of public keys.
pub(super) const SUPPORTED_KEYS: &str =
    "use ECDSA with P-256, P-384 or P-521, Ed25519, or RSA with 2048 to 8192 bits";

/// The schemes for the signatures of handshakes, the preferred one first.
pub(super) const HANDSHAKE_SCHEMES: [(SignatureScheme, Scheme); 10] = [
    (SignatureScheme::ECDSA_NISTP384_SHA384, Scheme::Ecdsa(Hash::Sha384)),
    (SignatureScheme::ECDSA_NISTP256_SHA256, Scheme::Ecdsa(Hash::Sha256)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Scheme::Ecdsa(Hash::Sha512)),
    (SignatureScheme::ED25519, Scheme::Ed25519),
    (SignatureScheme::RSA_PSS_SHA512, Scheme::Pss(Hash::Sha512)),
    (SignatureScheme::RSA_PSS_SHA384, Scheme::Pss(Hash::Sha384)),
    (SignatureScheme::RSA_PSS_SHA256, Scheme::Pss(Hash::Sha256)),
    (SignatureScheme::RSA_PKCS1_SHA512, Scheme::Pkcs1(Hash::Sha512)),
    (SignatureScheme::RSA_PKCS1_SHA384, Scheme::Pkcs1(Hash::Sha384)),
    (SignatureScheme::RSA_PKCS1_SHA256, Scheme::Pkcs1(Hash::Sha256)),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

/// A signature algorithm with its hash function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scheme {
    Pkcs1(Hash),
    /// RSA-PSS with a salt that is as long as the hash.
    Pss(Hash),
    Ecdsa(Hash),
    Ed25519,
}

impl Scheme {
    /// Parses a certificate's signature algorithm. If it is unsupported, the error text completes the phrase "signed with ...".
    pub(super) fn of(algorithm: &AlgorithmIdentifier<'_>) -> Result<Self, String> {
        let id = dotted(&algorithm.algorithm).unwrap_or_default();
        Ok(match id.as_str() {
            "1.2.840.113549.1.1.11" => Self::Pkcs1(Hash::Sha256),
            "1.2.840.113549.1.1.12" => Self::Pkcs1(Hash::Sha384),
            "1.2.840.113549.1.1.13" => Self::Pkcs1(Hash::Sha512),
            "1.2.840.10045.4.3.2" => Self::Ecdsa(Hash::Sha256),
            "1.2.840.10045.4.3.3" => Self::Ecdsa(Hash::Sha384),
            "1.2.840.10045.4.3.4" => Self::Ecdsa(Hash::Sha512),
            "1.3.101.112" if algorithm.parameters.is_none() => Self::Ed25519,
            "1.2.840.113549.1.1.10" => {
                Self::Pss(algorithm.parameters.as_ref().and_then(pss_hash).ok_or(
                    "unsupported parameters of RSA-PSS: the salt must be as long as the hash",
                )?)
            }
            "1.2.840.113549.1.1.4" => return Err("MD5, which is insecure".to_owned()),
            "1.2.840.113549.1.1.5" | "1.3.14.3.2.29" | "1.2.840.10045.4.1" => {
                return Err("SHA-1, which is insecure".to_owned());
            }
            _ => return Err(format!("the unsupported algorithm {id}")),
        })
    }
}

fn pss_hash(parameters: &Any<'_>) -> Option<Hash> {
    let parameters = RsaSsaPssParams::try_from(parameters).ok()?;
    let id = dotted(parameters.hash_algorithm_oid()).ok()?;
    let hash = match (id.as_str(), parameters.salt_length()) {
        ("2.16.840.1.101.3.4.2.1", 32) => Hash::Sha256,
        ("2.16.840.1.101.3.4.2.2", 48) => Hash::Sha384,
        ("2.16.840.1.101.3.4.2.3", 64) => Hash::Sha512,
        _ => return None,
    };
    let mask = parameters.mask_gen_algorithm().ok()?;
    let is_usual = dotted(&mask.mgf).ok()? == "1.2.840.113549.1.1.8"
        && dotted(&mask.hash).ok()? == id
        && parameters.trailer_field() == 1;
    is_usual.then_some(hash)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// An RSA key, with the size of its modulus in bits.
    Rsa(usize),
    /// An ECDSA key, with the size of its NIST curve in bits.
    Ecdsa(usize),
    Ed25519,
    /// A public key of an unsupported algorithm, with that algorithm's OID in dotted form.
    Other(String),
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rsa(bits) => write!(f, "RSA with {bits} bits"),
            Self::Ecdsa(bits) => write!(f, "ECDSA with P-{bits}"),
            Self::Ed25519 => f.write_str("Ed25519"),
            Self::Other(id) => f.write_str(match id.as_str() {
                "1.2.840.10040.4.1" => "DSA",
                "1.2.840.113549.1.1.10" => "RSA that is restricted to PSS",
                "1.3.101.113" => "Ed448",
                id => id,
            }),
        }
    }
}

#[derive(Debug)]
pub(super) struct PublicKey {
    pub(super) kind: Kind,
    /// The `SubjectPublicKeyInfo`, DER.
    pub(super) info: Vec<u8>,
    bytes: Vec<u8>,
}

impl PublicKey {
    /// Parses a certificate's public key. Fails if Go's parser would. A key of an unknown kind parses, but verifies no signature.
    pub(super) fn parse(info: &SubjectPublicKeyInfo<'_>) -> Result<Self, String> {
        let bytes = info.subject_public_key.data.to_vec();
        let parameters = info.algorithm.parameters.as_ref();
        let id = dotted(&info.algorithm.algorithm)?;
        let kind = match id.as_str() {
            "1.2.840.113549.1.1.1" => match (parameters.map(Any::tag), info.parsed()) {
                (Some(Tag::Null), Ok(public_key::PublicKey::RSA(key))) => {
                    Kind::Rsa(bits(key.modulus))
                }
                _ => return Err("has an invalid RSA key".to_owned()),
            },
            "1.2.840.10045.2.1" => Kind::Ecdsa(curve(parameters, &bytes)?),
            "1.3.101.112" if parameters.is_none() && bytes.len() == 32 => Kind::Ed25519,
            "1.3.101.112" => return Err("has an invalid Ed25519 key".to_owned()),
            _ => Kind::Other(id),
        };
        Ok(Self { kind, info: info.raw.to_vec(), bytes })
    }

    pub(super) fn is_supported(&self) -> bool {
        matches!(self.kind, Kind::Rsa(2048..=8192) | Kind::Ecdsa(256 | 384 | 521) | Kind::Ed25519)
    }

    /// Whether TLS 1.3 allows the scheme for this key: PKCS #1 never, and ECDSA with only one hash for each curve.
    pub(super) fn suits_tls13(&self, scheme: Scheme) -> bool {
        match scheme {
            Scheme::Pkcs1(_) => false,
            Scheme::Ecdsa(Hash::Sha256) => self.kind == Kind::Ecdsa(256),
            Scheme::Ecdsa(Hash::Sha384) => self.kind == Kind::Ecdsa(384),
            Scheme::Ecdsa(Hash::Sha512) => self.kind == Kind::Ecdsa(521),
            Scheme::Pss(_) | Scheme::Ed25519 => true,
        }
    }

    pub(super) fn has_signed(&self, scheme: Scheme, message: &[u8], signature: &[u8]) -> bool {
        use Hash::{Sha256, Sha384, Sha512};
        let algorithm: &'static dyn VerificationAlgorithm = match (&self.kind, scheme) {
            (Kind::Rsa(_), Scheme::Pkcs1(Sha256)) => &algorithms::RSA_PKCS1_2048_8192_SHA256,
            (Kind::Rsa(_), Scheme::Pkcs1(Sha384)) => &algorithms::RSA_PKCS1_2048_8192_SHA384,
            (Kind::Rsa(_), Scheme::Pkcs1(Sha512)) => &algorithms::RSA_PKCS1_2048_8192_SHA512,
            (Kind::Rsa(_), Scheme::Pss(Sha256)) => &algorithms::RSA_PSS_2048_8192_SHA256,
            (Kind::Rsa(_), Scheme::Pss(Sha384)) => &algorithms::RSA_PSS_2048_8192_SHA384,
            (Kind::Rsa(_), Scheme::Pss(Sha512)) => &algorithms::RSA_PSS_2048_8192_SHA512,
            (Kind::Ecdsa(256), Scheme::Ecdsa(Sha256)) => &algorithms::ECDSA_P256_SHA256_ASN1,
            (Kind::Ecdsa(256), Scheme::Ecdsa(Sha384)) => &algorithms::ECDSA_P256_SHA384_ASN1,
            (Kind::Ecdsa(256), Scheme::Ecdsa(Sha512)) => &algorithms::ECDSA_P256_SHA512_ASN1,
            (Kind::Ecdsa(384), Scheme::Ecdsa(Sha256)) => &algorithms::ECDSA_P384_SHA256_ASN1,
            (Kind::Ecdsa(384), Scheme::Ecdsa(Sha384)) => &algorithms::ECDSA_P384_SHA384_ASN1,
            (Kind::Ecdsa(384), Scheme::Ecdsa(Sha512)) => &algorithms::ECDSA_P384_SHA512_ASN1,
            (Kind::Ecdsa(521), Scheme::Ecdsa(Sha256)) => &algorithms::ECDSA_P521_SHA256_ASN1,
            (Kind::Ecdsa(521), Scheme::Ecdsa(Sha384)) => &algorithms::ECDSA_P521_SHA384_ASN1,
            (Kind::Ecdsa(521), Scheme::Ecdsa(Sha512)) => &algorithms::ECDSA_P521_SHA512_ASN1,
            (Kind::Ed25519, Scheme::Ed25519) => &algorithms::ED25519,
            _ => return false,
        };
        UnparsedPublicKey::new(algorithm, &self.bytes).verify(message, signature).is_ok()
    }
}

/// The bit length of a big-endian number, without leading zeros.
fn bits(number: &[u8]) -> usize {
    let mut bytes = number.iter().skip_while(|byte| **byte == 0);
    let first = bytes.next().map_or(0, |byte| 8 - byte.leading_zeros() as usize);
    first + 8 * bytes.count()
}

/// The size in bits of the named curve in an ECDSA key's `parameters`.
fn curve(parameters: Option<&Any<'_>>, point: &[u8]) -> Result<usize, String> {
    let named = parameters.filter(|value| value.tag() == Tag::Oid);
    let named = named.and_then(|value| value.as_oid().ok());
    let named =
        named.ok_or("has an ECDSA key with explicit parameters instead of a curve's name")?;
    let bits: usize = match dotted(&named)?.as_str() {
        "1.3.132.0.33" => 224,
        "1.2.840.10045.3.1.7" => 256,
        "1.3.132.0.34" => 384,
        "1.3.132.0.35" => 521,
        id => return Err(format!("has a key on the unsupported curve {id}; {SUPPORTED_KEYS}")),
    };
    match point {
        [4, coordinates @ ..] if coordinates.len() == 2 * bits.div_ceil(8) => Ok(bits),
        _ => Err("has an ECDSA key that is compressed or invalid".to_owned()),
    }
}
