//! Faults around a cluster of real processes, for tests, `torture` and `failover`: networks whose
//! links can be cut, and disks that can be filled or frozen. [`crate::member`] has the processes.

pub mod disk;
pub mod network;

use std::process::{Command, Output};

/// Runs a command to its end. The error contains its standard error.
pub fn run(command: &mut Command) -> Result<Output, String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() {
        return Ok(output);
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(format!("{command:?}: {}: {}", output.status, text.trim()))
}
