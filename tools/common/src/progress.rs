//! A progress bar on terminals. Its own thread reads the progress a few times a second, which costs the load nothing.

use std::io::{IsTerminal, Write, stderr};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(200);
const WIDTH: usize = 40;

/// A progress bar on stderr, shown until this value is dropped. Holds `None`, and shows nothing, if stderr is not a terminal.
pub struct ProgressLine(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl ProgressLine {
    /// Shows the bar if stderr is a terminal. `state` returns the finished part, from 0 to 1, and the number of requests so far.
    pub fn start(state: impl Fn() -> (f64, u64) + Send + 'static) -> ProgressLine {
        if !stderr().is_terminal() {
            return ProgressLine(None);
        }
        let (stop, stopped) = mpsc::channel::<()>();
        let draw = move || {
            let mut before = 0;
            while stopped.recv_timeout(INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                let (done, requests) = state();
                let per_second = (requests - before) as f64 / INTERVAL.as_secs_f64();
                before = requests;
                // Write errors are ignored, so that a closed terminal does not end the run.
                stderr().write_all(line(done, requests, per_second).as_bytes()).ok();
            }
            stderr().write_all(b"\r\x1b[K").ok();
        };
        ProgressLine(Some((stop, thread::spawn(draw))))
    }
}

impl Drop for ProgressLine {
    /// Removes the bar.
    fn drop(&mut self) {
        if let Some((stop, drawing)) = self.0.take() {
            drop(stop);
            drawing.join().ok();
        }
    }
}

fn line(done: f64, requests: u64, per_second: f64) -> String {
    let filled = (done * WIDTH as f64) as usize;
    let bar = format!("{}{}", "=".repeat(filled), " ".repeat(WIDTH - filled));
    format!("\r\x1b[K[{bar}] {:3.0}% {requests} requests, {per_second:.0}/s", done * 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_fills_up() {
        assert!(line(0.0, 0, 0.0).contains(&format!("[{}]   0% 0 requests, 0/s", " ".repeat(40))));
        assert!(line(1.0, 7, 3.2).contains(&format!("[{}] 100% 7 requests, 3/s", "=".repeat(40))));
    }
}
