//! `--server-pid` of the workloads with many watchers: the server's memory per watcher.

use super::thread::ScenarioThread;
use clap::Args;
use rustix::process::Pid;
use urd_tools::process::anonymous_bytes;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ServerMemoryArgs {
    /// Process id of a server on this machine, to report its anonymous memory per watcher
    #[arg(long, value_name = "PID")]
    server_pid: Option<u32>,
}

pub(super) struct ServerMemory {
    /// The server's process id, and its anonymous memory in bytes before any watcher was created.
    /// `None` without `--server-pid`.
    baseline: Option<(Pid, u64)>,
}

impl ServerMemory {
    /// With `--server-pid`, reads the server's anonymous memory before any watcher exists, as the
    /// baseline for its growth.
    pub(super) fn new(args: ServerMemoryArgs) -> Result<ServerMemory, String> {
        let Some(pid) = args.server_pid else { return Ok(ServerMemory { baseline: None }) };
        let process = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let baseline = process.and_then(|process| Some((process, anonymous_bytes(process).ok()?)));
        let baseline =
            baseline.ok_or_else(|| format!("--server-pid={pid}: there is no such process"));
        Ok(ServerMemory { baseline: Some(baseline?) })
    }

    /// Reports the growth of the server's memory divided by `watchers`. Call it once all watchers
    /// exist.
    pub(super) fn record_bytes_per_watcher(&self, thread: &ScenarioThread, watchers: u64) {
        if let Some((pid, bytes_before)) = self.baseline
            && let Ok(bytes_now) = anonymous_bytes(pid)
        {
            thread.measurements.borrow_mut().raise_counter_to(
                "server-bytes-per-watcher",
                bytes_now.saturating_sub(bytes_before) / watchers.max(1),
            );
        }
    }
}
