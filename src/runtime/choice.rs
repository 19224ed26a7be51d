//! Chooses between io_uring and epoll, once for the process.
//!
//! glommio panics where it gets no ring, or hides the reason. So rings are tried here first.

use std::fmt::{self, Display};
use std::fs;
use std::io;
use std::sync::OnceLock;

use io_uring::{IoUring, Probe, opcode};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use thiserror::Error;

use super::ring::driver::GLOMMIO_RING_ENTRIES;
use super::ring::queue::{Ring, RingLevel};

/// The lowest `RLIMIT_MEMLOCK` with which glommio makes an executor.
const LOCKED_BYTES_MIN: u64 = 512 << 10;
/// Number of io_uring rings in one of glommio's executors.
const GLOMMIO_RINGS: usize = 3;

/// The kernel interface that executors use for I/O: io_uring or epoll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Io {
    Uring,
    Epoll,
}

/// Prints the value that `--io` takes.
impl Display for Io {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Io::Uring => "uring",
            Io::Epoll => "epoll",
        })
    }
}

/// Why this process cannot use io_uring, and how to change that.
#[derive(Debug, Error)]
pub enum NoRing {
    #[error(
        "io_uring is switched off on this machine: set the sysctl kernel.io_uring_disabled to 0 (it \
         is {0})"
    )]
    SwitchedOff(u8),
    #[error(
        "io_uring is forbidden here, as by the default seccomp profiles of Docker, containerd and Kubernetes: allow \
         io_uring_setup, io_uring_enter and io_uring_register in the container's profile"
    )]
    Forbidden,
    #[error(
        "io_uring is missing here: run Linux 5.8 or newer, outside of sandboxes without io_uring such as gVisor, and with a \
         seccomp profile that allows io_uring_setup"
    )]
    Missing,
    #[error("this kernel's io_uring is too old: run Linux 5.8 or newer")]
    TooOld,
    #[error(
        "this process may lock {allowed_kib} KiB of memory, and io_uring needs {} KiB: raise the limit with \
         LimitMEMLOCK=infinity in a systemd unit, `--ulimit memlock=-1` for a container, or `ulimit -l unlimited` in a shell",
        LOCKED_BYTES_MIN >> 10
    )]
    LockedMemory { allowed_kib: u64 },
    #[error(
        "there is not enough memory for io_uring's rings: raise the limit of locked memory (`ulimit -l`, LimitMEMLOCK=, \
         `--ulimit memlock=-1`), or give this machine or container more memory"
    )]
    Memory,
    #[error("cannot set up io_uring: {0}")]
    Other(io::Error),
}

impl From<io::Error> for NoRing {
    fn from(source: io::Error) -> Self {
        match Errno::from_io_error(&source) {
            Some(Errno::PERM | Errno::ACCESS) => {
                io_uring_disabled_sysctl().map_or(Self::Forbidden, Self::SwitchedOff)
            }
            Some(Errno::NOSYS) => Self::Missing,
            Some(Errno::NOMEM) => Self::Memory,
            _ => Self::Other(source),
        }
    }
}

/// The sysctl `kernel.io_uring_disabled`: 1 forbids io_uring to most processes, 2 to all. `None` if
/// it is 0 or unreadable.
fn io_uring_disabled_sysctl() -> Option<u8> {
    let value = fs::read_to_string("/proc/sys/kernel/io_uring_disabled").ok()?;
    value.trim().parse().ok().filter(|value| *value != 0)
}

/// Whether this process uses io_uring or epoll, with the reason if io_uring is unavailable.
#[derive(Debug)]
pub struct IoChoice {
    pub io: Io,
    /// Why this process cannot use io_uring. `None` if it uses io_uring, or has not tried to.
    uring_error: Option<NoRing>,
    /// The features of io_uring that the rings use. `None` on epoll.
    uring_features: Option<RingLevel>,
}

impl IoChoice {
    /// io_uring if it works for this many executors, otherwise epoll.
    fn best_for_executors(executors: usize) -> Self {
        check_rings(executors)
            .map_or_else(|uring_error| Self::epoll(Some(uring_error)), Self::uring)
    }

    fn uring(features: RingLevel) -> Self {
        urd_wal::disk::ring::enable();
        Self { io: Io::Uring, uring_error: None, uring_features: Some(features) }
    }

    fn epoll(uring_error: Option<NoRing>) -> Self {
        Self { io: Io::Epoll, uring_error, uring_features: None }
    }

    /// Advice for the operator on how to enable io_uring. `None` if it is in use.
    pub fn advice(&self) -> Option<String> {
        match (self.io, &self.uring_error) {
            (Io::Uring, _) => None,
            (Io::Epoll, Some(uring_error)) => Some(uring_error.to_string()),
            (Io::Epoll, None) => {
                Some("--io=epoll is set: --io=auto uses io_uring where it is allowed".to_owned())
            }
        }
    }

    fn log(&self) {
        let io = self.io;
        let advice = self.advice();
        match (self.uring_features, &self.uring_error) {
            (Some(features), _) => tracing::info!(%io, uses = %features, "running on io_uring"),
            (None, None) => tracing::info!(%io, advice, "running on epoll"),
            (None, Some(_)) => {
                tracing::warn!(%io, advice, "running on epoll, which is as durable as io_uring and about as fast");
            }
        }
    }
}

static CHOICE: OnceLock<IoChoice> = OnceLock::new();

/// Chooses io_uring or epoll for a process with `executors` executors, and logs the choice. Without
/// `wanted`, prefers io_uring. Call it before the first executor is made: a choice is final.
///
/// # Errors
/// `wanted` is io_uring, which this process cannot use.
pub fn choose(wanted: Option<Io>, executors: usize) -> Result<(), NoRing> {
    let chosen = match wanted {
        None => IoChoice::best_for_executors(executors),
        Some(Io::Uring) => IoChoice::uring(check_rings(executors)?),
        Some(Io::Epoll) => IoChoice::epoll(None),
    };
    CHOICE.get_or_init(|| chosen).log();
    Ok(())
}

/// Whether this process uses io_uring or epoll. If [`choose`] was not called, io_uring is used if
/// it works for one executor.
pub fn choice() -> &'static IoChoice {
    CHOICE.get_or_init(|| IoChoice::best_for_executors(1))
}

/// Checks that io_uring works, and returns the supported level. Creates as many rings as all
/// executors need, because some kernels count rings as the user's locked memory.
fn check_rings(executors: usize) -> Result<RingLevel, NoRing> {
    let ring = IoUring::new(GLOMMIO_RING_ENTRIES)?;
    let mut probe = Probe::new();
    ring.submitter().register_probe(&mut probe).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => NoRing::TooOld,
        _ => error.into(),
    })?;
    // Try `io_uring_enter`, which seccomp may forbid even if it allows creating a ring.
    ring.submit()?;
    // Linux 5.8 has added this operation.
    if !probe.is_supported(opcode::Tee::CODE) {
        return Err(NoRing::TooOld);
    }
    raise_locked_memory_limit()?;
    // Each executor has `GLOMMIO_RINGS` rings of glommio, and one `Ring`. All of them must exist at
    // the same time.
    let mut glommio_rings = vec![ring];
    while glommio_rings.len() < GLOMMIO_RINGS * executors {
        glommio_rings.push(IoUring::new(GLOMMIO_RING_ENTRIES)?);
    }
    let rings = (0..executors.max(1)).map(|_| Ring::new()).collect::<io::Result<Vec<_>>>()?;
    Ok(rings.last().expect("invariant: the range is not empty").level())
}

/// Raises `RLIMIT_MEMLOCK` if it is too low for glommio. Only a privileged process can raise the
/// hard limit.
fn raise_locked_memory_limit() -> Result<(), NoRing> {
    let Rlimit { current, maximum } = getrlimit(Resource::Memlock);
    let Some(allowed_bytes) = current.filter(|allowed_bytes| *allowed_bytes < LOCKED_BYTES_MIN)
    else {
        return Ok(());
    };
    let raised = maximum.map(|maximum| maximum.max(LOCKED_BYTES_MIN));
    setrlimit(Resource::Memlock, Rlimit { current: raised, maximum: raised })
        .map_err(|_| NoRing::LockedMemory { allowed_kib: allowed_bytes >> 10 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_errno_has_its_remedy() {
        let text = |errno: Errno| NoRing::from(io::Error::from(errno)).to_string();
        if io_uring_disabled_sysctl().is_none() {
            assert!(text(Errno::PERM).contains("seccomp"));
        }
        assert!(text(Errno::NOSYS).contains("Linux 5.8"));
        assert!(text(Errno::NOMEM).contains("memory"));
        assert!(text(Errno::INVAL).contains("Invalid argument"));
    }
}
