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
    removed(name, Ignored, "it dates from etcd 0.4")
}

/// A flag that is refused unless it is empty or false.
const fn refused(name: &'static str, kind: FlagKind, why: &'static str) -> Flag {
    let values_without_warning: &[&str] = if matches!(kind, Bool) { &["false"] } else { &[""] };
    Flag { name, kind, default: "", support: Support::Refused { why }, values_without_warning }
}

pub const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// The names of the flags that no etcd has.
pub(super) const URD_ONLY_FLAGS: &str = "
    arbiter archive-dir archive-interval archive-recipient archive-retention archive-url audit-log auto-disarm auto-rejoin
    bootstrap-with
    carried-etcd client-cert-allowed-cn client-skip-client-san-verification compress-values cpus enable-console
    from-etcd-version
    initial-root-password-file io leader-priority leader-silence-timeout learner-serves-clients memory-limit migrate-from
    migrate-from-cacert migrate-from-cert migrate-from-key migrate-from-password migrate-from-password-file migrate-from-user
    reinstate require-empty-archive reset-when-removed restore-from restore-identity restore-timeline restore-to scrub-interval shards
    snapshot-catchup-bytes
    shed-clients shed-clients-delay survivor-file takeover-after takeover-cacert takeover-cert takeover-key takeover-password
    takeover-password-file takeover-user v2-history";

const NO_CA_FILE: &str = "etcd has removed it, and ignoring it would accept all clients; use --trusted-ca-file and \
                          --client-cert-auth, or --peer-trusted-ca-file and --peer-client-cert-auth";
const V2_DISCOVERY: &str =
    "etcd has removed discovery by URL; Urd refuses to bootstrap a member that depends on it";
const V2_DISCOVERY_DETAIL: &str = "it is an option of --discovery, which etcd has removed";
const BACKEND: &str = "it configures bbolt, which Urd does not use";
const COMPACTION: &str = "Urd paces compactions automatically";
const NO_DOWNGRADE_CHECK: &str = "a downgrade lasts until a client cancels it";
const NO_MIXED_ETCD: &str = "it applies to clusters that mix two etcd versions";
const V2_PROXY: &str = "etcd has removed the v2 proxy";

/// Values of `--v2-deprecation`. `not-yet` was the default of etcd 3.5.
const V2_DEPRECATION: &[&str] =
    &["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"];

#[rustfmt::skip] // Keeps the form of a table.
pub(super) const FLAGS: &[Flag] = &[
    used(Member, "name", Text, "default", "Name of this member, as it appears in --initial-cluster."),
    used(Member, "data-dir", Text, "${name}.urd", "Path to the data directory."),
    used(Member, "wal-dir", Text, "",
        "Path to a separate directory for the write-ahead log (empty: inside --data-dir)."),
    used(Member, "listen-client-urls", Urls, "http://localhost:2379",
        "URLs to listen on for clients: gRPC, and also HTTP unless --listen-client-http-urls is set."),
    used(Member, "listen-client-http-urls", Urls, "",
        "URLs to listen on for HTTP clients. If set, --listen-client-urls serves only gRPC."),
    used(Member, "listen-peer-urls", Urls, DEFAULT_PEER_URL,
        "URLs to listen on for connections from other members."),
    used(Member, "listen-metrics-urls", Urls, "",
        "Additional URLs that serve metrics and health checks."),
    used(Member, "socket-reuse-port", Bool, "false",
        "Set SO_REUSEPORT, so that other processes that set it can listen on the same ports."),
    used(Member, "socket-reuse-address", Bool, "false",
        "No effect: SO_REUSEADDR is always set, so a restart need not wait for old connections."),
    used(Member, "raft-read-timeout", Duration, "0s",
        "Close a peer connection that is silent this long (0: two election timeouts, at least 5s)."),
    used(Member, "raft-write-timeout", Duration, "0s",
        "Close a peer connection that accepts no data for this long (0: 15s)."),
    used(Member, "heartbeat-interval", Milliseconds, "100",
        "Time between the leader's heartbeats, in milliseconds."),
    used(Member, "election-timeout", Milliseconds, "1000",
        "Election timeout in milliseconds; at least 5 heartbeats. See also --leader-silence-timeout."),
    used(Member, "leader-silence-timeout", Duration, "0s",
        "How long a follower waits for a silent leader (0: 300ms, or --election-timeout if you set it)."),
    used(Member, "pre-vote", Bool, "true",
        "Start an election only if this member could win it, which avoids needless elections."),
    used(Member, "max-txn-ops", Unsigned, "128", "Maximum number of operations in a transaction."),
    used(Member, "max-request-bytes", Unsigned, "1572864",
        "Maximum size of a client request in bytes; at most 16777216."),
    used(Member, "max-concurrent-streams", Unsigned, "4294967295",
        "Maximum open streams on a client connection; at most 262144, and fewer with little memory."),
    used(Member, "grpc-keepalive-min-time", Duration, "5s",
        "Disconnect clients without TLS that ping more often than this."),
    used(Member, "grpc-keepalive-interval", Duration, "2h",
        "Ping a client after its connection has been idle for this long (0: never)."),
    used(Member, "grpc-keepalive-timeout", Duration, "20s",
        "Disconnect a client that does not answer the ping within this time (0: never)."),
    used(Member, "quota-backend-bytes", Integer, "0",
        "Data size in bytes above which puts fail and NOSPACE is raised (0: 2 GiB, negative: no quota)."),
    used(Member, "snapshot-catchup-entries", Unsigned, "2000000",
        "Log entries retained so that a lagging member needs no snapshot; at most 2000000."),
    used(Member, "snapshot-catchup-bytes", Unsigned, "8589934592",
        "Maximum extra disk space, in bytes, for log entries that are retained for a lagging member."),
    used(Member, "auto-disarm", Bool, "true",
        "Disarm the NOSPACE alarm when space is available again (false: disarm manually, as in etcd)."),
    used(Member, "compress-values", Bool, "true",
        "Compress values of 1536 bytes or more that clients write through this member."),
    used(Member, "snapshot-count", Unsigned, "100000",
        "Log entries between checkpoints (0: the default). Large entries trigger a checkpoint sooner."),
    used(Member, "auto-compaction-mode", Choice(&["periodic", "revision", ""]), "periodic",
        "Unit of --auto-compaction-retention: time (periodic) or revisions (revision)."),
    used(Member, "auto-compaction-retention", Text, "0",
        "History to retain, as hours, a duration or a number of revisions (0: no automatic compaction)."),
    used(Member, "watch-progress-notify-interval", Duration, "10m",
        "Time between progress notifications to idle watchers; at least 100ms."),
    used(Member, "cors", List, "",
        "Other origins whose web pages may send requests, such as https://app.example (*: any origin)."),
    used(Member, "enable-grpc-gateway", Bool, "true",
        "Also serve the v3 API as JSON over HTTP (/v3/...)."),
    used(Member, "enable-console", Bool, "false",
        "Serve the web console, which shows the cluster and its keys, at /console."),
    used(Member, "host-whitelist", List, "",
        "Accept only these host names in HTTP requests without TLS (*: any, even from a local browser)."),
    used(Member, "enable-v2", Bool, "true",
        "Serve the v2 API. With v3 authentication, v2 needs the root role unless you set this flag."),
    used(Member, "v2-history", Unsigned, "1000",
        "Number of v2 events retained for watches that start in the past; 1000 to 10000000."),
    used(Member, "scrub-interval", Days, "1d",
        "How often the member reads all of its files to detect corruption (0: only on request)."),
    used(Member, "archive-dir", Text, "",
        "Directory for a continuous archive, which allows point-in-time recovery (empty: none)."),
    used(Member, "archive-url", Text, "",
        "Bucket for the archive: s3://BUCKET/PREFIX. Credentials come from the AWS_* variables."),
    used(Member, "archive-recipient", List, "",
        "Encrypt the archive at --archive-url for these age public keys (age1...)."),
    used(Member, "archive-interval", Days, "10s",
        "How often new log entries are archived. After a crash, the archive can be this far behind."),
    used(Member, "archive-retention", Days, "7d",
        "How far back in time you can restore from the archive (0: no limit)."),
    used(Member, "restore-from", Text, "",
        "Bootstrap a new cluster from this archive (a URL or a directory) or snapshot file."),
    used(Member, "restore-to", Text, "",
        "Revision or time to restore from the archive at --restore-from (empty: the latest)."),
    used(Member, "require-empty-archive", Bool, "true",
        "Refuse to bootstrap an empty cluster if its archive already contains a backup."),
    used(Member, "restore-identity", Text, "",
        "File containing the age private key that decrypts the archive at --restore-from."),
    used(Member, "restore-timeline", Text, "",
        "Archive timeline to restore (empty: the latest), or to discard when restoring a snapshot."),
    used(Member, "config-file", Text, "",
        "Path to a YAML configuration file. It replaces etcd's flags and variables."),
    used(Clustering, "initial-advertise-peer-urls", Urls, DEFAULT_PEER_URL,
        "URLs at which other members reach this one."),
    used(Clustering, "advertise-client-urls", Urls, "http://localhost:2379",
        "URLs at which clients reach this member; required with --listen-client-urls."),
    used(Clustering, "initial-cluster", Text, "",
        "Members to bootstrap the cluster with, as NAME=URL,... (empty: only this member)."),
    used(Clustering, "initial-cluster-state", Choice(&["new", "existing"]), "new",
        "Whether the member creates a cluster (new) or joins one (existing) at its first startup."),
    used(Clustering, "bootstrap-with", Choice(&["all", "majority"]), "all",
        "Initial members that a new cluster waits for. A majority may begin empty beside existing data."),
    used(Clustering, "auto-rejoin", Bool, "false",
        "Rejoin automatically after losing the disk. Set on all members."),
    used(Clustering, "reinstate", Bool, "false",
        "Let a superseded member serve until it meets the other cluster again. Stop that cluster first."),
    used(Clustering, "reset-when-removed", Bool, "false",
        "Move this member's data aside if it is removed, so it can be re-added. Needs --auto-rejoin."),
    used(Clustering, "survivor-file", Text, "",
        "File naming the member that continues alone after quorum loss. It takes effect only once."),
    used(Clustering, "leader-priority", Unsigned, "1",
        "The healthy member with the highest priority leads (0: lead only until another member can)."),
    used(Clustering, "arbiter", Bool, "false",
        "Vote and store the data, but fail /readyz and lead only until another member can."),
    used(Clustering, "learner-serves-clients", Bool, "false",
        "As a learner, serve reads and watches, and forward writes and lease renewals to the leader."),
    used(Clustering, "shed-clients", Bool, "true",
        "Send gRPC clients to other members while a stalled disk keeps this member from serving them."),
    used(Clustering, "shed-clients-delay", Duration, "500ms",
        "While shedding clients, delay each new gRPC connection by this long."),
    used(Clustering, "initial-cluster-token", Text, "etcd-cluster",
        "Token that goes into the cluster ID, to distinguish clusters that have the same members."),
    used(Clustering, "strict-reconfig-check", Bool, "true",
        "Reject membership changes that would leave too few started members for a quorum."),
    used(Clustering, "max-learners", Integer, "1", "Maximum number of learners in the cluster."),
    used(Clustering, "force-new-cluster", Bool, "false",
        "Recover from quorum loss: keep this member's data and remove all others. It acts only once."),
    used(Clustering, "corrupt-check-time", Duration, "0s",
        "How often the leader compares the members' hashes of the key history (0: never)."),
    used(Clustering, "compact-hash-check-time", Duration, "0s",
        "How often the leader compares the members' hashes of the last compaction (0: never)."),
    used(Clustering, "feature-gates", Gates, "",
        "NAME=true for InitialCorruptCheck, CompactHashCheck, SetMemberLocalAddr or AutoPromoteLearners."),
    used(Discovery, "discovery-srv", Text, "",
        "DNS domain whose SRV records list the initial members. Use instead of --initial-cluster."),
    used(Discovery, "discovery-srv-name", Text, "",
        "Suffix for the service names of --discovery-srv, so that clusters can share a domain."),
    used(Discovery, "discovery-token", Text, "",
        "Token under which the members of this cluster register with the discovery cluster."),
    used(Discovery, "discovery-endpoints", List, "",
        "Endpoints of the discovery cluster, a running cluster where new members find each other."),
    used(Discovery, "discovery-dial-timeout", Duration, "2s",
        "Timeout for connecting to the discovery cluster."),
    used(Discovery, "discovery-request-timeout", Duration, "5s",
        "Timeout for requests to the discovery cluster."),
    used(Discovery, "discovery-keepalive-time", Duration, "2s",
        "Ping the discovery cluster after the connection has been idle for this long; at least 10s."),
    used(Discovery, "discovery-keepalive-timeout", Duration, "6s",
        "How long to wait for the discovery cluster to answer a ping."),
    used(Discovery, "discovery-insecure-transport", Bool, "true",
        "Connect to --discovery-endpoints without TLS, unless their scheme or a certificate requires it."),
    used(Discovery, "discovery-insecure-skip-tls-verify", Bool, "false",
        "Do not verify the discovery cluster's certificate. Use this only for testing."),
    used(Discovery, "discovery-cert", Text, "",
        "Client certificate for connections to the discovery cluster."),
    used(Discovery, "discovery-key", Text, "", "Private key for --discovery-cert."),
    used(Discovery, "discovery-cacert", Text, "",
        "CA certificates for verifying the discovery cluster (empty: the system's CAs)."),
    used(Discovery, "discovery-user", Text, "",
        "User for logging in to the discovery cluster: NAME or NAME:PASSWORD."),
    used(Discovery, "discovery-password", Text, "", "Password for --discovery-user."),
    used(Tls, "cert-file", Text, "",
        "Server certificate chain (PEM) for https:// client and metrics URLs."),
    used(Tls, "key-file", Text, "", "Private key for --cert-file (PEM, without a passphrase)."),
    used(Tls, "client-cert-auth", Bool, "false",
        "Require a client certificate. Its common name is the user if authentication is enabled."),
    used(Tls, "trusted-ca-file", Text, "",
        "CA certificates for verifying clients. If set, clients must present a certificate."),
    used(Tls, "client-crl-file", Text, "",
        "Certificate revocation list for client certificates (DER or PEM)."),
    used(Tls, "client-cert-allowed-hostname", List, "",
        "Accept only client certificates that have one of these host names or IP addresses."),
    used(Tls, "client-cert-allowed-cn", List, "",
        "Accept only client certificates that have one of these common names."),
    used(Tls, "client-skip-client-san-verification", Bool, "false",
        "At metrics URLs, accept client certificates that do not match the client's address."),
    used(Tls, "client-cert-file", Text, "",
        "Certificate for connections to this member's own client port (empty: --cert-file)."),
    used(Tls, "client-key-file", Text, "", "Private key for --client-cert-file."),
    used(Tls, "auto-tls", Bool, "false",
        "Generate a certificate for the client port in --data-dir. It encrypts, but identifies nobody."),
    used(Tls, "peer-cert-file", Text, "",
        "Certificate chain for https:// peer URLs and for connections to other members."),
    used(Tls, "peer-key-file", Text, "", "Private key for --peer-cert-file."),
    used(Tls, "peer-client-cert-auth", Bool, "false", "Require peers to present a certificate."),
    used(Tls, "peer-trusted-ca-file", Text, "",
        "CA certificates for verifying peers. If set, peers must present a certificate."),
    used(Tls, "peer-crl-file", Text, "",
        "Certificate revocation list for peer certificates (DER or PEM)."),
    used(Tls, "peer-cert-allowed-cn", List, "",
        "Accept only peer certificates that have one of these common names."),
    used(Tls, "peer-cert-allowed-hostname", List, "",
        "Accept only peer certificates that have one of these host names or IP addresses."),
    used(Tls, "peer-skip-client-san-verification", Bool, "false",
        "Accept peer certificates that do not match the address that the peer connects from."),
    used(Tls, "peer-client-cert-file", Text, "",
        "Client certificate for connections to other members (empty: --peer-cert-file)."),
    used(Tls, "peer-client-key-file", Text, "", "Private key for --peer-client-cert-file."),
    used(Tls, "peer-auto-tls", Bool, "false",
        "Generate a certificate for the peer port in --data-dir. It encrypts, but identifies nobody."),
    used(Tls, "self-signed-cert-validity", Unsigned, "1",
        "Lifetime in years of the certificates that --auto-tls and --peer-auto-tls generate."),
    used(Tls, "cipher-suites", List, "",
        "Allowed TLS 1.2 cipher suites, named as in Go (empty: all secure suites)."),
    used(Tls, "tls-min-version", Text, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3."),
    used(Tls, "tls-max-version", Text, "", "Maximum TLS version (empty: TLS1.3)."),
    used(Auth, "auth-token", Text, "simple",
        "Token type: simple, or jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m."),
    used(Auth, "auth-token-ttl", Unsigned, "300",
        "A simple token expires this many seconds after its last use."),
    used(Auth, "bcrypt-cost", Unsigned, "10",
        "Cost factor for password hashes, 4 to 31. Each step doubles the time that a login takes."),
    used(Auth, "initial-root-password-file", Text, "",
        "File containing root's initial password. Authentication is enabled before clients are served."),
    used(Migration, "migrate-from", Urls, "",
        "Client URLs of the source etcd cluster for a live migration; see docs/migrating/live.md."),
    used(Migration, "migrate-from-cacert", Text, "",
        "CA certificates for verifying the source cluster (empty: the system's CAs)."),
    used(Migration, "migrate-from-cert", Text, "",
        "Client certificate for connections to the source cluster."),
    used(Migration, "migrate-from-key", Text, "", "Private key for --migrate-from-cert."),
    used(Migration, "migrate-from-user", Text, "",
        "User with the root role in the source cluster. Required if that cluster uses authentication."),
    used(Migration, "migrate-from-password-file", Text, "",
        "File containing the password for --migrate-from-user."),
    used(Migration, "migrate-from-password", Text, "",
        "Password for --migrate-from-user. Allowed only in the environment or a configuration file."),
    used(Migration, "from-etcd-version", Text, "",
        "Release of etcd that last ran on the data directory, such as 3.5.16, for an in-place migration."),
    used(Migration, "carried-etcd", Text, "",
        "Path to the etcd binary to run until `urdctl takeover` (empty: carried-etcd next to urd)."),
    used(Migration, "takeover-after", Duration, "",
        "In a rolling migration, switch to Urd once all members have been ready for this long."),
    used(Migration, "takeover-cacert", Text, "",
        "CA certificates for verifying the members' client URLs (empty: --trusted-ca-file)."),
    used(Migration, "takeover-cert", Text, "",
        "Client certificate for status reports during a rolling migration (empty: --cert-file)."),
    used(Migration, "takeover-key", Text, "", "Private key for --takeover-cert."),
    used(Migration, "takeover-user", Text, "",
        "User for status reports in a rolling migration. Needs readwrite on the prefix urd-takeover/."),
    used(Migration, "takeover-password-file", Text, "",
        "File containing the password for --takeover-user."),
    used(Migration, "takeover-password", Text, "",
        "Password for --takeover-user. Allowed only in the environment or a configuration file."),
    used(Logging, "log-level", Level, "info",
        "Minimum level to log: debug, info, warn or error (panic and fatal mean error)."),
    used(Logging, "log-format", Choice(&["json", "console", ""]), "json",
        "Log format: json (one object per line) or console (columns of text)."),
    used(Logging, "log-outputs", List, "default",
        "Where to write the log: stderr (the default), stdout, systemd/journal, paths or file URLs."),
    used(Logging, "enable-log-rotation", Bool, "false",
        "Rotate the files named by --log-outputs and --audit-log."),
    used(Logging, "log-rotation-config-json", Text, r#"{"maxsize": 100}"#,
        "JSON object with maxsize (MiB), maxage (days), maxbackups (files), localtime and compress."),
    used(Logging, "logger", Text, "zap",
        "Logger type. The only value is zap, which is etcd's log format."),
    used(Logging, "warning-apply-duration", Duration, "100ms",
        "Log a warning if applying a request or serving a read takes longer than this."),
    used(Logging, "warning-unary-request-duration", Duration, "300ms",
        "Log a warning if a unary call takes longer than this."),
    used(Logging, "metrics", Text, "basic",
        "Label the latency of long calls such as Lock as long_running (basic) or unary (extensive)."),
    used(Logging, "enable-pprof", Bool, "false",
        "Serve CPU profiles for `go tool pprof` at /debug/pprof/ on the client URLs."),
    used(Logging, "audit-log", Text, "",
        "Path to the audit log, which records who changed what, but no values (empty: no audit log)."),
    used(Logging, "enable-distributed-tracing", Bool, "false",
        "Send request traces to an OpenTelemetry collector."),
    used(Logging, "distributed-tracing-address", Text, "localhost:4317",
        "Address of the collector: OTLP over gRPC, without TLS."),
    used(Logging, "distributed-tracing-service-name", Text, "etcd",
        "Service name in traces. Use the same name on all members."),
    used(Logging, "distributed-tracing-instance-id", Text, "",
        "Name of this member in traces. Use a different name on each member."),
    used(Logging, "distributed-tracing-sampling-rate", Integer, "0",
        "Traces to sample per million. A trace that a client starts follows the client's decision."),
    used(Placement, "shards", Unsigned, "",
        "Number of threads that serve requests (empty: one per CPU, within the CPU and memory limits)."),
    used(Placement, "cpus", Text, "",
        "CPUs to run on, such as 0-3,5 (empty: all). Keep other busy programs off these CPUs."),
    used(Placement, "io", Choice(&["auto", "uring", "epoll"]), "auto",
        "Kernel I/O interface: auto, uring or epoll. auto uses io_uring if available, otherwise epoll."),
    used(Placement, "memory-limit", Text, "",
        "Memory that the member may use, such as 2GiB (empty: the cgroup's limit, or all memory)."),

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
    no_effect("initial-election-tick-advance", Bool, "a single member elects itself immediately, and larger clusters wait for --election-timeout"),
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
    removed("config", Ignored, "it dates from etcd 0.4; use --config-file"),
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
