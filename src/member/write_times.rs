//! Decides whether the member's thread waits for a small write, or leaves it to a task.
//!
//! A write that the thread waits for completes in the thread. A write in a task also needs a worker of the kernel, which
//! flushes the disk's cache and must be scheduled up to three times. If other processes keep the CPUs busy, the
//! worker waits for a tick of the scheduler (4 ms) each time, and writes take several times as long. On a slow disk both
//! ways take the same time, and a waiting thread would only delay other requests.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use urd_wal::Waiting;

/// While blocking log writes are too slow to use, the log shard still tries one per this interval, to measure them again.
const LONE_WRITE_TRIAL_INTERVAL: Duration = Duration::from_millis(250);
/// If blocking log writes typically take less than this, the log shard uses one, not an async write, when only one request waits.
const LONE_WRITE_TIME_MAX: Duration = Duration::from_millis(1);
/// Number of recent log writes whose times are kept: more than can be in flight while an entry waits to become durable.
const WRITES_KEPT: usize = 16;

/// Typical durations of small log writes: of those that block the thread, and of those in an async task.
pub(super) struct WriteTimes {
    thread: Typical,
    task: Typical,
    /// The end of the last log write that blocked the thread.
    waited: Instant,
    /// The end time and the duration of each recent log write.
    last: VecDeque<(Instant, Duration)>,
}

impl WriteTimes {
    pub(super) fn new(now: Instant) -> Self {
        let (thread, task) = (Typical(2 * LONE_WRITE_TIME_MAX), Typical(2 * LONE_WRITE_TIME_MAX));
        Self { thread, task, waited: now, last: VecDeque::with_capacity(WRITES_KEPT) }
    }

    /// Whether the next small log write should be blocking instead of async: blocking is fast, or is due to be measured again.
    pub(super) fn is_worth_the_thread(&self, now: Instant) -> bool {
        let (thread, task) = (self.thread.0, self.task.0);
        thread < LONE_WRITE_TIME_MAX
            || 2 * thread < task
            || now.duration_since(self.waited) >= LONE_WRITE_TRIAL_INTERVAL
    }

    /// Updates the estimated durations of blocking and async log writes. Async is never faster than blocking, so a fast async
    /// write also lowers the blocking estimate, and a slow blocking write also raises the async one.
    pub(super) fn record(&mut self, waiting: Waiting, took: Duration, ended: Instant) {
        let (thread, task) = (self.thread.0, self.task.0);
        if waiting == Waiting::Thread {
            self.waited = ended;
        }
        if waiting == Waiting::Thread || took < thread {
            self.thread.move_towards(took);
        }
        if waiting == Waiting::Task || took > task {
            self.task.move_towards(took);
        }
        if self.last.len() == WRITES_KEPT {
            self.last.pop_front();
        }
        self.last.push_back((ended, took));
    }

    /// The end time of the first recent log write that began at `since` or later. `None` if no such write has ended.
    pub(super) fn first_since(&self, since: Instant) -> Option<Instant> {
        let began_later = |(ended, took): &&(Instant, Duration)| {
            ended.checked_duration_since(since).is_some_and(|passed| passed >= *took)
        };
        self.last.iter().find(began_later).map(|(ended, _)| *ended)
    }
}

/// A running estimate of the median duration of log writes. A few slow writes hardly change it.
struct Typical(Duration);

impl Typical {
    /// Raises or lowers the estimated median write time by an eighth, towards the measured time `took`.
    fn move_towards(&mut self, took: Duration) {
        self.0 = if took > self.0 { self.0 * 9 / 8 } else { self.0 * 7 / 8 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes 200 writes in a row, each of which takes `thread` or `task` microseconds. Returns how many of the last 100 the
    /// thread waited for.
    fn waited(times: &mut WriteTimes, now: &mut Instant, thread: u64, task: u64) -> usize {
        let mut waits = Vec::new();
        for _ in 0..200 {
            let is_waiting = times.is_worth_the_thread(*now);
            let (waiting, took) =
                if is_waiting { (Waiting::Thread, thread) } else { (Waiting::Task, task) };
            *now += Duration::from_micros(took);
            times.record(waiting, Duration::from_micros(took), *now);
            waits.push(is_waiting);
        }
        waits.iter().skip(100).filter(|is_waiting| **is_waiting).count()
    }

    #[test]
    fn the_thread_waits_where_that_is_quick_or_much_quicker() {
        let mut now = Instant::now();
        let mut times = WriteTimes::new(now);
        assert_eq!(waited(&mut times, &mut now, 300, 400), 100, "a quick disk");
        assert_eq!(waited(&mut times, &mut now, 3_000, 9_000), 100, "busy neighbours");
        let waits = waited(&mut times, &mut now, 10_000, 10_000);
        assert!((1..=10).contains(&waits), "a slow disk: a trial now and then, not {waits}");
        assert_eq!(waited(&mut times, &mut now, 300, 400), 100, "quick again");
    }
}
