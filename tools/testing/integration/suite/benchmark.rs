//! The load generator: every workload runs shortly on the subject and on etcd.
//!
//! The tests compare the report's counts with the server's revisions and keys. They do not check
//! speeds.

mod applications;
mod comparisons;
mod kubernetes;
mod loads;
mod reports;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use urd_proto::etcdserverpb as pb;
use urd_tools::process::Child;

use crate::harness::grpc::{get_request, prefix_request, put_request};
use crate::harness::{Client, Launch, Program, Server, built, only_urd, test_both_servers};

/// A run that takes longer hangs. The largest ones take half a minute in a debug build.
const RUN_TIMEOUT: Duration = Duration::from_secs(360);

/// The result of a run.
struct Run {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

/// A running load generator.
struct Running {
    child: Child,
    line: String,
    directory: PathBuf,
}

/// Runs `benchmark LINE`.
fn run(server: &Server, line: &str) -> Run {
    Running::start(&server.endpoint(), server.directory(), line).finish()
}

impl Running {
    /// Starts `benchmark LINE`, whose output goes to files in `directory`.
    fn start(endpoints: &str, directory: &Path, line: &str) -> Running {
        let create =
            |name: &str| File::create(directory.join(name)).expect("create a file of ours");
        let mut command = Command::new(built("benchmark"));
        command
            .arg(format!("--endpoints={endpoints}"))
            .args(line.split_whitespace())
            .stdin(Stdio::null())
            .stdout(create("benchmark.out"))
            .stderr(create("benchmark.err"));
        let child = Child::spawn(&mut command).expect("start benchmark");
        Running { child, line: line.to_owned(), directory: directory.to_owned() }
    }

    /// Waits for its end.
    fn finish(mut self) -> Run {
        let status = self.child.wait(RUN_TIMEOUT).expect("wait for a child");
        let read = |name: &str| {
            std::fs::read_to_string(self.directory.join(name)).expect("read a file of ours")
        };
        let line = &self.line;
        let status =
            status.unwrap_or_else(|| panic!("benchmark {line}: not over in {RUN_TIMEOUT:?}"));
        Run { code: status.code(), stdout: read("benchmark.out"), stderr: read("benchmark.err") }
    }
}

/// The report of a successful run.
struct Report(Value);

fn report(server: &Server, line: &str) -> Report {
    Report::of(&run(server, &format!("--output=json {line}")))
}

impl Report {
    fn of(Run { code, stdout, stderr }: &Run) -> Report {
        assert_eq!(*code, Some(0), "{stdout}\n{stderr}");
        let report: Value = serde_json::from_str(stdout).expect("a report in JSON");
        assert_eq!(report["errors"], 0);
        Report(report)
    }

    fn requests(&self) -> u64 {
        self.0["requests"].as_u64().expect("a number of requests")
    }

    /// The number of requests by kind.
    fn kinds(&self) -> BTreeMap<&str, u64> {
        let kinds = self.0["kinds"].as_array().expect("kinds");
        let count = |kind: &Value| {
            assert_eq!(kind["errors"], 0);
            let recorded = kind["histogram"].as_array().expect("a histogram");
            let recorded: u64 = recorded.iter().filter_map(|pair| pair[1].as_u64()).sum();
            assert_eq!(kind["count"], recorded, "every one is in the histogram");
            recorded
        };
        kinds.iter().map(|kind| (kind["name"].as_str().expect("a name"), count(kind))).collect()
    }

    fn counter(&self, name: &str) -> u64 {
        self.0["counters"][name]
            .as_u64()
            .unwrap_or_else(|| panic!("no {name}: {}", self.0["counters"]))
    }
}

fn with_server(program: Program, test: impl AsyncFnOnce(&Server, &mut Client)) {
    let server = Server::start_fresh(program);
    tokio::runtime::Runtime::new().expect("make a runtime").block_on(async {
        let mut client = Client::connect(&server.endpoint()).await;
        test(&server, &mut client).await;
    });
}

async fn revision(client: &mut Client) -> u64 {
    let range = client.range(get_request("any")).await.expect("range");
    range.header.expect("a header").revision.unsigned_abs()
}

async fn count(client: &mut Client, request: pb::RangeRequest) -> u64 {
    let request = pb::RangeRequest { count_only: true, ..request };
    client.range(request).await.expect("range").count.unsigned_abs()
}

async fn count_all(client: &mut Client) -> u64 {
    let all = pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..pb::RangeRequest::default()
    };
    count(client, all).await
}

/// Whether the server has leases. Urd must have them.
async fn serves_leases(client: &mut Client) -> bool {
    let request = pb::LeaseGrantRequest { ttl: 60, id: 0 };
    let granted: Result<pb::LeaseGrantResponse, _> =
        client.call("/etcdserverpb.Lease/LeaseGrant", request).await;
    match granted {
        Ok(_) => true,
        Err(status) => {
            assert_eq!(status.code(), tonic::Code::Unimplemented, "{status:?}");
            false
        }
    }
}

fn the_number_of_transactions_is_that_of_the_flag(program: Program) {
    with_server(program, async |server, client| {
        let line = "--conns=3 --clients=8 --threads=2 txn-put --total=200 --txn-ops=3 --key-space-size=100";
        let report = report(server, line);
        assert_eq!((report.requests(), report.counter("puts")), (200, 600));
        assert_eq!(report.kinds(), [("txn", 200)].into());
        assert_eq!((revision(client).await, count_all(client).await), (201, 100));

        let line = "--conns=2 --clients=4 txn-mixed --total=300 --rw-ratio=2 --key-space-size=7";
        let report = self::report(server, line);
        let kinds = report.kinds();
        assert_eq!(kinds["txn-put"] + kinds["txn-range"], 300);
        assert_eq!(revision(client).await, 201 + kinds["txn-put"], "ranges make no revision");
    });
}

fn each_optimistic_transaction_succeeds_once(program: Program) {
    with_server(program, async |server, client| {
        let mut expected = 1;
        for (isolation, may_retry) in [("c", false), ("r", true), ("s", true), ("ss", true)] {
            let line = format!(
                "--conns=2 --clients=8 stm --total=100 --keys=5 --keys-per-txn=4 --isolation={isolation}"
            );
            let report = report(server, &line);
            assert_eq!(report.kinds(), [("stm", 100)].into());
            assert!(may_retry || report.counter("retries") == 0);
            // Failed attempts write nothing.
            expected += 100;
            assert_eq!(revision(client).await, expected, "{isolation}");
        }
        for locker in ["lock-client", "lock-rpc"] {
            let report = report(
                server,
                &format!(
                    "--conns=2 --clients=8 stm --total=60 --stm-locker={locker} --txn-wr-percent=100"
                ),
            );
            assert_eq!(
                (report.requests(), report.counter("retries")),
                (60, 0),
                "the lock excludes conflicts"
            );
        }
        let report = report(server, "stm --total=10 --keys=5 --keys-per-txn=4 --isolation=ss");
        assert_eq!(report.counter("retries"), 0, "one client has nobody to conflict with");
    });
}

/// Keys from `page/` on, and one after them.
async fn put_pairs(client: &mut Client, pairs: u64) {
    for number in 0..pairs {
        client.put(put_request(&format!("page/{number:03}"), b"value")).await.expect("put");
    }
    client.put(put_request("page0", b"behind")).await.expect("put");
}

fn pages_have_all_keys(program: Program) {
    with_server(program, async |server, client| {
        put_pairs(client, 95).await;
        let line =
            "--conns=2 --clients=3 --threads=2 range page/ page0 --total=7 --paginate --limit=10";
        let report = report(server, line);
        assert_eq!((report.counter("keys"), report.counter("pages")), (7 * 95, 7 * 10));
        assert_eq!(report.kinds(), [("range-pages", 7)].into());
        let one = self::report(server, "range page0 --total=2 --paginate --limit=1");
        assert_eq!((one.counter("keys"), one.counter("pages")), (2, 2), "one key is a page");
    });
}

#[tokio::test]
async fn range_streams_have_all_keys() {
    if only_urd("3.4 has no RangeStream") {
        return;
    }
    let server = Server::start_fresh(Program::Subject);
    put_pairs(&mut Client::connect(&server.endpoint()).await, 95).await;
    let report = report(&server, "--conns=2 --clients=3 range page/ page0 --total=7 --stream");
    assert_eq!((report.requests(), report.counter("keys")), (7, 7 * 95));
    assert_eq!(report.kinds(), [("range-stream", 7)].into());
    assert!(report.counter("chunks") >= 7);
}

#[test]
#[ignore = "needs etcd"]
fn missing_range_stream_is_reported() {
    let server = Server::start_fresh(Program::Etcd);
    let run = run(&server, "range a z --total=3 --stream");
    assert_eq!(run.code, Some(1));
    assert!(run.stdout.contains("[3]\tthe server has no RangeStream"), "{}", run.stdout);
}

fn watchers_get_every_event_once(program: Program) {
    with_server(program, async |server, client| {
        // Each watcher has its own key, and puts take turns over the keys.
        let one_each = "--conns=3 --clients=4 --threads=2 watch --put-total=120 --streams=4 \
                        --watch-per-stream=10 --watched-key-total=40 --prevkv --progress-notify";
        let on_one_key =
            "--conns=2 --clients=4 watch --put-total=50 --streams=3 --watch-per-stream=7";
        let on_a_prefix = "--conns=2 --threads=2 --clients=2 watch --put-total=50 --put-rate=500 \
                           --streams=3 --watch-per-stream=5 --watched-key-total=9 --prefix";
        for (line, puts, watchers, events) in [
            (one_each, 120, 40, 120),
            (on_one_key, 50, 21, 50 * 21),
            (on_a_prefix, 50, 15, 50 * 15),
        ] {
            let before = revision(client).await;
            let report = report(server, line);
            let expected = [
                ("event", events),
                ("event-from-put", events),
                ("put", puts),
                ("watch-create", watchers),
            ];
            assert_eq!(report.kinds(), expected.into(), "{line}");
            assert_eq!(report.requests(), puts);
            assert_eq!(report.counter("events-expected"), events);
            assert_eq!(report.counter("events-received"), events);
            assert_eq!(revision(client).await, before + puts);
        }
    });
}

fn each_put_waits_for_its_events(program: Program) {
    with_server(program, async |server, _| {
        let line = "--conns=2 --threads=2 watch-latency --put-total=20 --put-rate=0 --streams=3 \
                    --watchers-per-stream=4";
        let report = report(server, line);
        let expected = [
            ("all-events", 20),
            ("event", 240),
            ("event-from-put", 240),
            ("put", 20),
            ("watch-create", 12),
        ];
        assert_eq!(report.kinds(), expected.into());
    });
}

fn late_watchers_catch_up(program: Program) {
    with_server(program, async |server, client| {
        let line =
            "--conns=2 --threads=2 --clients=4 watch-get --watchers=50 --streams=3 --events=6";
        // The second run must not see the events of the first.
        for run in 1..=2 {
            let report = report(server, line);
            let kinds = report.kinds();
            assert_eq!((kinds["catch-up"], kinds["watch-create"]), (50, 50));
            assert!(report.requests() > 0 && kinds["get"] == report.requests());
            assert_eq!(report.counter("events-received"), 300);
            assert_eq!(revision(client).await, 1 + 6 * run);
        }
    });
}

fn leases_are_kept_alive(program: Program) {
    with_server(program, async |server, client| {
        let line = "--conns=2 --clients=5 --threads=2 lease-keepalive --total=200 --leases=12";
        if !serves_leases(client).await {
            let run = run(server, line);
            assert_eq!(run.code, Some(1));
            assert!(run.stderr.contains("granting a lease: rpc error"), "{}", run.stderr);
            return;
        }
        let leases = async |client: &mut Client| {
            let listed: pb::LeaseLeasesResponse = client
                .call("/etcdserverpb.Lease/LeaseLeases", pb::LeaseLeasesRequest {})
                .await
                .expect("list leases");
            listed.leases.iter().map(|lease| lease.id).collect::<Vec<_>>()
        };
        // These may expire meanwhile.
        let before = leases(client).await;
        let report = report(server, line);
        assert_eq!(report.kinds(), [("keepalive", 200), ("lease-grant", 12)].into());
        assert_eq!(leases(client).await.iter().filter(|id| !before.contains(id)).count(), 12);
    });
}

fn puts_run_alone_and_then_beside_lists(program: Program) {
    with_server(program, async |server, client| {
        let pid = server.pid();
        let line = format!(
            "fairness --half=2s --rate=10 --listers=2 --keys=70 --val-size=100 --server-pid={pid}"
        );
        let report = report(server, &line);
        let kinds = report.kinds();
        assert_eq!((kinds["put-alone"], kinds["put-beside"]), (20, 20));
        assert!(kinds["list"] > 0 && report.counter("list-bytes") > 7000);
        assert!(report.counter("server-bytes-alone") > 1 << 20);
        assert_eq!(count_all(client).await, 71, "the keys to list, and the key that is put");
    });
}

fn the_gateway_workload_sends_json(program: Program) {
    with_server(program, async |server, client| {
        let before = revision(client).await;
        let puts =
            report(server, "--conns=3 --clients=3 gateway put --total=60 --key-space-size=7");
        assert_eq!(puts.kinds(), [("gateway-put", 60)].into());
        assert_eq!(revision(client).await, before + 60);
        let ranges =
            report(server, "--conns=3 --clients=3 gateway range --total=30 --key-space-size=10");
        assert_eq!((&ranges.0["hits"], &ranges.0["misses"]), (&21.into(), &9.into()));
        assert_eq!(ranges.kinds(), [("gateway-range", 30)].into());
    });
}

fn counts_of_the_kubernetes_mix_are_consistent(program: Program) {
    with_server(program, async |server, client| {
        let with_leases = serves_leases(client).await;
        let line = format!(
            "--conns=3 --clients=8 --threads=2 kubernetes --total=500 --objects=120 --page=50 \
             --val-size=100 --conflict-percent=20 --watchers=3 --list-weight=5 --event-weight={} \
             --progress-interval=0",
            if with_leases { 10 } else { 0 }
        );
        let before = revision(client).await;
        let report = report(server, &line);
        let kinds = report.kinds();
        let of = |kind: &str| kinds.get(kind).copied().unwrap_or(0);
        let writes = of("create") + of("update") + of("delete");
        assert_eq!(report.requests(), writes + of("get") + of("list") + of("record"));
        assert_eq!(report.requests(), 500);
        assert_eq!((of("event"), of("watch-create")), (3 * writes, 3));
        assert_eq!(report.counter("events-received"), 3 * writes);
        assert!(report.counter("conflicts") > 0 && of("list") > 0 && of("delete") > 0);
        // The objects before the load and every write made a revision. Conflicts did not.
        assert_eq!(revision(client).await, before + 120 + writes + of("record"));
        let objects = count(client, prefix_request("/registry/benchmark/pods/")).await;
        assert_eq!(objects, 120 + of("create") - of("delete"));
        let records =
            client.range(prefix_request("/registry/benchmark/events/")).await.expect("range").kvs;
        assert_eq!(records.len() as u64, of("record"));
        assert_eq!(of("record") > 0, with_leases);
        assert!(records.iter().all(|pair| pair.lease != 0));
        assert_eq!(of("lease-grant") > 0, with_leases);
    });
}

/// Most writes are Event objects, which the caches do not watch, and so is the last one.
#[test]
fn caches_without_progress_notifications_are_complete_in_the_end() {
    let server = Server::start_fresh(Program::Subject);
    let line = "kubernetes --total=30 --objects=10 --val-size=100 --event-weight=100000 --progress-interval=0";
    report(&server, &format!("{line} --event-timeout=10s"));
}

#[test]
fn a_missed_threshold_ends_with_3() {
    let server = Server::start_fresh(Program::Subject);
    // Puts with an unknown lease fail.
    for (flags, code) in [
        ("--fail-if=p99>1h", 0),
        ("--fail-if=p99>1ns --fail-if=errors>0", 3),
        ("--lease=5 --fail-if=p99>1h", 1),
        ("--lease=5 --fail-if=errors>9", 3),
        ("--lease=5 --fail-if=errors>10", 0),
    ] {
        let run = run(&server, &format!("put --total=10 {flags}"));
        assert_eq!(run.code, Some(code), "{flags}: {}", run.stderr);
    }
}

#[test]
fn invalid_command_lines_end_with_2() {
    let server = Server::start_fresh(Program::Subject);
    for (line, complaint) in [
        ("txn-put --txn-ops=2", "--key-space-size=1 is too small"),
        ("txn-mixed --rw-ratio=-1", "--rw-ratio"),
        ("stm --keys-per-txn=2", "--keys=1"),
        ("stm --isolation=x", "--isolation"),
        ("range", "KEY"),
        ("load --mix=gets=1", "leased-put"),
        ("load --capacity", "--fail-if"),
        ("load --fail-if=cas.p99>1s", "only get, put"),
        ("put --key-size=1 --key-space-size=1000", "--key-size=1"),
        ("watch --val-size=7", "--val-size"),
        ("watch --key-size=1 --watched-key-total=1000", "--key-size=1"),
        ("--clients=2 lease-keepalive --leases=1", "--leases=1"),
        ("kubernetes --event-prefix=/registry/benchmark/pods/", "--event-prefix"),
        ("put --against=a:1 --rounds=8", "--rounds=9"),
        ("put --against=ftp://a:1", "--against"),
        ("put --against=a:1 --tolerance=0.1", "5%"),
        ("put --fail-if=too-noisy", "--against"),
        ("put --baseline=/no/such", "/no/such"),
        ("put --histogram-log=/no/such", "/no/such"),
        ("watch-many --watchers=5", "--txn-ops=100"),
        ("documents --max-size=1000", "--min-size=4000"),
        ("no-such-workload", "no-such-workload"),
    ] {
        let run = run(&server, line);
        assert_eq!(run.code, Some(2), "{line}: {}", run.stderr);
        assert!(run.stderr.contains(complaint), "{line}: {}", run.stderr);
        assert!(run.stdout.is_empty(), "{line}");
    }
}

/// Every byte for a watcher is 1 MB for a million of them. Here, connections and buffers add some
/// 70 bytes to each.
#[test]
fn watchers_cost_few_bytes() {
    if only_urd("etcd needs several times as many") {
        return;
    }
    for (keys, bytes_max) in [(1, 220), (50_000, 350)] {
        // Freed memory that the allocator keeps would count, too, and its amount varies.
        let server = Launch::new(Program::Subject).environment("MIMALLOC_PURGE_DELAY", "0").start();
        let pid = server.pid().as_raw_nonzero();
        let line = format!(
            "--conns=5 --clients=20 watch --streams=500 --watch-per-stream=100 --watched-key-total={keys} --put-total=20 \
             --server-pid={pid}"
        );
        let report = report(&server, &line);
        let bytes = report.counter("server-bytes-per-watcher");
        println!("{keys} keys: {bytes} bytes for each watcher");
        assert!(bytes < bytes_max, "{bytes} bytes for each watcher of {keys} keys");
    }
}

test_both_servers!(
    the_number_of_transactions_is_that_of_the_flag,
    each_optimistic_transaction_succeeds_once,
    pages_have_all_keys,
    watchers_get_every_event_once,
    each_put_waits_for_its_events,
    late_watchers_catch_up,
    leases_are_kept_alive,
    puts_run_alone_and_then_beside_lists,
    the_gateway_workload_sends_json,
    counts_of_the_kubernetes_mix_are_consistent
);
