//! Tests of the TLS flags.

use std::path::Path;

use urd_settings::tls::TlsVersion;

use super::{check_refusals, failure, first_start, load, run};
use crate::tests::file;

const CLIENT: &str =
    "--listen-client-urls https://127.0.0.1:2379 --advertise-client-urls https://a:2379";

#[test]
fn flags_of_kubeadm_are_read() {
    let (config, warnings) = run(
        &format!(
            "{CLIENT} --cert-file=/c --key-file=/k --client-cert-auth=true --trusted-ca-file=/t \
             --listen-peer-urls https://127.0.0.1:2380 --peer-cert-file=/pc --peer-key-file=/pk \
             --peer-client-cert-auth=true --peer-trusted-ca-file=/pt"
        ),
        &[],
    );
    assert!(warnings.is_empty(), "{warnings:?}");
    let client = config.tls.client;
    let peer = config.tls.peer;
    assert_eq!(client.cert_file.as_deref(), Some(Path::new("/c")));
    assert_eq!(client.key_file.as_deref(), Some(Path::new("/k")));
    assert_eq!(client.trusted_ca_file.as_deref(), Some(Path::new("/t")));
    assert!(client.client_cert_auth && peer.client_cert_auth);
    assert_eq!(peer.cert_file.as_deref(), Some(Path::new("/pc")));
    assert_eq!(peer.key_file.as_deref(), Some(Path::new("/pk")));
    assert_eq!(peer.trusted_ca_file.as_deref(), Some(Path::new("/pt")));
    assert!(config.listen_client_urls[0].is_encrypted());
}

#[test]
fn the_file_has_sections_for_clients_and_peers() {
    let (_directory, path) = file(
        "client-transport-security:
  cert-file: /c
  key-file: /k
  trusted-ca-file: /t
  allowed-cn: [a, b]
  skip-client-san-verification: true
peer-transport-security:
  auto-tls: true
  cert-file: /c
  skip-client-san-verification: true
cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, TLS_RSA_WITH_AES_128_CBC_SHA]
tls-max-version: TLS1.2
listen-client-urls: https://localhost:2379
",
    );
    let (config, warnings) = run(&format!("--config-file {}", path.display()), &[]);
    let tls = config.tls;
    assert_eq!(tls.client.allowed_common_names, ["a", "b"]);
    assert!(!tls.client_auto && tls.peer_auto && tls.peer.skip_client_san_verification);
    assert!(tls.client.skip_client_san_verification);
    assert_eq!(tls.peer.max_version, TlsVersion::Tls12);
    let suites: Vec<_> = tls.client.cipher_suites.iter().map(|suite| suite.name()).collect();
    assert_eq!(suites, ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]);
    let is_warned_of = |part| warnings.iter().any(|text| text.contains(part));
    assert!(is_warned_of("TLS_RSA_WITH_AES_128_CBC_SHA"), "{warnings:?}");
}

#[test]
fn flags_that_would_protect_nothing_are_refused() {
    const PEER: &str = "--listen-peer-urls https://127.0.0.1:2380";
    let certified = format!("{CLIENT} --cert-file=/c --key-file=/k");
    let certified_peer = format!("{PEER} --peer-cert-file=/c --peer-key-file=/k");
    for (others, flag, remedy) in [
        ("", "--cert-file=/c", "an https:// URL in --listen-client-urls"),
        ("", "--auto-tls", "an https:// URL in --listen-client-urls"),
        ("", "--client-cert-auth", "an https:// URL in --listen-client-urls"),
        ("", "--trusted-ca-file=/t", "an https:// URL in --listen-client-urls"),
        ("", "--peer-client-cert-auth", "an https:// URL in --listen-peer-urls"),
        (&format!("{CLIENT} --auto-tls"), "--client-cert-auth", "instead of --auto-tls"),
        (&format!("{CLIENT} --auto-tls"), "--trusted-ca-file=/t", "instead of --auto-tls"),
        (&format!("{PEER} --peer-auto-tls"), "--peer-client-cert-auth", "of --peer-auto-tls"),
        (&certified, "--client-cert-allowed-cn=a", "set --trusted-ca-file"),
        (&certified, "--client-crl-file=/r", "set --trusted-ca-file"),
        (&certified_peer, "--peer-cert-allowed-hostname=a", "set --peer-trusted-ca-file"),
        ("--migrate-from=http://a:1", "--migrate-from-cacert=/t", "URL in --migrate-from"),
    ] {
        run(others, &[]);
        let text = load(&format!("{others} {flag}"), &[]).unwrap_err().to_string();
        let name = flag.split('=').next().unwrap();
        assert!(text.starts_with(name) && text.contains(remedy), "{others} {flag}: {text}");
    }
    // With certificate files, the flags have their effect.
    let (config, _) = run(&format!("{certified} --auto-tls --client-cert-auth"), &[]);
    assert!(config.tls.client.client_cert_auth);
}

#[test]
fn only_a_cluster_on_its_way_to_tls_has_peer_certificates_without_a_url() {
    let flags = "--peer-cert-file=/c --peer-key-file=/k --peer-trusted-ca-file=/t";
    let error = first_start(&run(flags, &[]).0).unwrap_err().to_string();
    assert!(error.contains("an https:// URL in --listen-peer-urls"), "{error}");
    let joining = format!("{flags} --initial-cluster=default=http://localhost:2380,b=https://b:1");
    first_start(&run(&joining, &[]).0).unwrap();
}

#[test]
fn encrypted_urls_need_certificates() {
    check_refusals(&[
        (
            CLIENT,
            "TLS key/cert (--cert-file, --key-file) must be provided for client url \
             https://127.0.0.1:2379 with HTTPS scheme",
        ),
        (
            "--listen-metrics-urls https://127.0.0.1:2381",
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url \
             https://127.0.0.1:2381",
        ),
        (
            "--listen-peer-urls https://127.0.0.1:2380",
            "cannot listen on TLS for https://127.0.0.1:2380: KeyFile and CertFile are not presented; \
             set --peer-cert-file and --peer-key-file",
        ),
        (
            "--auto-tls --self-signed-cert-validity 0",
            "selfSignedCertValidity is invalid,it should be greater than 0: set \
             --self-signed-cert-validity to a number of years",
        ),
    ]);
}

#[test]
fn a_client_address_can_be_used_with_and_without_tls() {
    let both = "http://127.0.0.1:2379,https://127.0.0.1:2379";
    let (config, _) = run(
        &format!("--listen-client-urls {both} --advertise-client-urls http://a:1 --auto-tls"),
        &[],
    );
    assert_eq!(config.listen_client_urls.len(), 2);
    for flags in [
        "--listen-peer-urls http://127.0.0.1:1,https://127.0.0.1:1 --peer-auto-tls",
        "--listen-metrics-urls http://127.0.0.1:1,https://127.0.0.1:1 --auto-tls",
        "--listen-metrics-urls https://127.0.0.1:2379 --auto-tls",
    ] {
        let text = failure(flags, &[]).to_string();
        assert!(text.contains("which is the same address"), "{flags}: {text}");
    }
}

#[test]
fn tls_versions_and_cipher_suites_must_match() {
    for (arguments, part) in [
        (
            "--tls-min-version TLS1.1",
            "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)",
        ),
        (
            "--tls-min-version TLS1.3 --tls-max-version TLS1.2",
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        ("--cipher-suites X", "unexpected TLS cipher suite \"X\""),
        (
            "--cipher-suites TLS_RSA_WITH_AES_128_CBC_SHA --tls-max-version TLS1.2",
            "has only unsupported suites: TLS_RSA_WITH_AES_128_CBC_SHA",
        ),
        (
            "--tls-min-version TLS1.3 --cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
    ] {
        let text = failure(arguments, &[]).to_string();
        assert!(text.contains(part), "{arguments}: {text}");
    }
}

#[test]
fn without_a_supported_cipher_suite_only_tls_1_3_is_used() {
    let (config, warnings) = run("--cipher-suites TLS_RSA_WITH_AES_128_CBC_SHA", &[]);
    assert_eq!(config.tls.peer.min_version, urd_settings::tls::TlsVersion::Tls13);
    assert!(warnings.iter().any(|it| it.contains("only TLS 1.3")), "{warnings:?}");
}

#[test]
fn conflicting_flags_are_refused() {
    check_refusals(&[(
        "--peer-cert-allowed-cn a --peer-cert-allowed-hostname b",
        "--peer-cert-allowed-cn and --peer-cert-allowed-hostname are mutually exclusive",
    )]);
    assert!(failure("--peer-client-cert-file /c", &[]).to_string().contains("both be present"));
}
