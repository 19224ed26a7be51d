//! Members that find each other by SRV records.

use urd_client::tls::authority::{Authority, CertificateRequest};

use super::{Member, address, members, refused, wait_until_healthy};
use crate::harness::names::{NameRecord, Names, with_names};
use crate::harness::{SETTLE_TIMEOUT, only_urd, scratch_directory, wait_until};

const DOMAIN: &str = "example.com";

fn host(nth: usize) -> String {
    format!("infra{nth}.{DOMAIN}")
}

/// Adds records for three members to `service`.
fn add_records(names: &Names, service: &str) {
    for nth in 1..=3 {
        names.add(&host(nth), NameRecord::Address([127, 0, 0, 10 + nth as u8]));
        names.add(
            &format!("{service}._tcp.{DOMAIN}"),
            NameRecord::Service { host: host(nth), port: 2380 },
        );
    }
}

#[test]
#[ignore = "needs root and ip"]
fn members_find_each_other() {
    let test = concat!(module_path!(), "::members_find_each_other");
    with_names(test, |names| {
        add_records(&names, "_etcd-server-blue");
        let directory = scratch_directory();
        let flags = ["--discovery-srv=example.com", "--discovery-srv-name=blue"];
        // This member advertises its address, and the records have its name.
        let first = format!("http://{}:2380", address(1));
        let mut all = [
            Member::new(&directory, 1, &first, &flags),
            Member::new(&directory, 2, "http://infra2.example.com:2380", &flags),
            Member::new(&directory, 3, "http://infra3.example.com:2380", &flags),
        ];
        all.iter_mut().for_each(Member::start);
        wait_until_healthy(3);
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let expected: Vec<String> =
            (1..=3).map(|nth| format!("infra{nth}=http://{}:2380", host(nth))).collect();
        assert_eq!(runtime.block_on(members()), expected);

        // Later starts need no DNS.
        names.remove("_etcd-server-blue._tcp.example.com");
        all.iter_mut().for_each(Member::kill);
        all.iter_mut().for_each(Member::start);
        wait_until_healthy(3);
        assert_eq!(runtime.block_on(members()), expected);
    });
}

/// Without --peer-trusted-ca-file, certificates must name the domain.
#[test]
#[ignore = "needs root and ip"]
fn certificates_name_the_domain() {
    if only_urd("etcd wants the hosts' names besides at later starts") {
        return;
    }
    let test = concat!(module_path!(), "::certificates_name_the_domain");
    with_names(test, |names| {
        add_records(&names, "_etcd-server-ssl");
        let authority = Authority::new("a CA that the system trusts").expect("make a CA");
        names.set_system_authorities(&authority.certificate());
        let directory = scratch_directory();
        let issue = |file: &str, name: &str| {
            let issued =
                authority.issue(&CertificateRequest::new("", &[name])).expect("make a certificate");
            let path = directory.path().join(file);
            std::fs::write(path.with_extension("crt"), issued.certificate).expect("write a file");
            std::fs::write(path.with_extension("key"), issued.key).expect("write a file");
        };
        issue("peer", DOMAIN);
        issue("host", &host(3));
        let start = |nth: usize, certificate: &str| {
            let flags = [
                "--discovery-srv=example.com".to_owned(),
                "--bootstrap-with=majority".to_owned(),
                format!("--peer-cert-file={certificate}.crt"),
                format!("--peer-key-file={certificate}.key"),
            ];
            let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
            let url = format!("https://{}:2380", host(nth));
            let mut member = Member::new(&directory, nth, &url, &flags);
            member.start();
            member
        };
        let mut all = [start(1, "peer"), start(2, "peer")];
        wait_until_healthy(2);
        let third = start(3, "host");
        wait_until("the certificate to be refused", SETTLE_TIMEOUT, || {
            let log = all[0].log();
            log.contains(&host(3)) && log.contains("not valid for")
        });
        drop(third);

        // The same certificates work at a later start.
        all.iter_mut().for_each(Member::kill);
        all.iter_mut().for_each(Member::start);
        wait_until_healthy(2);
    });
}

#[test]
#[ignore = "needs root and ip"]
fn wrong_records_are_explained() {
    if only_urd("texts of errors") {
        return;
    }
    let test = concat!(module_path!(), "::wrong_records_are_explained");
    with_names(test, |names| {
        let log = refused(&["--discovery-srv=example.com"]);
        for text in [
            "--discovery-srv=example.com finds no members",
            "_etcd-server-ssl._tcp.example.com: there are no such SRV records",
            "_etcd-server._tcp.example.com: there are no such SRV records",
        ] {
            assert!(log.contains(text), "{text}:\n{log}");
        }
        names.add(&host(1), NameRecord::Address([127, 0, 0, 11]));
        names.add(&host(2), NameRecord::Address([127, 0, 0, 12]));
        let record = NameRecord::Service { host: host(2), port: 2380 };
        names.add("_etcd-server._tcp.example.com", record);
        let log = refused(&["--discovery-srv=example.com"]);
        assert!(log.contains("cannot find local etcd member"), "{log}");
        assert!(log.contains("http://infra2.example.com:2380"), "{log}");

        // Both refusals ask for a record with this member's peer URL.
        let record = NameRecord::Service { host: host(1), port: 2380 };
        names.add("_etcd-server._tcp.example.com", record);
        let directory = scratch_directory();
        let mut all = [1, 2].map(|nth| {
            let url = format!("http://{}:2380", host(nth));
            Member::new(&directory, nth, &url, &["--discovery-srv=example.com"])
        });
        all.iter_mut().for_each(Member::start);
        wait_until_healthy(2);
    });
}
