//! Debian's etcdctl. Go's gRPC measures the bandwidth with a ping for each round trip in which data
//! arrives.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;
use urd_tools::process::Child;

use crate::harness::grpc::put_request;
use crate::harness::{Client, Program, Server, etcdctl_path};

const MIB: usize = 1 << 20;

fn etcdctl(server: &Server, arguments: &[&str]) -> Command {
    let mut command = Command::new(etcdctl_path());
    command.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", server.endpoint()).args(arguments);
    command.stdin(Stdio::null());
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcdctl"]
async fn reads_a_range_of_30_mib() {
    let server = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&server.endpoint()).await;
    let mut expected = Vec::new();
    for number in 0..30_u8 {
        let key = format!("large/{number:02}");
        let value = vec![b'a' + number % 26; MIB];
        client.put(put_request(&key, &value)).await.expect("put 1 MiB");
        expected.extend_from_slice(&value);
        expected.push(b'\n');
    }
    let get = ["get", "--prefix", "large/", "--print-value-only", "--command-timeout=60s"];
    let output = etcdctl(&server, &get).output().expect("run etcdctl");
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && printed.is_empty(), "{}: {printed}", output.status);
    assert!(
        output.stdout == expected,
        "{} bytes came, and not the right ones",
        output.stdout.len()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcdctl"]
async fn catches_up_with_100_000_events() {
    const TRANSACTIONS: usize = 1000;
    const PUTS: usize = 100;
    let server = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&server.endpoint()).await;
    let key = |number: usize| format!("late/{number:06}");
    for transaction in 0..TRANSACTIONS {
        let puts = (0..PUTS).map(|nth| {
            let put = put_request(&key(transaction * PUTS + nth), &[b'v'; 200]);
            pb::RequestOp { request: Some(Request::RequestPut(put)) }
        });
        let txn = pb::TxnRequest { success: puts.collect(), ..Default::default() };
        client.txn(txn).await.expect("100 puts");
    }

    let mut command = etcdctl(&server, &["watch", "--prefix", "late/", "--rev=2"]);
    command.stdout(Stdio::piped()).stderr(Stdio::inherit());
    let mut watching = Child::spawn(&mut command).expect("start etcdctl");
    let lines = BufReader::new(watching.stdout.take().expect("standard output is piped"));
    let mut lines = lines.lines().map(|line| line.expect("read what etcdctl prints"));
    for number in 0..TRANSACTIONS * PUTS {
        let event = [lines.next(), lines.next(), lines.next()];
        let [Some(kind), Some(found), Some(value)] = &event else {
            panic!("the watch ended after {number} events: {event:?}")
        };
        assert_eq!((kind.as_str(), found, value.len()), ("PUT", &key(number), 200));
    }
}
