//! Keys and tokens of every algorithm.

use std::fs;

use tempfile::TempDir;

use super::*;

const NOW: u64 = 1_700_000_000;

struct Keys {
    directory: TempDir,
    algorithm: Algorithm,
}

impl Keys {
    fn new(algorithm: Algorithm) -> Self {
        Self { directory: TempDir::new().unwrap(), algorithm }
    }

    fn file(&self, name: &str, content: impl AsRef<[u8]>) -> Option<PathBuf> {
        let path = self.directory.path().join(name);
        fs::write(&path, content).unwrap();
        Some(path)
    }

    fn load(&self, public: Option<PathBuf>, private: Option<PathBuf>) -> Result<Jwt, KeyError> {
        Jwt::load(&JwtOptions {
            algorithm: self.algorithm,
            public_key: public,
            private_key: private,
            ttl: Duration::from_secs(60),
            unknown: Vec::new(),
        })
    }
}

fn pem(label: &str, der: &[u8]) -> String {
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")
}

/// A private key in PKCS#8, and its public key as `SubjectPublicKeyInfo`.
fn pair(algorithm: Algorithm) -> [String; 2] {
    use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
    use aws_lc_rs::rsa::KeySize;
    use aws_lc_rs::signature::KeyPair;
    let (private, public) = match asymmetric_scheme(algorithm).0 {
        Scheme::Rsa(_) => {
            let key = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
            let private: Pkcs8V1Der<'_> = key.as_der().unwrap();
            let public: PublicKeyX509Der<'_> = key.public_key().as_der().unwrap();
            (private.as_ref().to_vec(), public.as_ref().to_vec())
        }
        Scheme::Ecdsa(algorithm) => {
            let key = EcdsaKeyPair::generate(algorithm).unwrap();
            let public: PublicKeyX509Der<'_> = key.public_key().as_der().unwrap();
            (key.to_pkcs8v1().unwrap().as_ref().to_vec(), public.as_ref().to_vec())
        }
        Scheme::Ed25519 => {
            let key = Ed25519KeyPair::generate().unwrap();
            let public: PublicKeyX509Der<'_> = key.public_key().as_der().unwrap();
            (key.to_pkcs8v1().unwrap().as_ref().to_vec(), public.as_ref().to_vec())
        }
    };
    [pem("PRIVATE KEY", &private), pem("PUBLIC KEY", &public)]
}

#[test]
fn each_algorithm_signs_and_verifies() {
    for &algorithm in Algorithm::ALL {
        let keys = Keys::new(algorithm);
        let is_hmac = hmac_algorithm(algorithm).is_some();
        let (private, public) = if is_hmac {
            (keys.file("private", "a secret\n"), None)
        } else {
            let [private, public] = pair(algorithm);
            (keys.file("private", private), keys.file("public", public))
        };
        let signer = keys.load(public.clone(), private.clone()).unwrap();
        let token = signer.sign("alice", 3, NOW).unwrap();
        let claims = Claims { user: "alice".into(), revision: 3, expires_at: NOW + 60 };
        assert_eq!(signer.verify(token.as_bytes(), NOW + 59), Ok(claims.clone()), "{algorithm:?}");
        assert_eq!(signer.verify(token.as_bytes(), NOW + 60), Err("it has expired"));
        let changed = token.replacen('.', ".e", 1);
        assert!(signer.verify(changed.as_bytes(), NOW).is_err());
        if !is_hmac {
            let verifier = keys.load(public, None).unwrap();
            assert_eq!(verifier.verify(token.as_bytes(), NOW), Ok(claims), "{algorithm:?}");
            assert_eq!(verifier.sign("alice", 3, NOW), None);
        }
        assert!(!format!("{signer:?}").contains("secret"));
    }
}

#[test]
fn rejects_tokens_with_invalid_claims_or_another_algorithm() {
    let keys = Keys::new(Algorithm::Hs256);
    let jwt = keys.load(None, keys.file("private", "a secret\n")).unwrap();
    let key = hmac::Key::new(hmac::HMAC_SHA256, b"a secret\n");
    let verify = |head: &str, claims: &str| {
        let signed = [head, claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
        let signature = URL_SAFE_NO_PAD.encode(hmac::sign(&key, signed.as_bytes()));
        jwt.verify(format!("{signed}.{signature}").as_bytes(), NOW)
    };
    const HEAD: &str = r#"{"alg":"HS256"}"#;
    let claims = verify(HEAD, r#"{"username":"a","revision":2.0}"#).unwrap();
    assert_eq!(claims, Claims { user: "a".into(), revision: 2, expires_at: u64::MAX });
    for (head, claims, reason) in [
        (
            r#"{"alg":"none"}"#,
            r#"{"username":"a","revision":2}"#,
            "it is signed with a different algorithm",
        ),
        ("{}", r#"{"username":"a","revision":2}"#, "it is signed with a different algorithm"),
        ("x", r#"{"username":"a","revision":2}"#, "its header cannot be read"),
        (HEAD, "x", "its claims cannot be read"),
        (HEAD, r#"{"revision":2}"#, "it has no username"),
        (HEAD, r#"{"username":"a"}"#, "it has no revision"),
        (HEAD, r#"{"username":"a","revision":"2"}"#, "it has no revision"),
        (HEAD, r#"{"username":"a","revision":2,"exp":"x"}"#, "its exp is not a number"),
        (HEAD, r#"{"username":"a","revision":2,"exp":1}"#, "it has expired"),
        (HEAD, r#"{"username":"a","revision":2,"nbf":1800000000}"#, "it is not valid yet"),
    ] {
        assert_eq!(verify(head, claims), Err(reason), "{head} {claims}");
    }
    for text in ["", "a", "a.b", "..", "é.é.é"] {
        assert!(jwt.verify(text.as_bytes(), NOW).is_err(), "{text}");
    }
    assert!(jwt.verify(&[0xff, b'.', b'.'], NOW).is_err());
}

#[test]
fn reports_wrong_keys_at_the_start() {
    let keys = Keys::new(Algorithm::Es256);
    let [private, public] = pair(Algorithm::Es256);
    let private = keys.file("private", private);
    let error = |public, private| keys.load(public, private).map(|_| ()).unwrap_err().to_string();
    assert!(error(None, None).contains("needs pub-key=FILE, priv-key=FILE or both"));
    assert!(error(Some("/nowhere".into()), None).contains("read pub-key /nowhere"));
    let other = keys.file("other", &pair(Algorithm::Es256)[1]);
    assert!(error(other, private.clone()).contains("does not belong to priv-key"));
    for wrong in [pair(Algorithm::Es384)[1].clone(), "no PEM".to_owned(), public[..90].to_owned()] {
        let text = error(keys.file("wrong", wrong), private.clone());
        assert!(
            text.contains("is not a key for ES256: it must be a PEM file with an EC key"),
            "{text}"
        );
    }
    let text = error(None, keys.file("wrong", &pair(Algorithm::Rs256)[0]));
    assert!(text.contains("priv-key") && text.contains("P-256"), "{text}");
    let hmac = Keys::new(Algorithm::Hs512);
    let text = hmac.load(hmac.file("public", "x"), None).unwrap_err().to_string();
    assert!(text.contains("needs priv-key=FILE"), "{text}");
}

#[test]
fn a_certificate_has_a_public_key() {
    let keys = Keys::new(Algorithm::Es256);
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = rcgen::CertificateParams::default().self_signed(&pair).unwrap();
    let private = keys.file("private", pair.serialize_pem());
    let signer = keys.load(keys.file("certificate", certificate.pem()), private).unwrap();
    assert!(signer.sign("a", 1, NOW).is_some());
}

#[test]
fn limits_the_memory_of_verified_tokens() {
    let mut verified = Verified::new(10_000);
    let claims = |until| Claims { user: "a".into(), revision: 1, expires_at: until };
    verified.insert(b"short", claims(5), 0);
    assert!(verified.get(b"short", 4).is_some() && verified.get(b"short", 5).is_none());
    verified.insert(&[0; 10_000], claims(5), 0);
    verified.insert(b"long", claims(9), 5);
    assert_eq!(verified.claims.len(), 1);
    for number in 0..100 {
        verified.insert(&[number; 1000], claims(9), 5);
        assert!(verified.claims.len() <= 11);
    }
}
