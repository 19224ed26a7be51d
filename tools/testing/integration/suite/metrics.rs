//! `/metrics`: the metrics that etcd's dashboards and alerts read must exist, with etcd's names,
//! types, labels and meaning.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tokio_stream::wrappers::UnboundedReceiverStream;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::watch_request::RequestUnion;

use crate::harness::{
    Client, Cluster, Launch, Program, READY_TIMEOUT, Server, get_request, http, only_urd,
    put_request, subject_is_etcd, wait_for,
};

#[derive(Debug)]
struct Series {
    labels: BTreeMap<String, String>,
    value: f64,
}

/// A page in Prometheus' text format 0.0.4.
#[derive(Debug, Default)]
struct Page {
    /// By metric name.
    types: BTreeMap<String, String>,
    /// By series name, which differs from the metric name for histograms.
    series: BTreeMap<String, Vec<Series>>,
}

impl Page {
    fn of(endpoint: &str) -> Page {
        let answer = http::get(endpoint, "/metrics").expect("read /metrics");
        let content_type = answer.header("content-type").unwrap_or_default();
        // etcd 3.7 adds how it escapes names.
        assert!(content_type.starts_with("text/plain; version=0.0.4; charset=utf-8"));
        let mut page = Page::default();
        for line in answer.body.lines() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').unwrap_or_else(|| panic!("{line}"));
                assert!(["counter", "gauge", "histogram", "summary"].contains(&kind), "{line}");
                let before = page.types.insert(name.to_owned(), kind.to_owned());
                assert_eq!(before, None, "two types for {name}");
            } else if !line.starts_with("# HELP ") {
                page.add(line);
            }
        }
        page
    }

    fn add(&mut self, line: &str) {
        let (series, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("{line}"));
        let value = value.parse().unwrap_or_else(|error| panic!("{line}: {error}"));
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        let stem = ["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end));
        let is_typed = |name: &str| self.types.contains_key(name);
        assert!(is_typed(name) || stem.is_some_and(is_typed), "no type before: {line}");
        let labels = labels.strip_suffix('}').unwrap_or_else(|| panic!("{line}"));
        let pairs = labels.split("\",").filter(|pair| !pair.is_empty()).map(|pair| {
            let (label, text) = pair.split_once("=\"").unwrap_or_else(|| panic!("{line}"));
            (label.to_owned(), text.trim_end_matches('"').to_owned())
        });
        let series = Series { labels: pairs.collect(), value };
        self.series.entry(name.to_owned()).or_default().push(series);
    }

    /// All series with this name and at least these labels.
    fn find(&self, name: &str, labels: &[(&str, &str)]) -> Vec<&Series> {
        let fits = |series: &&Series| {
            labels
                .iter()
                .all(|(label, text)| series.labels.get(*label).is_some_and(|it| it == text))
        };
        self.series.get(name).into_iter().flatten().filter(fits).collect()
    }

    fn sum(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        self.find(name, labels).iter().map(|series| series.value).sum()
    }

    /// The names of a metric's labels. For a histogram, those of its buckets.
    fn labels(&self, name: &str) -> BTreeSet<&str> {
        let buckets = format!("{name}_bucket");
        let series = self.series.get(name).or_else(|| self.series.get(&buckets));
        series
            .into_iter()
            .flatten()
            .flat_map(|series| series.labels.keys())
            .map(|it| &**it)
            .collect()
    }
}

/// Reads a member's metrics until they meet the condition.
fn wait_for_page(what: &str, endpoint: &str, condition: impl Fn(&Page) -> bool) -> Page {
    wait_for(what, READY_TIMEOUT, || Some(Page::of(endpoint)).filter(&condition))
}

/// A metric in an expression of etcd's mixin: name, type, required labels, and the labels that
/// select a series.
type Read =
    (&'static str, &'static str, &'static [&'static str], &'static [(&'static str, &'static str)]);

/// The metrics of the alerts and dashboards that come with etcd.
const MIXIN: &[Read] = &[
    // Alerts.
    ("etcd_network_peer_sent_failures_total", "counter", &["To"], &[]),
    ("etcd_server_has_leader", "gauge", &[], &[]),
    ("etcd_server_leader_changes_seen_total", "counter", &[], &[]),
    (
        "grpc_server_handled_total",
        "counter",
        &["grpc_type", "grpc_code", "grpc_method", "grpc_service"],
        &[("grpc_code", "Unavailable")],
    ),
    (
        "grpc_server_handling_seconds",
        "histogram",
        &["grpc_type", "grpc_method", "le"],
        &[("grpc_type", "unary")],
    ),
    ("etcd_network_peer_round_trip_time_seconds", "histogram", &["To", "le"], &[]),
    ("etcd_server_proposals_failed_total", "counter", &[], &[]),
    ("etcd_disk_wal_fsync_duration_seconds", "histogram", &["le"], &[]),
    ("etcd_disk_backend_commit_duration_seconds", "histogram", &["le"], &[]),
    ("etcd_mvcc_db_total_size_in_bytes", "gauge", &[], &[]),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", "gauge", &[], &[]),
    ("etcd_server_quota_backend_bytes", "gauge", &[], &[]),
    // Dashboards.
    ("grpc_server_started_total", "counter", &["grpc_type"], &[("grpc_type", "unary")]),
    (
        "grpc_server_started_total",
        "counter",
        &["grpc_service"],
        &[("grpc_service", "etcdserverpb.Watch"), ("grpc_type", "bidi_stream")],
    ),
    (
        "grpc_server_handled_total",
        "counter",
        &["grpc_service"],
        &[("grpc_service", "etcdserverpb.Watch"), ("grpc_type", "bidi_stream")],
    ),
    (
        "grpc_server_started_total",
        "counter",
        &["grpc_service"],
        &[("grpc_service", "etcdserverpb.Lease"), ("grpc_type", "bidi_stream")],
    ),
    ("process_resident_memory_bytes", "gauge", &[], &[]),
    ("etcd_network_client_grpc_received_bytes_total", "counter", &[], &[]),
    ("etcd_network_client_grpc_sent_bytes_total", "counter", &[], &[]),
    ("etcd_network_peer_received_bytes_total", "counter", &["From"], &[]),
    ("etcd_network_peer_sent_bytes_total", "counter", &["To"], &[]),
    ("etcd_server_proposals_pending", "gauge", &[], &[]),
    ("etcd_server_proposals_committed_total", "gauge", &[], &[]),
    ("etcd_server_proposals_applied_total", "gauge", &[], &[]),
];

#[tokio::test]
async fn etcds_alerts_and_dashboards_find_their_metrics() {
    let cluster = Cluster::start(Program::Subject, 2, &["--metrics=extensive"]);
    let name = cluster.follower().await;
    let endpoint = cluster.endpoint(&name);
    for member in cluster.names() {
        cluster.client(&member).await.put(put_request("key", b"value")).await.expect("put");
    }
    // Traffic between members is counted once a second, and a follower applies a put after the
    // leader.
    let rtt = "etcd_network_peer_round_trip_time_seconds_count";
    let page = wait_for_page("a round trip and both puts", &endpoint, |page| {
        page.sum(rtt, &[]) > 0.0 && page.sum("etcd_mvcc_put_total", &[]) >= 2.0
    });
    for (name, kind, labels, selected) in MIXIN {
        assert_eq!(page.types.get(*name).map(String::as_str), Some(*kind), "{name}");
        let found = page.labels(name);
        assert!(labels.iter().all(|label| found.contains(label)), "{name}: {labels:?}, {found:?}");
        let series = if *kind == "histogram" { format!("{name}_bucket") } else { (*name).into() };
        assert!(!page.find(&series, selected).is_empty(), "{name}: none with {selected:?}");
    }
    assert_eq!(page.sum("etcd_mvcc_put_total", &[]), 2.0, "whichever member was asked");
    let other = format!("{:x}", cluster.status(&other_than(&cluster, &name)).await.map_or(0, id));
    for (name, label) in [
        ("etcd_network_peer_received_bytes_total", "From"),
        ("etcd_network_peer_sent_bytes_total", "To"),
        ("etcd_network_active_peers", "Remote"),
    ] {
        assert!(page.sum(name, &[(label, &other)]) > 0.0, "{name}: {:?}", page.series.get(name));
    }
    // Not with etcd: the files have metrics that only Urd has.
    if !subject_is_etcd() {
        find_metrics_of_files(&page);
    }
}

#[tokio::test]
async fn the_reference_lists_the_metrics() {
    const MARKER: &str = "<!-- generated -->\n";
    if only_urd("the reference is that of Urd") {
        return;
    }
    let cluster = Cluster::start(Program::Subject, 2, &[]);
    let endpoint = cluster.endpoint(&cluster.follower().await);
    wait_for_page("the peers and the history", &endpoint, |page| {
        ["etcd_network_active_peers", "urd_history"].iter().all(|it| page.types.contains_key(*it))
    });
    // Some metrics exist only with these features.
    let files = crate::harness::scratch_directory();
    let standby = Launch::new(Program::Subject)
        .argument(format!("--migrate-from=http://{endpoint}"))
        .argument(format!("--archive-dir={}/archive", files.path().display()))
        .argument(format!("--audit-log={}/audit", files.path().display()))
        .start();
    wait_for_page("the migration", &standby.endpoint(), |page| {
        page.sum("urd_migration_phase", &[]) == 1.0
    });
    let mut rows = BTreeSet::new();
    for endpoint in [endpoint, standby.endpoint()] {
        let text = http::get(&endpoint, "/metrics").expect("read /metrics").body;
        for (help, next) in text.lines().zip(text.lines().skip(1)) {
            if let Some((name, help)) =
                help.strip_prefix("# HELP ").and_then(|it| it.split_once(' '))
            {
                let kind = next.rsplit(' ').next().unwrap();
                rows.insert(format!("| `{name}` | {kind} | {help} |\n"));
            }
        }
    }
    let table =
        String::from("| Metric | Type | Description |\n|---|---|---|\n") + &String::from_iter(rows);
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/metrics.md");
    let page = std::fs::read_to_string(path).expect("read the reference");
    let (introduction, listed) = page.split_once(MARKER).expect("the page has its marker");
    if std::env::var_os("URD_WRITE_DOCS").is_some() {
        return std::fs::write(path, format!("{introduction}{MARKER}{table}")).expect("write it");
    }
    assert!(listed == table, "{path} is out of date: run this test with URD_WRITE_DOCS=1");
}

fn other_than(cluster: &Cluster, name: &str) -> String {
    cluster.names().into_iter().find(|other| other != name).expect("there are two members")
}

fn id(status: pb::StatusResponse) -> u64 {
    status.header.map_or(0, |header| header.member_id)
}

#[tokio::test]
async fn counts_have_the_meaning_of_etcds() {
    if only_urd("it is another version") {
        return;
    }
    let server = Launch::new(Program::Subject).argument("--quota-backend-bytes=123456789").start();
    let endpoint = server.endpoint();
    let mut client = Client::connect(&endpoint).await;
    for number in 0..50_u8 {
        client.put(put_request("key", &[number])).await.expect("put");
    }
    client.range(get_request("key")).await.expect("get");
    client.put(put_request("", b"no key")).await.expect_err("a put without a key");
    let create =
        pb::WatchCreateRequest { key: "key".into(), start_revision: 1, ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let (requests, receiver) = tokio::sync::mpsc::unbounded_channel();
    requests.send(request).expect("the receiver is there");
    let receiver = UnboundedReceiverStream::new(receiver);
    let mut watch: tonic::Streaming<pb::WatchResponse> =
        client.converse("/etcdserverpb.Watch/Watch", receiver).await.expect("watch");
    let mut events = 0;
    while events < 50 {
        events += watch.message().await.expect("events").expect("no end").events.len();
    }

    let page = Page::of(&endpoint);
    let put = [("grpc_method", "Put"), ("grpc_service", "etcdserverpb.KV"), ("grpc_type", "unary")];
    let with = |code| [&put[..], &[("grpc_code", code)]].concat();
    assert_eq!(page.sum("grpc_server_started_total", &put), 51.0);
    assert_eq!(page.sum("grpc_server_handled_total", &with("OK")), 50.0);
    assert_eq!(page.sum("grpc_server_handled_total", &with("InvalidArgument")), 1.0);
    assert_eq!(page.sum("grpc_server_handling_seconds_count", &put), 51.0);
    assert_eq!(page.sum("grpc_server_msg_received_total", &put), 51.0);
    let watches = [("grpc_service", "etcdserverpb.Watch")];
    assert_eq!(page.sum("grpc_server_started_total", &watches), 1.0);
    assert_eq!(page.sum("grpc_server_handled_total", &watches), 0.0, "one stream is open");
    assert_eq!(page.sum("grpc_server_msg_received_total", &watches), 1.0);
    for (name, value) in [
        ("etcd_server_quota_backend_bytes", 123_456_789.0),
        ("etcd_server_leader_changes_seen_total", 1.0),
        ("etcd_debugging_mvcc_keys_total", 1.0),
        ("etcd_debugging_mvcc_current_revision", 51.0),
        ("etcd_mvcc_put_total", 50.0),
        ("etcd_mvcc_range_total", 1.0),
        ("urd_disk_full", 0.0),
    ] {
        assert_eq!(page.sum(name, &[]), value, "{name}");
    }
    assert_eq!(page.sum("etcd_cluster_version", &[("cluster_version", "3.7")]), 1.0);
    let unary = [("client_api_version", "unknown"), ("type", "unary")];
    assert_eq!(page.sum("etcd_server_client_requests_total", &unary), 52.0);
    // A commit is the wait of a put, not a checkpoint.
    assert!(page.sum("etcd_disk_backend_commit_duration_seconds_count", &[]) >= 50.0);
    let quick = page.sum("etcd_disk_backend_commit_duration_seconds_bucket", &[("le", "0.256")]);
    assert!(quick >= 25.0, "only {quick} commits within a quarter of a second");
    let started = page.sum("process_start_time_seconds", &[]);
    let now =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970");
    assert!((0.0..600.0).contains(&(now.as_secs_f64() - started)), "started at {started}");
    assert!(page.sum("process_cpu_seconds_total", &[]) > 0.0);
    assert!(page.sum("process_open_fds", &[]) > 5.0);
    assert!(page.sum("process_open_fds", &[]) < page.sum("process_max_fds", &[]));

    // Watchers of other shards are counted after a moment.
    let watcher =
        ["watcher_total", "watch_stream_total"].map(|it| format!("etcd_debugging_mvcc_{it}"));
    wait_for_page("a watcher to be counted", &endpoint, |page| {
        let is_there = watcher.iter().all(|name| page.sum(name, &[]) == 1.0);
        is_there && page.sum("etcd_debugging_mvcc_events_total", &[]) == 50.0
    });
    drop((watch, requests, client));
    let ended = async {
        loop {
            // The end of the client's connection needs this thread.
            tokio::time::sleep(Duration::from_millis(10)).await;
            let page = Page::of(&endpoint);
            // etcd's alerts count any other code as a failed request.
            let cancelled = [("grpc_code", "Canceled"), watches[0]];
            let has_ended = page.sum("grpc_server_handled_total", &cancelled) == 1.0;
            if has_ended && page.sum(&watcher[0], &[]) == 0.0 {
                return;
            }
        }
    };
    tokio::time::timeout(READY_TIMEOUT, ended).await.expect("the watcher's end is counted");
}

/// Prefixes of names that Urd does not have: metrics of Go, of Go's HTTP handler, of etcd's proxy,
/// and of parts that Urd does not have.
const LEFT_OUT: &[&str] = &[
    "go_",
    "promhttp_",
    "etcd_grpc_proxy_",
    "etcd_server_go_version",
    // Steps of bbolt's commits, and its open read transactions.
    "etcd_debugging_disk_backend_commit_",
    "etcd_mvcc_db_open_read_transactions",
    // Snapshots of etcd's v2 store, and snapshot files for other members.
    "etcd_debugging_snap_",
    "etcd_snap_",
    // `grpc_server_handling_seconds` has the times of `Hash` and `HashKV`.
    "etcd_mvcc_hash_",
    "etcd_debugging_mvcc_total_put_size_in_bytes",
    // `grpc_server_handling_seconds` has the durations of all calls.
    "etcd_server_range_duration_seconds",
    "etcd_server_request_duration_seconds",
    // etcd's feature gates, and the loops of its watch streams.
    "etcd_server_feature_enabled",
    "etcd_debugging_server_watch_send_loop_",
    // The index beside the tree.
    "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
    // Names that etcd 3.7 has removed.
    "etcd_debugging_mvcc_db_total_size_in_bytes",
    "etcd_debugging_mvcc_delete_total",
    "etcd_debugging_mvcc_put_total",
    "etcd_debugging_mvcc_range_total",
    "etcd_debugging_mvcc_txn_total",
];

#[tokio::test]
#[ignore = "needs etcd"]
async fn all_metrics_of_etcd_exist() {
    let mut pages = Vec::new();
    for program in [Program::Etcd, Program::Subject] {
        let server = Launch::new(program).argument("--metrics=extensive").start();
        let mut client = Client::connect(&server.endpoint()).await;
        client.put(put_request("key", b"value")).await.expect("put");
        client.range(get_request("key")).await.expect("get");
        pages.push(Page::of(&server.endpoint()));
    }
    let expected = &pages[0];
    let found = &pages[1];
    let mut missing = Vec::new();
    for (name, kind) in &expected.types {
        if LEFT_OUT.iter().any(|begin| name.starts_with(begin)) {
            continue;
        }
        let is_alike =
            found.types.get(name) == Some(kind) && found.labels(name) == expected.labels(name);
        if !is_alike {
            let kind = found.types.get(name);
            let labels = found.labels(name);
            missing.push(format!("{name}: {kind:?} {labels:?}, not {:?}", expected.labels(name)));
        }
    }
    assert_eq!(missing, Vec::<String>::new());
}

#[tokio::test]
async fn a_put_alone_is_counted_at_once() {
    let server = Server::start_fresh(Program::Subject);
    let endpoint = server.endpoint();
    let before = Page::of(&endpoint);
    let mut client = Client::connect(&endpoint).await;
    for number in 0..10_u8 {
        client.put(put_request("metric", &[number])).await.expect("put");
    }
    let after = Page::of(&endpoint);
    for name in ["etcd_mvcc_put_total", "etcd_disk_wal_fsync_duration_seconds_count"] {
        let before = before.sum(name, &[]);
        let after = after.sum(name, &[]);
        assert!(after >= before + 10.0, "{name}: {before}, and {after} ten puts later");
    }
}

#[tokio::test]
async fn each_put_spends_its_time_in_stages() {
    const PUTS: u8 = 4;
    if only_urd("its stages are Urd's") {
        return;
    }
    let cluster = Cluster::start(Program::Subject, 2, &[]);
    for name in cluster.names() {
        let endpoint = cluster.endpoint(&name);
        let stage = |page: &Page, end: &str, stage: &str| {
            page.sum(&format!("urd_put_stage_duration_seconds_{end}"), &[("stage", stage)])
        };
        let stages = ["queue", "log", "replicate", "apply", "answer"];
        let before = Page::of(&endpoint);
        let mut client = cluster.client(&name).await;
        let begun = Instant::now();
        for number in 0..PUTS {
            client.put(put_request("stages", &[number])).await.expect("put");
        }
        let took = begun.elapsed().as_secs_f64();
        let after = wait_for_page("the last answer to be counted", &endpoint, |page| {
            let counted = stage(page, "count", "answer") - stage(&before, "count", "answer");
            counted >= f64::from(PUTS)
        });
        let passed = |end, name| stage(&after, end, name) - stage(&before, end, name);
        for name in stages {
            assert!(passed("count", name) >= f64::from(PUTS), "{name}: {}", passed("count", name));
        }
        // These stages are parts of the time that the client has waited. The last one may end
        // later.
        let sum: f64 = stages.iter().take(4).map(|name| passed("sum", name)).sum();
        assert!(sum > 0.0 && sum <= took, "{sum} seconds in stages, of {took}");
        assert!(passed("sum", "log") > 0.0);
    }
}

/// The names of metrics in a text, without the ends of a histogram's series.
fn metrics_in(text: &str) -> BTreeSet<&str> {
    let is_of_name = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let words = text.split(|character| !is_of_name(character));
    let begins = ["etcd_", "grpc_server_", "process_", "urd_"];
    let names = words.filter(|word| begins.iter().any(|begin| word.starts_with(begin)));
    let ends = ["_bucket", "_sum", "_count"];
    names.map(|name| ends.iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name)).collect()
}

/// Checks that a cluster serves each metric in the files of `packaging/monitoring`. Those of the
/// archive exist only with `--archive-dir`.
fn find_metrics_of_files(page: &Page) {
    let directory =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../packaging/monitoring");
    for (file, names_min) in [("dashboard.json", 20), ("alerts.yaml", 15)] {
        let text = std::fs::read_to_string(directory.join(file)).expect(file);
        let names = metrics_in(&text);
        assert!(names.len() >= names_min, "{file} has only {names:?}");
        let is_missing = |name: &&str| !page.types.contains_key(*name);
        let missing: Vec<_> = names.into_iter().filter(is_missing).collect();
        let is_of_archive = |name: &&str| name.starts_with("urd_archive_");
        assert!(missing.iter().all(is_of_archive), "{file}: there is no {missing:?}");
    }
}

/// What the expressions of etcd's mixin read, after the same requests to etcd and to the subject.
#[tokio::test]
#[ignore = "needs etcd"]
async fn etcds_alerts_and_dashboards_read_the_values_of_etcd() {
    let mut pages = Vec::new();
    for program in [Program::Etcd, Program::Subject] {
        let server = Launch::new(program).argument("--metrics=extensive").start();
        let endpoint = server.endpoint();
        let mut client = Client::connect(&endpoint).await;
        for number in 0..20_u8 {
            client.put(put_request("key", &[number; 1000])).await.expect("put");
            client.range(get_request("key")).await.expect("get");
        }
        client.put(put_request("", b"no key")).await.expect_err("a put without a key");
        // Shards add the bytes of their connections now and then.
        let page = wait_for_page("the bytes to be counted", &endpoint, |page| {
            page.sum("etcd_network_client_grpc_sent_bytes_total", &[]) >= 20_000.0
        });
        pages.push(page);
    }
    let etcd = &pages[0];
    let subject = &pages[1];
    let put = ("grpc_method", "Put");
    let range = ("grpc_method", "Range");
    let equal: &[(&str, &[(&str, &str)])] = &[
        ("grpc_server_started_total", &[put]),
        ("grpc_server_started_total", &[range]),
        ("grpc_server_handled_total", &[put, ("grpc_code", "OK")]),
        ("grpc_server_handled_total", &[put, ("grpc_code", "InvalidArgument")]),
        ("grpc_server_handled_total", &[("grpc_code", "Unavailable")]),
        ("grpc_server_handling_seconds_count", &[put]),
        ("etcd_server_has_leader", &[]),
        ("etcd_server_leader_changes_seen_total", &[]),
        ("etcd_server_proposals_failed_total", &[]),
        ("etcd_server_proposals_pending", &[]),
        ("etcd_server_quota_backend_bytes", &[]),
        ("etcd_network_peer_sent_failures_total", &[]),
    ];
    for (name, labels) in equal {
        assert_eq!(subject.sum(name, labels), etcd.sum(name, labels), "{name} {labels:?}");
    }
    // Bytes of messages, which differ by the numbers in their headers.
    for name in [
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_network_client_grpc_sent_bytes_total",
    ] {
        let own = subject.sum(name, &[]);
        let etcds = etcd.sum(name, &[]);
        assert!((0.9..=1.1).contains(&(own / etcds)), "{name}: {own}, but {etcds} of etcd");
    }
    for page in &pages {
        let value = |name: &str| page.sum(name, &[]);
        let committed = value("etcd_server_proposals_committed_total");
        let applied = value("etcd_server_proposals_applied_total");
        assert!(committed >= 20.0 && applied == committed, "{committed} {applied}");
        assert!(value("etcd_disk_wal_fsync_duration_seconds_count") >= 20.0);
        assert!(value("etcd_disk_backend_commit_duration_seconds_count") > 0.0);
        assert!(value("process_resident_memory_bytes") > 1e6);
    }
    // Not with etcd: it reads the two sizes at different times, and a commit in between makes them
    // disagree.
    if !subject_is_etcd() {
        let in_use = subject.sum("etcd_mvcc_db_total_size_in_use_in_bytes", &[]);
        let all = subject.sum("etcd_mvcc_db_total_size_in_bytes", &[]);
        assert!(in_use > 0.0 && in_use <= all, "{in_use} of {all}");
    }
}
