//! Keeps track of how large etcd's database would be. Urd's own size says little about that, because
//! it counts long values compressed.

use std::sync::mpsc::{self, Receiver};
use std::time::Instant;

use urd_formats::etcd::export;
use urd_store::View;

/// The pause after a measurement, in units of its duration.
const PAUSE_FACTOR: u32 = 50;

#[derive(Clone, Copy)]
pub(super) struct Measurement {
    /// `None` if the files are damaged.
    pub(super) bytes: Option<u64>,
    pub(super) began_at: Instant,
    next_at: Instant,
}

/// Measures on another thread, so that the member's report does not expire meanwhile.
#[derive(Default)]
pub(super) struct EtcdSize {
    latest: Option<Measurement>,
    running: Option<Receiver<Measurement>>,
}

impl EtcdSize {
    /// The latest measurement. Begins another if it is due, or if it began before `needed_since`.
    pub(super) fn poll(
        &mut self,
        view: &View,
        needed_since: Option<Instant>,
    ) -> Option<Measurement> {
        if let Some(finished) = self.running.as_ref().and_then(|it| it.try_recv().ok()) {
            self.latest = Some(finished);
            self.running = None;
        }
        let began_at = Instant::now();
        let is_due =
            self.latest.is_none_or(|it| began_at >= it.next_at || Some(it.began_at) < needed_since);
        if is_due && self.running.is_none() {
            let view = view.clone();
            let (sender, receiver) = mpsc::channel();
            let measure = move || {
                let bytes = export::database_bytes(view).ok();
                let next_at = began_at + PAUSE_FACTOR * began_at.elapsed();
                sender.send(Measurement { bytes, began_at, next_at }).ok();
            };
            self.running = urd_base::thread::spawn("urd-takeover", measure).ok().map(|_| receiver);
        }
        self.latest
    }
}
