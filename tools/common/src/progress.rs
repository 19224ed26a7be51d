//! A progress bar on terminals. Its own thread reads the progress a few times a second, which costs
//! the load nothing.

use std::io::{IsTerminal, Write, stderr};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use urd_base::progress::{OperationPhase, Progress, Tracker};

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const BAR_COLUMNS: usize = 40;
const BYTES_BAR_COLUMNS: usize = 30;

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
        let mut previous_requests = 0;
        Self::draw(move || {
            let (finished_fraction, requests) = progress();
            let per_second = (requests - previous_requests) as f64 / REDRAW_INTERVAL.as_secs_f64();
            previous_requests = requests;
            bar_text(finished_fraction, requests, per_second)
        })
    }

    /// Shows the bytes, rate and remaining time of `tracker` if stderr is a terminal.
    pub fn of_bytes(tracker: Tracker) -> ProgressLine {
        // Line wrapping is off while the text is written, since a wrapped line cannot be redrawn.
        Self::draw(move || format!("\r\x1b[K\x1b[?7l{}\x1b[?7h", bytes_text(tracker.progress())))
    }

    /// Ends the bar, and leaves `last` on the terminal.
    pub fn finish(self, last: Progress) {
        if self.drawing.is_some() {
            drop(self);
            writeln!(stderr(), "{}", bytes_text(last)).ok();
        }
    }

    fn draw(mut text: impl FnMut() -> String + Send + 'static) -> ProgressLine {
        if !stderr().is_terminal() {
            return ProgressLine { drawing: None };
        }
        let (stop_sender, stop_receiver) = mpsc::channel::<()>();
        let draw = move || {
            while stop_receiver.recv_timeout(REDRAW_INTERVAL)
                == Err(mpsc::RecvTimeoutError::Timeout)
            {
                // Write errors are ignored, so that a closed terminal does not end the run.
                stderr().write_all(text().as_bytes()).ok();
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

fn bytes_text(progress: Progress) -> String {
    let (OperationPhase::Running, Some(total_bytes)) = (progress.phase, progress.total_bytes())
    else {
        return format!("{progress} ...");
    };
    let fraction = progress.done_bytes as f64 / total_bytes as f64;
    let filled_columns = (fraction * BYTES_BAR_COLUMNS as f64) as usize;
    let bar = "=".repeat(filled_columns.saturating_sub(1)) + ">";
    format!("[{bar:<BYTES_BAR_COLUMNS$}] {:3.0} %  {progress}", (fraction * 100.0).floor())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_operation_has_a_bar() {
        let text = |phase| {
            bytes_text(Progress {
                phase,
                done_bytes: 500,
                remaining_bytes: Some(1500),
                bytes_per_second: 250,
            })
        };
        assert_eq!(text(OperationPhase::Preparing), "preparing ...");
        assert_eq!(
            text(OperationPhase::Running),
            "[======>                       ]  25 %  500 B of 2.0 kB, 250 B/s, 6s left"
        );
        assert_eq!(text(OperationPhase::Verifying), "verifying 500 B ...");
    }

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
