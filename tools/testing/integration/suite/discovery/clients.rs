//! Clients that find servers by DNS, and names whose addresses change.

use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

use urd_client::tls::authority::{Authority, CertificateRequest};
use urd_tools::process::Child;

use super::{Member, address, wait_for_health, wait_until_healthy};
use crate::harness::names::{NameRecord, with_names};
use crate::harness::{built, scratch_directory};

fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(built("urdctl"));
    command.args(arguments);
    command
}

fn urdctl(arguments: &[&str]) -> Output {
    command(arguments).output().expect("run urdctl")
}

#[track_caller]
fn succeeds(arguments: &[&str]) -> String {
    let output = urdctl(arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[track_caller]
fn fails(arguments: &[&str], reason: &str) {
    let output = urdctl(arguments);
    assert_eq!(output.status.code(), Some(1), "{arguments:?}: {output:?}");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains(reason), "{arguments:?}: {text}");
}

#[test]
#[ignore = "needs root and ip"]
fn urdctl_finds_endpoints_in_dns() {
    let test = concat!(module_path!(), "::urdctl_finds_endpoints_in_dns");
    with_names(test, |names| {
        let directory = scratch_directory();
        let file = |name: &str| directory.path().join(name).display().to_string();
        let authority = Authority::new("servers").expect("make a CA");
        let write_certificate = |hosts: &[&str]| {
            let issued =
                authority.issue(&CertificateRequest::new("", hosts)).expect("make a certificate");
            std::fs::write(file("own.crt"), issued.certificate).expect("write a file of ours");
            std::fs::write(file("own.key"), issued.key).expect("write a file of ours");
        };
        std::fs::write(file("ca.crt"), authority.certificate()).expect("write a file of ours");
        write_certificate(&["a.example.com"]);
        let own = address(1);
        let both = format!("--listen-client-urls=http://{own}:2379,https://{own}:2379");
        let flags = [&both, "--cert-file=own.crt", "--key-file=own.key"];
        let mut server = Member::new(&directory, 1, &format!("http://{own}:2380"), &flags);
        server.start();
        wait_until_healthy(1);

        let text = "_etcd-client._tcp.example.com: there are no such SRV records";
        fails(&["--discovery-srv=example.com", "get", "a"], text);
        names.add("a.example.com", NameRecord::Address([127, 0, 0, 11]));
        let service = || NameRecord::Service { host: "a.example.com".to_owned(), port: 2379 };
        names.add("_etcd-client-blue._tcp.example.com", service());
        let plain = ["--discovery-srv=example.com", "--discovery-srv-name=blue"];
        succeeds(&[&plain[..], &["put", "a", "1"]].concat());

        // Without `--insecure-discovery`, the certificate must name the domain instead of the host.
        let secure = [&plain[..], &["--insecure-discovery=false", "get", "a"]].concat();
        fails(&secure, "ignoring discovered insecure endpoint");
        names.add("_etcd-client-ssl-blue._tcp.example.com", service());
        let ca = format!("--cacert={}", file("ca.crt"));
        let secure = [&secure[..], &[&ca]].concat();
        fails(&secure, "certificate");
        server.kill();
        write_certificate(&["example.com"]);
        server.start();
        wait_until_healthy(1);
        assert_eq!(succeeds(&secure), "a\n1\n");
    });
}

#[test]
#[ignore = "needs root and ip"]
fn members_and_clients_follow_a_name_to_its_new_address() {
    let test = concat!(module_path!(), "::members_and_clients_follow_a_name_to_its_new_address");
    with_names(test, |names| {
        let hosts = |third: &str| {
            let first = address(1);
            let second = address(2);
            names.set_hosts(&format!("{first} infra1\n{second} infra2\n{third} infra3\n"));
        };
        hosts(&address(3));
        let directory = scratch_directory();
        let all = "--initial-cluster=infra1=http://infra1:2380,infra2=http://infra2:2380,\
                   infra3=http://infra3:2380";
        let member = |nth| Member::new(&directory, nth, &format!("http://infra{nth}:2380"), &[all]);
        let [mut first, mut second, mut third] = [member(1), member(2), member(3)];
        [&mut first, &mut second, &mut third].into_iter().for_each(Member::start);
        wait_until_healthy(3);
        // From revision 1 on, as the put may come before the watch.
        let watch = ["--endpoints=infra3:2379", "watch", "--rev=1", "a"];
        let mut watch = command(&watch);
        let mut watch = Child::spawn(watch.stdout(Stdio::piped())).expect("start urdctl watch");
        let lines = BufReader::new(watch.stdout.take().expect("it is piped")).lines();
        let mut lines = lines.map(|line| line.expect("urdctl writes text"));
        succeeds(&["--endpoints=infra1:2379", "put", "a", "1"]);
        assert_eq!(
            [lines.next(), lines.next(), lines.next()].map(Option::unwrap),
            ["PUT", "a", "1"]
        );

        third.kill();
        for flag in &mut third.flags {
            if flag.starts_with("--listen-") {
                *flag = flag.replace(&address(3), "127.0.0.33");
            }
        }
        hosts("127.0.0.33");
        third.start();
        wait_for_health("127.0.0.33:2379");
        // Without the first member, the others need each other. If it led, a put fails until there
        // is another leader.
        first.kill();
        wait_for_health(&format!("{}:2379", address(2)));
        succeeds(&["--endpoints=infra2:2379", "--command-timeout=20s", "put", "a", "2"]);
        assert_eq!(
            [lines.next(), lines.next(), lines.next()].map(Option::unwrap),
            ["PUT", "a", "2"]
        );
    });
}
