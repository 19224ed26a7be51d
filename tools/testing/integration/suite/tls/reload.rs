//! Replacing the certificates of a running server.

use std::fs;
use std::path::Path;
use std::process::Command;

use urd_tools::certificates::Certificates;

use crate::harness::{
    Launch, Program, READY_TIMEOUT, etcdctl_path, only_urd, ports, scratch_directory, wait_until,
};

/// Whether a client with these certificates can write within `time`. With refused ones, etcdctl
/// tries for all that time.
fn can_write(url: &str, certificates: &Certificates, time: &str) -> bool {
    let files = certificates.client_files();
    let files = files.iter().map(|(name, path)| format!("--{name}={}", path.display()));
    let output = Command::new(etcdctl_path())
        .env("ETCDCTL_API", "3")
        .args(["--dial-timeout", time, "--command-timeout", time, "--endpoints", url])
        .args(files)
        .args(["put", "a", "b"])
        .output();
    output.expect("run etcdctl").status.success()
}

fn create(directory: &Path) -> Certificates {
    Certificates::create(directory, ["member"].into_iter()).expect("make certificates")
}

#[test]
#[ignore = "needs etcdctl"]
fn changed_certificates_are_used_without_a_restart() {
    if only_urd("etcd reads its CAs only at the start") {
        return;
    }
    let directory = scratch_directory();
    let used = directory.path().join("used");
    let new = directory.path().join("new");
    let used_certificates = create(&used);
    let url = format!("https://127.0.0.1:{}", ports::free());
    // The harness requests the health at another address, without TLS.
    let mut launch = Launch::new(Program::Subject)
        .client_flag("listen-metrics-urls")
        .argument(format!("--listen-client-urls={url}"));
    let flags = used_certificates.member_flags("member");
    for flag in flags.into_iter().filter(|flag| !flag.starts_with("--peer-")) {
        launch = launch.argument(flag);
    }
    let _server = launch.start();
    assert!(can_write(&url, &used_certificates, "60s"));

    let old = directory.path().join("old");
    fs::create_dir(&old).expect("make a directory");
    for file in fs::read_dir(&used).expect("list the certificates") {
        let path = file.expect("list the certificates").path();
        fs::copy(&path, old.join(path.file_name().expect("a file"))).expect("copy a certificate");
    }
    let new_certificates = create(&new);
    assert!(!can_write(&url, &new_certificates, "1s"), "their CA is not known yet");
    for file in fs::read_dir(&new).expect("list the certificates") {
        let path = file.expect("list the certificates").path();
        fs::rename(&path, used.join(path.file_name().expect("a file"))).expect("replace a file");
    }
    wait_until("the new certificates", READY_TIMEOUT, || can_write(&url, &used_certificates, "3s"));
    assert!(
        !can_write(&url, &Certificates::at(&old), "1s"),
        "the former CA is not trusted any more"
    );
}
