//! Replaces the process by a new one with the same PID and arguments, which repairs the files.
//!
//! After a read has met damaged bytes, the member cannot apply entries or answer reliably. A mapped file that is cut short or
//! unreadable raises SIGBUS, from which no read returns. The restart affects the data as a crash does, and needs no service
//! manager.

use std::env;
use std::ffi::c_int;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI32};

use urd_base::files::sync_path;
use urd_base::mutex::Mutex;
use urd_member::repair::{RepairCause, RestartFacts, StartStage};
use urd_store::Damage;
use urd_system::process::{again, wait_for_last_lines};
use urd_system::stop::Stop;

use crate::data_dir::DataDirError;
use crate::error::RunError;

/// The environment variable that passes state across a restart for a repair: the number of restarts, and whether an earlier
/// process had opened the log and the store.
const VARIABLE: &str = "_URD_RESTART";

/// The writing end of a pipe. A byte in it makes the thread `urd-restart` restart the process. It is a static, because the
/// handler of SIGBUS has no argument.
static WAKE: AtomicI32 = AtomicI32::new(-1);

/// Records why this member's files need a repair, and restarts the process. [`RestartFacts`] makes the decisions.
pub struct Restarter {
    /// The directory for the marker files that make the next start repair the data.
    directory: PathBuf,
    stop: Stop,
    had_opened_data: bool,
    facts: Mutex<RestartFacts>,
    /// The description of the first damage that this process has found in the member's files.
    found: Mutex<Option<String>>,
    /// Whether a failed read has woken the thread that restarts the process.
    is_restarting: AtomicBool,
}

impl Restarter {
    /// Starts the thread that restarts the process. Call it on the main thread: the next process inherits its CPUs and priority.
    pub fn start(directory: PathBuf, stop: &Stop) -> io::Result<Arc<Self>> {
        // A former process of this member passes on the count of its restarts, and whether it had opened the data.
        let inherited = env::var(VARIABLE).unwrap_or_default();
        let (failures, has_opened) = inherited.split_once(' ').unwrap_or_default();
        let facts = RestartFacts { failures: failures.parse().unwrap_or(0), ..Default::default() };
        let restarter = Arc::new(Self {
            directory,
            stop: stop.clone(),
            had_opened_data: has_opened == "true",
            facts: Mutex::new(facts),
            found: Mutex::default(),
            is_restarting: AtomicBool::new(false),
        });
        let (mut reader, writer) = io::pipe()?;
        WAKE.store(writer.as_raw_fd(), SeqCst);
        let own = Arc::clone(&restarter);
        urd_base::thread::spawn("urd-restart", move || {
            let mut signal = [0];
            // Blocks until a byte requests a restart. There is no EOF, since this thread owns the pipe's writing end.
            reader.read_exact(&mut signal).ok();
            // The handler of SIGBUS sends 1: it cannot record the damage itself.
            if signal != [0] {
                let reason = "a mapped file was cut short, or the disk cannot read it";
                own.record(RepairCause::Damaged, reason);
            }
            own.execute();
            drop(writer);
            process::exit(1);
        })?;
        handle_bus_errors()?;
        Ok(restarter)
    }

    /// Whether log and store were opened before this restart. If so, bootstrap and `--force-new-cluster` are not repeated.
    pub fn had_opened_data(&self) -> bool {
        self.had_opened_data
    }

    pub fn stage(&self) -> StartStage {
        self.facts.lock().stage
    }

    pub fn set_stage(&self, stage: StartStage) {
        self.facts.lock().stage = stage;
    }

    /// Whether the cluster has other members.
    pub fn has_peers(&self) -> bool {
        self.facts.lock().has_peers
    }

    pub fn set_has_peers(&self, has_peers: bool) {
        self.facts.lock().has_peers = has_peers;
    }

    /// Logs damage, and creates the marker file that makes the next start repair it. The member goes on, but is not healthy.
    pub fn record(&self, cause: RepairCause, reason: &str) {
        let mut found = self.found.lock();
        if found.as_deref() == Some(reason) {
            return;
        }
        tracing::error!("this member's files need a repair: {reason}");
        let marker = self.facts.lock().marker_for(cause);
        let path = self.directory.join(marker.file_name());
        if let Err(error) = File::create(&path).and_then(|_| sync_path(&self.directory)) {
            tracing::warn!(%error, "cannot create {}", path.display());
        }
        found.get_or_insert_with(|| reason.to_owned());
    }

    /// The description of the first damage that this process has found in the member's files. `None` if it has found none.
    pub fn found(&self) -> Option<String> {
        self.found.lock().clone()
    }

    /// Records the damage that a read has met, and makes another thread restart the process at once. The caller goes on until
    /// then, so that it can fail its request.
    pub fn read_failed(&self, damage: &Damage) {
        self.record(RepairCause::Damaged, &damage.to_string());
        if !self.is_restarting.swap(true, SeqCst) {
            wake(0);
        }
    }

    /// Records damage, and restarts the process without waiting for requests in flight.
    pub fn restart_now(&self, cause: RepairCause, reason: &str) -> ! {
        self.record(cause, reason);
        wake_and_block(0)
    }

    /// Call it after the member has stopped. Restarts the process if damage was recorded, or if a repair may fix `error`.
    pub fn restart_if_needed(&self, error: Option<&RunError>) {
        if let Some(error) = error
            && let Some(cause) = cause(error, self.has_peers())
        {
            self.record(cause, &error.to_string());
        }
        if self.found().is_some() {
            self.execute();
        }
    }

    /// Restarts the process with `exec`. Returns only after a shutdown signal, after too many restarts, or if `exec` fails.
    fn execute(&self) {
        let facts = *self.facts.lock();
        let Some(failures) = facts.next_failures() else { return wait_for_last_lines() };
        if self.stop.is_signalled() {
            return wait_for_last_lines();
        }
        tracing::warn!("restarting for the repair");
        wait_for_last_lines();
        let has_opened = self.had_opened_data || self.stage() >= StartStage::Opened;
        let error = again().env(VARIABLE, format!("{failures} {has_opened}")).exec();
        tracing::error!(target: urd_system::logging::FATAL, %error, "cannot restart: start this member again, and it repairs its files");
        wait_for_last_lines();
    }
}

/// The repair that may fix the `error` which has ended the member. `None` if the error does not come from damaged files.
fn cause(error: &RunError, has_peers: bool) -> Option<RepairCause> {
    match error {
        RunError::Failed(failure) => RepairCause::of_failure(failure, has_peers),
        RunError::Replay(error) => RepairCause::of_replay(error, has_peers),
        RunError::OpenCheckpoint { source, .. } => RepairCause::of_engine(source),
        RunError::Store(fault) => RepairCause::of_store(fault),
        RunError::OpenLog { source, .. } => RepairCause::of_log(source),
        RunError::DataDir(DataDirError::LostLogEnd { .. }) => {
            RepairCause::of_missing_data(has_peers)
        }
        _ => None,
    }
}

/// Wakes the thread that restarts the process. `signal` is 1 after SIGBUS, else 0. Async-signal-safe.
#[allow(unsafe_code)]
fn wake(signal: u8) {
    let pipe: RawFd = WAKE.load(SeqCst);
    // SAFETY: `libc::write` accesses only the one byte of `signal`, and `pipe` stays open.
    unsafe { libc::write(pipe, std::ptr::from_ref(&signal).cast(), 1) };
}

/// Wakes the thread that restarts the process, and blocks this one until then: the caller must not go on with damaged data, and a
/// read that has raised SIGBUS would only raise it again. `signal` is 1 after SIGBUS, else 0. Async-signal-safe.
#[allow(unsafe_code)]
fn wake_and_block(signal: u8) -> ! {
    wake(signal);
    loop {
        // SAFETY: `libc::pause` has no arguments.
        unsafe { libc::pause() };
    }
}

/// Makes SIGBUS restart the process for a repair. A mapped file raises it if it was cut short, or the disk cannot read it.
#[allow(unsafe_code)]
fn handle_bus_errors() -> io::Result<()> {
    extern "C" fn handler(_: c_int) {
        wake_and_block(1);
    }
    // SAFETY: the handler calls only async-signal-safe functions. It never returns, so the faulting memory access is not retried.
    let former = unsafe { libc::signal(libc::SIGBUS, handler as *const () as libc::sighandler_t) };
    if former == libc::SIG_ERR { Err(io::Error::last_os_error()) } else { Ok(()) }
}
