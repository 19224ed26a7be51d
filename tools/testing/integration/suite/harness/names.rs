//! Tests with their own host names and DNS records.
//!
//! The test program runs again with only the calling test, in new network and mount namespaces.
//! They have an empty loopback device, and other files in the place of `/etc/resolv.conf`,
//! `/etc/hosts` and the system's certificates. A small name server listens at 127.0.0.1.
//!
//! Without root the test is skipped.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex};

use domain::base::iana::Rcode;
use domain::base::{Message, MessageBuilder, Name, Rtype};
use domain::rdata::{A, Srv};

use super::{run_again, scratch_directory};

/// Passes the directory of the files to the inner run.
const VARIABLE: &str = "URD_TEST_NAMES";
const FILES: [(&str, &str); 3] = [
    ("resolv.conf", "/etc/resolv.conf"),
    ("hosts", "/etc/hosts"),
    ("ca.crt", "/etc/ssl/certs/ca-certificates.crt"),
];
/// Mounts the files of `$0` at their places, then runs the rest of its arguments.
const SCRIPT: &str = "ip link set lo up && mount --make-rprivate / || exit 2
while [ \"$1\" != -- ]; do mount --bind \"$0/$1\" \"$2\" || exit 2; shift 2; done; shift; exec \"$@\"";

#[derive(Clone, Debug)]
pub(crate) enum NameRecord {
    Address([u8; 4]),
    Service { host: String, port: u16 },
}

/// The names of one test.
#[derive(Clone, Debug)]
pub(crate) struct Names {
    directory: PathBuf,
    records: Arc<Mutex<BTreeMap<String, Vec<NameRecord>>>>,
}

impl Names {
    /// Adds a record.
    pub(crate) fn add(&self, name: &str, record: NameRecord) {
        let mut records = self.records.lock().expect("no thread panics");
        records.entry(name.to_owned()).or_default().push(record);
    }

    /// Removes all records of a name.
    pub(crate) fn remove(&self, name: &str) {
        self.records.lock().expect("no thread panics").remove(name);
    }

    /// Replaces `/etc/hosts`.
    pub(crate) fn set_hosts(&self, text: &str) {
        std::fs::write(self.directory.join("hosts"), text).expect("write a file of ours");
    }

    /// Replaces the certificates of the CAs that the system trusts.
    pub(crate) fn set_system_authorities(&self, certificates: &str) {
        std::fs::write(self.directory.join("ca.crt"), certificates).expect("write a file of ours");
    }

    fn serve(&self) {
        let socket = UdpSocket::bind("127.0.0.1:53").expect("port 53 is free in a new namespace");
        let records = Arc::clone(&self.records);
        std::thread::spawn(move || {
            let mut bytes = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut bytes) {
                let records = records.lock().expect("no thread panics").clone();
                if let Some(answer) = answer(&bytes[..length], &records) {
                    socket.send_to(&answer, client).ok();
                }
            }
        });
    }
}

fn answer(question: &[u8], records: &BTreeMap<String, Vec<NameRecord>>) -> Option<Vec<u8>> {
    let message = Message::from_octets(question).ok()?;
    let question = message.sole_question().ok()?;
    let name = question.qname().to_string();
    let (code, found) = match records.get(&name) {
        Some(found) => (Rcode::NOERROR, &found[..]),
        None => (Rcode::NXDOMAIN, &[][..]),
    };
    let mut answer = MessageBuilder::new_vec().start_answer(&message, code).ok()?;
    for record in found {
        match record {
            NameRecord::Address(address) if question.qtype() == Rtype::A => {
                answer.push((question.qname(), 1, A::new(Ipv4Addr::from(*address)))).ok()?;
            }
            NameRecord::Service { host, port } if question.qtype() == Rtype::SRV => {
                let host: Name<Vec<u8>> = host.parse().ok()?;
                answer.push((question.qname(), 1, Srv::new(0, 0, *port, host))).ok()?;
            }
            _ => {}
        }
    }
    Some(answer.finish())
}

/// Runs `body` with its own names. `test` is the path of the calling test (`module_path!()` and its
/// name).
pub(crate) fn with_names(test: &str, body: impl FnOnce(Names)) {
    if let Some(directory) = std::env::var_os(VARIABLE) {
        let names = Names { directory: directory.into(), records: Arc::default() };
        names.serve();
        return body(names);
    }
    if !super::has_namespaces() {
        return;
    }
    let directory = scratch_directory();
    for (file, _) in FILES {
        let text =
            if file == "resolv.conf" { "nameserver 127.0.0.1\noptions timeout:2\n" } else { "" };
        std::fs::write(directory.path().join(file), text).expect("write a file of ours");
    }
    let mut command = Command::new("unshare");
    command
        .args(["--net", "--mount", "sh", "-c", SCRIPT])
        .arg(directory.path())
        .args(FILES.iter().flat_map(|(file, place)| [file, place]))
        .arg("--")
        .env(VARIABLE, directory.path());
    run_again(&mut command, test);
}
