//! Valid and invalid certificate files.

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::symlink;
use std::time::{Duration, SystemTime};

use rcgen::{KeyPair, RsaKeySize};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;

use super::Files;
use crate::tls::authority::{CertificateRequest, self_signed};
use crate::tls::der::{DerReader, INTEGER, OCTET_STRING, SEQUENCE};
use crate::tls::watch::WatchedIdentity;
use crate::tls::{CertificateTime, Settings, TlsIdentity};

/// A PEM block with CRLF, lines of 64 characters, and text before it.
fn pem(label: &str, der: &[u8]) -> String {
    use base64::Engine;
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    let lines: Vec<&str> =
        text.as_bytes().chunks(64).map(|line| str::from_utf8(line).unwrap()).collect();
    format!(
        "Bag Attributes\r\n    friendlyName: x\r\n-----BEGIN {label}-----\r\n{}\r\n-----END {label}-----\r\n",
        lines.join("\r\n")
    )
}

/// The key in the older form, which is the third part of PKCS#8.
fn inner(pkcs8: &str) -> Vec<u8> {
    let key = PrivateKeyDer::from_pem_slice(pkcs8.as_bytes()).unwrap();
    let mut parts = DerReader::new(key.secret_der()).enter(SEQUENCE).unwrap();
    parts.read_value(INTEGER).unwrap();
    parts.read_algorithm().unwrap();
    parts.read_content(OCTET_STRING).unwrap().to_vec()
}

#[test]
fn all_kinds_of_keys_are_read() {
    let files = Files::new();
    for (name, algorithm) in [
        ("p256", &rcgen::PKCS_ECDSA_P256_SHA256),
        ("p384", &rcgen::PKCS_ECDSA_P384_SHA384),
        ("p521", &rcgen::PKCS_ECDSA_P521_SHA512),
        ("ed25519", &rcgen::PKCS_ED25519),
    ] {
        let request =
            CertificateRequest { algorithm, ..CertificateRequest::new(name, &["localhost"]) };
        let mut issued = files.authority.issue(&request).unwrap();
        TlsIdentity::load(&files.settings(name, &issued)).expect(name);
        if name != "ed25519" {
            issued.key = pem("EC PRIVATE KEY", &inner(&issued.key));
            issued.key.insert_str(
                0,
                "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n",
            );
            TlsIdentity::load(&files.settings(name, &issued)).expect(name);
        }
    }
}

#[test]
fn rsa_keys_are_read() {
    let files = Files::new();
    let key = KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_2048).unwrap();
    let certificate = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    let certificate = certificate.self_signed(&key).unwrap().pem();
    let pkcs8 = key.serialize_pem();
    let pkcs1 = pem("RSA PRIVATE KEY", &inner(&pkcs8));
    for key in [pkcs8, pkcs1] {
        let settings = Settings {
            cert_file: Some(files.file("c", &certificate)),
            key_file: Some(files.file("k", key)),
            ..Settings::default()
        };
        TlsIdentity::load(&settings).unwrap();
    }
}

#[test]
fn several_authorities_may_be_in_one_file() {
    let files = Files::new();
    let other = Files::new();
    let both = format!(
        "# old\r\n{}\n# new\n{}",
        other.authority.certificate(),
        files.authority.certificate()
    );
    let settings = Settings {
        trusted_ca_file: Some(files.file("both", both.replace('\n', "\r\n"))),
        ..files.settings("a", &files.issue("a"))
    };
    TlsIdentity::load(&settings).unwrap();
}

#[test]
fn errors_name_the_file_and_the_cause() {
    let files = Files::new();
    let good = files.issue("good");
    let other = files.issue("other");
    let settings = files.settings("good", &good);
    let count = Cell::new(0);
    let file = |text: &str| {
        count.set(count.get() + 1);
        Some(files.file(&format!("wrong-{}", count.get()), text))
    };
    let cert = |text: &str| Settings { cert_file: file(text), ..settings.clone() };
    let key = |text: &str| Settings { key_file: file(text), ..settings.clone() };
    let missing = Some(files.directory.path().join("missing"));
    let encrypted =
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let with_header = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: a\n\nAAAA\n-----END RSA PRIVATE KEY-----\n";
    for (settings, parts) in [
        (
            Settings { cert_file: missing.clone(), ..settings.clone() },
            ["certificate file", "No such file"],
        ),
        (Settings { key_file: missing.clone(), ..settings.clone() }, ["key file", "No such file"]),
        (
            Settings { trusted_ca_file: missing.clone(), ..settings.clone() },
            ["CA file", "No such file"],
        ),
        (Settings { crl_file: missing, ..settings.clone() }, ["CRL file", "No such file"]),
        (cert(""), ["certificate file", "has no PEM block \"CERTIFICATE\": it is empty"]),
        (cert(&good.key), ["certificate file", "only \"PRIVATE KEY\""]),
        (
            cert("-----BEGIN CERTIFICATE-----\nMII"),
            ["certificate file", "damaged: a PEM block has no end"],
        ),
        (
            cert("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"),
            ["certificate file", "a certificate cannot be read"],
        ),
        (key(&good.certificate), ["key file", "only \"CERTIFICATE\""]),
        (key(&other.key), ["key file", "does not match the certificate in"]),
        (key(encrypted), ["key file", "encrypted with a passphrase"]),
        (key(with_header), ["key file", "encrypted with a passphrase"]),
        (
            Settings { crl_file: settings.cert_file.clone(), ..settings.clone() },
            ["CRL file", "has no PEM block \"X509 CRL\", only \"CERTIFICATE\""],
        ),
    ] {
        let Err(error) = TlsIdentity::load(&settings) else { panic!("a wrong file is accepted") };
        let text = error.to_string();
        assert!(parts.iter().all(|part| text.contains(part)), "{parts:?}: {text}");
        assert!(!text.contains("AAAA") && text.contains(files.directory.path().to_str().unwrap()));
    }
}

#[test]
fn a_file_with_a_flaw_is_used_at_the_start_but_replaces_no_good_one() {
    let files = Files::new();
    let now = SystemTime::now();
    let day = Duration::from_secs(24 * 3600);
    let dated = |not_before, not_after| {
        files
            .authority
            .issue(&CertificateRequest {
                not_before,
                not_after,
                ..CertificateRequest::new("a", &[])
            })
            .unwrap()
    };
    let good = files.issue("a");
    let ca = files.authority.certificate();
    let mut cut = good.clone();
    cut.certificate += &ca[..100];
    for (issued, ca, expected) in [
        (dated(now - 2 * day, now - day), &*ca, "a.pem: the certificate expired at 2"),
        (dated(now + day, now + 2 * day), &*ca, "a.pem: the certificate is not valid before 2"),
        (cut, &*ca, "a.pem: it is damaged: a PEM block has no end"),
        (good.clone(), "", "ca.pem: it has no PEM block \"CERTIFICATE\": it is empty"),
    ] {
        let running = TlsIdentity::load(&files.settings("a", &good)).unwrap();
        let settings = files.settings("a", &issued);
        files.file("ca.pem", ca);
        let error = running.reload().unwrap_err().to_string();
        assert!(error.contains(expected) && running.warnings().is_empty(), "{error}");

        let started = TlsIdentity::load(&settings).unwrap();
        let [warning] = &started.warnings()[..] else { panic!("one warning for {expected}") };
        assert!(warning.to_string().contains(expected), "{warning}");
        started.reload().expect("the flaw is not new");
        files.settings("a", &good);
        started.reload().unwrap();
        assert_eq!(started.warnings(), []);
    }
}

#[test]
fn changed_files_are_reloaded_unless_they_are_invalid() {
    let files = Files::new();
    // As Kubernetes mounts a secret: files are links into a directory, and another link selects the
    // directory.
    let root = files.directory.path();
    let write = |version: &str, certificate: &str, key: &str| {
        fs::create_dir(root.join(version)).unwrap();
        fs::write(root.join(version).join("tls.crt"), certificate).unwrap();
        fs::write(root.join(version).join("tls.key"), key).unwrap();
        symlink(version, root.join("new")).unwrap();
        fs::rename(root.join("new"), root.join("..data")).unwrap();
    };
    let one = files.issue("one");
    let two = files.issue("two");
    let three = files.issue("three");
    write("1", &one.certificate, &one.key);
    symlink("..data/tls.crt", root.join("tls.crt")).unwrap();
    symlink("..data/tls.key", root.join("tls.key")).unwrap();
    let settings = Settings {
        cert_file: Some(root.join("tls.crt")),
        key_file: Some(root.join("tls.key")),
        ..Settings::default()
    };
    let identity = TlsIdentity::load(&settings).unwrap();
    let mut watched = WatchedIdentity::new(&identity, "test");
    let first = identity.server();
    let mut is_changed_after = |looks: usize| {
        let before = identity.server();
        (0..looks).for_each(|_| watched.reload_if_changed(&identity));
        !std::sync::Arc::ptr_eq(&before, &identity.server())
    };
    assert!(!is_changed_after(2));
    write("2", &two.certificate, &one.key);
    assert!(!is_changed_after(3), "the key does not match");
    write("3", &three.certificate, &three.key);
    assert!(is_changed_after(1));
    assert!(!is_changed_after(2));
    assert!(!std::sync::Arc::ptr_eq(&first, &identity.server()));
    let weak = std::sync::Arc::downgrade(&identity);
    crate::tls::watch(&identity, "test");
    drop(identity);
    assert!(weak.upgrade().is_none(), "the watching thread does not keep the identity");
}

#[test]
fn a_timed_reload_that_fails_is_repeated_at_the_next_date() {
    let files = Files::new();
    let identity = files.identity("a");
    let not_before = SystemTime::now() + Duration::from_secs(24 * 3600);
    let request = CertificateRequest { not_before, ..CertificateRequest::new("a", &[]) };
    files.settings("a", &files.authority.issue(&request).unwrap());
    // The new files count as handled, so only the due time causes the reload.
    let mut watched = WatchedIdentity::new(&identity, "test");
    watched.retry_at = Some(CertificateTime(0));
    watched.reload_if_changed(&identity);
    assert!(watched.retry_at > Some(CertificateTime::now()), "{:?}", watched.retry_at);
}

#[test]
fn a_certificate_ends_before_the_year_10000() {
    assert!(self_signed(&["localhost"], 7000).is_ok());
    assert!(self_signed(&["localhost"], 8000).is_err());
    assert!(self_signed(&["localhost"], u32::MAX).is_err());
}
