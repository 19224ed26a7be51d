//! Checks that the system has what a member needs: memory, descriptors, threads and address space.
//!
//! [`check`] runs before the start opens or writes any file. Its errors have the missing resource
//! and the remedy; glommio would panic, or hide the reason.

use std::io;
use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use thiserror::Error;
use urd_base::mutex::Mutex;

use super::memory_limit;

/// File descriptors of an executor: its rings or its epoll instance, and those that wake it.
const DESCRIPTORS_PER_SHARD: u64 = 8;
/// File descriptors needed besides those of the executors: for the data files, the listeners and
/// the first connections.
const DESCRIPTORS_BESIDES_SHARDS: u64 = 64;
/// Threads of an executor: the one that runs it, and one for its blocking calls.
const THREADS_PER_SHARD: usize = 2;
/// Threads that write checkpoints and log lines, and the kernel's workers.
const THREADS_BESIDES_SHARDS: usize = 7;
/// Memory of an executor, mostly buffers for sockets and files.
const BYTES_PER_SHARD: u64 = 12 << 20;
/// Memory that a member without data needs besides its executors.
const BYTES_BESIDES_SHARDS: u64 = 1 << 20;
/// Virtual address space for the allocator, the stacks of threads and a small checkpoint file.
const ADDRESS_SPACE_BYTES_MIN: u64 = 4 << 30;

/// A system resource of which there is too little to start a member. The message says how to
/// provide more.
#[derive(Debug, Error)]
pub enum MissingResource {
    #[error(
        "this process may open {allowed} files, and {shards} shards need {needed}: raise the limit with LimitNOFILE= in a \
         systemd unit, `--ulimit nofile=` for a container, or `ulimit -n` in a shell"
    )]
    Descriptors { allowed: u64, needed: u64, shards: usize },
    #[error(
        "this process can start {started} threads ({source}), and {shards} shards need {needed}: raise the limit with TasksMax= \
         in a systemd unit, `--pids-limit` for a container, or `ulimit -u` in a shell"
    )]
    Threads { started: usize, needed: usize, shards: usize, source: io::Error },
    #[error(
        "this process may use {} GiB of address space, and Urd needs 4 GiB (virtual, not resident \
         memory): lift the limit with `ulimit -v unlimited`, or LimitAS=infinity in a systemd \
         unit; MemoryMax= and a container's limit bound memory",
        allowed >> 30
    )]
    Addresses { allowed: u64 },
    #[error(
        "this process may use {} MiB of memory, and {shards} shards need {} MiB even without \
         data: raise the limit with MemoryMax= in a systemd unit, `--memory` for a container, or \
         resources.limits.memory in Kubernetes, or lower --shards",
        allowed >> 20,
        needed >> 20
    )]
    MemoryLimit {
        /// The memory limit of the process's cgroup, in bytes.
        allowed: u64,
        needed: u64,
        shards: usize,
    },
}

fn needed_descriptors(shards: usize) -> u64 {
    DESCRIPTORS_BESIDES_SHARDS + DESCRIPTORS_PER_SHARD * shards as u64
}

/// The file descriptors that will be left once the shards run and the data is open.
pub fn spare_descriptors(shards: usize) -> u64 {
    getrlimit(Resource::Nofile)
        .current
        .unwrap_or(u64::MAX)
        .saturating_sub(needed_descriptors(shards))
}

/// Raises the soft resource limits to the hard ones, as Go programs such as etcd do for open files.
pub fn raise_limits() {
    for resource in [Resource::Nofile, Resource::Memlock, Resource::Nproc, Resource::As] {
        let limit = getrlimit(resource).maximum;
        // After an error the limit is unchanged, and `check` reports it if it is too low.
        setrlimit(resource, Rlimit { current: limit, maximum: limit }).ok();
    }
}

/// Checks that the limits on descriptors, address space, memory and threads allow `shards` shards.
pub fn check(shards: usize) -> Result<(), MissingResource> {
    let needed = needed_descriptors(shards);
    if let Some(allowed) = getrlimit(Resource::Nofile).current
        && allowed < needed
    {
        return Err(MissingResource::Descriptors { allowed, needed, shards });
    }
    if let Some(allowed) = getrlimit(Resource::As).current
        && allowed < ADDRESS_SPACE_BYTES_MIN
    {
        return Err(MissingResource::Addresses { allowed });
    }
    let needed = BYTES_BESIDES_SHARDS + BYTES_PER_SHARD * shards as u64;
    if let Some(allowed) = memory_limit::of_this_process()
        && allowed < needed
    {
        return Err(MissingResource::MemoryLimit { allowed, needed, shards });
    }
    check_threads(shards)
}

/// Checks that enough threads can be started by starting them: the limits alone do not tell, since
/// other processes count too.
fn check_threads(shards: usize) -> Result<(), MissingResource> {
    let needed = THREADS_BESIDES_SHARDS + THREADS_PER_SHARD * shards;
    // All threads must exist at once, so each waits for a lock that we hold.
    let lock = Arc::new(Mutex::new(()));
    let guard = lock.lock();
    let mut threads = Vec::new();
    let mut spawn_error = None;
    while threads.len() < needed && spawn_error.is_none() {
        let lock = Arc::clone(&lock);
        match urd_base::thread::spawn("urd-check", move || drop(lock.lock())) {
            Ok(thread) => threads.push(thread),
            Err(source) => spawn_error = Some(source),
        }
    }
    drop(guard);
    let started = threads.len();
    for thread in threads {
        // These threads only wait, and never panic.
        thread.join().ok();
    }
    spawn_error
        .map_or(Ok(()), |source| Err(MissingResource::Threads { started, needed, shards, source }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_can_run_one_shard_but_not_any_number() {
        check(1).unwrap();
        let many = 1 << 40;
        if getrlimit(Resource::Nofile).current.is_some() {
            assert!(
                matches!(check(many), Err(MissingResource::Descriptors { shards, .. }) if shards == many)
            );
        }
    }
}
