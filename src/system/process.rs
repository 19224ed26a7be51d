//! Runs this binary again.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::thread;
use std::time::Duration;

const LAST_LINES: Duration = Duration::from_millis(50);

/// A command for this binary, with this process's name and arguments.
pub fn again() -> Command {
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();
    // Prefer the binary's path. `/proc/self/exe` also works for a replaced binary, but names the
    // process `exe`.
    let binary = match env::current_exe() {
        Ok(path) if path.exists() => path,
        Ok(_) => "/proc/self/exe".into(),
        Err(_) => name.clone().into(),
    };
    let mut command = Command::new(binary);
    command.arg0(name).args(arguments);
    command
}

/// Sleeps briefly, so that the logging thread can write its queued lines before the process exits
/// or restarts.
pub fn wait_for_last_lines() {
    thread::sleep(LAST_LINES);
}
