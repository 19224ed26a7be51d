//! `--server-pid` of the workloads with many watchers: the server's memory per watcher.

use super::site::ScenarioThread;
use clap::Args;
use rustix::process::Pid;
use urd_tools::process::anonymous_bytes;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ServerMemoryArgs {
    /// Process id of a server on this machine, to report its anonymous memory per watcher
    #[arg(long, value_name = "PID")]
    server_pid: Option<u32>,
}

/// The server's process id, and its anonymous memory in bytes before any watcher was created. `None` without `--server-pid`.
pub(super) struct ServerMemory(Option<(Pid, u64)>);

impl ServerMemory {
    pub(super) fn new(args: ServerMemoryArgs) -> Result<ServerMemory, String> {
        let Some(pid) = args.server_pid else { return Ok(ServerMemory(None)) };
        let process = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let before = process.and_then(|process| Some((process, anonymous_bytes(process).ok()?)));
        let before = before.ok_or_else(|| format!("--server-pid={pid}: there is no such process"));
        Ok(ServerMemory(Some(before?)))
    }

    /// Reports the growth of the server's memory divided by `watchers`. Call it once all watchers exist.
    pub(super) fn count(&self, site: &ScenarioThread, watchers: u64) {
        if let Some((pid, before)) = self.0
            && site.thread == 0
            && let Ok(now) = anonymous_bytes(pid)
        {
            site.count("server-bytes-per-watcher", now.saturating_sub(before) / watchers.max(1));
        }
    }
}
