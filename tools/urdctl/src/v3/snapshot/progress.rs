//! The progress of a snapshot, if standard error is a terminal.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use crate::go;

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
const BAR_CHARACTERS: usize = 30;

#[derive(Debug)]
pub(super) struct DownloadProgress {
    stderr_is_terminal: bool,
    started_at: Instant,
    drawn_at: Option<Instant>,
    received_bytes: u64,
    total_bytes: u64,
}

impl DownloadProgress {
    pub(super) fn new() -> Self {
        Self {
            stderr_is_terminal: std::io::stderr().is_terminal(),
            started_at: Instant::now(),
            drawn_at: None,
            received_bytes: 0,
            total_bytes: 0,
        }
    }

    pub(super) fn add(&mut self, bytes: u64, remaining_bytes: u64) {
        self.received_bytes += bytes;
        self.total_bytes = self.received_bytes + remaining_bytes;
        let is_due = self.drawn_at.is_none_or(|drawn_at| drawn_at.elapsed() >= REDRAW_INTERVAL);
        if self.stderr_is_terminal && is_due {
            self.drawn_at = Some(Instant::now());
            eprint!(
                "\r{}",
                progress_line(self.received_bytes, self.total_bytes, self.started_at.elapsed())
            );
        }
    }

    /// Prints the progress bar a last time, and ends its line.
    pub(super) fn end(&self) {
        if self.stderr_is_terminal {
            eprintln!(
                "\r{}",
                progress_line(self.received_bytes, self.total_bytes, self.started_at.elapsed())
            );
        }
    }
}

impl Drop for DownloadProgress {
    /// Ends the line of an unfinished progress bar, so that an error begins on a new line.
    fn drop(&mut self) {
        if self.drawn_at.is_some() && self.received_bytes < self.total_bytes {
            eprintln!();
        }
    }
}

/// Formats the progress bar: `[===>  ]  45 %  1.2 GB of 2.7 GB, 310 MB/s`.
fn progress_line(received_bytes: u64, total_bytes: u64, elapsed: Duration) -> String {
    let fraction = if total_bytes == 0 { 0.0 } else { received_bytes as f64 / total_bytes as f64 };
    let filled_characters = (fraction * BAR_CHARACTERS as f64) as usize;
    let bar = format!("{}>", "=".repeat(filled_characters.saturating_sub(1)));
    let rate = go::show_size((received_bytes as f64 / elapsed.as_secs_f64().max(0.001)) as u64);
    let received = go::show_size(received_bytes);
    let total = go::show_size(total_bytes);
    let percent = fraction * 100.0;
    format!("[{bar:<BAR_CHARACTERS$}] {percent:3.0} %  {received} of {total}, {rate}/s   ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_shows_part_size_and_rate() {
        let second = Duration::from_secs(1);
        assert_eq!(
            progress_line(500_000_000, 2_000_000_000, second * 2),
            "[======>                       ]  25 %  500 MB of 2.0 GB, 250 MB/s   "
        );
        assert!(progress_line(0, 0, Duration::ZERO).starts_with("[>   "));
        assert!(progress_line(7, 7, second).starts_with(&format!("[{}>] 100 %", "=".repeat(29))));
    }
}
