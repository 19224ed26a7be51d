//! TLS with etcdctl and the `etcd-client` crate.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

use super::fixture::{CertificateFiles, Secured};

#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_connects_without_a_client_certificate() {
    let files = CertificateFiles::new();
    let secured = Secured::start(&files, &[]);
    assert_eq!(secured.ask(&files, None, &["put", "a/1", "value"]), "OK\n");
    assert_eq!(secured.ask(&files, None, &["get", "a/1"]), "a/1\nvalue\n");
    secured.enable_authentication(&files, None);
    assert_eq!(secured.ask(&files, None, &["--user=amy:pw", "get", "a/1"]), "a/1\nvalue\n");
    let refusal = secured.refused(&files, None, &["--user=amy:pw", "get", "z"]);
    assert!(refusal.contains("permission denied"), "{refusal}");
    let refusal = secured.refused(&files, None, &["--user=amy:wrong", "get", "a/1"]);
    assert!(refusal.contains("invalid user ID or password"), "{refusal}");
    let refusal = secured.refused(&files, None, &["get", "a/1"]);
    assert!(refusal.contains("user name is empty"), "{refusal}");
}

#[test]
#[ignore = "needs etcdctl"]
fn a_server_can_require_certificates_of_its_ca() {
    let files = CertificateFiles::new();
    let secured = Secured::start_for_certificates(&files, &[]);
    let amy = files.issue("amy");
    assert_eq!(secured.ask(&files, Some(&amy), &["put", "a/1", "value"]), "OK\n");
    secured.assert_locked_out(&files, None);
    let stranger = CertificateFiles::new().issue("amy");
    secured.assert_locked_out(&files, Some(&stranger));
}

#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_saves_a_snapshot_for_root_only() {
    let files = CertificateFiles::new();
    let secured = Secured::start(&files, &[]);
    secured.ask(&files, None, &["put", "a/1", "value"]);
    secured.enable_authentication(&files, None);
    let file = files.directory().join("snapshot.db");
    let name = file.to_str().expect("UTF-8");
    let refusal = secured.refused(&files, None, &["--user=amy:pw", "snapshot", "save", name]);
    assert!(refusal.contains("permission denied"), "{refusal}");
    let saved = secured.ask(&files, None, &["--user=root:pw", "snapshot", "save", name]);
    assert_eq!(saved, format!("Snapshot saved at {name}\n"));
    assert!(file.is_file());
}

/// The common name of a client's certificate is its user, unless it authenticates as another one.
#[test]
#[ignore = "needs etcdctl"]
fn a_certificate_authenticates_its_user() {
    let files = CertificateFiles::new();
    let secured = Secured::start_for_certificates(&files, &[]);
    let root = files.issue("root");
    let amy = files.issue("amy");
    let nobody = files.issue("nobody");
    secured.enable_authentication(&files, Some(&amy));
    assert_eq!(secured.ask(&files, Some(&amy), &["put", "a/1", "value"]), "OK\n");
    let refusal = secured.refused(&files, Some(&amy), &["put", "z", "value"]);
    assert!(refusal.contains("permission denied"), "{refusal}");
    assert_eq!(secured.ask(&files, Some(&root), &["put", "z", "value"]), "OK\n");
    assert_eq!(secured.ask(&files, Some(&amy), &["--user=root:pw", "get", "z"]), "z\nvalue\n");
    let refusal = secured.refused(&files, Some(&root), &["--user=amy:pw", "get", "z"]);
    assert!(refusal.contains("permission denied"), "{refusal}");
    let refusal = secured.refused(&files, Some(&nobody), &["get", "a/1"]);
    assert!(refusal.contains("permission denied"), "{refusal}");
}

/// Flags for tokens that are signed with a new key on the curve P-256.
fn signed_tokens(files: &CertificateFiles) -> Vec<String> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
    let private = files.directory().join("jwt.key");
    let public = files.directory().join("jwt.pub");
    std::fs::write(&private, key.serialize_pem()).expect("write a file of ours");
    std::fs::write(&public, key.public_key_pem()).expect("write a file of ours");
    vec![format!(
        "--auth-token=jwt,pub-key={},priv-key={},sign-method=ES256,ttl=5m",
        public.display(),
        private.display()
    )]
}

#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_takes_signed_tokens() {
    let files = CertificateFiles::new();
    let secured = Secured::start(&files, &signed_tokens(&files));
    secured.enable_authentication(&files, None);
    assert_eq!(secured.ask(&files, None, &["--user=amy:pw", "put", "a/1", "value"]), "OK\n");
    let refusal = secured.refused(&files, None, &["--user=amy:pw", "get", "z"]);
    assert!(refusal.contains("permission denied"), "{refusal}");
}

#[cfg(not(feature = "etcd-client"))]
#[test]
#[ignore = "needs protoc and `--features etcd-client`"]
fn rust() {
    crate::harness::ignore("it needs `--features etcd-client`");
}

#[cfg(feature = "etcd-client")]
mod rust {
    use etcd_client::{Certificate as Pem, Client, ConnectOptions, Identity, TlsOptions};

    use super::signed_tokens;
    use crate::tls::fixture::{Certificate, CertificateFiles, Secured};

    fn options(files: &CertificateFiles, certificate: Option<&Certificate>) -> ConnectOptions {
        let read = |path| std::fs::read(path).expect("read a file of ours");
        let mut tls = TlsOptions::new()
            .domain_name("localhost")
            .ca_certificate(Pem::from_pem(read(files.ca())));
        if let Some(Certificate { certificate, key, .. }) = certificate {
            tls = tls.identity(Identity::from_pem(read(certificate.clone()), read(key.clone())));
        }
        ConnectOptions::new().with_tls(tls)
    }

    #[tokio::test]
    #[ignore = "needs etcdctl"]
    async fn connects_with_certificate_password_and_signed_token() {
        let files = CertificateFiles::new();
        let secured = Secured::start_for_certificates(&files, &signed_tokens(&files));
        let amy = files.issue("amy");
        let url = format!("https://{}", secured.endpoint);
        // In TLS 1.3 the server refuses a client after the client's part of the handshake, so
        // `connect` may succeed.
        if let Ok(mut client) = Client::connect([&url], Some(options(&files, None))).await {
            client.get("a/1", None).await.expect_err("a client without a certificate");
        }
        let mut client =
            Client::connect([&url], Some(options(&files, Some(&amy)))).await.expect("connect");
        client.put("a/1", "value", None).await.expect("put");
        client.put("z", "value", None).await.expect("put");
        secured.enable_authentication(&files, Some(&amy));
        let get = client.get("a/1", None).await.expect("a key of the certificate's user");
        assert_eq!(get.kvs()[0].value(), b"value");
        let error = client.get("z", None).await.expect_err("another key");
        assert!(error.to_string().contains("permission denied"), "{error}");

        let as_root = options(&files, Some(&amy)).with_user("root", "pw");
        let mut client = Client::connect([&url], Some(as_root)).await.expect("log in as root");
        let get = client.get("z", None).await.expect("every key is root's");
        assert_eq!(get.kvs()[0].value(), b"value");
        let wrong = options(&files, Some(&amy)).with_user("root", "wrong");
        assert!(Client::connect([&url], Some(wrong)).await.is_err());
    }
}
