//! How members and clients find each other: by DNS records, with a discovery token, and by names
//! whose addresses change.

mod clients;
mod dns;
mod token;

use std::path::PathBuf;
use std::time::Duration;

use urd_proto::etcdserverpb as pb;
use urd_tools::process::Child;
use urd_tools::server;

use crate::harness::{Client, Program, SETTLE_TIMEOUT, http, scratch_directory, wait_for};

/// A member with its own address, so that all can use etcd's ports.
struct Member {
    name: String,
    child: Option<Child>,
    flags: Vec<String>,
    directory: PathBuf,
}

impl Member {
    /// Member `nth` (from 1), whose peer URL is `peer_url`.
    fn new(directory: &tempfile::TempDir, nth: usize, peer_url: &str, flags: &[&str]) -> Member {
        let address = address(nth);
        let (scheme, _) = peer_url.split_once("://").expect("a URL");
        let name = format!("infra{nth}");
        let mut all = vec![
            format!("--name={name}"),
            format!("--data-dir={name}"),
            format!("--listen-client-urls=http://{address}:2379"),
            format!("--advertise-client-urls=http://{address}:2379"),
            format!("--listen-peer-urls={scheme}://{address}:2380"),
            format!("--initial-advertise-peer-urls={peer_url}"),
        ];
        all.extend(flags.iter().map(|flag| (*flag).to_owned()));
        Member { name, child: None, flags: all, directory: directory.path().to_owned() }
    }

    fn start(&mut self) {
        let mut command = server::command(&Program::Subject.path(), &[]);
        server::log_to(&mut command, &self.log_path()).expect("open a file of ours");
        command.args(&self.flags).current_dir(&self.directory);
        self.child = Some(Child::spawn(&mut command).expect("start the member"));
    }

    fn kill(&mut self) {
        self.child = None;
    }

    /// Waits for the end of a failed start. Returns the log.
    fn log_of_failed_start(&mut self) -> String {
        let child = self.child.as_mut().expect("it was started");
        let status = child.wait(Duration::from_secs(20)).expect("wait for a child");
        assert_eq!(status.and_then(|status| status.code()), Some(1), "{}", self.log());
        self.child = None;
        self.log()
    }

    fn log_path(&self) -> PathBuf {
        self.directory.join(format!("{}.log", self.name))
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- the log of {}\n{}----", self.name, self.log());
        }
    }
}

/// The address of member `nth`, from 1.
fn address(nth: usize) -> String {
    format!("127.0.0.{}", 10 + nth)
}

fn wait_until_healthy(members: usize) {
    (1..=members).for_each(|nth| wait_for_health(&format!("{}:2379", address(nth))));
}

fn wait_for_health(endpoint: &str) {
    wait_for(&format!("{endpoint} to be healthy"), SETTLE_TIMEOUT, || {
        http::get(endpoint, "/health").ok().filter(|answer| answer.status == 200)
    });
}

/// The members that member 1 knows, as `name=url`, sorted.
async fn members() -> Vec<String> {
    let mut client = Client::connect(&format!("{}:2379", address(1))).await;
    let request = pb::MemberListRequest { linearizable: true };
    let path = "/etcdserverpb.Cluster/MemberList";
    let list: pb::MemberListResponse = client.call(path, request).await.expect("list the members");
    let members = list.members.iter();
    let mut members: Vec<String> =
        members.map(|member| format!("{}={}", member.name, member.peer_urls.join(","))).collect();
    members.sort_unstable();
    members
}

/// Runs a start that must fail. Returns its log.
fn refused(flags: &[&str]) -> String {
    let directory = scratch_directory();
    let mut member = Member::new(&directory, 1, "http://infra1.example.com:2380", flags);
    member.start();
    member.log_of_failed_start()
}
