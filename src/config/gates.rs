//! `--feature-gates`: etcd's switches for unfinished features, such as `CompactHashCheck=true`.

use super::values;

/// Makes the leader compare the members' hashes of each compaction.
pub(super) const COMPACT_HASH_CHECK: &str = "CompactHashCheck";

/// Makes learners voters once they have caught up. The gate is proposed for etcd 3.8. `AllAlpha` does not turn it on, as
/// etcd 3.7 does not have it.
pub(super) const AUTO_PROMOTE: &str = "AutoPromoteLearners";

/// Makes a member compare its data with those of the other members before it serves clients.
pub(super) const INITIAL_CORRUPT_CHECK: &str = "InitialCorruptCheck";

/// Turns on all alpha features, including `CompactHashCheck` and `InitialCorruptCheck`.
pub(super) const ALL_ALPHA: &str = "AllAlpha";

/// The gates of etcd 3.7, and [`AUTO_PROMOTE`]. A text says why the gate has no effect. `None` means that it has an effect, or
/// that Urd always has the feature.
const GATES: &[(&str, Option<&str>)] = &[
    (ALL_ALPHA, None),
    ("AllBeta", None),
    (AUTO_PROMOTE, None),
    (COMPACT_HASH_CHECK, None),
    ("FastLeaseKeepAlive", None),
    (INITIAL_CORRUPT_CHECK, None),
    ("LeaseCheckpoint", None),
    ("LeaseCheckpointPersist", None),
    ("PriorityRequest", Some("requests are applied in the order of the log")),
    ("SetMemberLocalAddr", Some("the kernel chooses the local address of connections")),
    ("StopGRPCServiceOnDefrag", Some("requests are served during a defragmentation")),
    ("TxnModeWriteWithSharedBuffer", None),
];

/// Parses a list such as `A=true,B=false`. Keeps its order, because the last value of a repeated gate counts. Errors begin
/// with etcd's texts.
pub(super) fn parse(text: &str) -> Result<Vec<(&'static str, bool)>, String> {
    let mut gates = Vec::new();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let Some((name, value)) = part.split_once('=') else {
            return Err(format!("missing bool value for {part}; write {part}=true"));
        };
        let (name, value) = (name.trim(), value.trim());
        let Some((known, _)) = GATES.iter().find(|(known, _)| *known == name) else {
            let known: Vec<&str> = GATES.iter().map(|(known, _)| *known).collect();
            return Err(format!(
                "unrecognized feature gate: {name}; must be one of {}",
                known.join(", ")
            ));
        };
        let value = values::boolean(value)
            .map_err(|reason| format!("invalid value of {name}={value}, err: {reason}"))?;
        gates.push((*known, value));
    }
    Ok(gates)
}

/// Returns why `gate` has no effect, or `None` if it needs no warning.
pub(super) fn why_idle(gate: &str) -> Option<&'static str> {
    GATES.iter().find(|(known, _)| *known == gate).and_then(|(_, why)| *why)
}
