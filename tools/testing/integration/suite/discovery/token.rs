//! Members that register at a discovery cluster.

use std::time::Duration;

use urd_client::tls::authority::{Authority, CertificateRequest};

use super::{Member, address, members, refused, wait_until_healthy};
use crate::harness::names::with_names;
use crate::harness::{
    Client, Launch, Program, SETTLE_TIMEOUT, only_urd, put_request, scratch_directory, wait_until,
};

/// The member that is the discovery cluster.
const DISCOVERY: usize = 9;

#[test]
#[ignore = "needs root and ip"]
fn members_find_each_other_with_tls() {
    let test = concat!(module_path!(), "::members_find_each_other_with_tls");
    with_names(test, |_| {
        let directory = scratch_directory();
        let authority = Authority::new("members").expect("make a CA");
        let mut hosts: Vec<String> = [1, 2, 3, DISCOVERY].into_iter().map(address).collect();
        // The source address of connections on the loopback device.
        hosts.push("127.0.0.1".to_owned());
        let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
        let issued =
            authority.issue(&CertificateRequest::new("", &hosts)).expect("make a certificate");
        let contents = [&authority.certificate(), &issued.certificate, &issued.key];
        for (file, text) in ["ca.crt", "own.crt", "own.key"].into_iter().zip(contents) {
            std::fs::write(directory.path().join(file), text).expect("write a file of ours");
        }

        let own = address(DISCOVERY);
        let both = format!("--listen-client-urls=http://{own}:2379,https://{own}:2379");
        let flags =
            [&both, "--cert-file=own.crt", "--key-file=own.key", "--trusted-ca-file=ca.crt"];
        let mut discovery =
            Member::new(&directory, DISCOVERY, &format!("http://{own}:2380"), &flags);
        discovery.start();
        let endpoint = format!("{own}:2379");
        super::wait_for_health(&endpoint);
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let size = put_request("/_etcd/registry/blue/_config/size", b"3");
            Client::connect(&endpoint).await.put(size).await.expect("put the size");
        });

        let endpoints = format!("--discovery-endpoints=https://{endpoint}");
        let flags = [
            "--discovery-token=blue",
            &endpoints,
            "--discovery-cacert=ca.crt",
            "--discovery-cert=own.crt",
            "--discovery-key=own.key",
            "--peer-trusted-ca-file=ca.crt",
            "--peer-cert-file=own.crt",
            "--peer-key-file=own.key",
        ];
        let url = |nth| format!("https://{}:2380", address(nth));
        let member = |nth| Member::new(&directory, nth, &url(nth), &flags);
        let mut all = [member(1), member(2), member(3)];
        all.iter_mut().for_each(Member::start);
        wait_until_healthy(3);
        let expected: Vec<String> = (1..=3).map(|nth| format!("infra{nth}={}", url(nth))).collect();
        assert_eq!(runtime.block_on(members()), expected);

        let mut late = member(4);
        late.start();
        let log = late.log_of_failed_start();
        assert!(log.contains("discovery: cluster is full"), "{log}");

        // Later starts need no discovery cluster.
        discovery.kill();
        all.iter_mut().for_each(Member::kill);
        all.iter_mut().for_each(Member::start);
        wait_until_healthy(3);
    });
}

#[test]
#[ignore = "needs root and ip"]
fn errors_of_a_discovery_token_are_explained() {
    if only_urd("texts of errors") {
        return;
    }
    let test = concat!(module_path!(), "::errors_of_a_discovery_token_are_explained");
    with_names(test, |_| {
        let discovery = Launch::new(Program::Subject).start();
        let endpoints = format!("--discovery-endpoints={}", discovery.endpoint());
        let log = refused(&["--discovery-token=unknown", &endpoints]);
        for text in ["size key not found", "etcdctl put /_etcd/registry/unknown/_config/size 3"] {
            assert!(log.contains(text), "{text}:\n{log}");
        }
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let size = put_request("/_etcd/registry/wrong/_config/size", b"three");
            Client::connect(&discovery.endpoint()).await.put(size).await.expect("put a size");
        });
        let log = refused(&["--discovery-token=wrong", &endpoints]);
        assert!(log.contains("has to be the number of members, and is \\\"three\\\""), "{log}");

        // The discovery cluster may still start, so the member keeps trying.
        let directory = scratch_directory();
        let flags = [
            "--discovery-token=t",
            "--discovery-endpoints=127.0.0.1:1",
            "--discovery-request-timeout=1s",
        ];
        let mut member = Member::new(&directory, 1, "http://127.0.0.11:2380", &flags);
        member.start();
        wait_until("the reason", SETTLE_TIMEOUT, || {
            let log = member.log();
            let reason = "http://127.0.0.1:1: Connection refused";
            log.contains("is --discovery-endpoints right?") && log.contains(reason)
        });
        std::thread::sleep(Duration::from_millis(100));
        let child = member.child.as_mut().expect("it was started");
        assert!(child.ended().expect("wait for a child").is_none(), "it goes on");
    });
}
