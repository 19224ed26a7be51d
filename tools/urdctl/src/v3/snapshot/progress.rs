//! The progress of a snapshot, if standard error is a terminal.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use crate::go;

const INTERVAL: Duration = Duration::from_millis(100);
const BAR_CHARACTERS: usize = 30;

#[derive(Debug)]
pub(super) struct DownloadProgress {
    is_shown: bool,
    begun: Instant,
    shown: Option<Instant>,
    done: u64,
    all: u64,
}

impl DownloadProgress {
    pub(super) fn new() -> Self {
        let is_shown = std::io::stderr().is_terminal();
        Self { is_shown, begun: Instant::now(), shown: None, done: 0, all: 0 }
    }

    /// Counts `bytes` as received, and redraws the bar if that is due. `remaining` is the number of bytes still to come.
    pub(super) fn add(&mut self, bytes: u64, remaining: u64) {
        self.done += bytes;
        self.all = self.done + remaining;
        let is_due = self.shown.is_none_or(|shown| shown.elapsed() >= INTERVAL);
        if self.is_shown && is_due {
            self.shown = Some(Instant::now());
            eprint!("\r{}", line(self.done, self.all, self.begun.elapsed()));
        }
    }

    /// Prints the progress bar a last time, and ends its line.
    pub(super) fn end(&self) {
        if self.is_shown {
            eprintln!("\r{}", line(self.done, self.all, self.begun.elapsed()));
        }
    }
}

impl Drop for DownloadProgress {
    /// Ends the line of an unfinished progress bar, so that an error begins on a new line.
    fn drop(&mut self) {
        if self.shown.is_some() && self.done < self.all {
            eprintln!();
        }
    }
}

/// Formats the progress bar: `[===>  ]  45 %  1.2 GB of 2.7 GB, 310 MB/s`.
fn line(done: u64, all: u64, took: Duration) -> String {
    let part = if all == 0 { 0.0 } else { done as f64 / all as f64 };
    let filled = (part * BAR_CHARACTERS as f64) as usize;
    let bar = format!("{}>", "=".repeat(filled.saturating_sub(1)));
    let rate = go::show_size((done as f64 / took.as_secs_f64().max(0.001)) as u64);
    let done = go::show_size(done);
    let all = go::show_size(all);
    let percent = part * 100.0;
    format!("[{bar:<BAR_CHARACTERS$}] {percent:3.0} %  {done} of {all}, {rate}/s   ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_shows_part_size_and_rate() {
        let second = Duration::from_secs(1);
        assert_eq!(
            line(500_000_000, 2_000_000_000, second * 2),
            "[======>                       ]  25 %  500 MB of 2.0 GB, 250 MB/s   "
        );
        assert!(line(0, 0, Duration::ZERO).starts_with("[>   "));
        assert!(line(7, 7, second).starts_with(&format!("[{}>] 100 %", "=".repeat(29))));
    }
}
