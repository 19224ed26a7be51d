//! A progress bar on terminals. Its own thread reads the progress a few times a second, which costs
//! the load nothing.

use std::io::{IsTerminal, Write, stderr};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const BAR_COLUMNS: usize = 40;

/// A progress bar on stderr, shown until this value is dropped.
pub struct ProgressLine {
    /// The sender whose drop stops the drawing thread, and that thread. `None` if stderr is not a
    /// terminal.
    drawing: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl ProgressLine {
    /// Shows the bar if stderr is a terminal. `progress` returns the finished part, from 0 to 1,
    /// and the number of requests so far.
    pub fn start(progress: impl Fn() -> (f64, u64) + Send + 'static) -> ProgressLine {
        if !stderr().is_terminal() {
            return ProgressLine { drawing: None };
        }
        let (stop_sender, stop_receiver) = mpsc::channel::<()>();
        let draw = move || {
            let mut previous_requests = 0;
            while stop_receiver.recv_timeout(REDRAW_INTERVAL)
                == Err(mpsc::RecvTimeoutError::Timeout)
            {
                let (finished_fraction, requests) = progress();
                let per_second =
                    (requests - previous_requests) as f64 / REDRAW_INTERVAL.as_secs_f64();
                previous_requests = requests;
                // Write errors are ignored, so that a closed terminal does not end the run.
                stderr()
                    .write_all(bar_text(finished_fraction, requests, per_second).as_bytes())
                    .ok();
            }
            // Erase the bar's line.
            stderr().write_all(b"\r\x1b[K").ok();
        };
        ProgressLine { drawing: Some((stop_sender, thread::spawn(draw))) }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if let Some((stop_sender, thread)) = self.drawing.take() {
            drop(stop_sender);
            thread.join().ok();
        }
    }
}

/// The text of the progress bar. It begins with the terminal codes that erase the current line.
fn bar_text(finished_fraction: f64, requests: u64, per_second: f64) -> String {
    let filled_columns = (finished_fraction * BAR_COLUMNS as f64) as usize;
    let bar = format!("{}{}", "=".repeat(filled_columns), " ".repeat(BAR_COLUMNS - filled_columns));
    format!(
        "\r\x1b[K[{bar}] {:3.0}% {requests} requests, {per_second:.0}/s",
        finished_fraction * 100.0
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_fills_up() {
        assert!(
            bar_text(0.0, 0, 0.0).contains(&format!("[{}]   0% 0 requests, 0/s", " ".repeat(40)))
        );
        assert!(
            bar_text(1.0, 7, 3.2).contains(&format!("[{}] 100% 7 requests, 3/s", "=".repeat(40)))
        );
    }
}
