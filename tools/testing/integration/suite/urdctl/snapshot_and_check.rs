//! `snapshot save`, and `check`.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::{Ctl, Running, urdctl};
use crate::harness::{Program, Server};

/// The output of etcd's tools for a snapshot: hash, revision, keys, size. They refuse an incomplete
/// one.
fn status(file: &Path) -> Vec<String> {
    let mut command = Ctl::Etcdctl.command(&[("ETCDCTL_API", "3")]);
    let printed = Ctl::Etcdctl.run(command.args(["snapshot", "status"]).arg(file), b"");
    printed.expect(0).trim_end().split(", ").map(str::to_owned).collect()
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn a_complete_snapshot_is_saved() {
    for program in [Program::Subject, Program::Etcd] {
        let server = Server::start_fresh(program);
        let endpoint = server.endpoint();
        urdctl(&endpoint, &["put", "a", "1"]).expect(0);
        let file = server.directory().join("snapshot.db");
        let name = file.to_str().expect("UTF-8");
        // An existing file is replaced.
        std::fs::write(&file, "an old one").expect("write a file of ours");
        let printed = urdctl(&endpoint, &["snapshot", "save", name]);
        assert!(printed.expect(0).starts_with(&format!("Snapshot saved at {name}\n")));
        // Only terminals get the progress.
        assert_eq!(printed.stderr(), "");
        assert_eq!(status(&file)[1], "2");
        let metadata = std::fs::metadata(&file).expect("the file is there");
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
        assert!(!part(&file).exists());

        let nowhere = server.directory().join("none/snapshot.db");
        let nowhere = nowhere.to_str().expect("UTF-8");
        let printed = urdctl(&endpoint, &["snapshot", "save", nowhere]);
        assert_eq!(printed.code, Some(5));
        assert!(printed.stderr().contains("could not open"), "{}", printed.stderr());
        let two = format!("{endpoint},127.0.0.1:1");
        let printed = urdctl(&two, &["snapshot", "save", name]);
        assert_eq!(printed.code, Some(5));
        assert!(printed.stderr().contains("one selected node"), "{}", printed.stderr());
    }
}

fn part(file: &Path) -> PathBuf {
    file.with_extension("db.part")
}

/// Checks that the old file is unchanged, and that there is no other.
#[track_caller]
fn assert_untouched(file: &Path) {
    assert_eq!(std::fs::read(file).expect("the file is there"), b"an old one");
    assert!(std::fs::symlink_metadata(part(file)).is_err(), "a part of a snapshot was left");
}

#[test]
fn a_failed_snapshot_leaves_no_file() {
    let server = Server::start_fresh(Program::Subject);
    let file = server.directory().join("snapshot.db");
    let name = file.to_str().expect("UTF-8");
    std::fs::write(&file, "an old one").expect("write a file of ours");
    let printed = urdctl("127.0.0.1:1", &["snapshot", "save", name, "--dial-timeout=100ms"]);
    assert_eq!(printed.code, Some(5), "{}", printed.stderr());
    assert_untouched(&file);
    // A full disk.
    std::os::unix::fs::symlink("/dev/full", part(&file)).expect("make a link");
    let printed = urdctl(&server.endpoint(), &["snapshot", "save", name]);
    assert_eq!(printed.code, Some(5), "{}", printed.stderr());
    assert!(printed.stderr().contains("No space left on device"), "{}", printed.stderr());
    assert_untouched(&file);
}

/// The command stops in the middle of a snapshot because its output pipe is not read.
#[test]
fn an_interrupted_snapshot_leaves_no_file() {
    let mut server = Server::start_fresh(Program::Subject);
    let endpoint = server.endpoint();
    let value = "x".repeat(1_000_000);
    for number in 0..30 {
        let mut put = Ctl::Urdctl.command(&[("ETCDCTL_ENDPOINTS", &endpoint)]);
        Ctl::Urdctl.run(put.args(["put", &number.to_string()]), value.as_bytes()).expect(0);
    }
    let file = server.directory().join("snapshot.db");
    let name = file.to_str().expect("UTF-8");
    std::fs::write(&file, "an old one").expect("write a file of ours");
    for is_interrupted in [true, false] {
        let mode = Mode::RUSR | Mode::WUSR;
        mknodat(CWD, part(&file), FileType::Fifo, mode, 0).expect("make a pipe");
        let mut saving = Running::urdctl(&endpoint, &["snapshot", "save", name]);
        let mut pipe = File::open(part(&file)).expect("open the pipe");
        pipe.read_exact(&mut [0; 4096]).expect("the first page");
        if is_interrupted {
            assert_eq!(saving.interrupt(), Some(5));
        } else {
            server.kill();
            saving.complaint("Error");
            assert_eq!(saving.wait(), Some(5));
        }
        assert_untouched(&file);
    }
}

#[test]
fn a_check_deletes_its_keys() {
    let server = Server::start_fresh(Program::Subject);
    let endpoint = server.endpoint();
    urdctl(&endpoint, &["put", "mine", "1"]).expect(0);
    let printed = urdctl(&endpoint, &["check", "perf", "--duration=1s", "--auto-compact"]);
    // The result depends on this machine's speed and is not checked.
    let verdict = printed.stdout().lines().last().map(str::to_owned);
    let expected = if printed.code == Some(0) { "PASS" } else { "FAIL" };
    assert_eq!(verdict.as_deref(), Some(expected), "{}{}", printed.stdout(), printed.stderr());
    for word in ["Compacted with revision", "hroughput", "equest took", "tddev"] {
        assert!(printed.stdout().contains(word), "{}", printed.stdout());
    }
    assert_eq!(urdctl(&endpoint, &["get", "", "--prefix"]).expect(0), "mine\n1\n");
    let puts: i64 = {
        let json = urdctl(&endpoint, &["get", "mine", "-w", "json"]).expect(0);
        let answer: serde_json::Value = serde_json::from_str(&json).expect("JSON");
        answer["header"]["revision"].as_i64().expect("a revision")
    };
    assert!(puts > 2, "it put next to nothing: revision {puts}");
    // Keys of other users are not changed.
    let printed = urdctl(&endpoint, &["check", "perf", "--duration=1s", "--prefix=min"]);
    assert_eq!(printed.code, Some(3));
    assert!(printed.stderr().contains("prefix \"min\" has keys"), "{}", printed.stderr());
    assert_eq!(urdctl(&endpoint, &["get", "mine"]).expect(0), "mine\n1\n");
}
