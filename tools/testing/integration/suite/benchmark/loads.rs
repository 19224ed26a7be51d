//! `load`, and what holds for every workload: keys, hits, prefixes and signals.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use urd_proto::etcdserverpb as pb;

use super::{Running, count, count_all, report, revision, run, with_server};
use crate::harness::grpc::{prefix_request, put_request};
use crate::harness::{Program, Server, test_both_servers};

fn every_operation_of_a_mix_has_its_effect_and_its_events(program: Program) {
    with_server(program, async |server, client| {
        let line = "--conns=2 --clients=6 --threads=2 --rounds=2 load --total=200 --key-space-size=150 \
                    --mix=get,put,insert,list,cas,leased-put --key-distribution=latest --val-size=0..300 \
                    --compressible=0%..90% --watchers=3 --ttl=600";
        let report = report(server, line);
        let (kinds, after_loading) = (report.kinds(), 3);
        let changes = kinds["put"] + kinds["insert"] + kinds["cas"] - report.counter("conflicts");
        assert_eq!(revision(client).await, after_loading + changes + kinds["leased-put"]);
        assert_eq!((kinds["event"], report.counter("loaded-keys")), (3 * changes, 150));
        assert_eq!(report.0["hits"], kinds["get"] + kinds["list"] + kinds["cas"]);
        assert_eq!(count(client, prefix_request("benchmark-load/0")).await, 150 + kinds["insert"]);
        let leased =
            client.range(prefix_request("benchmark-load/leased/")).await.expect("range").kvs;
        assert_eq!(kinds["lease-grant"], 4, "one for each thread and round");
        assert!(!leased.is_empty() && leased.iter().all(|pair| pair.lease != 0));
        for kind in report.0["kinds"].as_array().expect("kinds") {
            let seconds = kind["over_time"].as_array().expect("seconds");
            let by_second: u64 = seconds.iter().filter_map(|it| it["requests"].as_u64()).sum();
            assert_eq!(kind["count"], by_second);
        }

        let line = "load --total=300 --key-space-size=20 --mix=get,put,delete --watchers=1";
        let report = self::report(server, line).0;
        assert!(report["hits"].as_u64() > Some(0) && report["misses"].as_u64() > Some(0));
    });
}

fn ycsb_finds_every_key(program: Program) {
    with_server(program, async |server, _| {
        for workload in 'a'..='f' {
            let line =
                format!("--clients=5 load --ycsb={workload} --key-space-size=120 --total=100");
            let report = report(server, &line);
            assert!(report.requests() == 100 && report.0["misses"] == 0, "{workload}");
        }
    });
}

fn a_compaction_with_nothing_new_is_no_error(program: Program) {
    let line = "load --mix=get --key-space-size=3 --rate=20 --total=10 --compact-interval=50ms \
                --compact-index-delta=0";
    assert_eq!(report(&Server::start_fresh(program), line).0["errors"], 0);
}

test_both_servers!(
    every_operation_of_a_mix_has_its_effect_and_its_events,
    ycsb_finds_every_key,
    a_compaction_with_nothing_new_is_no_error
);

#[test]
fn keys_are_loaded_again_after_another_load_has_written_them() {
    let server = Server::start_fresh(Program::Subject);
    let line = "load --key-space-size=5 --total=5 --mix=get";
    let loaded = || report(&server, line).0["counters"]["loaded-keys"].as_u64();
    assert_eq!([loaded(), loaded()], [Some(5), None]);
    report(&server, &format!("{line},put=99 --skip-loading --val-size=9"));
    assert_eq!(loaded(), Some(5));
}

#[test]
fn fewer_hits_are_worse_in_any_mix_of_reads() {
    let [own, base] = [(); 2].map(|()| Server::start_fresh(Program::Subject));
    let line = "load --key-space-size=100 --total=20 --mix=get,list --list-size=1";
    report(&base, line);
    report(&own, &format!("{line} --key-space-size=10"));
    let flags = format!("--skip-loading --rounds=9 --against={} --output=json", base.endpoint());
    let report: Value =
        serde_json::from_str(&run(&own, &format!("{line} {flags}")).stdout).expect("JSON");
    let mut metrics = report["comparison"]["metrics"].as_array().expect("metrics").iter();
    assert!(metrics.any(|it| it["name"] == "hits" && it["verdict"] == "worse"), "{report}");
}

#[test]
fn rounds_sweeps_and_the_warm_up_continue_the_keys_and_a_seed_repeats_them() {
    with_server(Program::Subject, async |server, client| {
        let put = "put --total=20 --key-space-size=1000000000";
        for (flags, keys) in [("--rounds=5", 100), ("--sweep=40,41", 100), ("--rounds=6", 120)] {
            run(server, &format!("{flags} {put}"));
            assert_eq!(count_all(client).await, keys, "{flags}");
        }
        let before = revision(client).await;
        report(server, &format!("--warm-up=100ms --rounds=6 {put}"));
        let warm_up = revision(client).await - before - 120;
        assert!(warm_up > 0 && count_all(client).await == 120 + warm_up);
    });
}

#[test]
fn reads_that_find_nothing_are_no_success() {
    with_server(Program::Subject, async |server, client| {
        let reads = [
            "range a",
            "range a --prefix --count-only",
            "range a --prefix --paginate",
            "range a --prefix --stream --count-only",
            "txn-mixed --rw-ratio=1e15",
        ];
        for line in reads {
            let run = run(server, &format!("{line} --total=3"));
            assert!(run.code == Some(1) && run.stderr.contains("no read found a key"), "{line}");
            report(server, &format!("{line} --total=3 --fail-if=misses>100%"));
        }
        client.put(put_request("a", b"")).await.expect("put");
        for line in reads {
            assert_eq!(report(server, &format!("{line} --total=3")).0["hits"], 3, "{line}");
        }
    });
}

#[test]
fn a_load_notices_a_key_that_is_lost() {
    with_server(Program::Subject, async |server, client| {
        let line = "--rounds=1000 load --mix=get --key-space-size=5 --total=50 --rate=200";
        let running = Running::start(&server.endpoint(), server.directory(), line);
        while count_all(client).await < 6 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let key = "benchmark-load/000000000003".into();
        let request = pb::DeleteRangeRequest { key, ..Default::default() };
        let deleted =
            client.call::<_, pb::DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", request);
        deleted.await.expect("delete");
        let run = running.finish();
        assert!(
            run.code == Some(1) && run.stdout.contains("a read missed a key"),
            "{}",
            run.stdout
        );
        assert_eq!(
            report(server, &line.replace("1000", "1")).counter("loaded-keys"),
            5,
            "it is loaded again"
        );
    });
}

#[test]
fn a_signal_ends_the_run_with_its_report_and_its_clean_up() {
    with_server(Program::Subject, async |server, client| {
        for (signal, code) in [(Signal::INT, 130), (Signal::TERM, 143)] {
            let before = revision(client).await;
            let line = "--output=json --clean-up --rounds=9 --duration=10m put --rate=100";
            let running = Running::start(&server.endpoint(), server.directory(), line);
            while revision(client).await < before + 5 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            running.child.signal(signal);
            let run = running.finish();
            let report: Value = serde_json::from_str(&run.stdout).expect("a report");
            assert!(
                report["requests"].as_u64() >= Some(4) && report["never_sent"] == 0,
                "{report}"
            );
            assert_eq!((run.code, count_all(client).await), (Some(code), 0));
        }
    });
}

#[test]
fn stages_decide_the_requests_and_a_file_can_set_them() {
    let server = Server::start_fresh(Program::Subject);
    let file = server.directory().join("load.toml");
    let text = "stages = ['500ms:0..40', '250ms:40']\nkey-space-size = 3\nmix = { put = 1 }";
    std::fs::write(&file, text).expect("write a file of ours");
    let report = report(&server, &format!("load --file {}", file.display()));
    assert_eq!(report.kinds(), [("put", 20)].into());
}

#[test]
fn a_limit_that_no_rate_keeps_has_no_capacity() {
    let server = Server::start_fresh(Program::Subject);
    let run = run(
        &server,
        "--output=json --capacity --fail-if=p50>1ns --clients=5 put --rate=160 --total=4",
    );
    let report: Value = serde_json::from_str(&run.stdout).expect("a report");
    let rates =
        report["runs"].as_array().expect("runs").iter().filter_map(|it| it["rate"].as_u64());
    assert_eq!(Vec::from_iter(rates), [160, 160, 40, 40, 10, 10]);
    assert_eq!((run.code, &report["capacity"]), (Some(3), &0.into()));
}

#[test]
fn scripts_for_etcds_tool_get_their_summaries_and_files() {
    let server = Server::start_fresh(Program::Subject);
    for flags in ["", "--output=etcd"] {
        let run =
            run(&server, &format!("{flags} --val-size 64 txn-mixed --total=40 --precise=false"));
        let (reads, writes) = run.stdout.split_once("Total Write Ops: ").expect("two summaries");
        assert_eq!([reads, writes].map(|it| it.matches("Requests/sec").count()), [1, 1]);
    }
    let mut command = std::process::Command::new(crate::harness::built("benchmark"));
    let artifacts = server.directory().join("artifacts");
    command.env("ARTIFACTS", &artifacts).env("BENCHMARK_ENDPOINTS", server.endpoint());
    let output = command
        .args(["put", "--total=5", "--report-perfdash", "--auto-sync-interval=30s"])
        .output();
    assert!(output.expect("run benchmark").status.success());
    let file = std::fs::read_dir(artifacts).expect("a directory").flatten().next().expect("a file");
    let data: Value =
        serde_json::from_slice(&std::fs::read(file.path()).expect("read")).expect("JSON");
    assert_eq!(data["dataItems"][0]["labels"]["Operation"], "PUT");
}
