//! The counts from which a member finds its [symptoms](urd_insight::symptoms).

use std::sync::atomic::Ordering::Relaxed;

use urd_base::durations::Histogram;
use urd_insight::symptoms::{EventCount, EventCounts, Symptom, SymptomKind};
use urd_rpc::method::Streaming;
use urd_rpc::{Code, Method};

use super::Metrics;

/// The other codes are the client's fault.
const FAILURES: [Code; 6] = [
    Code::Unknown,
    Code::ResourceExhausted,
    Code::Internal,
    Code::Unavailable,
    Code::DataLoss,
    Code::DeadlineExceeded,
];

impl Metrics {
    /// Call it at each [`INTERVAL`](urd_insight::symptoms::INTERVAL).
    pub fn record_symptoms(&self) {
        let counts = self.event_counts();
        self.symptom_log.lock().record(counts);
    }

    pub fn symptoms(&self) -> Vec<Symptom> {
        let counts = self.event_counts();
        self.symptom_log.lock().symptoms(&counts)
    }

    fn event_counts(&self) -> EventCounts {
        let mut counts = EventCounts::new();
        // The first leader after the start is no change.
        let leader_changes = self.server.leader_changes.load(Relaxed).saturating_sub(1);
        for (kind, bad) in [
            (SymptomKind::LeaderChanges, leader_changes),
            (SymptomKind::LostAuditLines, self.observers.audit.lost.load(Relaxed)),
        ] {
            counts.insert((kind, String::new()), EventCount { bad: bad as f64, all: bad as f64 });
        }
        for method in Method::ALL.iter().filter(|it| it.streaming() == Streaming::Unary) {
            let mut count = EventCount::default();
            for handled in self.clients.call_counters().map(|it| &it.method(*method).handled) {
                count.bad +=
                    FAILURES.map(|code| handled[code as usize].get()).iter().sum::<u64>() as f64;
                count.all += handled.iter().map(|it| it.get()).sum::<u64>() as f64;
            }
            if count.all > 0.0 {
                counts.insert((SymptomKind::FailedCalls, method.names().1.to_owned()), count);
            }
        }
        add_slow(&mut counts, SymptomKind::SlowLogWrites, String::new(), &self.disk.log_writes);
        for (stage, durations) in self.stages.by_name() {
            add_slow(&mut counts, SymptomKind::SlowWrites, stage.to_owned(), durations);
        }
        for peer in self.peers.load().iter() {
            add_slow(
                &mut counts,
                SymptomKind::SlowRoundTrips,
                peer.member.to_string(),
                &peer.round_trip_times,
            );
        }
        counts
    }
}

fn add_slow<const N: usize>(
    counts: &mut EventCounts,
    kind: SymptomKind,
    subject: String,
    durations: &Histogram<N>,
) {
    let count =
        EventCount { bad: durations.count_above(kind.slow_after()), all: durations.count() as f64 };
    counts.insert((kind, subject), count);
}
