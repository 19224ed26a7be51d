//! The CPUs that shards run on.

use std::hash::{BuildHasher, Hash};
use std::num::NonZeroUsize;

use fnv::FnvBuildHasher;
use rustix::thread::{CpuSet, sched_getaffinity};
use thiserror::Error;
use urd_config::{Config, ListenUrl};
use urd_memory::MemoryPlan;

use super::memory_limit;

/// What a shard uses of its buffers. With its part of the plan, this gives a shard for each 64 MiB.
const BYTES_PER_SHARD: u64 = 5 << 20;

#[derive(Debug, Error)]
#[error("{0}")]
pub struct CpuError(String);

/// The CPU of each shard, the log shard's first. By default each allowed CPU gets a shard, unless
/// the cgroup's limits are too low. `--shards` and `--cpus` override that.
pub fn of(config: &Config) -> Result<Vec<usize>, CpuError> {
    let allowed = allowed_cpus()?;
    let client_addresses: Vec<_> =
        config.listen_client_urls.iter().map(ListenUrl::address).collect();
    // Members on one host start at different CPUs: by the order of their peer ports, or else by a
    // hash.
    let first_cpu_index = config
        .index_on_host()
        .map_or_else(|| stable_hash(&(&config.name, client_addresses)), |index| index as u64);
    let Some(chosen_cpus) = &config.cpus else {
        let default_shard_count = || {
            Some(shards_within_memory(usable_cpu_count()?, memory_limit::of(config.memory_limit)))
        };
        return Ok(assign(config.shards.or_else(default_shard_count), &allowed, first_cpu_index));
    };
    if let Some(forbidden) = chosen_cpus.iter().find(|cpu| !allowed.contains(cpu)) {
        return Err(CpuError(format!(
            "--cpus names CPU {forbidden}, but this process may use only {allowed:?}"
        )));
    }
    Ok(assign(config.shards, chosen_cpus, first_cpu_index))
}

/// Whether a member with this many `shards` should pin its threads. Members that share a machine
/// cannot see each other's choices, so without `--cpus` it must appear to have its CPUs to itself.
pub fn should_pin(config: &Config, shards: usize) -> Result<bool, CpuError> {
    Ok(config.cpus.is_some() || (shards >= allowed_cpus()?.len() && !is_in_container()))
}

fn is_in_container() -> bool {
    /// The kernel's `PROC_PID_INIT_INO`.
    const INITIAL_PID_NAMESPACE: u64 = 0xEFFF_FFFC;
    let namespace = rustix::fs::stat("/proc/self/ns/pid");
    // A pod may share the host's namespace.
    !namespace.is_ok_and(|it| it.st_ino == INITIAL_PID_NAMESPACE)
        || std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
}

pub fn no_cpu_error() -> CpuError {
    CpuError("no CPU to run on".to_owned())
}

/// How many CPUs the affinity mask and the cgroups' quotas (`cpu.max`, `cpu.cfs_quota_us`) let this
/// process keep busy: rounded down, but at least one. `None` if unknown.
fn usable_cpu_count() -> Option<NonZeroUsize> {
    std::thread::available_parallelism().ok()
}

/// Reduces `shards` until they fit into their part of a limit of `memory` bytes, but not below one.
fn shards_within_memory(shards: NonZeroUsize, memory: u64) -> NonZeroUsize {
    let fitting =
        usize::try_from(MemoryPlan::of(memory).shards / BYTES_PER_SHARD).unwrap_or(usize::MAX);
    NonZeroUsize::new(fitting).unwrap_or(NonZeroUsize::MIN).min(shards)
}

/// Assigns `cpus` to the shards round robin; without `shards`, each CPU gets one. Servers on one
/// machine differ in `first_cpu_index`, so that their first shards, which run raft and are the
/// busiest, get different CPUs.
fn assign(shards: Option<NonZeroUsize>, cpus: &[usize], first_cpu_index: u64) -> Vec<usize> {
    let shard_count = shards.map_or(cpus.len(), NonZeroUsize::get);
    let first_cpu_index = first_cpu_index % (cpus.len().max(1) as u64);
    let first_cpu_index = usize::try_from(first_cpu_index).expect("invariant: below a usize");
    cpus.iter().copied().cycle().skip(first_cpu_index).take(shard_count).collect()
}

/// The CPUs that this thread may use, ascending.
fn allowed_cpus() -> Result<Vec<usize>, CpuError> {
    let affinity = sched_getaffinity(None)
        .map_err(|error| CpuError(format!("determine the available CPUs: {error}")))?;
    Ok((0..CpuSet::MAX_CPU).filter(|cpu| affinity.is_set(*cpu)).collect())
}

/// An FNV-1a hash for choosing CPUs. Unlike the standard library's hasher, it gives the same result
/// at every start.
fn stable_hash(value: &impl Hash) -> u64 {
    let hash = FnvBuildHasher::default().hash_one(value);
    // Fold the high bits into the low bits: the low bits choose the CPU, and FNV distributes them
    // badly.
    hash ^ (hash >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_take_cpus_in_turn() {
        let assigned = assign(NonZeroUsize::new(5), &[2, 3], 7);
        assert_eq!(assigned, [3, 2, 3, 2, 3]);
        assert_eq!(assign(None, &[2, 3, 7], 0), [2, 3, 7]);
    }

    #[test]
    fn a_small_container_on_a_large_machine_has_few_shards() {
        let shards = |cpus, mebibytes: Option<u64>| {
            let cpus = NonZeroUsize::new(cpus).unwrap();
            shards_within_memory(cpus, mebibytes.map_or(u64::MAX, |count| count << 20)).get()
        };
        assert_eq!(shards(64, None), 64);
        assert_eq!(shards(64, Some(256)), 4);
        assert_eq!(shards(2, Some(256)), 2);
        assert_eq!(shards(2, Some(16)), 1);
    }

    #[test]
    fn log_shards_of_several_servers_use_different_cpus() {
        let first = |server: u32| assign(None, &[0, 1], stable_hash(&format!("infra{server}")))[0];
        let on_first = (0..64).filter(|server| first(*server) == 0).count();
        assert!((16..=48).contains(&on_first), "{on_first} of 64 on one of two CPUs");
    }
}
