//! `progress`, and the same figures in the metrics, the console and the log.

use std::fs::File;
use std::io::Read;

use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::{Ctl, Running, TIMEOUT, urdctl};
use crate::harness::{Cluster, Program, Server, http, only_urd, scratch_directory, wait_until};

/// The backup cannot finish, because it goes to a pipe that is not read.
#[test]
fn a_backup_is_visible_from_another_member_until_it_ends() {
    if only_urd("etcd reports no progress") {
        return;
    }
    let cluster = Cluster::start(Program::Subject, 2, &["--enable-console"]);
    let name = cluster.names().remove(0);
    let source = cluster.endpoint(&name);
    let other = cluster.endpoint(&cluster.other_than(&name));
    let value = "x".repeat(1_000_000);
    for number in 0..60 {
        wait_until("a put", TIMEOUT, || {
            let mut put = Ctl::Urdctl.command(&[("ETCDCTL_ENDPOINTS", &source)]);
            put.args(["put", &number.to_string()]);
            Ctl::Urdctl.run(&mut put, value.as_bytes()).code == Some(0)
        });
    }
    let directory = scratch_directory();
    let part = directory.path().join("backup.part");
    mknodat(CWD, &part, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).expect("make a pipe");
    let file = part.with_extension("");
    let mut saving = Running::urdctl(&source, &["snapshot", "save", file.to_str().expect("UTF-8")]);
    let mut pipe = File::open(&part).expect("open the pipe");
    pipe.read_exact(&mut [0; 4096]).expect("the first page");

    let progress = || urdctl(&other, &["progress", "--command-timeout=50s"]).expect(0);
    let row = format!("{name}, backup, -, running, ");
    wait_until("the backup's row", TIMEOUT, || progress().contains(&row));
    let page = |endpoint: &str, path| http::get(endpoint, path).expect("a response").body;
    let series = r#"urd_operation_remaining_bytes{operation="backup",peer="",phase="running"}"#;
    assert!(page(&source, "/metrics").contains(series));
    assert!(!page(&other, "/metrics").contains(series));
    wait_until("the console", TIMEOUT, || {
        page(&other, "/console/status").contains(r#""kind":"backup""#)
    });
    wait_until("a log line", TIMEOUT, || {
        cluster.log(&name).contains("progress of a client's backup: ")
    });

    saving.interrupt();
    wait_until("the backup's end", TIMEOUT, || {
        !page(&source, "/metrics").contains(series) && !progress().contains(&row)
    });
}

#[test]
fn a_guest_is_refused() {
    if only_urd("etcd reports no progress") {
        return;
    }
    let server = Server::start_fresh(Program::Subject);
    let timeouts = ["--command-timeout=50s", "--dial-timeout=50s"];
    let run = |words: &[&str]| urdctl(&server.endpoint(), &[words, &timeouts].concat());
    run(&["user", "add", "reader:secret"]).expect(0);
    run(&["--user=root:secret", "auth", "enable", "--create-root"]).expect(0);
    let refusal = run(&["progress"]).stderr();
    assert!(refusal.contains("user name is empty"), "{refusal}");
    assert_eq!(run(&["--user=reader:secret", "progress", "-w", "json"]).expect(0), "[]\n");
}
