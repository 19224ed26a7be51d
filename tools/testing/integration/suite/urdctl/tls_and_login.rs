//! TLS and logins of the tools, with servers that require certificates and passwords.

use std::process::Command;

use urd_tools::certificates::Certificates;

use super::{Ctl, Printed, urdctl};
use crate::harness::{Launch, Program, Server, built, ports};

/// A server that requires client certificates. The harness requests its health at an address
/// without TLS.
struct Secure {
    /// Dropping it ends the server.
    _server: Server,
    certificates: Certificates,
    url: String,
}

impl Secure {
    fn start(program: Program) -> Secure {
        let directory = crate::harness::scratch_directory().keep();
        let certificates = Certificates::create(&directory, ["member"].into_iter());
        let certificates = certificates.expect("make certificates");
        let url = format!("https://127.0.0.1:{}", ports::free());
        let mut launch = Launch::new(program)
            .client_flag("listen-metrics-urls")
            .argument(format!("--listen-client-urls={url}"));
        // The member is alone, so its peer URL stays unencrypted.
        let flags = certificates.member_flags("member");
        for flag in flags.into_iter().filter(|flag| !flag.starts_with("--peer-")) {
            launch = launch.argument(flag);
        }
        Secure { _server: launch.start(), certificates, url }
    }

    /// The flags with these names and their files.
    fn flags(&self, names: &[&str]) -> Vec<String> {
        let files = self.certificates.client_files();
        let files = files.iter().filter(|(name, _)| names.contains(name));
        files.map(|(name, path)| format!("--{name}={}", path.display())).collect()
    }

    /// Runs a put. A tool whose connection is refused may try for all of `time`.
    fn run(&self, ctl: Ctl, endpoint: &str, flags: &[String], time: &str) -> Printed {
        let mut command = ctl.command(&[("ETCDCTL_API", "3")]);
        command.args(["--dial-timeout", time, "--command-timeout", time, "--endpoints", endpoint]);
        ctl.run(command.args(flags).args(["put", "a", "b"]), b"")
    }
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn endpoints_and_flags_determine_tls_as_in_etcdctl() {
    for program in [Program::Etcd, Program::Subject] {
        let secure = Secure::start(program);
        let bare = secure.url.trim_start_matches("https://").to_owned();
        let plain = format!("http://{bare}");
        let all = secure.flags(&["cacert", "cert", "key"]);
        let unverified =
            [secure.flags(&["cert", "key"]), vec!["--insecure-skip-tls-verify".into()]];
        for (endpoint, flags, works, hint) in [
            (&secure.url, all.clone(), true, ""),
            (&bare, all.clone(), true, ""),
            (&plain, all.clone(), false, ""),
            (&bare, Vec::new(), false, ""),
            (&secure.url, secure.flags(&["cert", "key"]), false, "certificate with --cacert"),
            (&secure.url, secure.flags(&["cacert"]), false, "certificate"),
            (&secure.url, secure.flags(&["cacert", "cert"]), false, "must both be present"),
            (&secure.url, unverified.concat(), true, ""),
        ] {
            let time = if works { "60s" } else { "1s" };
            let etcdctl = secure.run(Ctl::Etcdctl, endpoint, &flags, time);
            let urdctl = secure.run(Ctl::Urdctl, endpoint, &flags, time);
            let what = format!("{program:?}, {endpoint} {flags:?}: {}", urdctl.stderr());
            assert_eq!(etcdctl.code == Some(0), works, "etcdctl: {}", etcdctl.stderr());
            assert_eq!(urdctl.code == Some(0), works, "{what}");
            assert_eq!(urdctl.stdout, etcdctl.stdout, "{what}");
            assert!(urdctl.stderr().contains(hint), "{what}");
        }
    }
}

#[test]
#[ignore = "needs etcd"]
fn certificates_may_come_from_the_environment() {
    let secure = Secure::start(Program::Etcd);
    let files = secure.certificates.client_files();
    let files = files.map(|(name, path)| (name.to_uppercase(), path.display().to_string()));
    let variables = files.map(|(name, path)| (format!("ETCDCTL_{name}"), path));
    let mut variables: Vec<(&str, &str)> =
        variables.iter().map(|(name, path)| (&name[..], &path[..])).collect();
    variables.push(("ETCDCTL_ENDPOINTS", &secure.url));
    let printed = Ctl::Urdctl.run(Ctl::Urdctl.command(&variables).args(["put", "a", "b"]), b"");
    assert_eq!(printed.expect(0), "OK\n");
}

/// Runs the load generator. An error is its output.
fn benchmark(endpoint: &str, flags: &[String], line: &str) -> Result<(), String> {
    let mut command = Command::new(built("benchmark"));
    command.arg(format!("--endpoints={endpoint}")).args(flags).args(line.split(' '));
    let output = command.output().expect("run benchmark");
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into()),
    }
}

#[test]
#[ignore = "needs etcd"]
fn load_generator_uses_tls() {
    let secure = Secure::start(Program::Etcd);
    let flags = secure.flags(&["cacert", "cert", "key"]);
    for line in [
        "--conns=3 --clients=20 put --total=500 --val-size=40000",
        "range --key-space-size=1 --total=100",
        "--clients=2 watch --put-total=20 --streams=2 --watch-per-stream=2",
        "--clients=4 connect --total=40",
        "--clients=4 connect --total=40 --resume",
    ] {
        assert_eq!(benchmark(&secure.url, &flags, line), Ok(()), "{line}");
    }
    let error = benchmark(&secure.url, &[], "put --total=1").unwrap_err();
    assert!(error.contains("--cacert"), "{error}");
}

#[test]
#[ignore = "needs etcd"]
fn tokens_of_etcd_are_renewed_during_a_load() {
    change_users_during_a_load(Program::Etcd);
}

#[test]
fn tokens_of_the_subject_are_renewed_during_a_load() {
    change_users_during_a_load(Program::Subject);
}

fn change_users_during_a_load(program: Program) {
    let server = Launch::new(program).argument("--bcrypt-cost=4").start();
    let endpoint = server.endpoint();
    for line in ["user add root:pw", "user grant-role root root", "role add r"] {
        // etcd 3.4 has no role `root` until it is added.
        urdctl(&endpoint, &["role", "add", "root"]);
        urdctl(&endpoint, &line.split(' ').collect::<Vec<_>>()).expect(0);
    }
    urdctl(&endpoint, &["auth", "enable"]).expect(0);
    let error = benchmark(&endpoint, &[], "put --total=1").expect_err("no user");
    assert!(error.contains("user name is empty"), "{error}");
    let wrong = benchmark(&endpoint, &["--user=root:sesame".into()], "put --total=1")
        .expect_err("a wrong password");
    assert!(wrong.contains("authentication failed") && !wrong.contains("sesame"), "{wrong}");

    let user = ["--user=root:pw".to_owned()];
    for line in
        ["--conns=3 --clients=9 put --rate=300 --total=450", "txn-put --rate=300 --total=450"]
    {
        let ended = std::thread::scope(|scope| {
            let load = scope.spawn(|| benchmark(&endpoint, &user, line));
            // Each change invalidates all tokens.
            while !load.is_finished() {
                urdctl(&endpoint, &["--user=root:pw", "user", "add", "guest:x"]).expect(0);
                urdctl(&endpoint, &["--user=root:pw", "user", "delete", "guest"]).expect(0);
                std::thread::sleep(std::time::Duration::from_millis(200));
            }
            load.join().expect("the thread that runs the load")
        });
        assert_eq!(ended, Ok(()), "{line}");
    }
}

#[test]
#[ignore = "needs etcd"]
fn local_cluster_makes_its_own_certificates() {
    let root = crate::harness::scratch_directory();
    let dir = root.path().join("cluster");
    let localcluster = |arguments: &[&str]| {
        let mut command = Command::new(built("localcluster"));
        let output = command.arg("--dir").arg(&dir).args(arguments).output();
        let output = output.expect("run localcluster");
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{arguments:?}: {error}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    // Two ports per member.
    let port = ports::free().to_string();
    let members = ["start", "--tls", "--members=1", "--server=etcd", "--base-port", &port];
    let started = localcluster(&members);
    let variables = started.lines().filter_map(|line| line.trim().strip_prefix("export "));
    let variables: Vec<(&str, &str)> = variables.filter_map(|line| line.split_once('=')).collect();
    let printed = Ctl::Urdctl.run(Ctl::Urdctl.command(&variables).args(["put", "a", "b"]), b"");
    let status = localcluster(&["status"]);
    localcluster(&["stop"]);
    localcluster(&["clean"]);
    assert_eq!(printed.expect(0), "OK\n", "{started}");
    assert!(status.contains("running  https://127.0.0.1:"), "{status}");
    assert!(!dir.exists());
}
