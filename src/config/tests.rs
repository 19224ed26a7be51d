//! Tests of whole configurations. Expected errors are those of etcd 3.4 for the same arguments, up
//! to the semicolon.

mod compatibility;
mod file;
mod obsolete_settings;
mod overridden;
mod samples;
mod secrets;
mod table;
mod tls;
mod values;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use urd_base::identity::{cluster_id, member_id};
use urd_base::limits;
use urd_base::url::are_equivalent;

use super::*;
use crate::log::{Level, LogFormat, Output};

/// Takes arguments separated by spaces, and variables as `NAME=value`.
fn load(arguments: &str, variables: &[&str]) -> Result<LoadedCommand, ConfigFailure> {
    let variables = variables.iter().map(|variable| {
        let (name, value) = variable.split_once('=').expect("NAME=value");
        (OsString::from(name), OsString::from(value))
    });
    Config::load(arguments.split_whitespace().map(OsString::from), variables)
}

#[track_caller]
fn run(arguments: &str, variables: &[&str]) -> (Config, Vec<String>) {
    match load(arguments, variables) {
        Ok(LoadedCommand::Run { config, warnings }) => (*config, warnings),
        other => panic!("{arguments:?} {variables:?} gave {other:?}"),
    }
}

#[track_caller]
fn config(arguments: &str) -> Config {
    let (config, warnings) = run(arguments, &[]);
    assert_eq!(warnings, Vec::<String>::new(), "warnings of {arguments:?}");
    config
}

#[track_caller]
fn failure(arguments: &str, variables: &[&str]) -> ConfigFailure {
    match load(arguments, variables) {
        Err(failure) => failure,
        Ok(LoadedCommand::Run { config, .. }) => match first_start(&config) {
            Err(failure) => failure,
            Ok(()) => panic!("{arguments:?} {variables:?} gave {config:?}"),
        },
        Ok(other) => panic!("{arguments:?} {variables:?} gave {other:?}"),
    }
}

/// The checks of a first start, without resolving names.
fn first_start(config: &Config) -> Result<(), ConfigFailure> {
    config.validate_first_start(|urls, others| Ok(are_equivalent(urls, others)))
}

fn texts(urls: &[impl ToString]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}

#[test]
fn the_tolerated_silence_of_a_leader_has_its_own_flag() {
    for (arguments, milliseconds) in [
        ("", 300),
        ("--heartbeat-interval=200", 600),
        ("--election-timeout=1000", 1000),
        ("--leader-silence-timeout=1s", 1000),
        ("--election-timeout=5000 --leader-silence-timeout=300ms", 300),
    ] {
        assert_eq!(config(arguments).silence_min().as_millis(), milliseconds, "{arguments}");
    }
    for value in ["199ms", "2s"] {
        let refusal = failure(&format!("--leader-silence-timeout={value}"), &[]).to_string();
        assert!(refusal.contains("must be between"), "{refusal}");
    }
}

#[test]
fn defaults_are_etcds() {
    let config = config("");
    assert_eq!(config, Config::default());
    config.validate().expect("the defaults are valid");

    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir, Path::new("default.urd"));
    assert_eq!(config.wal_dir, None);
    assert_eq!(config.log_dir(), Path::new("default.urd/member/wal"));
    assert_eq!(texts(&config.listen_client_urls), ["http://localhost:2379"]);
    assert_eq!(
        config.listen_client_urls[0].address(),
        &ListenAddress::Tcp(SocketAddr::from(([127, 0, 0, 1], 2379)))
    );
    assert_eq!(texts(&config.listen_peer_urls), ["http://localhost:2380"]);
    assert!(config.listen_client_http_urls.is_empty());
    assert!(config.listen_metrics_urls.is_empty());
    assert_eq!(texts(&config.advertise_client_urls), ["http://localhost:2379"]);
    assert_eq!(texts(&config.initial_advertise_peer_urls), ["http://localhost:2380"]);
    assert_eq!(config.initial_cluster.to_string(), "default=http://localhost:2380");
    assert_eq!(config.initial_cluster_token, "etcd-cluster");
    assert_eq!(config.initial_cluster_state, ClusterState::New);
    assert_eq!(config.heartbeat_interval, Duration::from_millis(100));
    assert_eq!(config.election_timeout, Duration::from_secs(1));
    assert!(config.pre_vote);
    assert_eq!(config.max_request_bytes, limits::REQUEST_BYTES_DEFAULT);
    assert_eq!(config.max_txn_ops, limits::TXN_OPS_DEFAULT);
    assert_eq!(config.max_concurrent_streams, u32::MAX);
    let min_time = Duration::from_secs(5);
    let interval = Duration::from_secs(7200);
    let timeout = Duration::from_secs(20);
    assert_eq!(config.grpc_keepalive, Keepalive { min_time, interval, timeout });
    assert_eq!((config.shards, config.cpus, config.memory_limit), (None, None, None));
    assert_eq!(config.log.level, Level::Info);
    assert_eq!(config.log.format, LogFormat::Json);
    assert_eq!(config.log.outputs, [Output::Stderr]);
}

#[test]
fn flags_are_read_in_every_syntax() {
    for form in ["--name=x", "--name x", "-name=x", "-name x", "--name=y --name=x", "-name x --"] {
        let config = config(form);
        assert_eq!(config.name, "x", "{form}");
        assert_eq!(config.data_dir, Path::new("x.urd"), "{form}");
        assert_eq!(config.initial_cluster.to_string(), "x=http://localhost:2380", "{form}");
    }
    // As in Go, the argument after a flag is its value even if it looks like a flag.
    assert_eq!(config("--initial-cluster-token --name").initial_cluster_token, "--name");
    assert_eq!(config("--initial-cluster-token a=b=c").initial_cluster_token, "a=b=c");
    assert_eq!(config("--initial-cluster-token=").initial_cluster_token, "");

    for (form, expected) in [
        ("--pre-vote", true),
        ("-pre-vote --name x", true),
        ("--pre-vote=true", true),
        ("--pre-vote=T", true),
        ("--pre-vote=1", true),
        ("--pre-vote=false", false),
        ("-pre-vote=0", false),
    ] {
        assert_eq!(config(form).pre_vote, expected, "{form}");
    }
}

#[test]
fn flags_set_their_fields() {
    let config = config(
        "--name m1 --data-dir /d --wal-dir /w --listen-client-urls http://0.0.0.0:1,http://[::1]:2 \
         --listen-client-http-urls http://127.0.0.1:3 --listen-peer-urls http://127.0.0.1:4 \
         --listen-metrics-urls http://127.0.0.1:0 --advertise-client-urls https://b:6,http://a:5 \
         --initial-advertise-peer-urls http://p:7 --initial-cluster m1=http://p:7 \
         --initial-cluster-token t --initial-cluster-state existing --heartbeat-interval 10 \
         --election-timeout 50 --pre-vote=false --max-request-bytes 0x100 --max-txn-ops 5 \
         --max-concurrent-streams 0 --grpc-keepalive-min-time 1m30s --grpc-keepalive-interval 0 \
         --grpc-keepalive-timeout 1.5s --shards 2 --io epoll --cpus 3,0-1 --memory-limit 2G --log-level debug \
         --log-format console --log-outputs /l,stdout,stderr --logger zap",
    );
    assert_eq!(config.name, "m1");
    assert_eq!(config.data_dir, Path::new("/d"));
    assert_eq!(config.log_dir(), Path::new("/w"));
    let addresses: Vec<_> = config.listen_client_urls.iter().map(ListenUrl::address).collect();
    let tcp = |address: &str| ListenAddress::Tcp(address.parse().unwrap());
    assert_eq!(addresses, [&tcp("0.0.0.0:1"), &tcp("[::1]:2")]);
    assert_eq!(texts(&config.listen_client_http_urls), ["http://127.0.0.1:3"]);
    assert_eq!(texts(&config.listen_peer_urls), ["http://127.0.0.1:4"]);
    assert_eq!(texts(&config.listen_metrics_urls), ["http://127.0.0.1:0"]);
    assert_eq!(texts(&config.advertise_client_urls), ["http://a:5", "https://b:6"]);
    assert_eq!(texts(&config.initial_advertise_peer_urls), ["http://p:7"]);
    assert_eq!(config.initial_cluster.to_string(), "m1=http://p:7");
    assert_eq!(config.initial_cluster_token, "t");
    assert_eq!(config.initial_cluster_state, ClusterState::Existing);
    assert_eq!(config.heartbeat_interval, Duration::from_millis(10));
    assert_eq!(config.election_timeout, Duration::from_millis(50));
    assert!(!config.pre_vote);
    assert_eq!(config.max_request_bytes, 256);
    assert_eq!(config.max_txn_ops, 5);
    assert_eq!(config.max_concurrent_streams, u32::MAX);
    assert_eq!(config.grpc_keepalive.min_time, Duration::from_secs(90));
    assert_eq!(config.grpc_keepalive.interval, Duration::ZERO);
    assert_eq!(config.grpc_keepalive.timeout, Duration::from_millis(1500));
    assert_eq!(config.shards.map(NonZeroUsize::get), Some(2));
    assert_eq!(config.io, Some(urd_runtime::Io::Epoll));
    assert_eq!(config.cpus, Some(vec![0, 1, 3]));
    assert_eq!(config.memory_limit, Some(2 << 30));
    assert_eq!(config.log.level, Level::Debug);
    assert_eq!(config.log.format, LogFormat::Console);
    assert_eq!(config.log.outputs, [Output::File("/l".into()), Output::Stderr, Output::Stdout]);
}

#[test]
fn v2_is_served_by_default() {
    let read = |arguments: &str| {
        let Config { enable_v2, v2_history, .. } = config(arguments);
        (enable_v2, v2_history)
    };
    assert_eq!(read(""), (true, 1000));
    assert_eq!(read("--enable-v2"), (true, 1000));
    assert_eq!(read("--enable-v2=false --v2-history 10000000"), (false, 10_000_000));
    for (arguments, is_open) in [("", false), ("--enable-v2", true), ("--enable-v2=false", false)] {
        assert_eq!(config(arguments).is_v2_open, is_open, "{arguments}");
    }
    for events in ["0", "999", "10000001"] {
        let text = failure(&format!("--v2-history={events}"), &[]).to_string();
        assert!(text.contains("must be from 1000 to 10000000"), "{text}");
    }
}

#[test]
fn cors_takes_urls_or_all() {
    let read = |arguments: &str| config(arguments).cors;
    assert!(read("").is_empty());
    assert_eq!(read("--cors=*,https://a"), ["*", "https://a"]);
    assert_eq!(read("--cors http://b:1,http://a:1"), ["http://a:1", "http://b:1"]);
    failure("--cors=a:1", &[]);
    failure("--cors=http://a/path", &[]);
}

#[test]
fn the_unit_of_the_retention_depends_on_the_mode() {
    let read = |arguments: &str| config(arguments).auto_compaction;
    let periodic = |seconds| AutoCompaction::Periodic(Duration::from_secs(seconds));
    assert_eq!(read(""), AutoCompaction::Off);
    assert_eq!(read("--auto-compaction-retention=0"), AutoCompaction::Off);
    assert_eq!(read("--auto-compaction-retention=0s"), AutoCompaction::Off);
    assert_eq!(read("--auto-compaction-retention=10"), periodic(36_000));
    assert_eq!(read("--auto-compaction-retention=30m"), periodic(1800));
    let revisions = "--auto-compaction-mode=revision --auto-compaction-retention=1000";
    assert_eq!(read(revisions), AutoCompaction::Revision(1000));
    for wrong in ["-1", "soon", "7d"] {
        failure(&format!("--auto-compaction-retention={wrong}"), &[]);
    }
    failure("--auto-compaction-mode=never", &[]);
}

#[test]
fn invalid_flags_give_etcds_errors() {
    let refusals = [
        ("--nam x", "flag provided but not defined: -nam; did you mean --name?"),
        (
            "--listen-client-url x",
            "flag provided but not defined: -listen-client-url; did you mean --listen-client-urls?",
        ),
        ("--zzz", "flag provided but not defined: -zzz"),
        ("--name", "flag needs an argument: -name"),
        ("---x", "bad flag syntax: ---x"),
        ("-=x", "bad flag syntax: -=x"),
        ("foo", "\"foo\" is not a valid flag"),
        ("-", "\"-\" is not a valid flag"),
        ("-- --name", "\"--name\" is not a valid flag"),
        (
            "/usr/local/bin/etcd --name x",
            "\"/usr/local/bin/etcd\" is not a valid flag; leave out the program's name",
        ),
        (
            "--initial-cluster a=http://a:1, b=http://b:1",
            "\"b=http://b:1\" is not a valid flag; put a list with spaces in quotes, or leave out the \
             spaces",
        ),
        (
            "--pre-vote false",
            "\"false\" is not a valid flag; a boolean takes its value after an \
            equals sign: --pre-vote=false",
        ),
        (
            "--pre-vote=maybe",
            "invalid boolean value \"maybe\" for -pre-vote: parse error; write true or false",
        ),
        (
            "--enable-v2=maybe",
            "invalid boolean value \"maybe\" for -enable-v2: parse error; write true or false",
        ),
        (
            "--heartbeat-interval=x",
            "invalid value \"x\" for flag -heartbeat-interval: parse error; write a whole number",
        ),
        (
            "--heartbeat-interval=99999999999999999999",
            "invalid value \"99999999999999999999\" for flag -heartbeat-interval: value out of \
             range",
        ),
        (
            "--quota-backend-bytes x",
            "invalid value \"x\" for flag -quota-backend-bytes: parse error; write a whole number",
        ),
        (
            "--grpc-keepalive-timeout 5",
            "invalid value \"5\" for flag -grpc-keepalive-timeout: parse error; write the unit too, \
             like 5s, 5m or 5h",
        ),
        (
            "--quota-backend-bytes=8G",
            "invalid value \"8G\" for flag -quota-backend-bytes: parse error; write the bytes as a \
             number: 8589934592",
        ),
        (
            "--corrupt-check-time=1d",
            "invalid value \"1d\" for flag -corrupt-check-time: parse error; write 24h",
        ),
        (
            "--election-timeout=1s",
            "invalid value \"1s\" for flag -election-timeout: parse error; write the milliseconds: \
             1000",
        ),
        (
            "-max-retry-attempts 10",
            "\"10\" is not a valid flag; a boolean takes its value after an equals sign: \
             --max-retry-attempts=10",
        ),
        (
            "--v2-deprecation=never",
            "invalid value \"never\" for flag -v2-deprecation: invalid value \"never\"; must be one \
             of not-yet, write-only, write-only-skip-check, write-only-drop-data, gone",
        ),
        (
            "--feature-gates=CompactHashChecks=true",
            "invalid value \"CompactHashChecks=true\" for flag -feature-gates: unrecognized feature \
             gate: CompactHashChecks; must be one of AllAlpha, AllBeta, AutoPromoteLearners, CompactHashCheck, \
             FastLeaseKeepAlive, InitialCorruptCheck, LeaseCheckpoint, LeaseCheckpointPersist, \
             PriorityRequest, SetMemberLocalAddr, StopGRPCServiceOnDefrag, \
             TxnModeWriteWithSharedBuffer",
        ),
        (
            "--feature-gates=CompactHashCheck",
            "invalid value \"CompactHashCheck\" for flag -feature-gates: missing bool value for \
             CompactHashCheck; write CompactHashCheck=true",
        ),
        (
            "--initial-cluster-state x",
            "invalid value \"x\" for flag -initial-cluster-state: \
            invalid value; must be one of new, existing",
        ),
        (
            "--log-level loud",
            "invalid value \"loud\" for flag -log-level: unrecognized level: \"loud\"; must be one of \
             debug, info, warn, error, panic, fatal",
        ),
        (
            "--max-concurrent-streams 4294967296",
            "invalid value \"4294967296\" for flag -max-concurrent-streams: value out of range",
        ),
        ("--shards 0", "invalid value \"0\" for flag -shards: must be at least 1"),
        ("--shards 9999", "invalid value \"9999\" for flag -shards: must be at most 8192"),
        (
            "--memory-limit 2x",
            "invalid value \"2x\" for flag -memory-limit: parse error; write a size like 512MiB or 2GiB",
        ),
        (
            "--memory-limit 10M",
            "invalid value \"10M\" for flag -memory-limit: must be at least 64MiB",
        ),
        ("--cpus 3-1", "invalid value \"3-1\" for flag -cpus: the range 3-1 ends before it begins"),
        (
            "--listen-client-urls ftp://x",
            "invalid value \"ftp://x\" for flag \
            -listen-client-urls: URL scheme must be http, https, unix, or unixs: ftp://x; write the port \
             too, like http://x:2379",
        ),
        (
            "--listen-client-urls http://127.0.0.1",
            "invalid value \"http://127.0.0.1\" for flag \
            -listen-client-urls: URL address does not have the form \"host:port\": \
             http://127.0.0.1; write the port too, like http://127.0.0.1:2379",
        ),
        (
            "--listen-peer-urls http://localhost:1/",
            "invalid value \"http://localhost:1/\" for \
            flag -listen-peer-urls: URL must not contain a path: http://localhost:1/; write \
             http://localhost:1",
        ),
    ];
    check_refusals(&refusals);
}

#[test]
fn invalid_combinations_give_etcds_errors() {
    let refusals = [
        (
            "--listen-client-urls http://localhost:23790",
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            "--listen-client-urls http://example.com:2379 --advertise-client-urls http://x:1",
            "--listen-client-urls: expected IP in URL for binding (http://example.com:2379); write an \
             address of this machine, or 0.0.0.0 for all of them",
        ),
        (
            "--listen-peer-urls http://:2380",
            "--listen-peer-urls: expected IP in URL for binding (http://:2380); write an address of \
             this machine, or 0.0.0.0 for all of them",
        ),
        (
            "--advertise-client-urls http://:2379",
            "--advertise-client-urls \"http://:2379\" must \
            be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" \
            (unexpected empty host (http://:2379))",
        ),
        (
            "--initial-advertise-peer-urls http://:1",
            "--initial-advertise-peer-urls \
            \"http://:1\" must be \"host:port\" (unexpected empty host (http://:1))",
        ),
        ("--max-learners -1", "invalid value \"-1\" for flag -max-learners: must not be negative"),
        ("--heartbeat-interval 0", "--heartbeat-interval must be >0 (set to 0ms)"),
        ("--election-timeout 0", "--election-timeout must be >0 (set to 0ms)"),
        (
            "--election-timeout 499",
            "--election-timeout[499ms] should be at least as 5 times as \
            --heartbeat-interval[100ms]",
        ),
        (
            "--election-timeout 50001",
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
        ),
        (
            "--heartbeat-interval 18446744073709551615",
            "--election-timeout[1000ms] should be at \
            least as 5 times as --heartbeat-interval[18446744073709551615ms]",
        ),
        (
            "--max-request-bytes 0",
            "--max-request-bytes must be 1 to 16777216 (set to 0): a \
            request must fit in the log several times",
        ),
        (
            "--shards 3 --cpus 0,1",
            "--shards=3 is more than the 2 CPUs of --cpus: each shard needs one",
        ),
        ("--name=", "--name must not be empty"),
        (
            "--initial-cluster a=http://localhost:2380",
            "couldn't find local name \"default\" in the initial cluster configuration; --name must be \
             one of the names in --initial-cluster=a=http://localhost:2380",
        ),
        (
            "--initial-cluster default=foo",
            "error setting up initial cluster: URL scheme must be \
            http, https, unix, or unixs: foo; write the port too, like http://foo:2379",
        ),
        (
            "--initial-cluster default=http://localhost:2381",
            "--initial-cluster has \
            default=http://localhost:2381 but missing from \
            --initial-advertise-peer-urls=http://localhost:2380; both flags must have the same URLs \
             for this member",
        ),
        (
            "--initial-advertise-peer-urls http://a:1,http://b:2 \
             --initial-cluster default=http://a:1",
            "--initial-advertise-peer-urls has http://b:2 but missing from \
            --initial-cluster=default=http://a:1; both flags must have the same URLs for this member",
        ),
        (
            "--initial-cluster default=http://localhost:2380,b=http://localhost:2380",
            "initial \
            cluster b=http://localhost:2380,default=http://localhost:2380 has duplicate url; each member \
             needs different URLs",
        ),
        (
            "--listen-peer-urls http://0.0.0.0:2379",
            "--listen-client-urls has http://localhost:2379, and --listen-peer-urls has \
             http://0.0.0.0:2379, which is the same address: change the port of one of them, or \
             remove one",
        ),
        ("--log-outputs a,default", "multi logoutput for \"default\" is not supported yet"),
        ("--logger x", "unknown logger option \"x\""),
    ];
    check_refusals(&refusals);
}

/// Many unit files raise etcd's limits with these flags, so they must not be errors.
#[test]
fn values_out_of_range_are_replaced_by_the_bound() {
    let (config, warnings) = run(
        "--max-request-bytes=33554432 --watch-progress-notify-interval=1ms --max-txn-ops=0 \
         --max-concurrent-streams=300000",
        &[],
    );
    assert_eq!(config.max_request_bytes, limits::REQUEST_BYTES_MAX);
    assert_eq!(config.watch_progress_notify_interval, Duration::from_millis(100));
    assert_eq!(config.max_txn_ops, 0);
    assert_eq!(
        warnings,
        [
            "--max-request-bytes=33554432 is above the maximum of 16777216, \
             which is used instead",
            "--max-concurrent-streams=300000 is above the maximum of 262144, \
             which is used instead",
            "--watch-progress-notify-interval=1ms is below the minimum of 100ms, \
             which is used instead",
        ]
    );
    let (_, warnings) = run("", &["ETCD_MAX_REQUEST_BYTES=99999999999"]);
    assert_eq!(
        warnings,
        [
            "--max-request-bytes=99999999999 (from ETCD_MAX_REQUEST_BYTES) is above the maximum of 16777216, \
             which is used instead"
        ]
    );
}

#[test]
fn empty_and_zero_values_mean_the_default_as_in_etcd() {
    for arguments in [
        "--log-level= --log-format= --log-outputs= --cors= --data-dir= --initial-cluster=",
        "--listen-peer-urls= --initial-advertise-peer-urls= --advertise-client-urls=",
        "--listen-client-urls= --advertise-client-urls=",
        "--snapshot-count=0 --quota-backend-bytes=0 --watch-progress-notify-interval=0",
        "--watch-progress-notify-interval=-1s --auto-compaction-retention= --feature-gates=",
        "--max-concurrent-streams=0 --log-level=INFO --host-whitelist=",
    ] {
        assert_eq!(config(arguments), Config::default(), "{arguments}");
    }
    let keepalive = config("--grpc-keepalive-interval=-5s --grpc-keepalive-min-time=-1s");
    assert_eq!(keepalive.grpc_keepalive.interval, Duration::ZERO);
    assert_eq!(keepalive.grpc_keepalive.min_time, Duration::ZERO);
}

#[test]
fn a_feature_gate_turns_on_the_comparison_of_hashes() {
    let time = |arguments: &str| config(arguments).compact_hash_check_time.as_secs();
    assert_eq!(time(""), 0);
    assert_eq!(time("--compact-hash-check-time=5m"), 300);
    assert_eq!(time("--feature-gates=CompactHashCheck=true"), 60);
    assert_eq!(time("--feature-gates=AllAlpha=true"), 60);
    let promotes = |text: &str| config(text).promotes_learners;
    assert!(promotes("--feature-gates=AutoPromoteLearners=true"));
    assert!(!promotes("--feature-gates=AllAlpha=true") && !promotes(""));
    assert_eq!(time("--feature-gates=AllAlpha=true,CompactHashCheck=false"), 0);
    assert_eq!(time("--feature-gates=CompactHashCheck=true --compact-hash-check-time=5m"), 300);
    assert_eq!(time("--feature-gates=CompactHashCheck=false --compact-hash-check-time=5m"), 0);
    let checks = |text: &str| run(text, &[]).0.initial_corrupt_check;
    assert!(
        checks("--feature-gates=InitialCorruptCheck=true")
            && checks("--feature-gates=AllAlpha=true")
    );
    assert!(checks("--experimental-initial-corrupt-check") && !checks(""));
    assert!(!checks("--feature-gates=InitialCorruptCheck=false,AllAlpha=true"));
    let (_, warnings) = run("--feature-gates=InitialCorruptCheck=true,PriorityRequest=true", &[]);
    let idle = "--feature-gates=PriorityRequest=true has no effect: requests are applied in the order of the log";
    assert_eq!(warnings, [idle]);
}

#[test]
fn unknown_variables_may_have_any_value() {
    let (config, warnings) = run(
        "",
        &[
            "ETCD_PORT=tcp://10.96.0.12:2379",
            "ETCD_SERVICE_HOST=10.96.0.12",
            "ETCD_SERVICE_PORT_CLIENT=2379",
            "ETCD_PORT_2379_TCP_PROTO=tcp",
            "ETCD_ON_K8S=yes",
            "ETCD_NAME=m",
            "ETCD_INITIAL_CLUSTER=",
            "ETCD_PROXY=off",
        ],
    );
    let former = "ETCD_DEBUG=verbose";
    let (_, removed) = run("", &[former]);
    assert!(removed[0].starts_with("--debug (from ETCD_DEBUG) was removed"), "{removed:?}");
    assert_eq!(config.name, "m");
    assert!(
        warnings.iter().all(|text| text.starts_with("unrecognized environment variable ETCD_"))
    );
    assert!(!warnings.iter().any(|text| text.contains("did you mean")), "{warnings:?}");
    assert_eq!(warnings.len(), 5);
}

#[test]
fn a_proxy_is_refused() {
    check_refusals(&[(
        "--proxy on",
        "--proxy cannot be used: etcd has removed the v2 proxy, and Urd would start a member; \
             remove the flag",
    )]);
}

#[track_caller]
fn check_refusals(refusals: &[(&str, &str)]) {
    for (arguments, text) in refusals {
        let failure = failure(arguments, &[]);
        assert_eq!(failure.to_string(), *text, "{arguments}");
    }
}

#[test]
fn members_of_one_host_get_different_indexes() {
    let index = |name: &str, cluster: &str| {
        let own = cluster.split(',').find_map(|member| member.strip_prefix(&format!("{name}=")));
        let own = own.expect("a member of the cluster");
        let arguments = format!(
            "--name {name} --initial-cluster {cluster} --initial-advertise-peer-urls {own}"
        );
        run(&arguments, &[]).0.index_on_host()
    };
    let cluster =
        "c=http://127.0.0.1:3,a=http://127.0.0.1:1,b=http://localhost:2,d=http://10.0.0.9:1";
    let indexes = ["a", "b", "c", "d"].map(|name| index(name, cluster));
    assert_eq!(indexes, [Some(0), Some(1), Some(2), None]);
    assert_eq!(run("", &[]).0.index_on_host(), None);
}

#[test]
fn variables_set_flags_that_are_not_on_the_command_line() {
    let (config, warnings) =
        run("", &["ETCD_NAME=e", "ETCD_PRE_VOTE=0", "ETCD_DATA_DIR=", "PATH=/"]);
    assert_eq!((config.name.as_str(), config.pre_vote), ("e", false));
    assert_eq!(config.data_dir, Path::new("e.urd"));
    assert_eq!(warnings, Vec::<String>::new());

    let (config, warnings) = run("--name f", &["ETCD_NAME=e"]);
    assert_eq!(config.name, "f");
    assert_eq!(warnings, ["ETCD_NAME is ignored, because --name is set too"]);

    let (_, warnings) = run("", &["ETCD_MAX_SNAPSHOTS=5"]);
    assert_eq!(
        warnings,
        [
            "--max-snapshots (from ETCD_MAX_SNAPSHOTS) has no effect: only the newest checkpoint is kept"
        ]
    );

    let variables =
        ["ETCD_NAMES=secret", "ETCD_VERSION=v3", "ETCD_UNSUPPORTED_ARCH=arm", "ETCD_Q=1"];
    let (_, warnings) = run("", &variables);
    assert_eq!(
        warnings,
        [
            "unrecognized environment variable ETCD_NAMES; did you mean ETCD_NAME?",
            "unrecognized environment variable ETCD_Q",
        ]
    );

    // A shell removes quotes, `docker --env-file` does not.
    let (config, warnings) = run("", &["ETCD_NAME=\"m\"", "ETCD_INITIAL_CLUSTER_TOKEN=it's"]);
    assert_eq!(config.name, "\"m\"");
    assert!(warnings[0].starts_with("the value of ETCD_NAME includes its quotes"), "{warnings:?}");
    assert_eq!(warnings.len(), 1);

    let failure = failure("", &["ETCD_HEARTBEAT_INTERVAL=x"]);
    assert_eq!(
        failure.to_string(),
        "invalid value \"x\" for ETCD_HEARTBEAT_INTERVAL: parse error; write a whole number"
    );
    // The same rule as for the flag.
    let failure = self::failure("", &["ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:1"]);
    assert!(failure.to_string().starts_with("--advertise-client-urls is required"), "{failure}");
}

#[cfg(unix)]
#[test]
fn arguments_must_be_unicode() {
    use std::os::unix::ffi::OsStringExt;

    let bad = || OsString::from_vec(vec![b'x', 0xff]);
    let failure = Config::load([bad()], []).unwrap_err();
    assert_eq!(failure.to_string(), "the argument \"x\\xFF\" is not UTF-8");
    let failure = Config::load([], [(OsString::from("ETCD_NAME"), bad())]).unwrap_err();
    assert_eq!(failure.to_string(), "the value of ETCD_NAME is not UTF-8");
    // Variables of other programs are ignored.
    let others = ["OTHER", "ETCD_ROOT_PASSWORD"].map(|name| (OsString::from(name), bad()));
    Config::load([], others.into_iter().chain([(bad(), bad())])).unwrap();
}

#[test]
fn help_and_version_take_precedence() {
    for arguments in ["--help", "-h", "--name x -help", "--heartbeat-interval 0 --help"] {
        assert!(matches!(load(arguments, &[]), Ok(LoadedCommand::Help(_))), "{arguments}");
    }
    for arguments in ["--version", "-version", "--version=true", "--version --heartbeat-interval 0"]
    {
        let Ok(LoadedCommand::Version(text)) = load(arguments, &[]) else { panic!("{arguments}") };
        let lines: Vec<_> = text.lines().collect();
        let ours = format!("urd Version: {}", env!("CARGO_PKG_VERSION"));
        let understood = "Cluster: versions 2 to 15";
        assert_eq!(
            lines,
            ["etcd Version: 3.7.1", ours.as_str(), understood, "Peers: versions 14 to 15"]
        );
    }
    config("--version=false");
    // As in Go, an error before them takes precedence.
    failure("--nope --help", &[]);
}

#[test]
fn version_refuses_a_value_that_is_not_a_boolean() {
    let text = failure("--version=yes", &[]).to_string();
    assert!(text.starts_with(r#"invalid boolean value "yes" for -version: "#), "{text}");
}

#[test]
fn equivalent_peer_urls_match() {
    let config = config(
        "--initial-advertise-peer-urls http://127.0.0.1:2380 \
         --initial-cluster default=http://localhost:2380",
    );
    first_start(&config).expect("the URLs are equivalent");
}

#[test]
fn only_the_first_start_checks_the_initial_cluster() {
    for cluster in ["other=http://a:1", "default=http://a:1", "nonsense", "default=http://a"] {
        let config = config(&format!("--initial-cluster {cluster}"));
        first_start(&config).expect_err(cluster);
    }
    // A joining member may have other URLs in `--initial-cluster`.
    let joins = "--initial-cluster default=http://a:1 --initial-cluster-state existing";
    first_start(&config(joins)).expect("a joining member needs no equal URLs");
}

#[test]
fn ids_are_those_of_etcd() {
    let id = |arguments| {
        let identity = config(arguments).identity();
        (identity.member.to_string(), identity.cluster.to_string())
    };
    // The ids of etcd with these flags.
    assert_eq!(id(""), ("8e9e05c52164694d".into(), "cdf818194e3a8c32".into()));
    assert_eq!(
        id("--name m1 --initial-advertise-peer-urls http://127.0.0.1:23811 \
            --initial-cluster-token tok-7"),
        ("25fa19a17d3a2cf9".into(), "e9bf0dca6b322471".into())
    );

    let url = |text| Url::parse(text).unwrap();
    let urls = [url("http://b:1"), url("http://a:1")];
    let sorted = [url("http://a:1"), url("http://b:1")];
    assert_eq!(member_id(&urls, "t"), member_id(&sorted, "t"));
    assert_ne!(member_id(&urls, "t"), member_id(&urls, "u"));
    let members = ["http://10.0.1.10:2380", "http://10.0.1.11:2380", "http://10.0.1.12:2380"]
        .map(|text| member_id(&[url(text)], "etcd-cluster"));
    let mut turned = members;
    turned.reverse();
    assert_eq!(cluster_id(&members), cluster_id(&turned));
    assert_ne!(cluster_id(&members), cluster_id(&members[1..]));
}

/// Writes a file in a temporary directory.
fn file(bytes: impl AsRef<[u8]>) -> (tempfile::TempDir, PathBuf) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("urd.yml");
    std::fs::write(&path, bytes).expect("write the file");
    (directory, path)
}
