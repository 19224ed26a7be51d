//! Ctrl-C and SIGTERM end the load, and the tool then reports what it has measured.

use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

pub(crate) const INTERRUPTED: &str = "interrupted by a signal";
/// A later signal ends the process at once. `timeout` sends each signal twice.
const REPETITION_TIME: Duration = Duration::from_secs(1);

static EXIT_CODE: OnceLock<u8> = OnceLock::new();

pub(crate) fn listen() -> Result<(), String> {
    let mut signals = Signals::new([SIGINT, SIGTERM]).map_err(|error| error.to_string())?;
    thread::spawn(move || {
        let mut first_at = None;
        for signal in &mut signals {
            let code = *EXIT_CODE.get_or_init(|| 128 + signal as u8);
            if first_at.get_or_insert_with(Instant::now).elapsed() > REPETITION_TIME {
                std::process::exit(code.into());
            }
        }
    });
    Ok(())
}

/// The code that shells expect after the signal. `None` if there was none.
pub(crate) fn exit_code() -> Option<u8> {
    EXIT_CODE.get().copied()
}

pub(crate) fn has_come() -> bool {
    exit_code().is_some()
}
