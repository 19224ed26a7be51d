//! Public keys, and the signatures that they check: those on certificates and those of handshakes.

use std::fmt;

use aws_lc_rs::signature::{self as algorithms, UnparsedPublicKey, VerificationAlgorithm};
use rustls::SignatureScheme;

use super::der::{Algorithm, DerReader, DerValue, INTEGER, NULL, SEQUENCE};

pub(super) const SUPPORTED_KEYS: &str =
    "use ECDSA with P-256, P-384 or P-521, Ed25519, or RSA with 2048 to 8192 bits";

const RSA_OID: &str = "1.2.840.113549.1.1.1";
const MGF1_OID: &str = "1.2.840.113549.1.1.8";
const RSA_PSS_OID: &str = "1.2.840.113549.1.1.10";
const DSA_OID: &str = "1.2.840.10040.4.1";
const ECDSA_OID: &str = "1.2.840.10045.2.1";
const ED25519_OID: &str = "1.3.101.112";

/// The schemes for the signatures of handshakes, the preferred one first.
pub(super) const HANDSHAKE_SCHEMES: [(SignatureScheme, SigningScheme); 10] = [
    (SignatureScheme::ECDSA_NISTP384_SHA384, SigningScheme::Ecdsa(SignatureHash::Sha384)),
    (SignatureScheme::ECDSA_NISTP256_SHA256, SigningScheme::Ecdsa(SignatureHash::Sha256)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, SigningScheme::Ecdsa(SignatureHash::Sha512)),
    (SignatureScheme::ED25519, SigningScheme::Ed25519),
    (SignatureScheme::RSA_PSS_SHA512, SigningScheme::Pss(SignatureHash::Sha512)),
    (SignatureScheme::RSA_PSS_SHA384, SigningScheme::Pss(SignatureHash::Sha384)),
    (SignatureScheme::RSA_PSS_SHA256, SigningScheme::Pss(SignatureHash::Sha256)),
    (SignatureScheme::RSA_PKCS1_SHA512, SigningScheme::Pkcs1(SignatureHash::Sha512)),
    (SignatureScheme::RSA_PKCS1_SHA384, SigningScheme::Pkcs1(SignatureHash::Sha384)),
    (SignatureScheme::RSA_PKCS1_SHA256, SigningScheme::Pkcs1(SignatureHash::Sha256)),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SignatureHash {
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SigningScheme {
    Pkcs1(SignatureHash),
    /// RSA-PSS with a salt that is as long as the hash.
    Pss(SignatureHash),
    Ecdsa(SignatureHash),
    Ed25519,
}

impl SigningScheme {
    /// Parses a certificate's signature algorithm by its OID. If it is unsupported, the error text
    /// completes the phrase "signed with ...".
    pub(super) fn of(algorithm: &Algorithm<'_>) -> Result<Self, String> {
        let id = &algorithm.id;
        Ok(match id.as_str() {
            "1.2.840.113549.1.1.11" => Self::Pkcs1(SignatureHash::Sha256),
            "1.2.840.113549.1.1.12" => Self::Pkcs1(SignatureHash::Sha384),
            "1.2.840.113549.1.1.13" => Self::Pkcs1(SignatureHash::Sha512),
            "1.2.840.10045.4.3.2" => Self::Ecdsa(SignatureHash::Sha256),
            "1.2.840.10045.4.3.3" => Self::Ecdsa(SignatureHash::Sha384),
            "1.2.840.10045.4.3.4" => Self::Ecdsa(SignatureHash::Sha512),
            ED25519_OID if algorithm.parameters.is_empty() => Self::Ed25519,
            RSA_PSS_OID => Self::Pss(pss_hash(algorithm.parameters).ok_or(
                "unsupported parameters of RSA-PSS: the salt must be as long as the hash",
            )?),
            "1.2.840.113549.1.1.4" => return Err("MD5, which is insecure".to_owned()),
            "1.2.840.113549.1.1.5" | "1.3.14.3.2.29" | "1.2.840.10045.4.1" => {
                return Err("SHA-1, which is insecure".to_owned());
            }
            _ => return Err(format!("the unsupported algorithm {id}")),
        })
    }
}

/// The hash in the parameters of RSA-PSS (RFC 4055). `None` unless the mask generation function is
/// MGF1 with the same hash, the salt is as long as the hash, and the trailer field has its default
/// of 1.
fn pss_hash(parameters: &[u8]) -> Option<SignatureHash> {
    let mut fields = DerReader::new(parameters).enter(SEQUENCE)?;
    let digest = fields.enter_explicit(0)?.read_algorithm()?;
    let mask_function = fields.enter_explicit(1)?.read_algorithm()?;
    let mask_digest = DerReader::new(mask_function.parameters).read_algorithm()?;
    let salt_bytes = fields.enter_explicit(2)?.read_i64(INTEGER)?;
    let trailer =
        if fields.is_empty() { 1 } else { fields.enter_explicit(3)?.read_i64(INTEGER)? };
    let hash = match (digest.id.as_str(), salt_bytes) {
        ("2.16.840.1.101.3.4.2.1", 32) => SignatureHash::Sha256,
        ("2.16.840.1.101.3.4.2.2", 48) => SignatureHash::Sha384,
        ("2.16.840.1.101.3.4.2.3", 64) => SignatureHash::Sha512,
        _ => return None,
    };
    let is_supported = mask_function.id == MGF1_OID
        && mask_digest.id == digest.id
        && [digest, mask_digest].iter().all(|it| matches!(it.parameters, [] | NULL))
        && trailer == 1;
    is_supported.then_some(hash)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PublicKeyKind {
    /// An RSA key, with the size of its modulus in bits.
    Rsa(usize),
    /// An ECDSA key, with the size of its NIST curve in bits.
    Ecdsa(usize),
    Ed25519,
    /// A public key of an unsupported algorithm, with that algorithm's OID in dotted form.
    Other(String),
}

impl fmt::Display for PublicKeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rsa(bits) => write!(f, "RSA with {bits} bits"),
            Self::Ecdsa(bits) => write!(f, "ECDSA with P-{bits}"),
            Self::Ed25519 => f.write_str("Ed25519"),
            Self::Other(id) => f.write_str(match id.as_str() {
                DSA_OID => "DSA",
                RSA_PSS_OID => "RSA that is restricted to PSS",
                "1.3.101.113" => "Ed448",
                id => id,
            }),
        }
    }
}

#[derive(Debug)]
pub(super) struct PublicKey {
    pub(super) kind: PublicKeyKind,
    /// The `SubjectPublicKeyInfo`, DER.
    pub(super) public_key_info: Vec<u8>,
    bytes: Vec<u8>,
}

impl PublicKey {
    /// Parses a certificate's public key. Fails if Go's parser would. A key of an unknown kind
    /// parses, but verifies no signature.
    pub(super) fn parse(info: DerValue<'_>) -> Result<Self, String> {
        let mut fields = DerReader::new(info.content);
        let Algorithm { id, parameters } = fields.read_algorithm().ok_or("has an invalid key")?;
        let bytes = fields.read_bit_string().ok_or("has an invalid key")?.right_aligned();
        let kind = match id.as_str() {
            RSA_OID => PublicKeyKind::Rsa(
                modulus_bits(parameters, &bytes).ok_or("has an invalid RSA key")?,
            ),
            ECDSA_OID => PublicKeyKind::Ecdsa(curve_bits(parameters, &bytes)?),
            ED25519_OID if parameters.is_empty() && bytes.len() == 32 => PublicKeyKind::Ed25519,
            ED25519_OID => return Err("has an invalid Ed25519 key".to_owned()),
            DSA_OID if !is_dsa_key(parameters, &bytes) => {
                return Err("has an invalid DSA key".to_owned());
            }
            _ => PublicKeyKind::Other(id),
        };
        Ok(Self { kind, public_key_info: info.encoded.to_vec(), bytes })
    }

    pub(super) fn is_supported(&self) -> bool {
        matches!(
            self.kind,
            PublicKeyKind::Rsa(2048..=8192)
                | PublicKeyKind::Ecdsa(256 | 384 | 521)
                | PublicKeyKind::Ed25519
        )
    }

    /// Whether TLS 1.3 allows the scheme for this key: PKCS #1 never, and ECDSA with only one hash
    /// for each curve.
    pub(super) fn suits_tls13(&self, scheme: SigningScheme) -> bool {
        match scheme {
            SigningScheme::Pkcs1(_) => false,
            SigningScheme::Ecdsa(SignatureHash::Sha256) => self.kind == PublicKeyKind::Ecdsa(256),
            SigningScheme::Ecdsa(SignatureHash::Sha384) => self.kind == PublicKeyKind::Ecdsa(384),
            SigningScheme::Ecdsa(SignatureHash::Sha512) => self.kind == PublicKeyKind::Ecdsa(521),
            SigningScheme::Pss(_) | SigningScheme::Ed25519 => true,
        }
    }

    /// Whether `signature` is this key's signature of `message`. False also if `scheme` is for
    /// another kind of key.
    pub(super) fn has_signed(
        &self,
        scheme: SigningScheme,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        use PublicKeyKind as Key;
        use SignatureHash::{Sha256, Sha384, Sha512};
        use SigningScheme::{Ecdsa, Ed25519, Pkcs1, Pss};
        let algorithm: &'static dyn VerificationAlgorithm = match (&self.kind, scheme) {
            (Key::Rsa(_), Pkcs1(Sha256)) => &algorithms::RSA_PKCS1_2048_8192_SHA256,
            (Key::Rsa(_), Pkcs1(Sha384)) => &algorithms::RSA_PKCS1_2048_8192_SHA384,
            (Key::Rsa(_), Pkcs1(Sha512)) => &algorithms::RSA_PKCS1_2048_8192_SHA512,
            (Key::Rsa(_), Pss(Sha256)) => &algorithms::RSA_PSS_2048_8192_SHA256,
            (Key::Rsa(_), Pss(Sha384)) => &algorithms::RSA_PSS_2048_8192_SHA384,
            (Key::Rsa(_), Pss(Sha512)) => &algorithms::RSA_PSS_2048_8192_SHA512,
            (Key::Ecdsa(256), Ecdsa(Sha256)) => &algorithms::ECDSA_P256_SHA256_ASN1,
            (Key::Ecdsa(256), Ecdsa(Sha384)) => &algorithms::ECDSA_P256_SHA384_ASN1,
            (Key::Ecdsa(256), Ecdsa(Sha512)) => &algorithms::ECDSA_P256_SHA512_ASN1,
            (Key::Ecdsa(384), Ecdsa(Sha256)) => &algorithms::ECDSA_P384_SHA256_ASN1,
            (Key::Ecdsa(384), Ecdsa(Sha384)) => &algorithms::ECDSA_P384_SHA384_ASN1,
            (Key::Ecdsa(384), Ecdsa(Sha512)) => &algorithms::ECDSA_P384_SHA512_ASN1,
            (Key::Ecdsa(521), Ecdsa(Sha256)) => &algorithms::ECDSA_P521_SHA256_ASN1,
            (Key::Ecdsa(521), Ecdsa(Sha384)) => &algorithms::ECDSA_P521_SHA384_ASN1,
            (Key::Ecdsa(521), Ecdsa(Sha512)) => &algorithms::ECDSA_P521_SHA512_ASN1,
            (Key::Ed25519, Ed25519) => &algorithms::ED25519,
            _ => return false,
        };
        UnparsedPublicKey::new(algorithm, &self.bytes).verify(message, signature).is_ok()
    }
}

/// The bit length of a big-endian number, without leading zeros.
fn bit_length(number: &[u8]) -> usize {
    let mut bytes = number.iter().skip_while(|byte| **byte == 0);
    let first_byte_bits = bytes.next().map_or(0, |byte| 8 - byte.leading_zeros() as usize);
    first_byte_bits + 8 * bytes.count()
}

/// The size in bits of an RSA key, which is a modulus and an exponent. `None` if the key is
/// invalid, or its algorithm's `parameters` are not the DER `NULL`.
fn modulus_bits(parameters: &[u8], key: &[u8]) -> Option<usize> {
    let mut numbers = DerReader::new(key).enter(SEQUENCE)?;
    let modulus = numbers.read_positive_integer()?;
    let exponent = numbers.read_i64(INTEGER)?;
    (parameters == NULL && exponent > 0).then(|| bit_length(modulus))
}

/// Whether a DSA key and its three parameters are positive numbers.
fn is_dsa_key(parameters: &[u8], key: &[u8]) -> bool {
    let Some(mut numbers) = DerReader::new(parameters).enter(SEQUENCE) else { return false };
    DerReader::new(key).read_positive_integer().is_some()
        && (0..3).all(|_| numbers.read_positive_integer().is_some())
}

/// The size in bits of the named curve in an ECDSA key's `parameters`. Fails if `point` is not on
/// that curve.
fn curve_bits(parameters: &[u8], point: &[u8]) -> Result<usize, String> {
    let curve_oid = DerReader::new(parameters).read_oid();
    let curve_oid =
        curve_oid.ok_or("has an ECDSA key with explicit parameters instead of a curve's name")?;
    let bits: usize = match curve_oid.as_str() {
        "1.3.132.0.33" => 224,
        "1.2.840.10045.3.1.7" => 256,
        "1.3.132.0.34" => 384,
        "1.3.132.0.35" => 521,
        id => return Err(format!("has a key on the unsupported curve {id}; {SUPPORTED_KEYS}")),
    };
    // The first byte 4 marks an uncompressed point, with both coordinates.
    if !matches!(point, [4, coordinates @ ..] if coordinates.len() == 2 * bits.div_ceil(8)) {
        return Err("has an ECDSA key that is compressed or invalid".to_owned());
    }
    let algorithm = match bits {
        256 => &algorithms::ECDSA_P256_SHA256_ASN1,
        384 => &algorithms::ECDSA_P384_SHA384_ASN1,
        521 => &algorithms::ECDSA_P521_SHA512_ASN1,
        // AWS-LC cannot check a point of P-224. Such a key verifies no signature here.
        _ => return Ok(bits),
    };
    let parsed = UnparsedPublicKey::new(algorithm, point).parse();
    parsed.or(Err("has an ECDSA key that is not on its curve"))?;
    Ok(bits)
}
