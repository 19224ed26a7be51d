//! Automatic compaction (`--auto-compaction-mode`, `--auto-compaction-retention`). Only the leader
//! proposes it.
//!
//! As in etcd, *periodic* keeps the revisions of the last period: it samples the newest revision
//! ten times in each period, or in each hour if that is shorter, and compacts after every tenth
//! sample. *Revision* keeps a number of revisions, and compacts every five minutes.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use prost::Message;
use urd_api::node::{LogAccess, StateAccess};
use urd_base::ids::Revision;
use urd_config::AutoCompaction;
use urd_proto::etcdserverpb::CompactionRequest;
use urd_runtime as runtime;
use urd_shard::ServerShard;
use urd_store::command::CommandKind;
use urd_store::gaps::Gaps;

use crate::tasks::response_log::log_response;

const SAMPLES_PER_COMPACTION: u32 = 10;
const COMPACTION_PERIOD_MAX: Duration = Duration::from_secs(3600);
const INTERVAL_MIN: Duration = Duration::from_millis(10);
/// Interval between compactions with `--auto-compaction-mode=revision`.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);

pub async fn run(shard: Rc<ServerShard>, mode: AutoCompaction) {
    let Some(mut schedule) = CompactionSchedule::new(mode) else { return };
    loop {
        runtime::sleep(schedule.interval).await;
        let published = shard.published();
        let due_revision = schedule.sample(published.view.revision(), published.view.gaps());
        let leads = published.leader == Some(shard.host().shared.identity.member);
        if let Some(revision) = due_revision
            && revision > published.view.compacted()
            && leads
            && published.view.owns_compactions()
        {
            tracing::info!(revision = revision.0, "automatic compaction");
            let request = CompactionRequest { revision: revision.0, physical: false };
            let reply = log_response("compact");
            shard.propose(CommandKind::Compaction, &request.encode_to_vec().into(), reply);
        }
    }
}

#[derive(Debug, Default)]
struct CompactionSchedule {
    interval: Duration,
    /// Samples of the store's revision over the last retention period, oldest first. Periodic
    /// compaction compacts to the oldest.
    sampled_revisions: VecDeque<Revision>,
    samples_max: usize,
    samples_since_compaction: u32,
    /// Number of revisions to keep with `--auto-compaction-mode=revision`. `None` in periodic mode.
    retained_revisions: Option<i64>,
}

impl CompactionSchedule {
    /// `None` if automatic compaction is off.
    fn new(mode: AutoCompaction) -> Option<Self> {
        match mode {
            AutoCompaction::Off => None,
            AutoCompaction::Periodic(period) => {
                let interval =
                    (period.min(COMPACTION_PERIOD_MAX) / SAMPLES_PER_COMPACTION).max(INTERVAL_MIN);
                let samples = period.as_nanos() / interval.as_nanos().max(1);
                let samples_max = usize::try_from(samples).unwrap_or(usize::MAX);
                Some(Self { interval, samples_max, ..Self::default() })
            }
            AutoCompaction::Revision(count) => Some(Self {
                interval: REVISION_INTERVAL,
                retained_revisions: Some(count),
                ..Self::default()
            }),
        }
    }

    /// The revision to compact to, if a compaction is due. Call it once per `self.interval` with
    /// the store's current revision.
    fn sample(&mut self, newest: Revision, gaps: &Gaps) -> Option<Revision> {
        if let Some(retained_revisions) = self.retained_revisions {
            return Some(gaps.count_back(newest, retained_revisions))
                .filter(|revision| revision.0 > 0);
        }
        // Periodic mode: once the samples span the retention period, the oldest is the revision of
        // one period ago.
        self.sampled_revisions.push_back(newest);
        self.samples_since_compaction += 1;
        if self.sampled_revisions.len() <= self.samples_max {
            return None;
        }
        let oldest = self.sampled_revisions.pop_front()?;
        if self.samples_since_compaction < SAMPLES_PER_COMPACTION {
            return None;
        }
        self.samples_since_compaction = 0;
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_is_kept_and_compacted_once_in_it() {
        let mut schedule =
            CompactionSchedule::new(AutoCompaction::Periodic(Duration::from_secs(100))).unwrap();
        assert_eq!(schedule.interval, Duration::from_secs(10));
        let due: Vec<_> = (1..=35)
            .filter_map(|nth| {
                schedule.sample(Revision(nth), &Gaps::default()).map(|due| (nth, due.0))
            })
            .collect();
        // Each time the revision that was the newest one a period ago.
        assert_eq!(due, [(11, 1), (21, 11), (31, 21)]);
    }

    #[test]
    fn a_long_period_is_compacted_every_hour() {
        let mut schedule =
            CompactionSchedule::new(AutoCompaction::Periodic(Duration::from_secs(5 * 3600)))
                .unwrap();
        assert_eq!(schedule.interval, Duration::from_secs(360));
        let due: Vec<_> = (1..=75)
            .filter_map(|nth| {
                schedule.sample(Revision(nth), &Gaps::default()).map(|due| (nth, due.0))
            })
            .collect();
        assert_eq!(due, [(51, 1), (61, 11), (71, 21)]);
    }

    #[test]
    fn a_number_of_revisions_is_kept() {
        let mut schedule = CompactionSchedule::new(AutoCompaction::Revision(100)).unwrap();
        assert_eq!(schedule.interval, Duration::from_secs(300));
        assert_eq!(schedule.sample(Revision(100), &Gaps::default()), None);
        assert_eq!(schedule.sample(Revision(150), &Gaps::default()), Some(Revision(50)));
        assert!(CompactionSchedule::new(AutoCompaction::Off).is_none());
    }
}
