//! JSON Web Tokens (RFC 7519) with etcd's claims: `username`, `revision` and `exp`.
//!
//! `revision` is the auth revision at which the user was authenticated. Every change to users or
//! roles increases it, which invalidates all tokens. All times are Unix seconds.

use std::collections::HashMap;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, ParsedPublicKey, RsaEncoding,
    RsaKeyPair, RsaParameters, VerificationAlgorithm,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde_json::{Value, json};
use thiserror::Error;
use urd_client::tls::certificate_public_key;
use urd_config::auth::{Algorithm, JwtOptions};
use urd_settings::pem;

/// Signed and verified at startup, to detect keys that are not a pair.
const KEY_PAIR_PROBE: &[u8] = b"urd";
/// Most memory for the verified tokens that a shard caches, to skip the check of their signatures.
const VERIFIED_BYTES_MAX: u64 = 16 << 20;

/// Why a member cannot start with its keys for tokens.
#[derive(Debug, Error)]
pub enum KeyError {
    #[error("--auth-token: read {setting} {}: {source}", path.display())]
    Read {
        /// The setting of `--auth-token` that names the file: `pub-key` or `priv-key`.
        setting: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error(
        "--auth-token: {setting} {} is not a key for {algorithm}: it must be a PEM file with {expected}",
        path.display()
    )]
    Invalid {
        setting: &'static str,
        path: PathBuf,
        algorithm: &'static str,
        expected: &'static str,
    },
    #[error("--auth-token: sign-method={algorithm} needs {needed}")]
    Missing { algorithm: &'static str, needed: &'static str },
    #[error(
        "--auth-token: pub-key {} does not belong to priv-key {}",
        public.display(),
        private.display()
    )]
    Mismatch { public: PathBuf, private: PathBuf },
}

/// The verified content of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    pub user: Arc<str>,
    pub revision: u64,
    /// The token is valid before this second of Unix time.
    pub expires_at: u64,
}

/// Signs and verifies JSON Web Tokens with the keys of `--auth-token`.
pub struct Jwt {
    algorithm: Algorithm,
    ttl: Duration,
    verifying: Verifying,
    /// `None` without a private key.
    signing: Option<Signing>,
    probe: Option<Vec<u8>>,
}

enum Verifying {
    Hmac(hmac::Key),
    Public(ParsedPublicKey),
}

enum Signing {
    Hmac(hmac::Key),
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

/// Keeps the signing and verification keys out of debug output.
impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jwt").field("algorithm", &self.algorithm).finish_non_exhaustive()
    }
}

impl Jwt {
    /// Reads the key files of `--auth-token`, and checks that the public and the private key are a
    /// pair.
    pub fn load(options: &JwtOptions) -> Result<Self, KeyError> {
        let algorithm = options.algorithm;
        let private_key_file =
            options.private_key.as_deref().map(|path| read_key_file("priv-key", path));
        let private_key_file = private_key_file.transpose()?;
        let (verifying, signing) = match hmac_algorithm(algorithm) {
            Some(hmac) => {
                let missing_key =
                    KeyError::Missing { algorithm: algorithm.name(), needed: "priv-key=FILE" };
                // An HMAC key file is not PEM: its raw bytes are the secret.
                let secret =
                    private_key_file.filter(|secret| !secret.is_empty()).ok_or(missing_key)?;
                let key = hmac::Key::new(hmac, &secret);
                (Verifying::Hmac(key.clone()), Some(Signing::Hmac(key)))
            }
            None => load_asymmetric_keys(options, private_key_file)?,
        };
        let probe = signing.as_ref().and_then(|it| it.sign(KEY_PAIR_PROBE));
        Ok(Self { algorithm, ttl: options.ttl, verifying, signing, probe })
    }

    /// A signature of something that is no token, by which other members can tell whether they would
    /// accept this member's tokens. `None` without a private key.
    #[must_use]
    pub fn probe(&self) -> Option<&[u8]> {
        self.probe.as_deref()
    }

    pub fn accepts_probe(&self, probe: &[u8]) -> bool {
        self.is_signed(KEY_PAIR_PROBE, probe)
    }

    fn is_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.verifying {
            Verifying::Hmac(key) => hmac::verify(key, message, signature).is_ok(),
            Verifying::Public(key) => key.verify_sig(message, signature).is_ok(),
        }
    }

    /// Returns `None` without a private key.
    pub fn sign(&self, user: &str, auth_revision: u64, now: u64) -> Option<String> {
        let signing_key = self.signing.as_ref()?;
        let header = json!({ "alg": self.algorithm.name(), "typ": "JWT" });
        let expires_at = now.saturating_add(self.ttl.as_secs());
        let claims = json!({ "exp": expires_at, "revision": auth_revision, "username": user });
        let mut token =
            [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = signing_key.sign(token.as_bytes())?;
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(signature, &mut token);
        Some(token)
    }

    /// Returns the token's claims, or the reason why it is invalid.
    pub fn verify(&self, token: &[u8], now: u64) -> Result<Claims, &'static str> {
        let text = std::str::from_utf8(token).map_err(|_| "it is not text")?;
        let (signed_part, signature) =
            text.rsplit_once('.').ok_or("it does not have three parts")?;
        let (header, claims) = signed_part.split_once('.').ok_or("it does not have three parts")?;
        let header = decode_json_part(header).ok_or("its header cannot be read")?;
        if header["alg"] != self.algorithm.name() {
            return Err("it is signed with a different algorithm");
        }
        let claims = decode_json_part(claims).ok_or("its claims cannot be read")?;
        let expires_at = claims
            .get("exp")
            .map_or(Some(u64::MAX), whole_number)
            .ok_or("its exp is not a number")?;
        if now >= expires_at {
            return Err("it has expired");
        }
        if claims.get("nbf").map_or(Some(0), whole_number).ok_or("its nbf is not a number")? > now {
            return Err("it is not valid yet");
        }
        let user = claims["username"].as_str().ok_or("it has no username")?;
        let revision = whole_number(&claims["revision"]).ok_or("it has no revision")?;
        let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| "its signature is wrong")?;
        if !self.is_signed(signed_part.as_bytes(), &signature) {
            return Err("its signature is wrong");
        }
        Ok(Claims { user: user.into(), revision, expires_at })
    }
}

fn decode_json_part(part: &str) -> Option<Value> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// A claim's value without its fraction, clamped to the range of `u64`. `None` if it is not a
/// number.
fn whole_number(claim: &Value) -> Option<u64> {
    claim.as_u64().or_else(|| claim.as_f64().map(|number| number as u64))
}

impl Signing {
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        match self {
            Self::Hmac(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Self::Rsa(key, encoding) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(*encoding, &random, message, &mut signature).ok()?;
                Some(signature)
            }
            Self::Ecdsa(key) => Some(key.sign(&random, message).ok()?.as_ref().to_vec()),
            Self::Ed25519(key) => Some(key.sign(message).as_ref().to_vec()),
        }
    }

    /// The public key in the form that [`ParsedPublicKey`] reads. Empty for HMAC.
    fn public_key(&self) -> Vec<u8> {
        use aws_lc_rs::signature::KeyPair;
        match self {
            Self::Hmac(_) => Vec::new(),
            Self::Rsa(key, _) => key.public_key().as_ref().to_vec(),
            Self::Ecdsa(key) => key.public_key().as_ref().to_vec(),
            Self::Ed25519(key) => key.public_key().as_ref().to_vec(),
        }
    }
}

/// `None` if the algorithm is asymmetric.
fn hmac_algorithm(algorithm: Algorithm) -> Option<hmac::Algorithm> {
    match algorithm {
        Algorithm::Hs256 => Some(hmac::HMAC_SHA256),
        Algorithm::Hs384 => Some(hmac::HMAC_SHA384),
        Algorithm::Hs512 => Some(hmac::HMAC_SHA512),
        _ => None,
    }
}

/// The family of an asymmetric signing algorithm, with the parameters that its private key needs.
enum Scheme {
    Rsa(&'static dyn RsaEncoding),
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

/// Returns how to sign, how to verify, and a description of the required key for error messages.
fn asymmetric_scheme(
    algorithm: Algorithm,
) -> (Scheme, &'static dyn VerificationAlgorithm, &'static str) {
    const RSA: &str = "an RSA key of at least 2048 bits";
    let rsa = |encoding, verifying: &'static RsaParameters| {
        (Scheme::Rsa(encoding), verifying as &'static dyn VerificationAlgorithm, RSA)
    };
    match algorithm {
        Algorithm::Rs256 => {
            rsa(&signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256)
        }
        Algorithm::Rs384 => {
            rsa(&signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384)
        }
        Algorithm::Rs512 => {
            rsa(&signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512)
        }
        Algorithm::Ps256 => rsa(&signature::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256),
        Algorithm::Ps384 => rsa(&signature::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384),
        Algorithm::Ps512 => rsa(&signature::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512),
        Algorithm::Es256 => (
            Scheme::Ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING),
            &signature::ECDSA_P256_SHA256_FIXED,
            "an EC key of the curve P-256",
        ),
        Algorithm::Es384 => (
            Scheme::Ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING),
            &signature::ECDSA_P384_SHA384_FIXED,
            "an EC key of the curve P-384",
        ),
        Algorithm::Es512 => (
            Scheme::Ecdsa(&signature::ECDSA_P521_SHA512_FIXED_SIGNING),
            &signature::ECDSA_P521_SHA512_FIXED,
            "an EC key of the curve P-521",
        ),
        Algorithm::EdDsa => (Scheme::Ed25519, &signature::ED25519, "an Ed25519 key"),
        Algorithm::Hs256 | Algorithm::Hs384 | Algorithm::Hs512 => {
            unreachable!("invariant: HMAC has a single key")
        }
    }
}

fn read_key_file(setting: &'static str, path: &Path) -> Result<Vec<u8>, KeyError> {
    fs::read(path).map_err(|source| KeyError::Read { setting, path: path.to_owned(), source })
}

/// `private_key_file` is the content of `priv-key`.
fn load_asymmetric_keys(
    options: &JwtOptions,
    private_key_file: Option<Vec<u8>>,
) -> Result<(Verifying, Option<Signing>), KeyError> {
    let (scheme, verification, expected_key) = asymmetric_scheme(options.algorithm);
    let algorithm = options.algorithm.name();
    let invalid_key = |setting, path: &Path| KeyError::Invalid {
        setting,
        path: path.to_owned(),
        algorithm,
        expected: expected_key,
    };
    let configured_public_key = match options.public_key.as_deref() {
        None => None,
        Some(path) => {
            let key = pem::first_block(&read_key_file("pub-key", path)?);
            let key = key.and_then(|der| parse_public_key(verification, &der));
            Some((path, key.ok_or_else(|| invalid_key("pub-key", path))?))
        }
    };
    let Some((path, private_pem)) = options.private_key.as_deref().zip(private_key_file) else {
        let missing =
            KeyError::Missing { algorithm, needed: "pub-key=FILE, priv-key=FILE or both" };
        return Ok((
            Verifying::Public(configured_public_key.ok_or(missing).map(|(_path, key)| key)?),
            None,
        ));
    };
    let signing_key =
        pem::first_block(&private_pem).and_then(|der| parse_private_key(scheme, &der));
    let signing_key = signing_key.ok_or_else(|| invalid_key("priv-key", path))?;
    let derived_public_key = ParsedPublicKey::new(verification, signing_key.public_key());
    let derived_public_key = derived_public_key.map_err(|_| invalid_key("priv-key", path))?;
    let signature =
        signing_key.sign(KEY_PAIR_PROBE).ok_or_else(|| invalid_key("priv-key", path))?;
    match configured_public_key {
        Some((public_path, key)) if key.verify_sig(KEY_PAIR_PROBE, &signature).is_err() => {
            Err(KeyError::Mismatch { public: public_path.to_owned(), private: path.to_owned() })
        }
        _ => Ok((Verifying::Public(derived_public_key), Some(signing_key))),
    }
}

/// Parses a public key, or the public key of a certificate. `None` if `der` has no key for
/// `algorithm`.
fn parse_public_key(
    algorithm: &'static dyn VerificationAlgorithm,
    der: &[u8],
) -> Option<ParsedPublicKey> {
    ParsedPublicKey::new(algorithm, certificate_public_key(der).unwrap_or(der)).ok()
}

/// An RSA key may be in PKCS #8 or PKCS #1.
fn parse_private_key(scheme: Scheme, der: &[u8]) -> Option<Signing> {
    match scheme {
        Scheme::Rsa(encoding) => {
            let key = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der)).ok()?;
            Some(Signing::Rsa(key, encoding))
        }
        Scheme::Ecdsa(algorithm) => {
            EcdsaKeyPair::from_private_key_der(algorithm, der).ok().map(Signing::Ecdsa)
        }
        Scheme::Ed25519 => Ed25519KeyPair::from_pkcs8(der).ok().map(Signing::Ed25519),
    }
}

/// Valid tokens that a shard has verified.
pub struct Verified {
    claims: HashMap<Bytes, Claims>,
    bytes: usize,
    bytes_max: usize,
}

impl Verified {
    pub fn new(planned_bytes: u64) -> Self {
        let bytes_max = planned_bytes.min(VERIFIED_BYTES_MAX) as usize;
        Self { claims: HashMap::new(), bytes: 0, bytes_max }
    }

    pub fn get(&self, token: &[u8], now: u64) -> Option<&Claims> {
        self.claims.get(token).filter(|claims| now < claims.expires_at)
    }

    pub fn insert(&mut self, token: &[u8], claims: Claims, now: u64) {
        let entry_bytes = |token: &[u8], claims: &Claims| {
            2 * size_of::<(Bytes, Claims)>() + token.len() + claims.user.len()
        };
        if self.bytes >= self.bytes_max {
            self.claims.retain(|_, claims| now < claims.expires_at);
            self.bytes = self.claims.iter().map(|(token, claims)| entry_bytes(token, claims)).sum();
            if self.bytes >= self.bytes_max / 2 {
                self.claims.clear();
                self.bytes = 0;
            }
        }
        self.bytes += entry_bytes(token, &claims);
        // Copy the token, so that the cache does not keep the request's large buffer alive.
        self.claims.insert(Bytes::copy_from_slice(token), claims);
    }
}

/// Prints only the number of cached tokens, because tokens are secrets.
impl fmt::Debug for Verified {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} tokens", self.claims.len())
    }
}

#[cfg(test)]
mod tests;
