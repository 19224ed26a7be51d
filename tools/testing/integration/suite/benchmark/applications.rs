//! The workloads that imitate applications: their counts, and that their checks can fail.

use super::{Report, Running, count, report, revision, with_server};
use crate::harness::grpc::{prefix_request, put_request};
use crate::harness::{Program, test_both_servers};

use std::time::Duration;
use urd_proto::etcdserverpb as pb;

const CLIENTS: &str = "--conns=2 --clients=4 --threads=2";

fn resumed_watchers_get_their_two_events(program: Program) {
    with_server(program, async |server, _| {
        // The second round must not see the events of the first.
        for flags in ["--history=500", "--history=0 --start-revision=1"] {
            let line = format!("{CLIENTS} --rounds=2 watch-resume --watchers=30 --total=5 {flags}");
            let report = report(server, &line);
            assert_eq!(report.kinds(), [("resume", 10)].into());
            assert_eq!(report.counter("events-received"), 10 * 30 * 2);
        }
    });
}

fn one_stream_gets_the_events_of_all_its_keys(program: Program) {
    with_server(program, async |server, client| {
        for flag in ["", "--ranges"] {
            let before = revision(client).await;
            let line =
                format!("--clients=4 watch-many --watchers=1050 --txn-ops=80 --total=30 {flag}");
            assert_eq!(report(server, &line).counter("events-received"), 30 * 80);
            assert_eq!(revision(client).await, before + 30);
        }
    });
}

fn the_queue_and_the_lock_end_empty(program: Program) {
    with_server(program, async |server, client| {
        // The past keys take three transactions to create, and three to delete.
        let queue = report(server, &format!("{CLIENTS} queue --past-items=250 --total=40"));
        assert_eq!((queue.kinds(), revision(client).await), ([("item", 40)].into(), 1 + 6 + 80));
        let lock = report(server, &format!("{CLIENTS} lock --past-holders=250 --total=40"));
        assert_eq!(lock.kinds(), [("lease-grant", 4), ("lock", 40)].into());
        assert_eq!(count(client, prefix_request("benchmark-")).await, 0);
    });
}

fn watchers_see_instances_come_and_go(program: Program) {
    with_server(program, async |server, client| {
        let report =
            report(server, &format!("{CLIENTS} discovery --watchers=3 --ttl=10 --total=50"));
        let expected =
            [("discovered", 150), ("expired", 150), ("lease-grant", 50), ("register", 50)];
        assert_eq!(report.kinds(), expected.into());
        assert_eq!(count(client, prefix_request("benchmark-")).await, 0);
    });
}

fn documents_are_reused_and_checked(program: Program) {
    with_server(program, async |server, client| {
        let line =
            format!("{CLIENTS} documents --documents=12 --page=5 --list-weight=20 --total=60");
        assert_eq!(
            Vec::from_iter(report(server, &line).kinds().into_keys()),
            ["get", "list", "put"]
        );
        let before = revision(client).await;
        let reads = format!("--output=json {line} --put-weight=0");
        Report::of(&super::run(server, &reads));
        assert_eq!(revision(client).await, before, "the documents were already there");

        client.put(put_request("benchmark-documents/000000000005", b"{}")).await.expect("put");
        let run = super::run(server, &format!("{reads} --fail-if=errors>100%"));
        assert_eq!(run.code, Some(1), "no threshold excuses a wrong result");
        assert!(run.stdout.contains("damaged or stale"), "{}", run.stdout);
    });
}

/// Another client deletes the workload's keys, as a server that loses them would.
fn lost_keys_are_noticed(program: Program) {
    with_server(program, async |server, client| {
        for (line, complaint) in [
            ("queue --past-items=0", "lost an item"),
            ("discovery --ttl=600", "before its lease had ended"),
        ] {
            let line = format!("--clients=4 --duration=300s {line}");
            let mut running = Running::start(&server.endpoint(), server.directory(), &line);
            while running.child.ended().expect("poll a child").is_none() {
                let pb::RangeRequest { key, range_end, .. } = prefix_request("benchmark-");
                let request = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
                let deleted = client
                    .call::<_, pb::DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", request);
                deleted.await.expect("delete");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            let run = running.finish();
            assert!(
                run.code == Some(1) && run.stdout.contains(complaint),
                "{}{}",
                run.stdout,
                run.stderr
            );
        }
    });
}

test_both_servers!(
    resumed_watchers_get_their_two_events,
    one_stream_gets_the_events_of_all_its_keys,
    the_queue_and_the_lock_end_empty,
    watchers_see_instances_come_and_go,
    documents_are_reused_and_checked,
    lost_keys_are_noticed
);
