//! `--feature-gates`: etcd's switches for unfinished features, such as `CompactHashCheck=true`.

use std::collections::HashMap;

use urd_settings::values;

use self::GateEffect::{Fixed, Used};

pub(super) const COMPACT_HASH_CHECK: &str = "CompactHashCheck";
/// A feature gate that is proposed for etcd 3.8. `--feature-gates=AllAlpha=true` leaves it off,
/// because etcd 3.7 lacks it.
pub(super) const AUTO_PROMOTE: &str = "AutoPromoteLearners";
pub(super) const INITIAL_CORRUPT_CHECK: &str = "InitialCorruptCheck";
pub(super) const LEASE_CHECKPOINT: &str = "LeaseCheckpoint";
pub(super) const LOCAL_ADDRESS: &str = "SetMemberLocalAddr";
pub(super) const ALL_ALPHA: &str = "AllAlpha";

#[derive(Clone, Copy, Debug)]
pub(super) enum GateEffect {
    /// Urd implements the gate. The text describes it in the generated docs.
    Used(
        #[cfg_attr(not(test), expect(dead_code, reason = "the docs are generated from it"))]
        &'static str,
    ),
    /// The gate has no effect: Urd always behaves as if it had this value. The text says why.
    Fixed(bool, &'static str),
}

/// The feature gates of etcd 3.7, and [`AUTO_PROMOTE`]: (name, maturity such as `ALPHA`, effect in
/// Urd).
#[rustfmt::skip] // Keeps the form of a table.
pub(super) const GATES: &[(&str, &str, GateEffect)] = &[
    (ALL_ALPHA, "ALPHA", Used("Enables CompactHashCheck, InitialCorruptCheck and SetMemberLocalAddr.")),
    ("AllBeta", "BETA", Fixed(true, "none of the beta gates has an effect")),
    (AUTO_PROMOTE, "ALPHA", Used("Learners are promoted automatically once they have caught up. etcd 3.7 does not have this gate.")),
    (COMPACT_HASH_CHECK, "ALPHA", Used("The leader compares the members' hashes of the last compaction, once a minute.")),
    ("FastLeaseKeepAlive", "BETA", Fixed(true, "there is only one way to renew a lease")),
    (INITIAL_CORRUPT_CHECK, "ALPHA", Used("At startup, a member compares its data with that of its peers before it serves clients.")),
    (LEASE_CHECKPOINT, "ALPHA", Used("Leases keep their remaining TTL across a leader change. Unlike in etcd, this is enabled by default.")),
    ("LeaseCheckpointPersist", "ALPHA", Fixed(true, "lease checkpoints are always persisted")),
    ("PriorityRequest", "ALPHA", Fixed(false, "requests are applied in the order of the log")),
    (LOCAL_ADDRESS, "ALPHA", Used("Outgoing peer connections use the first advertised non-loopback peer address as their source.")),
    ("StopGRPCServiceOnDefrag", "ALPHA", Fixed(false, "requests are served during a defragmentation")),
    ("TxnModeWriteWithSharedBuffer", "BETA", Fixed(true, "it configures bbolt, which Urd does not use")),
];

/// Parses a list such as `A=true,B=false`. The last value of a repeated gate counts. Errors begin
/// with etcd's texts.
pub(super) fn parse(text: &str) -> Result<HashMap<&'static str, bool>, String> {
    let mut gates = HashMap::new();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let Some((name, value)) = part.split_once('=') else {
            return Err(format!("missing bool value for {part}; write {part}=true"));
        };
        let name = name.trim();
        let value = value.trim();
        let Some((known_name, ..)) = GATES.iter().find(|(known_name, ..)| *known_name == name)
        else {
            let known_names: Vec<&str> = GATES.iter().map(|(known_name, ..)| *known_name).collect();
            return Err(format!(
                "unrecognized feature gate: {name}; must be one of {}",
                known_names.join(", ")
            ));
        };
        let value = values::boolean(value)
            .map_err(|reason| format!("invalid value of {name}={value}, err: {reason}"))?;
        gates.insert(*known_name, value);
    }
    Ok(gates)
}
