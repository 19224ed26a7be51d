//! Replaces the process by a new one with the same PID and arguments, which repairs the files.
//!
//! A read cannot return from damaged bytes, and a mapped file that is cut short or unreadable raises SIGBUS. So the process
//! cannot go on. The restart affects the data as a crash does, and needs no service manager.

use std::env;
use std::ffi::c_int;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI32};
use std::sync::{LazyLock, Mutex, OnceLock, PoisonError};

use urd_member::raft::Fatal;
use urd_member::repair::marker::Marker;
use urd_member::{MemberFailure, raft};
use urd_store::storage;
use urd_system::process::{again, wait_for_last_lines};
use urd_system::stop::Stop;

use crate::data_dir::DataDirError;
use crate::error::RunError;

/// The environment variable that passes state across a restart for a repair: the number of restarts, and whether an earlier
/// process had opened the log and the store.
const VARIABLE: &str = "_URD_RESTART";
/// The marker file that tells the next start that this member's data differ from those of a majority.
pub(super) const DIFFERS: &str = "repair.differs";
/// After this many restarts in a row without serving clients, a repair replaces all files. At `FAILURES_MAX`, the member exits.
const FAILURES_TO_REPLACE: u32 = 2;
const FAILURES_MAX: u32 = 4;

/// The reason why a member's files need a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Damaged,
    /// The member's files lack acknowledged entries.
    Outdated,
    /// This member's data differ from those of a majority.
    Differs,
}

/// State that this process inherits from its predecessor when the member restarts itself for a repair.
#[derive(Debug, Default)]
pub struct Origin {
    /// Number of restarts since the member last served clients.
    failures: u32,
    /// Whether log and store were opened before this restart. If so, bootstrap and `--force-new-cluster` are not repeated.
    pub has_opened: bool,
}

pub static ORIGIN: LazyLock<Origin> = LazyLock::new(|| {
    let value = env::var(VARIABLE).unwrap_or_default();
    let (failures, has_opened) = value.split_once(' ').unwrap_or_default();
    Origin { failures: failures.parse().unwrap_or(0), has_opened: has_opened == "true" }
});
pub static HAS_OPENED: AtomicBool = AtomicBool::new(false);
pub static HAS_SERVED: AtomicBool = AtomicBool::new(false);
/// Whether the cluster has other members.
pub static HAS_PEERS: AtomicBool = AtomicBool::new(false);

/// The directory for the marker files that make the next start repair the data, and a handle that shows a shutdown signal.
static PLACE: OnceLock<(PathBuf, Stop)> = OnceLock::new();
/// The description of the first damage that this process has found in the member's files.
static FOUND: Mutex<Option<String>> = Mutex::new(None);
/// The writing end of a pipe. A byte in it makes the thread `urd-restart` restart the process.
static WAKE: AtomicI32 = AtomicI32::new(-1);

/// Starts the thread that restarts the process. Call it on the main thread: the next process inherits its CPUs and priority.
pub fn prepare(tree_dir: PathBuf, stop: &Stop) -> io::Result<()> {
    PLACE.get_or_init(|| (tree_dir, stop.clone()));
    let (mut reader, writer) = io::pipe()?;
    WAKE.store(writer.as_raw_fd(), SeqCst);
    urd_base::thread::spawn("urd-restart", move || {
        let mut signal = [0];
        // Blocks until `wake` writes a byte to request a restart. There is no EOF, since this thread owns the pipe's writing end.
        reader.read_exact(&mut signal).ok();
        if signal != [0] {
            record(Cause::Damaged, "a mapped file was cut short, or the disk cannot read it");
        }
        execute();
        drop(writer);
        process::exit(1);
    })?;
    urd_engine::observe(urd_engine::Observer {
        found: |damage| record(Cause::Damaged, &damage.to_string()),
        stuck: |damage| now(Cause::Damaged, &damage.to_string()),
    });
    handle_bus_errors()
}

/// Logs damage, and creates the marker file that makes the next start repair it. The member goes on, but is not healthy.
pub fn record(cause: Cause, reason: &str) {
    let mut found = FOUND.lock().unwrap_or_else(PoisonError::into_inner);
    if found.as_deref() == Some(reason) {
        return;
    }
    tracing::error!("this member's files need a repair: {reason}");
    let is_hopeless = ORIGIN.failures >= FAILURES_TO_REPLACE && !HAS_SERVED.load(SeqCst);
    let name = match cause {
        Cause::Differs => DIFFERS,
        Cause::Damaged if !(is_hopeless && HAS_PEERS.load(SeqCst)) => Marker::Check.file_name(),
        Cause::Damaged | Cause::Outdated => Marker::Replace.file_name(),
    };
    if let Some((directory, _)) = PLACE.get() {
        let created = File::create(directory.join(name)).and_then(|mut file| file.flush());
        if let Err(error) = created.and_then(|()| File::open(directory)?.sync_all()) {
            tracing::warn!(%error, "cannot create {}", directory.join(name).display());
        }
    }
    found.get_or_insert_with(|| reason.to_owned());
}

/// The description of the first damage that this process has found in the member's files. `None` if it has found none.
pub fn found() -> Option<String> {
    FOUND.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Records damage, and restarts the process without waiting for requests in flight.
pub fn now(cause: Cause, reason: &str) -> ! {
    record(cause, reason);
    wake(0)
}

/// Call it after the member has stopped. Restarts the process if damage was recorded, or if a repair may fix `error`.
pub fn after(error: Option<&RunError>) {
    match error.map(|error| (cause(error), error)) {
        Some((Some(cause), error)) => record(cause, &error.to_string()),
        _ if found().is_some() => {}
        _ => return,
    }
    execute();
}

fn cause(error: &RunError) -> Option<Cause> {
    use urd_wal::{OpenError, ReadError};
    let has_peers = HAS_PEERS.load(SeqCst);
    let is_damage = match error {
        RunError::Failed(MemberFailure::Driver(Fatal::Lost { .. })) => {
            return Some(Cause::Outdated);
        }
        RunError::OpenCheckpoint { source, .. } => {
            matches!(source, storage::EngineError::Damaged(_))
        }
        RunError::Failed(MemberFailure::Checkpoint(storage::EngineError::Damaged(_)))
        | RunError::OpenLog { source: OpenError::Damaged(_), .. }
        | RunError::Replay(raft::Fatal::Read(ReadError::Damaged(_))) => true,
        // A missing file counts as damage only if there are peers to fetch its data from.
        RunError::Failed(MemberFailure::Checkpoint(storage::EngineError::Io {
            source, ..
        })) => has_peers && source.kind() == io::ErrorKind::NotFound,
        RunError::DataDir(DataDirError::LostLogEnd { .. })
        | RunError::Replay(Fatal::Gap { .. }) => has_peers,
        _ => false,
    };
    is_damage.then_some(Cause::Damaged)
}

/// Restarts the process with `exec`. Returns only after a shutdown signal, after too many restarts in a row, or if `exec` fails.
fn execute() {
    let failures = if HAS_SERVED.load(SeqCst) { 1 } else { ORIGIN.failures + 1 };
    if failures > FAILURES_MAX || PLACE.get().is_none_or(|(_, stop)| stop.is_signalled()) {
        return wait_for_last_lines();
    }
    tracing::warn!("restarting for the repair");
    wait_for_last_lines();
    let origin = format!("{failures} {}", ORIGIN.has_opened || HAS_OPENED.load(SeqCst));
    let error = again().env(VARIABLE, origin).exec();
    tracing::error!(target: urd_system::logging::FATAL, %error, "cannot restart: start this member again, and it repairs its files");
    wait_for_last_lines();
}

/// Wakes the thread that restarts the process, and blocks for ever. `signal` is 1 after SIGBUS, else 0. Async-signal-safe.
#[allow(unsafe_code)]
fn wake(signal: u8) -> ! {
    let pipe: RawFd = WAKE.load(SeqCst);
    // SAFETY: `libc::write` accesses only the one byte of `signal`, and `pipe` stays open. `libc::pause` has no arguments.
    unsafe {
        libc::write(pipe, std::ptr::from_ref(&signal).cast(), 1);
        loop {
            libc::pause();
        }
    }
}

#[allow(unsafe_code)]
fn handle_bus_errors() -> io::Result<()> {
    extern "C" fn handler(_: c_int) {
        wake(1);
    }
    // SAFETY: the handler calls only async-signal-safe functions. It never returns, so the faulting memory access is not retried.
    let former = unsafe { libc::signal(libc::SIGBUS, handler as *const () as libc::sighandler_t) };
    if former == libc::SIG_ERR { Err(io::Error::last_os_error()) } else { Ok(()) }
}
