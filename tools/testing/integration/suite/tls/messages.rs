//! Texts about certificates, in the log and from urdctl.

use std::process::Command;
use std::time::Duration;

use super::fixture::{CertificateFiles, Secured};
use crate::harness::{built, only_urd, wait_until};

#[test]
fn urdctl_does_not_ask_for_a_certificate_if_its_own_is_revoked() {
    if only_urd("the text depends on the server's TLS alert") {
        return;
    }
    let files = CertificateFiles::new();
    let bob = files.issue("bob");
    files.revoke(&[&bob]);
    let crl = format!("--client-crl-file={}", files.crl().display());
    let secured = Secured::start_for_certificates(&files, &[crl]);
    let mut urdctl = Command::new(built("urdctl"));
    urdctl.arg(format!("--endpoints=https://{}", secured.endpoint));
    urdctl.arg("--cacert").arg(files.ca());
    urdctl.arg("--cert").arg(&bob.certificate).arg("--key").arg(&bob.key);
    urdctl.args(["--command-timeout=60s", "get", "a"]);
    // Some runs see the server's alert, and others only the end of the connection.
    for _ in 0..10 {
        let output = urdctl.output().expect("run urdctl");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && !errors.contains("--cert"), "{errors}");
    }
}

#[test]
fn the_log_quotes_the_path_of_a_certificate_once() {
    if only_urd("the log line is Urd's") {
        return;
    }
    let files = CertificateFiles::new();
    let secured = Secured::start(&files, &[]);
    let quoted = format!("\"{}\"", files.directory().join("server.crt").display());
    wait_until("the certificate's path in the log", Duration::from_secs(20), || {
        secured.server.log().lines().any(|it| it.contains("TLS is set up") && it.contains(&quoted))
    });
}
