//! The effect of `--feature-gates` on the configuration.

use super::Config;
use super::failure::ConfigFailure;
use super::gates::GateEffect::{Fixed, Used};
use super::gates::{
    ALL_ALPHA, AUTO_PROMOTE, COMPACT_HASH_CHECK, GATES, INITIAL_CORRUPT_CHECK, LEASE_CHECKPOINT,
    LOCAL_ADDRESS, parse,
};
use super::settings::FlagValues;

/// The value of `gate` in `--feature-gates`, by name or through `AllAlpha`; `None` if unset. `gate`
/// must be an alpha gate, as all are that Urd implements.
pub(super) fn gate_value(settings: &FlagValues, gate: &str) -> Result<Option<bool>, ConfigFailure> {
    let gates = settings.read("feature-gates", parse)?;
    // `AllAlpha` covers neither `AutoPromoteLearners`, which etcd 3.7 lacks, nor `LeaseCheckpoint`,
    // which is on by default.
    let is_covered = ![AUTO_PROMOTE, LEASE_CHECKPOINT].contains(&gate);
    let all_alpha = if is_covered { gates.get(ALL_ALPHA) } else { None };
    Ok(gates.get(gate).or(all_alpha).copied())
}

pub(super) fn is_on(settings: &FlagValues, gate: &str) -> Result<bool, ConfigFailure> {
    Ok(gate_value(settings, gate)? == Some(true))
}

pub(super) fn warn_of_ignored_gates(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<(), ConfigFailure> {
    let gates = settings.read("feature-gates", parse)?;
    let origin = settings.origin("feature-gates").message_suffix();
    for (gate, _, effect) in GATES {
        if let (Fixed(fixed_value, why), Some(value)) = (effect, gates.get(gate))
            && value != fixed_value
        {
            warnings.push(format!("--feature-gates={gate}={value}{origin} has no effect: {why}"));
        }
    }
    Ok(())
}

impl Config {
    /// Name and stage of each feature gate except `AllAlpha` and `AllBeta`, and whether this member
    /// behaves as if it is on.
    pub fn features(&self) -> Vec<(&'static str, &'static str, bool)> {
        let features = GATES.iter().filter(|(gate, ..)| !gate.starts_with("All"));
        let is_on = |gate, effect| match (gate, effect) {
            (_, Fixed(is_on, _)) => is_on,
            (LEASE_CHECKPOINT, _) => self.checkpoints_leases,
            (AUTO_PROMOTE, _) => self.promotes_learners,
            (COMPACT_HASH_CHECK, _) => !self.compact_hash_check_time.is_zero(),
            (INITIAL_CORRUPT_CHECK, _) => self.initial_corrupt_check,
            (LOCAL_ADDRESS, _) => self.tls.peer.local_address.is_some(),
            // Not reached: the only other gate with an effect is `AllAlpha`, which is left out
            // above.
            (_, Used(_)) => false,
        };
        features.map(|&(gate, stage, effect)| (gate, stage, is_on(gate, effect))).collect()
    }
}
