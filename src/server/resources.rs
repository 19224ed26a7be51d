//! Checks that the system has what a member needs: io_uring, memory, descriptors, threads and address space.
//!
//! [`check`] runs before the start opens or writes any file. Its errors have the missing resource and the remedy; glommio would
//! panic, or hide the reason.

use std::fs;
use std::io;
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use io_uring::{IoUring, Probe, opcode};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use thiserror::Error;

use super::memory_limit;

/// The least that glommio needs for an executor.
const LOCKED_BYTES_MIN: u64 = 512 << 10;
/// The same as in an executor's rings.
const RING_ENTRIES: u32 = 128;
/// An executor's rings, and those that wake it.
const DESCRIPTORS_PER_SHARD: u64 = 8;
/// Everything else that a start opens, and the first connections.
const OTHER_DESCRIPTORS: u64 = 64;
/// An executor's own thread, and that for its blocking calls.
const THREADS_PER_SHARD: usize = 2;
/// Threads that write checkpoints and log lines, and the kernel's workers.
const OTHER_THREADS: usize = 7;
/// Memory of an executor, mostly buffers for files.
pub const BYTES_PER_SHARD: u64 = 12 << 20;
/// Other memory of a member without data.
const OTHER_BYTES: u64 = 1 << 20;
/// A tebibyte for the mapped checkpoint file, whatever its size, and some more.
const ADDRESSES_MIN: u64 = (1 << 40) + (16 << 30);

/// A missing resource, and how to get it.
#[derive(Debug, Error)]
pub enum Missing {
    #[error(
        "io_uring is switched off on this machine, and Urd needs it: set the sysctl kernel.io_uring_disabled to 0 (it is {0})"
    )]
    SwitchedOff(u8),
    #[error(
        "io_uring is forbidden here ({0}), and Urd needs it. The default seccomp profiles of Docker and containerd forbid it: \
         allow io_uring_setup, io_uring_enter and io_uring_register in the container's profile, or run it with \
         `--security-opt seccomp=unconfined` (Kubernetes: seccompProfile.type: Unconfined)"
    )]
    Forbidden(io::Error),
    #[error(
        "io_uring is missing here ({0}), and Urd needs it: run Linux 5.8 or newer, outside of sandboxes without io_uring such \
         as gVisor, and with a seccomp profile that allows io_uring_setup"
    )]
    Unknown(io::Error),
    #[error("this kernel's io_uring is too old: run Linux 5.8 or newer")]
    TooOld,
    #[error(
        "this process may lock {allowed_kib} KiB of memory, and io_uring needs {} KiB: raise the limit with LimitMEMLOCK=infinity in a \
         systemd unit, `--ulimit memlock=-1` for a container, or `ulimit -l unlimited` in a shell",
        LOCKED_BYTES_MIN >> 10
    )]
    LockedMemory { allowed_kib: u64 },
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
        "this process may use {} GiB of address space, and Urd maps a tebibyte (that is no memory): lift the limit with \
         `ulimit -v unlimited`, or LimitAS=infinity in a systemd unit; MemoryMax= and a container's limit bound memory",
        allowed >> 30
    )]
    Addresses { allowed: u64 },
    #[error(
        "this process may use {} MiB of memory, and {shards} shards need {} MiB before there are any data: raise the limit with \
         MemoryMax= in a systemd unit, `--memory` for a container, or resources.limits.memory in Kubernetes, or give --shards",
        allowed >> 20,
        needed >> 20
    )]
    MemoryLimit {
        /// The limit of its control group, in bytes.
        allowed: u64,
        needed: u64,
        shards: usize,
    },
    #[error(
        "there is not enough memory for io_uring's rings ({0}): give this machine or container more memory, or raise the limit \
         of locked memory (`ulimit -l`, LimitMEMLOCK=, `--ulimit memlock=-1`)"
    )]
    Memory(io::Error),
    #[error("cannot set up io_uring: {0}")]
    Other(io::Error),
}

impl Missing {
    /// The cause of a failure to make a ring.
    pub fn of_ring(source: io::Error) -> Self {
        match Errno::from_io_error(&source) {
            Some(Errno::PERM | Errno::ACCESS) => match switched_off() {
                Some(value) => Self::SwitchedOff(value),
                None => Self::Forbidden(source),
            },
            Some(Errno::NOSYS) => Self::Unknown(source),
            Some(Errno::NOMEM) => Self::Memory(source),
            _ => Self::Other(source),
        }
    }
}

/// The value of the sysctl if it forbids io_uring: 1 forbids it to most processes, 2 to all.
fn switched_off() -> Option<u8> {
    let value = fs::read_to_string("/proc/sys/kernel/io_uring_disabled").ok()?;
    value.trim().parse().ok().filter(|value| *value != 0)
}

/// Raises the soft limits to the hard ones, as Go's programs do with that of open files.
pub fn raise_limits() {
    for resource in [Resource::Nofile, Resource::Memlock, Resource::Nproc, Resource::As] {
        set(resource, getrlimit(resource).maximum);
    }
}

/// Sets the soft and the hard limit. After an error both are unchanged, and the result is false.
fn set(resource: Resource, limit: Option<u64>) -> bool {
    setrlimit(resource, Rlimit { current: limit, maximum: limit }).is_ok()
}

/// Checks whether so many shards can start.
pub fn check(shards: usize) -> Result<(), Missing> {
    if let Some(allowed) = getrlimit(Resource::Memlock).current
        && allowed < LOCKED_BYTES_MIN
        // A privileged process may raise the hard limit, too.
        && !set(Resource::Memlock, Some(LOCKED_BYTES_MIN))
    {
        return Err(Missing::LockedMemory { allowed_kib: allowed >> 10 });
    }
    let needed = OTHER_DESCRIPTORS + DESCRIPTORS_PER_SHARD * shards as u64;
    if let Some(allowed) = getrlimit(Resource::Nofile).current
        && allowed < needed
    {
        return Err(Missing::Descriptors { allowed, needed, shards });
    }
    if let Some(allowed) = getrlimit(Resource::As).current
        && allowed < ADDRESSES_MIN
    {
        return Err(Missing::Addresses { allowed });
    }
    let needed = OTHER_BYTES + BYTES_PER_SHARD * shards as u64;
    if let Some(allowed) = memory_limit::of_this_process()
        && allowed < needed
    {
        return Err(Missing::MemoryLimit { allowed, needed, shards });
    }
    check_threads(shards)?;
    check_ring()
}

/// Starts threads to find out whether they are allowed, since other processes count for the limits as well.
fn check_threads(shards: usize) -> Result<(), Missing> {
    let needed = OTHER_THREADS + THREADS_PER_SHARD * shards;
    let (hold, held) = mpsc::channel::<()>();
    let held = Arc::new(Mutex::new(held));
    let mut threads = Vec::new();
    let mut refused = None;
    while threads.len() < needed && refused.is_none() {
        let held = Arc::clone(&held);
        // The thread ends when `hold` is dropped.
        let wait = move || drop(held.lock().map(|held| held.recv()));
        match thread::Builder::new().spawn(wait) {
            Ok(thread) => threads.push(thread),
            Err(source) => refused = Some(source),
        }
    }
    drop(hold);
    let started = threads.len();
    for thread in threads {
        // The thread does not panic.
        thread.join().ok();
    }
    refused.map_or(Ok(()), |source| Err(Missing::Threads { started, needed, shards, source }))
}

fn check_ring() -> Result<(), Missing> {
    let ring = IoUring::new(RING_ENTRIES).map_err(Missing::of_ring)?;
    let mut probe = Probe::new();
    // Each of these system calls may be forbidden separately.
    ring.submitter().register_probe(&mut probe).map_err(Missing::of_ring)?;
    ring.submit().map_err(Missing::of_ring)?;
    let newest = [opcode::Recv::CODE, opcode::OpenAt::CODE, opcode::Statx::CODE];
    if newest.iter().all(|code| probe.is_supported(*code)) { Ok(()) } else { Err(Missing::TooOld) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_errno_has_its_remedy() {
        let text = |errno: Errno| Missing::of_ring(errno.into()).to_string();
        if switched_off().is_none() {
            assert!(text(Errno::PERM).contains("seccomp"));
        }
        assert!(text(Errno::NOSYS).contains("Linux 5.8"));
        assert!(text(Errno::NOMEM).contains("memory"));
        assert!(text(Errno::INVAL).contains("Invalid argument"));
    }

    #[test]
    fn this_machine_can_run_one_shard_but_not_any_number() {
        check(1).unwrap();
        let many = 1 << 40;
        if getrlimit(Resource::Nofile).current.is_some() {
            assert!(
                matches!(check(many), Err(Missing::Descriptors { shards, .. }) if shards == many)
            );
        }
    }
}
