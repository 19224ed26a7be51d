//! The loads on which Urd is compared with etcd.

use crate::workload::Operation::{
    Connect, Idle, Kubernetes, LinearizableRange, Put, PutAtHalfRate, PutBesideConnections,
    SerializableRange,
};
use crate::workload::Workload;

/// Loads for single servers, as bursts.
pub const SINGLE: &[Workload] = &[
    Workload::new("put, 1 connection, 1 client", Put, [1, 1], 5_000),
    Workload::new("put, 100 connections, 1000 clients", Put, [100, 1000], 200_000),
    Workload::new("put at half of that rate", PutAtHalfRate, [100, 1000], 200_000),
    Workload::new("put, 1000 connections, 1000 clients", Put, [1000, 1000], 100_000),
    Workload::new(
        "linearizable get, 100 connections, 1000 clients",
        LinearizableRange,
        [100, 1000],
        200_000,
    ),
    Workload::new(
        "linearizable get, 1000 connections, 1000 clients",
        LinearizableRange,
        [1000, 1000],
        100_000,
    ),
    Workload::new(
        "serializable get, 100 connections, 1000 clients",
        SerializableRange,
        [100, 1000],
        200_000,
    ),
];

/// Loads for clusters, as bursts.
pub const CLUSTER: &[Workload] = &[
    Workload::new("idle", Idle, [0, 0], 0),
    Workload::new("100 puts per second to the leader", Put, [1, 10], 500).to_leader().at_rate(100),
    Workload::new("1000 puts per second to the leader", Put, [10, 10], 5_000)
        .to_leader()
        .at_rate(1_000),
    Workload::new("put to the leader, 1 connection, 1 client", Put, [1, 1], 2_000).to_leader(),
    Workload::new("put to the leader, 100 connections, 1000 clients", Put, [100, 1000], 100_000)
        .to_leader(),
    Workload::new("put to all members, 100 connections, 1000 clients", Put, [100, 1000], 100_000),
    Workload::new(
        "linearizable get from all members, 100 connections, 1000 clients",
        LinearizableRange,
        [100, 1000],
        100_000,
    ),
    Workload::new("put of 4 KiB to the leader, 100 clients", Put, [100, 100], 20_000)
        .to_leader()
        .with_values(4 << 10),
    Workload::new("put of 16 KiB to the leader, 100 clients", Put, [100, 100], 10_000)
        .to_leader()
        .with_values(16 << 10),
    Workload::new("Kubernetes, objects of 2 KB, 100 clients", Kubernetes, [3, 100], 20_000)
        .with_values(2_000),
    Workload::new("Kubernetes, objects of 20 KB, 100 clients", Kubernetes, [3, 100], 10_000)
        .with_values(20_000),
];

/// Further loads for servers with TLS. Each new connection counts as a request.
pub const CONNECTING: &[Workload] = &[
    Workload::new("new connections, 32 at once", Connect, [1, 32], 5_000),
    Workload::new(
        "2000 puts per second beside 500 new connections per second",
        PutBesideConnections,
        [10, 100],
        20_000,
    )
    .at_rate(2_000),
];
