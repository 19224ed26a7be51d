//! The table of all flags: those of etcd 3.7, Urd's own, and flags that etcd has removed but unit
//! files still contain.
//!
//! The command line, the environment, the configuration file, `--help` and `docs/reference/flags.md`
//! use this table.

use super::flag::FlagKind::{
    self, Bool, Choice, Choices, Days, Duration, Gates, Ignored, Integer, Level, List,
    Milliseconds, Text, Unsigned, Urls,
};
use super::flag::HelpSection::{
    Auth, Clustering, Discovery, Logging, Member, Migration, Placement, Tls,
};
use super::flag::{Flag, HelpSection, Support};
use super::gates::COMPACT_HASH_CHECK;

const fn used(
    section: HelpSection,
    name: &'static str,
    kind: FlagKind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    Flag {
        name,
        kind,
        default,
        support: Support::Used { section, help },
        values_without_warning: &[],
    }
}

const fn no_effect(name: &'static str, kind: FlagKind, why: &'static str) -> Flag {
    Flag {
        name,
        kind,
        default: "",
        support: Support::NoEffect { why },
        values_without_warning: &[],
    }
}

const fn removed(name: &'static str, kind: FlagKind, why: &'static str) -> Flag {
    Flag { name, kind, default: "", support: Support::Removed { why }, values_without_warning: &[] }
}

const fn renamed(name: &'static str, kind: FlagKind, to: &'static str) -> Flag {
    Flag { name, kind, default: "", support: Support::Renamed { to }, values_without_warning: &[] }
}

/// An old boolean flag that a feature gate has replaced.
const fn gate(name: &'static str, gate: &'static str) -> Flag {
    Flag {
        name,
        kind: Bool,
        default: "",
        support: Support::ReplacedByGate { gate },
        values_without_warning: &[],
    }
}

/// A flag that etcd 3.7 accepts with any value and ignores.
const fn ignored(name: &'static str) -> Flag {
    removed(name, Ignored, "it is a flag of etcd 0.4")
}

/// A flag that is refused unless it is empty or false.
const fn refused(name: &'static str, kind: FlagKind, why: &'static str) -> Flag {
    let values_without_warning: &[&str] = if matches!(kind, Bool) { &["false"] } else { &[""] };
    Flag { name, kind, default: "", support: Support::Refused { why }, values_without_warning }
}

/// The names of the flags that no etcd has.
pub(super) const URD_ONLY_FLAGS: &str = "
    arbiter archive-dir archive-interval archive-recipient archive-retention archive-url audit-log auto-disarm auto-rejoin
    carried-etcd client-cert-allowed-cn client-skip-client-san-verification compress-values cpus enable-console
    initial-root-password-file io leader-priority leader-silence-timeout learner-serves-clients memory-limit migrate-from
    migrate-from-cacert migrate-from-cert migrate-from-key migrate-from-password migrate-from-password-file migrate-from-user
    reinstate require-empty-archive reset-when-removed restore-from restore-identity restore-timeline restore-to scrub-interval shards
    snapshot-catchup-bytes
    shed-clients shed-clients-delay survivor-file takeover-after takeover-cacert takeover-cert takeover-key takeover-password
    takeover-password-file takeover-user v2-history";

const NO_CA_FILE: &str = "etcd has removed it, and ignoring it would accept all clients; use --trusted-ca-file and \
                          --client-cert-auth, or --peer-trusted-ca-file and --peer-client-cert-auth";
const V2_DISCOVERY: &str =
    "etcd has removed discovery by URL; a first start that needs it is refused";
const V2_DISCOVERY_DETAIL: &str = "it is an option of --discovery, which etcd has removed";
const BACKEND: &str = "it configures bbolt, which Urd does not use";
const COMPACTION: &str = "Urd chooses the pace of compactions itself";
const NO_DOWNGRADE_CHECK: &str = "a downgrade lasts until a client cancels it";
const NO_MIXED_ETCD: &str = "it is for clusters with members of two versions of etcd";
const V2_PROXY: &str = "etcd has removed the v2 proxy";

/// Values of `--v2-deprecation`. `not-yet` was the default of etcd 3.5.
const V2_DEPRECATION: &[&str] =
    &["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"];

#[rustfmt::skip] // Keeps the form of a table.
pub(super) const FLAGS: &[Flag] = &[
    used(Member, "name", Text, "default", "Name of this member, as in --initial-cluster."),
    used(Member, "data-dir", Text, "${name}.urd", "Directory for all data of this member."),
    used(Member, "wal-dir", Text, "", "Directory of the write-ahead log; in --data-dir if empty."),
    used(Member, "listen-client-urls", Urls, "http://localhost:2379",
        "Addresses for clients: gRPC, and HTTP unless --listen-client-http-urls is set."),
    used(Member, "listen-client-http-urls", Urls, "",
        "Addresses for clients that use HTTP; --listen-client-urls is then only for gRPC."),
    used(Member, "listen-peer-urls", Urls, "http://localhost:2380",
        "Addresses for other members."),
    used(Member, "listen-metrics-urls", Urls, "", "Additional addresses for metrics and health checks."),
    used(Member, "socket-reuse-port", Bool, "false",
        "Set SO_REUSEPORT: other processes that set it can listen on the same ports."),
    used(Member, "socket-reuse-address", Bool, "false",
        "No effect: SO_REUSEADDR is always set, so a restart need not wait for old connections."),
    used(Member, "raft-read-timeout", Duration, "0s",
        "Longest silence of a peer connection (0: two election timeouts, and at least 5s)."),
    used(Member, "raft-write-timeout", Duration, "0s",
        "Close a connection to a member that accepts no data for this long (0: 15s)."),
    used(Member, "heartbeat-interval", Milliseconds, "100",
        "Milliseconds between a leader's heartbeats."),
    used(Member, "election-timeout", Milliseconds, "1000",
        "Milliseconds without a leader before an election; at least 5 heartbeat intervals."),
    used(Member, "leader-silence-timeout", Duration, "0s",
        "Suspect a leader after this much silence (0: 300ms, or --election-timeout if that is set)."),
    used(Member, "pre-vote", Bool, "true",
        "Before an election, check whether this member can win it. Avoids needless elections."),
    used(Member, "max-txn-ops", Unsigned, "128", "Maximum number of operations in a transaction."),
    used(Member, "max-request-bytes", Unsigned, "1572864",
        "Maximum size of a request; at most 16777216."),
    used(Member, "max-concurrent-streams", Unsigned, "4294967295",
        "Maximum number of open streams on a client connection; at most 16384."),
    used(Member, "grpc-keepalive-min-time", Duration, "5s",
        "Disconnect clients that ping more often than this."),
    used(Member, "grpc-keepalive-interval", Duration, "2h",
        "Ping a client that sends nothing for this long (0: never)."),
    used(Member, "grpc-keepalive-timeout", Duration, "20s",
        "Disconnect a client that does not answer the ping within this time (0: never)."),
    used(Member, "quota-backend-bytes", Integer, "0",
        "Bytes of data at which puts are rejected and an alarm is raised (0: 2 GiB, negative: no quota)."),
    used(Member, "snapshot-catchup-entries", Unsigned, "2000000",
        "Entries kept for a member that lags (at most 2000000). Beyond that it gets a snapshot."),
    used(Member, "snapshot-catchup-bytes", Unsigned, "8589934592",
        "Extra disk space for the log that is kept for a member that lags."),
    used(Member, "auto-disarm", Bool, "true",
        "Disarm the NOSPACE alarm once there is space again (false: only on request, as in etcd)."),
    used(Member, "compress-values", Bool, "true",
        "Compress values of 1536 bytes and more that clients write through this member."),
    used(Member, "snapshot-count", Unsigned, "100000",
        "Log entries after which a checkpoint begins (0: the default). Large entries start it earlier."),
    used(Member, "auto-compaction-mode", Choice(&["periodic", "revision", ""]), "periodic",
        "Unit of --auto-compaction-retention: time (periodic) or revisions (revision)."),
    used(Member, "auto-compaction-retention", Text, "0",
        "History to keep: hours, a duration or revisions. Older history is compacted (0: never)."),
    used(Member, "watch-progress-notify-interval", Duration, "10m",
        "Interval of progress notifications for watchers without events; at least 100ms."),
    used(Member, "cors", List, "*",
        "Origins whose web pages may use this member in a browser: URLs, or * for all."),
    used(Member, "enable-grpc-gateway", Bool, "true", "Serve the v3 API as JSON over HTTP too (/v3/...)."),
    used(Member, "enable-console", Bool, "false",
        "Serve a web page at /console that shows the cluster and its keys."),
    used(Member, "host-whitelist", List, "*",
        "Host names accepted in HTTP requests without TLS (*: any). Prevents DNS rebinding."),
    used(Member, "enable-v2", Bool, "true",
        "Serve etcd's v2 API too. Unless this is set, v3's authentication restricts v2 to the role root."),
    used(Member, "v2-history", Unsigned, "1000",
        "Number of v2 events kept for clients that wait for past events; 1000 to 10000000."),
    used(Member, "scrub-interval", Days, "1d",
        "How often all files are read to find damage (0: only on request)."),
    used(Member, "archive-dir", Text, "",
        "Directory of the archive, from which any point in time can be restored (empty: no archive)."),
    used(Member, "archive-url", Text, "",
        "The cluster's archive in a bucket: s3://BUCKET/PREFIX. The keys are in AWS' variables."),
    used(Member, "archive-recipient", List, "",
        "Public keys of age (age1...) for which the archive of --archive-url is encrypted."),
    used(Member, "archive-interval", Days, "10s",
        "How often entries are written to the archive. After a crash, it may lack this much time."),
    used(Member, "archive-retention", Days, "7d",
        "How far back the archive can restore (0: no limit)."),
    used(Member, "restore-from", Text, "",
        "An archive (a URL or a directory) or a snapshot, from which a new cluster takes its data."),
    used(Member, "restore-to", Text, "",
        "The revision or the time up to which --restore-from restores an archive (empty: the newest)."),
    used(Member, "require-empty-archive", Bool, "false",
        "Refuse to begin a cluster without data while its archive has a backup."),
    used(Member, "restore-identity", Text, "",
        "File with the private key of age that decrypts the archive of --restore-from."),
    used(Member, "restore-timeline", Text, "",
        "The timeline that --restore-from takes, as `urdutl archive list` names it (empty: the newest)."),
    used(Member, "config-file", Text, "",
        "YAML file with the names of flags as keys. etcd's flags and variables are then ignored."),
    used(Clustering, "initial-advertise-peer-urls", Urls, "http://localhost:2380",
        "URLs at which other members reach this one."),
    used(Clustering, "advertise-client-urls", Urls, "http://localhost:2379",
        "URLs at which clients reach this member; required with --listen-client-urls."),
    used(Clustering, "initial-cluster", Text, "",
        "Initial members as NAME=URL,...; only this member if empty."),
    used(Clustering, "initial-cluster-state", Choice(&["new", "existing"]), "new",
        "Whether the first start creates the cluster (new) or joins it (existing)."),
    used(Clustering, "auto-rejoin", Bool, "false",
        "An empty member replaces its former self, and a new cluster waits for all. Set it on all."),
    used(Clustering, "reinstate", Bool, "false",
        "A superseded member serves again, until it meets the other side again. Stop that side first."),
    used(Clustering, "reset-when-removed", Bool, "false",
        "A removed member moves its data aside, so that it can be added again. Needs --auto-rejoin."),
    used(Clustering, "survivor-file", Text, "",
        "File with the name of the member that continues alone, once, if the majority is lost."),
    used(Clustering, "leader-priority", Unsigned, "1",
        "The healthy member with the highest number leads (0: only until another one can)."),
    used(Clustering, "arbiter", Bool, "false",
        "Vote and keep the data, but fail /readyz, and lead only until another member can."),
    used(Clustering, "learner-serves-clients", Bool, "false",
        "As a learner, serve reads and watches, and pass writes and renewals on to the leader."),
    used(Clustering, "shed-clients", Bool, "true",
        "Send gRPC clients to the other members while this one's disk keeps it from serving them."),
    used(Clustering, "shed-clients-delay", Duration, "500ms",
        "While shedding clients, hold back each new gRPC connection for this long."),
    used(Clustering, "initial-cluster-token", Text, "etcd-cluster",
        "Distinguishes clusters with equal members. Part of the cluster's id."),
    used(Clustering, "strict-reconfig-check", Bool, "true",
        "Reject membership changes after which too few started members remain for a quorum."),
    used(Clustering, "max-learners", Integer, "1", "Maximum number of learners in the cluster."),
    used(Clustering, "force-new-cluster", Bool, "false",
        "Continue alone with this member's data and remove all other members. For a lost majority."),
    used(Clustering, "corrupt-check-time", Duration, "0s",
        "How often the leader compares the members' hashes of the key history (0: never)."),
    used(Clustering, "compact-hash-check-time", Duration, "0s",
        "How often the leader compares the members' hashes of the last compaction (0: never)."),
    used(Clustering, "feature-gates", Gates, "",
        "NAME=true for InitialCorruptCheck, CompactHashCheck, SetMemberLocalAddr or AutoPromoteLearners."),
    used(Discovery, "discovery-srv", Text, "",
        "Domain whose SRV records name the members. Replaces --initial-cluster."),
    used(Discovery, "discovery-srv-name", Text, "",
        "Suffix of the service names of --discovery-srv, for several clusters in one domain."),
    used(Discovery, "discovery-token", Text, "",
        "Token under which the members of this cluster register at the discovery cluster."),
    used(Discovery, "discovery-endpoints", List, "",
        "Client addresses of the discovery cluster: a running cluster where new members find each other."),
    used(Discovery, "discovery-dial-timeout", Duration, "2s",
        "Timeout for connecting to the discovery cluster."),
    used(Discovery, "discovery-request-timeout", Duration, "5s",
        "Timeout of a request to the discovery cluster."),
    used(Discovery, "discovery-keepalive-time", Duration, "2s",
        "Ping the discovery cluster if it sends nothing for this long; at least 10s."),
    used(Discovery, "discovery-keepalive-timeout", Duration, "6s",
        "Timeout of this ping."),
    used(Discovery, "discovery-insecure-transport", Bool, "true",
        "Connect to --discovery-endpoints without TLS, unless their scheme or a certificate requires it."),
    used(Discovery, "discovery-insecure-skip-tls-verify", Bool, "false",
        "Accept any certificate of the discovery cluster. Only for tests."),
    used(Discovery, "discovery-cert", Text, "", "Certificate for connections to the discovery cluster."),
    used(Discovery, "discovery-key", Text, "", "Private key of --discovery-cert."),
    used(Discovery, "discovery-cacert", Text, "",
        "CA certificates that verify the discovery cluster; those of the system if empty."),
    used(Discovery, "discovery-user", Text, "", "User at the discovery cluster: NAME or NAME:PASSWORD."),
    used(Discovery, "discovery-password", Text, "", "Password of --discovery-user."),
    used(Tls, "cert-file", Text, "",
        "Certificate chain for https:// client URLs, metrics included (PEM)."),
    used(Tls, "key-file", Text, "", "Private key of --cert-file (PEM, without a passphrase)."),
    used(Tls, "client-cert-auth", Bool, "false",
        "Require a client certificate. Its common name is the user if authentication is enabled."),
    used(Tls, "trusted-ca-file", Text, "",
        "CA certificates that verify clients. Clients then need a certificate."),
    used(Tls, "client-crl-file", Text, "", "Revoked certificates of clients (a CRL, DER or PEM)."),
    used(Tls, "client-cert-allowed-hostname", List, "",
        "Host names or addresses. A client certificate must have one of them."),
    used(Tls, "client-cert-allowed-cn", List, "",
        "Common names. A client certificate must have one of them."),
    used(Tls, "client-skip-client-san-verification", Bool, "false",
        "At metrics URLs, accept client certificates that do not match the client's address."),
    used(Tls, "client-cert-file", Text, "",
        "Certificate for connections to this member's own client port; --cert-file if empty."),
    used(Tls, "client-key-file", Text, "", "Private key of --client-cert-file."),
    used(Tls, "auto-tls", Bool, "false",
        "Generate a certificate for the client port in --data-dir. Client certificates are not verified."),
    used(Tls, "peer-cert-file", Text, "",
        "Certificate chain for https:// peer URLs and for connections to other members."),
    used(Tls, "peer-key-file", Text, "", "Private key of --peer-cert-file."),
    used(Tls, "peer-client-cert-auth", Bool, "false", "Require a certificate of other members."),
    used(Tls, "peer-trusted-ca-file", Text, "",
        "CA certificates that verify other members. They then need a certificate."),
    used(Tls, "peer-crl-file", Text, "", "Revoked certificates of members (a CRL, DER or PEM)."),
    used(Tls, "peer-cert-allowed-cn", List, "",
        "Common names. A member's certificate must have one of them."),
    used(Tls, "peer-cert-allowed-hostname", List, "",
        "Host names or addresses. A member's certificate must have one of them."),
    used(Tls, "peer-skip-client-san-verification", Bool, "false",
        "Accept certificates of members that do not match the member's address."),
    used(Tls, "peer-client-cert-file", Text, "",
        "Certificate for connections to other members; --peer-cert-file if empty."),
    used(Tls, "peer-client-key-file", Text, "", "Private key of --peer-client-cert-file."),
    used(Tls, "peer-auto-tls", Bool, "false",
        "Generate a certificate for the peer port in --data-dir. Members' certificates are not verified."),
    used(Tls, "self-signed-cert-validity", Unsigned, "1",
        "Validity of the certificates of --auto-tls and --peer-auto-tls, in years."),
    used(Tls, "cipher-suites", List, "",
        "Cipher suites for TLS 1.2, with Go's names; all secure ones if empty."),
    used(Tls, "tls-min-version", Text, "TLS1.2", "Lowest TLS version: TLS1.2 or TLS1.3."),
    used(Tls, "tls-max-version", Text, "", "Highest TLS version; TLS1.3 if empty."),
    used(Auth, "auth-token", Text, "simple",
        "Type of tokens: simple, or jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m."),
    used(Auth, "auth-token-ttl", Unsigned, "300",
        "Seconds after its last use until a simple token expires."),
    used(Auth, "bcrypt-cost", Unsigned, "10",
        "Cost of password hashes, 4 to 31. Each step doubles the time of a login."),
    used(Auth, "initial-root-password-file", Text, "",
        "File with root's first password. The member enables authentication before it serves."),
    used(Migration, "migrate-from", Urls, "",
        "Client URLs of a running etcd that this new cluster replaces; see docs/migrating/live.md."),
    used(Migration, "migrate-from-cacert", Text, "",
        "CA certificates that verify that etcd; those of the system if empty."),
    used(Migration, "migrate-from-cert", Text, "", "Certificate for connections to that etcd."),
    used(Migration, "migrate-from-key", Text, "", "Private key of --migrate-from-cert."),
    used(Migration, "migrate-from-user", Text, "",
        "User of that etcd with the role root. Needed if authentication is enabled there."),
    used(Migration, "migrate-from-password-file", Text, "",
        "File with the password of --migrate-from-user."),
    used(Migration, "migrate-from-password", Text, "",
        "The password itself. Only as a variable or in a configuration file."),
    used(Migration, "carried-etcd", Text, "",
        "An etcd to run until `urdctl takeover`; the file carried-etcd beside urd if empty."),
    used(Migration, "takeover-after", Duration, "",
        "Switch from the carried etcd to Urd once all members have been ready for this long."),
    used(Migration, "takeover-cacert", Text, "",
        "CA certificates that verify the members' client URLs; --trusted-ca-file if empty."),
    used(Migration, "takeover-cert", Text, "",
        "Certificate for the reports of a member that carries etcd; --cert-file if empty."),
    used(Migration, "takeover-key", Text, "", "Private key of --takeover-cert."),
    used(Migration, "takeover-user", Text, "",
        "User for those reports, who may read and write the prefix urd-takeover/."),
    used(Migration, "takeover-password-file", Text, "",
        "File with the password of --takeover-user."),
    used(Migration, "takeover-password", Text, "",
        "The password itself. Only as a variable or in a configuration file."),
    used(Logging, "log-level", Level, "info",
        "Lowest level logged: debug, info, warn or error (panic and fatal mean error)."),
    used(Logging, "log-format", Choice(&["json", "console", ""]), "json",
        "Format of a log line: a JSON object, or columns of text."),
    used(Logging, "log-outputs", List, "default",
        "Where the log is written: stderr (the default), stdout, or paths of files."),
    used(Logging, "enable-log-rotation", Bool, "false",
        "Rotate the files of --log-outputs and --audit-log."),
    used(Logging, "log-rotation-config-json", Text, r#"{"maxsize": 100}"#,
        "JSON object with maxsize (MiB), maxage (days), maxbackups (files), localtime and compress."),
    used(Logging, "logger", Text, "zap", "Only zap, which is the format of etcd's log."),
    used(Logging, "warning-apply-duration", Duration, "100ms",
        "Log requests that take longer than this to be applied or read."),
    used(Logging, "warning-unary-request-duration", Duration, "300ms",
        "Log unary calls that take longer than this."),
    used(Logging, "metrics", Text, "basic",
        "All metrics are always served. With basic, the latencies of slow calls such as Lock have the type unary_long, which etcd's alerts ignore. With extensive, they are unary, as in etcd."),
    used(Logging, "enable-pprof", Bool, "false",
        "Serve CPU profiles to clients at /debug/pprof/, for `go tool pprof`."),
    used(Logging, "audit-log", Text, "",
        "File for the audit log: who changed what, without values (empty: no audit log)."),
    used(Logging, "enable-distributed-tracing", Bool, "false",
        "Send traces of calls to an OpenTelemetry collector."),
    used(Logging, "distributed-tracing-address", Text, "localhost:4317",
        "Address of the collector: OTLP over gRPC, without TLS."),
    used(Logging, "distributed-tracing-service-name", Text, "etcd",
        "Name of the service in traces. The same for all members."),
    used(Logging, "distributed-tracing-instance-id", Text, "",
        "Name of this member in traces. Another one for each member."),
    used(Logging, "distributed-tracing-sampling-rate", Integer, "0",
        "How many of a million traces are sent. Traces of clients are sent if the client samples them."),
    used(Placement, "shards", Unsigned, "",
        "Number of executors, each on its own CPU; one for each CPU if empty."),
    used(Placement, "cpus", Text, "",
        "CPUs to use, such as 0-3,5; all if empty. Run busy programs on other CPUs."),
    used(Placement, "io", Choice(&["auto", "uring", "epoll"]), "auto",
        "Interface to the kernel. auto takes io_uring where it is allowed, else epoll."),
    used(Placement, "memory-limit", Text, "",
        "Memory that the member may use, such as 2GiB; if empty, the limit of its cgroup or all."),

    refused("ca-file", Text, NO_CA_FILE),
    refused("peer-ca-file", Text, NO_CA_FILE),

    // Flags of etcd's removed discovery by URL. `discovery::first_start_error` refuses a first
    // start that needs them.
    no_effect("discovery", Text, V2_DISCOVERY).unless(&[""]),
    no_effect("discovery-fallback", Choice(&["exit", "proxy"]), V2_DISCOVERY_DETAIL).unless(&["exit"]),
    no_effect("discovery-proxy", Text, V2_DISCOVERY_DETAIL),

    // etcd's flags for storage that have no effect in Urd.
    no_effect("unsafe-no-fsync", Bool, "acknowledged writes are always durable").unless(&["false"]),
    no_effect("max-snapshots", Unsigned, "only the newest checkpoint is kept"),
    no_effect("max-wals", Unsigned, "log segments are reused"),
    no_effect("backend-bbolt-freelist-type", Text, BACKEND),
    no_effect("backend-batch-interval", Duration, BACKEND),
    no_effect("backend-batch-limit", Integer, BACKEND),
    no_effect("bootstrap-defrag-threshold-megabytes", Unsigned, BACKEND),
    no_effect("memory-mlock", Bool, "memory is not locked").unless(&["false"]),
    no_effect("compaction-batch-limit", Integer, COMPACTION),
    no_effect("compaction-sleep-interval", Duration, COMPACTION),

    // etcd's flags for the v2 API, elections and downgrades that have no effect in Urd.
    no_effect("v2-deprecation", Choices(V2_DEPRECATION), "etcd 3.7 ignores it too; --enable-v2=false turns the v2 API off"),
    no_effect("initial-election-tick-advance", Bool, "a single member elects itself at once, others wait for --election-timeout"),
    no_effect("downgrade-check-time", Duration, NO_DOWNGRADE_CHECK),

    // Flags that etcd has removed or renamed, and that old unit files still contain.
    removed("experimental-enable-v2v3", Text, "the v2 API has its own keys, as in etcd 3.4"),
    removed("debug", Bool, "use --log-level=debug").unless(&["false"]),
    removed("log-output", Text, "use --log-outputs"),
    removed("log-package-levels", Text, "use --log-level"),
    removed("next-cluster-version-compatible", Bool, NO_MIXED_ETCD).unless(&["false"]),
    Flag {
        support: Support::Refused { why: "etcd has removed the v2 proxy, and Urd would start a member; remove the flag" },
        ..removed("proxy", Choice(&["off", "readonly", "on"]), "").unless(&["off"])
    },
    removed("proxy-dial-timeout", Unsigned, V2_PROXY),
    removed("proxy-failure-wait", Unsigned, V2_PROXY),
    removed("proxy-read-timeout", Unsigned, V2_PROXY),
    removed("proxy-refresh-interval", Unsigned, V2_PROXY),
    removed("proxy-write-timeout", Unsigned, V2_PROXY),
    renamed("experimental-backend-bbolt-freelist-type", Text, "backend-bbolt-freelist-type"),
    renamed("experimental-bootstrap-defrag-threshold-megabytes", Unsigned, "bootstrap-defrag-threshold-megabytes"),
    gate("experimental-compact-hash-check-enabled", COMPACT_HASH_CHECK),
    renamed("experimental-compact-hash-check-time", Duration, "compact-hash-check-time"),
    renamed("experimental-compaction-batch-limit", Integer, "compaction-batch-limit"),
    renamed("experimental-compaction-sleep-interval", Duration, "compaction-sleep-interval"),
    renamed("experimental-corrupt-check-time", Duration, "corrupt-check-time"),
    renamed("experimental-distributed-tracing-address", Text, "distributed-tracing-address"),
    renamed("experimental-distributed-tracing-instance-id", Text, "distributed-tracing-instance-id"),
    renamed("experimental-distributed-tracing-sampling-rate", Integer, "distributed-tracing-sampling-rate"),
    renamed("experimental-distributed-tracing-service-name", Text, "distributed-tracing-service-name"),
    renamed("experimental-downgrade-check-time", Duration, "downgrade-check-time"),
    renamed("experimental-enable-distributed-tracing", Bool, "enable-distributed-tracing"),
    gate("experimental-enable-lease-checkpoint", "LeaseCheckpoint"),
    gate("experimental-enable-lease-checkpoint-persist", "LeaseCheckpointPersist"),
    gate("experimental-initial-corrupt-check", "InitialCorruptCheck"),
    renamed("experimental-max-learners", Integer, "max-learners"),
    renamed("experimental-memory-mlock", Bool, "memory-mlock"),
    renamed("experimental-peer-skip-client-san-verification", Bool, "peer-skip-client-san-verification"),
    gate("experimental-set-member-localaddr", "SetMemberLocalAddr"),
    renamed("experimental-snapshot-catchup-entries", Unsigned, "snapshot-catchup-entries"),
    gate("experimental-stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"),
    gate("experimental-txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"),
    removed("experimental-wait-cluster-ready-timeout", Duration, "a member serves clients as soon as it is ready"),
    renamed("experimental-warning-apply-duration", Duration, "warning-apply-duration"),
    renamed("experimental-warning-unary-request-duration", Duration, "warning-unary-request-duration"),
    renamed("experimental-watch-progress-notify-interval", Duration, "watch-progress-notify-interval"),

    // Flags of etcd 0.4 and of etcd's tests.
    removed("config", Ignored, "it is a flag of etcd 0.4; use --config-file"),
    ignored("cluster-active-size"),
    ignored("cluster-remove-delay"),
    ignored("cluster-sync-interval"),
    ignored("force"),
    ignored("max-result-buffer"),
    ignored("max-retry-attempts"),
    ignored("peer-heartbeat-interval"),
    ignored("peer-election-timeout"),
    ignored("retry-interval"),
    ignored("snapshot"),
    ignored("v"),
    ignored("vv"),
    removed("test.coverprofile", Ignored, "it is for etcd's own tests"),
    removed("test.outputdir", Ignored, "it is for etcd's own tests"),
];
