//! Replaces the process by a new one with the same PID and arguments, which repairs the files.
//!
//! After a read has met damaged bytes, the member cannot apply entries or answer reliably. A mapped
//! file that is cut short or unreadable raises SIGBUS, from which no read returns. The restart
//! affects the data as a crash does, and needs no service manager.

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

/// The environment variable that passes state across a restart for a repair: the number of
/// restarts, and whether an earlier process had opened the log and the store.
const RESTART_VARIABLE: &str = "_URD_RESTART";

/// The writing end of a pipe. A byte in it makes the thread `urd-restart` restart the process. It
/// is a static, because the handler of SIGBUS has no argument.
static RESTART_PIPE: AtomicI32 = AtomicI32::new(-1);

/// The reason for a repair after a comparison of the members' hashes.
const DATA_DIFFER: &str = "its keys differ from those of the majority";

/// The byte that wakes the thread `urd-restart`.
#[repr(u8)]
enum RestartRequest {
    /// The sender has recorded the damage.
    DamageRecorded,
    /// SIGBUS was raised. The thread records the damage, which a signal handler cannot do.
    BusError,
}

/// Records why this member's files need a repair, and restarts the process. [`RestartFacts`] makes
/// the decisions.
pub struct Restarter {
    /// The directory for the marker files that make the next start repair the data.
    marker_dir: PathBuf,
    stop: Stop,
    had_opened_data: bool,
    facts: Mutex<RestartFacts>,
    /// The description of the first damage that this process has found in the member's files.
    first_damage: Mutex<Option<String>>,
    /// Whether a failed read has woken the thread that restarts the process.
    is_restarting: AtomicBool,
}

impl Restarter {
    /// Starts the restart thread. Call this on the main thread, because the next process inherits
    /// its CPUs and priority.
    pub(crate) fn start(marker_dir: PathBuf, stop: &Stop) -> io::Result<Arc<Self>> {
        let inherited = env::var(RESTART_VARIABLE).unwrap_or_default();
        let (restart_count, had_opened_data) = inherited.split_once(' ').unwrap_or_default();
        let facts =
            RestartFacts { failures: restart_count.parse().unwrap_or(0), ..Default::default() };
        let restarter = Arc::new(Self {
            marker_dir,
            stop: stop.clone(),
            had_opened_data: had_opened_data == "true",
            facts: Mutex::new(facts),
            first_damage: Mutex::default(),
            is_restarting: AtomicBool::new(false),
        });
        let (mut reader, writer) = io::pipe()?;
        RESTART_PIPE.store(writer.as_raw_fd(), SeqCst);
        let thread_restarter = Arc::clone(&restarter);
        urd_base::thread::spawn("urd-restart", move || {
            let mut request = [0];
            // Blocks until a byte requests a restart. There is no EOF, since this thread owns the
            // pipe's writing end.
            reader.read_exact(&mut request).ok();
            if request == [RestartRequest::BusError as u8] {
                let reason = "a mapped file was truncated, or the disk cannot read it";
                thread_restarter.record_damage(RepairCause::Damaged, reason);
            }
            thread_restarter.exec_again();
            // The restart did not happen. Naming `writer` here has moved it into this thread, which
            // keeps the pipe open.
            drop(writer);
            process::exit(1);
        })?;
        handle_bus_errors()?;
        Ok(restarter)
    }

    /// Whether log and store were opened before this restart. If so, bootstrap and
    /// `--force-new-cluster` are not repeated.
    pub fn had_opened_data(&self) -> bool {
        self.had_opened_data
    }

    pub fn stage(&self) -> StartStage {
        self.facts.lock().stage
    }

    pub fn set_stage(&self, stage: StartStage) {
        self.facts.lock().stage = stage;
    }

    pub fn has_peers(&self) -> bool {
        self.facts.lock().has_peers
    }

    pub fn set_has_peers(&self, has_peers: bool) {
        self.facts.lock().has_peers = has_peers;
    }

    /// Logs damage, and creates the marker file that makes the next start repair it. The member
    /// goes on, but is not healthy.
    pub fn record_damage(&self, cause: RepairCause, reason: &str) {
        let mut first_damage = self.first_damage.lock();
        if first_damage.as_deref() == Some(reason) {
            return;
        }
        tracing::error!("this member's files need a repair: {reason}");
        // `facts` counts the failed restarts. After several, the marker asks to replace all data,
        // not only to check them.
        let marker = self.facts.lock().marker_for(cause);
        let path = self.marker_dir.join(marker.file_name());
        if let Err(error) = File::create(&path).and_then(|_| sync_path(&self.marker_dir)) {
            tracing::warn!(%error, "cannot create {}", path.display());
        }
        first_damage.get_or_insert_with(|| reason.to_owned());
    }

    pub fn first_damage(&self) -> Option<String> {
        self.first_damage.lock().clone()
    }

    /// Records the damage that a read has met, and makes another thread restart the process at
    /// once. The caller goes on until then, so that it can fail its request.
    pub fn restart_after_failed_read(&self, damage: &Damage) {
        self.record_damage(RepairCause::Damaged, &damage.to_string());
        if !self.is_restarting.swap(true, SeqCst) {
            wake_restart_thread(RestartRequest::DamageRecorded);
        }
    }

    /// Records that this member's data differ from the majority's, and stops the member. The
    /// restart replaces the data.
    pub fn stop_to_replace_data(&self) {
        self.record_damage(RepairCause::Differs, DATA_DIFFER);
        self.stop.request();
    }

    /// Records that this member's data differ from the majority's, and restarts the process without
    /// waiting for requests in flight. The restart replaces the data.
    pub fn restart_to_replace_data(&self) -> ! {
        self.record_damage(RepairCause::Differs, DATA_DIFFER);
        wake_restart_thread_and_block(RestartRequest::DamageRecorded)
    }

    /// Call it after the member has stopped. Restarts the process if damage was recorded, or if a
    /// repair may fix `error`.
    pub(crate) fn restart_if_needed(&self, error: Option<&RunError>) {
        if let Some(error) = error
            && let Some(cause) = repair_cause(error, self.has_peers())
        {
            self.record_damage(cause, &error.to_string());
        }
        if self.first_damage().is_some() {
            self.exec_again();
        }
    }

    /// Returns only after a shutdown signal, after too many restarts, or if `exec` fails.
    fn exec_again(&self) {
        // The restarts in a row without serving clients, including this one. `None` if they are too
        // many.
        let restart_count = self.facts.lock().next_failures();
        if let Some(restart_count) = restart_count
            && !self.stop.is_signalled()
        {
            tracing::warn!("restarting for the repair");
            wait_for_last_lines();
            // Once the data have been opened, the next process must not bootstrap a cluster,
            // restore a backup or force a new cluster.
            let has_opened_data = self.had_opened_data || self.stage() >= StartStage::Opened;
            let error =
                again().env(RESTART_VARIABLE, format!("{restart_count} {has_opened_data}")).exec();
            tracing::error!(
                target: urd_system::logging::FATAL,
                %error,
                "cannot restart: start this member again, and it repairs its files"
            );
        }
        wait_for_last_lines();
    }
}

/// The repair that may fix the `error` which has ended the member. `None` if the error does not
/// come from damaged files.
fn repair_cause(error: &RunError, has_peers: bool) -> Option<RepairCause> {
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

/// Wakes the thread that restarts the process. Async-signal-safe.
#[allow(unsafe_code)]
fn wake_restart_thread(request: RestartRequest) {
    let pipe: RawFd = RESTART_PIPE.load(SeqCst);
    // SAFETY: `libc::write` accesses only the one byte of `request`, and `pipe` stays open.
    unsafe { libc::write(pipe, std::ptr::from_ref(&request).cast(), 1) };
}

/// Wakes the thread that restarts the process, and blocks this one until then: the caller must not
/// go on with damaged data, and a read that has raised SIGBUS would only raise it again.
/// Async-signal-safe.
#[allow(unsafe_code)]
fn wake_restart_thread_and_block(request: RestartRequest) -> ! {
    wake_restart_thread(request);
    loop {
        // SAFETY: `libc::pause` has no arguments.
        unsafe { libc::pause() };
    }
}

/// Makes SIGBUS restart the process for a repair.
#[allow(unsafe_code)]
fn handle_bus_errors() -> io::Result<()> {
    extern "C" fn handler(_: c_int) {
        wake_restart_thread_and_block(RestartRequest::BusError);
    }
    // SAFETY: the handler calls only async-signal-safe functions. It never returns, so the faulting
    // memory access is not retried.
    let former_handler =
        unsafe { libc::signal(libc::SIGBUS, handler as *const () as libc::sighandler_t) };
    if former_handler == libc::SIG_ERR { Err(io::Error::last_os_error()) } else { Ok(()) }
}
