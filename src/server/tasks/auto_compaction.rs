//! Automatic compaction (`--auto-compaction-mode`, `--auto-compaction-retention`). Only the leader proposes it.
//!
//! As in etcd, *periodic* keeps the revisions of the last period: it samples the newest revision ten times in each period, or in
//! each hour if that is shorter, and compacts after every tenth sample. *Revision* keeps a number of revisions,
//! and compacts every five minutes.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use prost::Message;
use urd_api::node::{LogAccess, StateAccess};
use urd_base::ids::Revision;
use urd_config::AutoCompaction;
use urd_proto::etcdserverpb::CompactionRequest;
use urd_runtime as runtime;
use urd_store::command::CommandKind;

use super::response_log::log_response;
use crate::shard::Shard;

/// Periodic compaction samples the store's revision this many times per retention period, or per hour if the period is longer.
const NOTES: u32 = 10;
const NOTED_PERIOD_MAX: Duration = Duration::from_secs(3600);
const INTERVAL_MIN: Duration = Duration::from_millis(10);
/// Interval between compactions with `--auto-compaction-mode=revision`.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);

/// Proposes compactions for as long as the executor runs.
pub async fn run(shard: Rc<Shard>, mode: AutoCompaction) {
    let Some(mut plan) = Plan::new(mode) else { return };
    loop {
        runtime::sleep(plan.interval).await;
        let published = shard.published();
        let due = plan.next(published.view.revision());
        let leads = published.leader == Some(shard.host().shared.identity.member);
        if let Some(revision) = due
            && revision > published.view.compacted()
            && leads
            && published.view.mirror().is_none()
        {
            tracing::info!(revision = revision.0, "automatic compaction");
            let request = CompactionRequest { revision: revision.0, physical: false };
            let reply = log_response("compact");
            shard.propose(CommandKind::Compaction, &request.encode_to_vec().into(), reply);
        }
    }
}

#[derive(Debug, Default)]
struct Plan {
    interval: Duration,
    /// Samples of the store's revision over the last retention period, oldest first. Periodic compaction compacts to the oldest.
    noted: VecDeque<Revision>,
    notes_max: usize,
    notes_since_compaction: u32,
    /// Number of revisions to keep with `--auto-compaction-mode=revision`. `None` in periodic mode.
    retention: Option<i64>,
}

impl Plan {
    /// The schedule of automatic compactions, or `None` if they are off. As in etcd, the periodic mode notes the store's revision
    /// `NOTES` times in each period or hour, whichever is shorter, and keeps the notes of one period.
    fn new(mode: AutoCompaction) -> Option<Self> {
        let (interval, notes_max, retention) = match mode {
            AutoCompaction::Off => return None,
            AutoCompaction::Periodic(period) => {
                let interval = (period.min(NOTED_PERIOD_MAX) / NOTES).max(INTERVAL_MIN);
                let notes = period.as_nanos() / interval.as_nanos().max(1);
                (interval, usize::try_from(notes).unwrap_or(usize::MAX), None)
            }
            AutoCompaction::Revision(retention) => (REVISION_INTERVAL, 0, Some(retention)),
        };
        Some(Self { interval, notes_max, retention, ..Self::default() })
    }

    /// The revision to compact to, if a compaction is due. Call it once per `self.interval` with the store's current revision.
    fn next(&mut self, newest: Revision) -> Option<Revision> {
        if let Some(retention) = self.retention {
            return Some(Revision(newest.0 - retention)).filter(|revision| revision.0 > 0);
        }
        self.noted.push_back(newest);
        self.notes_since_compaction += 1;
        if self.noted.len() <= self.notes_max {
            return None;
        }
        let oldest = self.noted.pop_front()?;
        if self.notes_since_compaction < NOTES {
            return None;
        }
        self.notes_since_compaction = 0;
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_is_kept_and_compacted_once_in_it() {
        let mut plan = Plan::new(AutoCompaction::Periodic(Duration::from_secs(100))).unwrap();
        assert_eq!(plan.interval, Duration::from_secs(10));
        let due: Vec<_> =
            (1..=35).filter_map(|nth| plan.next(Revision(nth)).map(|due| (nth, due.0))).collect();
        // Each time the revision that was the newest one a period ago.
        assert_eq!(due, [(11, 1), (21, 11), (31, 21)]);
    }

    #[test]
    fn a_long_period_is_compacted_every_hour() {
        let mut plan = Plan::new(AutoCompaction::Periodic(Duration::from_secs(5 * 3600))).unwrap();
        assert_eq!(plan.interval, Duration::from_secs(360));
        let due: Vec<_> =
            (1..=75).filter_map(|nth| plan.next(Revision(nth)).map(|due| (nth, due.0))).collect();
        assert_eq!(due, [(51, 1), (61, 11), (71, 21)]);
    }

    #[test]
    fn a_number_of_revisions_is_kept() {
        let mut plan = Plan::new(AutoCompaction::Revision(100)).unwrap();
        assert_eq!(plan.interval, Duration::from_secs(300));
        assert_eq!(plan.next(Revision(100)), None);
        assert_eq!(plan.next(Revision(150)), Some(Revision(50)));
        assert!(Plan::new(AutoCompaction::Off).is_none());
    }
}
