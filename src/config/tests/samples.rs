//! Tests with the sample configuration files of etcd, which many users have copied.

use std::fmt::Write;
use std::time::Duration;

use urd_settings::tls::CipherSuite;

use super::{file, run};
use crate::log::Level;
use crate::{AutoCompaction, Config};

/// The lines of the sample files, each with the first and the last minor version of etcd 3 that has
/// it.
const LINES: &[(u32, u32, &str)] = &[
    (2, 7, "name: 'default'"),
    (2, 7, "data-dir:"),
    (2, 7, "wal-dir:"),
    (2, 7, "snapshot-count: 10000"),
    (2, 7, "heartbeat-interval: 100"),
    (2, 7, "election-timeout: 1000"),
    (2, 7, "quota-backend-bytes: 0"),
    (2, 7, "listen-peer-urls: http://localhost:2380"),
    (2, 7, "listen-client-urls: http://localhost:2379"),
    (2, 7, "max-snapshots: 5"),
    (2, 7, "max-wals: 5"),
    (2, 7, "cors:"),
    (2, 7, "initial-advertise-peer-urls: http://localhost:2380"),
    (2, 7, "advertise-client-urls: http://localhost:2379"),
    (2, 7, "discovery:"),
    (2, 7, "discovery-fallback: 'proxy'"),
    (2, 7, "discovery-proxy:"),
    (2, 7, "discovery-srv:"),
    (2, 7, "initial-cluster:"),
    (2, 7, "initial-cluster-token: 'etcd-cluster'"),
    (2, 7, "initial-cluster-state: 'new'"),
    (2, 7, "strict-reconfig-check: false"),
    (2, 5, "enable-v2: true"),
    (2, 7, "enable-pprof: true"),
    (2, 7, "proxy: 'off'"),
    (2, 7, "proxy-failure-wait: 5000"),
    (2, 7, "proxy-refresh-interval: 30000"),
    (2, 7, "proxy-dial-timeout: 1000"),
    (2, 7, "proxy-write-timeout: 5000"),
    (2, 7, "proxy-read-timeout: 0"),
    (2, 7, "client-transport-security:"),
    (2, 3, "  ca-file:"),
    (2, 7, "  cert-file:"),
    (2, 7, "  key-file:"),
    (2, 7, "  client-cert-auth: false"),
    (2, 7, "  trusted-ca-file:"),
    (2, 7, "  auto-tls: false"),
    (2, 7, "peer-transport-security:"),
    (2, 3, "  ca-file:"),
    (2, 7, "  cert-file:"),
    (2, 7, "  key-file:"),
    (3, 3, "  peer-client-cert-auth: false"),
    (4, 7, "  client-cert-auth: false"),
    (2, 7, "  trusted-ca-file:"),
    (2, 7, "  auto-tls: false"),
    (5, 7, "  allowed-cn:"),
    (5, 7, "  allowed-hostname:"),
    (5, 7, "self-signed-cert-validity: 1"),
    (2, 4, "debug: false"),
    (5, 7, "log-level: debug"),
    (2, 3, "log-package-levels:"),
    (3, 3, "log-output: default"),
    (4, 7, "logger: zap"),
    (4, 7, "log-outputs: [stderr]"),
    (2, 7, "force-new-cluster: false"),
    (4, 7, "auto-compaction-mode: periodic"),
    (4, 7, "auto-compaction-retention: \"1\""),
    (6, 7, "cipher-suites: ["),
    (6, 7, "  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,"),
    (6, 7, "  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"),
    (6, 7, "]"),
    (6, 7, "tls-min-version: 'TLS1.2'"),
    (6, 7, "tls-max-version: 'TLS1.3'"),
];

#[test]
fn sample_files_are_valid() {
    for minor in 2..=7 {
        let mut text = String::new();
        for (_, _, line) in
            LINES.iter().filter(|(first, last, _)| (*first..=*last).contains(&minor))
        {
            writeln!(text, "{line}").unwrap();
        }
        let (_directory, path) = file(&text);
        let (config, warnings) = run(&format!("--config-file {}", path.display()), &[]);

        let mut expected = Config {
            snapshot_count: 10_000,
            strict_reconfig_check: false,
            is_v2_open: minor <= 5,
            is_election_timeout_given: true,
            ..Config::default()
        };
        expected.monitoring.serves_profiles = true;
        if minor >= 4 {
            // A number without a unit means hours.
            expected.auto_compaction = AutoCompaction::Periodic(Duration::from_secs(3600));
        }
        if minor >= 5 {
            expected.log.level = Level::Debug;
        }
        if minor >= 6 {
            let suites = ["AES_128_GCM_SHA256", "AES_256_GCM_SHA384"];
            let suites = suites.map(|suite| format!("TLS_ECDHE_RSA_WITH_{suite}"));
            let suites = suites.map(|suite| CipherSuite::parse(&suite).unwrap());
            expected.tls.client.cipher_suites = suites.to_vec();
            expected.tls.peer.cipher_suites = suites.to_vec();
        }
        assert_eq!(config, expected, "3.{minor}");
        assert!(warnings.iter().all(|text| text.contains("has no effect")), "{warnings:?}");
    }
}
