//! The metrics of gRPC calls: `grpc_server_*`, and those of `etcd_server_*` that count calls. They
//! are sums over all shards.
//!
//! Names, labels and buckets are those of go-grpc-middleware, which etcd uses. As there, the series
//! of all methods exist from the start.

use std::fmt;

use urd_base::durations::Histogram;
use urd_base::go::CODE_NAMES;
use urd_rpc::Method;
use urd_rpc::counters::{BOUNDS, CallCounters, Count, MethodCounters, REQUEST_BOUNDS};
use urd_rpc::method::Streaming;

use super::page::{Labels, MetricsPage};

pub(super) fn render<'a>(
    page: &mut MetricsPage,
    shards: impl Iterator<Item = &'a CallCounters> + Clone,
    is_extensive: bool,
) {
    let counters_of_shards = |method| shards.clone().map(move |calls| calls.method(method));
    type SelectCounter = fn(&MethodCounters) -> &Count;
    let counters: [(&str, &str, SelectCounter); 3] = [
        ("grpc_server_started_total", "gRPC calls started.", |it| &it.started),
        ("grpc_server_msg_received_total", "Messages received from gRPC clients.", |it| {
            &it.received
        }),
        ("grpc_server_msg_sent_total", "Messages sent to gRPC clients.", |it| &it.sent),
    ];
    for (name, help, select) in counters {
        page.begin_metric(name, help, "counter");
        for method in Method::ALL.iter() {
            let count: u64 = counters_of_shards(*method).map(|it| select(it).get()).sum();
            with_labels(*method, |labels| page.series(labels, count));
        }
    }
    page.begin_metric(
        "grpc_server_handled_total",
        "gRPC calls completed, by status code.",
        "counter",
    );
    for method in Method::ALL.iter() {
        for (code_number, code) in CODE_NAMES.iter().enumerate() {
            let count: u64 =
                counters_of_shards(*method).map(|it| it.handled[code_number].get()).sum();
            with_labels(*method, |labels| {
                let code: (&str, &dyn fmt::Display) = ("grpc_code", code);
                let labels = [&[code], labels].concat();
                page.series(&labels, count);
            });
        }
    }
    page.begin_metric("grpc_server_handling_seconds", "Latency of gRPC calls.", "histogram");
    for method in Method::ALL.iter() {
        let durations = Histogram::new(&BOUNDS);
        counters_of_shards(*method).for_each(|it| durations.add(&it.durations));
        // etcd has this histogram only with `--metrics=extensive`. Its critical alert for slow
        // `unary` calls must not begin to fire after a migration.
        let kind = if is_slow_by_nature(*method) && !is_extensive {
            "long_running"
        } else {
            call_type(*method)
        };
        let (service, name) = method.names();
        page.histogram_series(
            &durations,
            &[("grpc_method", &name), ("grpc_service", &service), ("grpc_type", &kind)],
        );
    }
    render_client_versions(page, shards);
}

/// Renders the metrics of calls that a member has and a proxy lacks: durations of requests, and
/// failed promotions.
pub(super) fn render_requests<'a>(
    page: &mut MetricsPage,
    shards: impl Iterator<Item = &'a CallCounters> + Clone,
) {
    page.begin_metric(
        "etcd_server_request_duration_seconds",
        "Latency of reads, and of requests that go through raft.",
        "histogram",
    );
    for (method, kind) in Method::ALL.iter().filter_map(|it| Some((*it, request_type(*it)?))) {
        for is_success in [false, true] {
            let durations = Histogram::new(&REQUEST_BOUNDS);
            for calls in shards.clone() {
                durations.add(&calls.method(method).durations_by_success[usize::from(is_success)]);
            }
            if durations.count() > 0 {
                page.histogram_series(&durations, &[("success", &is_success), ("type", &kind)]);
            }
        }
    }
    page.begin_metric(
        "etcd_server_learner_promote_failures",
        "Failed calls of MemberPromote, by status code.",
        "counter",
    );
    // Skip code 0, which is `OK`.
    for (code, reason) in CODE_NAMES.iter().enumerate().skip(1) {
        let failures_of_shard =
            |calls: &CallCounters| calls.method(Method::MemberPromote).handled[code].get();
        let count: u64 = shards.clone().map(failures_of_shard).sum();
        if count > 0 {
            page.series(&[("Reason", reason)], count);
        }
    }
}

/// The label `type` of `method` in `etcd_server_request_duration_seconds`. `None` if etcd does not
/// measure the method.
fn request_type(method: Method) -> Option<String> {
    use Method::{Alarm, Compact, DeleteRange, LeaseGrant, LeaseRevoke, Put, Range, Txn};
    let (service, name) = method.names();
    match method {
        Compact => Some("Compaction".to_owned()),
        Range | Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke | Alarm => Some(name.to_owned()),
        _ if service == "etcdserverpb.Auth" => {
            Some(format!("Auth{}", name.trim_start_matches("Auth")))
        }
        _ => None,
    }
}

/// Whether a unary method waits for others, hashes a password, or reads all data.
fn is_slow_by_nature(method: Method) -> bool {
    use Method::{
        AuthUserAdd, AuthUserChangePassword, Authenticate, Campaign, Compact, Hash, HashKv, Lock,
        MoveLeader,
    };
    method.path().starts_with("/urdpb.")
        || matches!(
            method,
            Lock | Campaign
                | MoveLeader
                | Compact
                | Hash
                | HashKv
                | Authenticate
                | AuthUserAdd
                | AuthUserChangePassword
        )
}

fn call_type(method: Method) -> &'static str {
    match method.streaming() {
        Streaming::Unary => "unary",
        Streaming::Answers => "server_stream",
        Streaming::Both => "bidi_stream",
    }
}

fn with_labels(method: Method, render: impl FnOnce(Labels<'_>)) {
    let (service, name) = method.names();
    let kind = call_type(method);
    render(&[("grpc_method", &name), ("grpc_service", &service), ("grpc_type", &kind)]);
}

fn render_client_versions<'a>(
    page: &mut MetricsPage,
    shards: impl Iterator<Item = &'a CallCounters>,
) {
    let mut sums = std::collections::BTreeMap::<(String, &str), u64>::new();
    for calls in shards {
        let by_version = calls
            .clients
            .iter()
            .filter_map(|client| client.version.get().map(|version| (version.to_string(), client)));
        for (version, client) in by_version.chain([("other".to_owned(), &calls.other_clients)]) {
            for (kind, count) in [("stream", &client.streams), ("unary", &client.unary)] {
                *sums.entry((version.clone(), kind)).or_default() += count.get();
            }
        }
    }
    page.begin_metric(
        "etcd_server_client_requests_total",
        "gRPC calls by the API version of the client.",
        "counter",
    );
    for ((version, kind), count) in sums.into_iter().filter(|(_, count)| *count > 0) {
        page.series(&[("client_api_version", &version), ("type", &kind)], count);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use urd_rpc::Code;
    use urd_rpc::counters::{CLIENTS_MAX, ClientVersion};

    use super::*;

    fn page(shards: &[CallCounters]) -> String {
        let mut page = MetricsPage::default();
        render(&mut page, shards.iter(), /* is_extensive */ false);
        assert!(page.text.contains(
            r#"_count{grpc_method="Lock",grpc_service="v3lockpb.Lock",grpc_type="long_running"} 0"#
        ));
        page.text
    }

    #[test]
    fn calls_of_all_shards_are_added_up_by_method_and_code() {
        let shards = [CallCounters::default(), CallCounters::default()];
        let version = ClientVersion::from("3.7");
        for calls in &shards {
            let start = calls.started(Method::Put, version);
            calls.received(Method::Put);
            calls.handled(Method::Put, Code::Unavailable, start);
        }
        let start = shards[0].started(Method::Watch, ClientVersion::default());
        // Well below the bound of its bucket, because the test may have to wait for a CPU.
        let long_ago = start - Duration::from_secs(3);
        shards[0].handled(Method::Watch, Code::Cancelled, long_ago);
        let text = page(&shards);
        let put = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
        let watch =
            "grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"";
        for line in [
            format!("grpc_server_started_total{{{put}}} 2"),
            format!("grpc_server_msg_received_total{{{put}}} 2"),
            format!("grpc_server_msg_sent_total{{{put}}} 0"),
            format!("grpc_server_handled_total{{grpc_code=\"Unavailable\",{put}}} 2"),
            format!("grpc_server_handled_total{{grpc_code=\"OK\",{put}}} 0"),
            format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{watch}}} 1"),
            format!("grpc_server_handling_seconds_bucket{{{watch},le=\"2.5\"}} 0"),
            format!("grpc_server_handling_seconds_bucket{{{watch},le=\"5\"}} 1"),
            format!("grpc_server_handling_seconds_count{{{put}}} 2"),
            "etcd_server_client_requests_total{client_api_version=\"3.7\",type=\"unary\"} 2".into(),
            "etcd_server_client_requests_total{client_api_version=\"unknown\",type=\"stream\"} 1"
                .into(),
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }

    #[test]
    fn the_number_of_client_versions_is_limited() {
        let calls = CallCounters::default();
        for number in 0..1000 {
            calls.started(Method::Range, ClientVersion::from(&*format!("v{number}")));
        }
        let text = page(&[calls]);
        let series = text.lines().filter(|line| line.starts_with("etcd_server_client_requests"));
        assert_eq!(series.count(), CLIENTS_MAX + 1);
        let other = "{client_api_version=\"other\",type=\"unary\"} 984\n";
        assert!(text.contains(other), "{text}");
    }
}
