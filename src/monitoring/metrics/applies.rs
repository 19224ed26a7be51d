//! The durations of applying requests, by operation: `etcd_server_apply_duration_seconds`.
//!
//! Requests are applied in batches, and readers see a whole batch at once. So each request counts the duration of its batch.

use std::time::Duration;

use urd_base::durations::{Histogram, doubling};
use urd_proto::etcdserverpb::response_op::Response as Operation;
use urd_store::{CommandOutcome, CommandResponse};

use super::page::MetricsPage;

/// etcd's bucket bounds for the durations of applying requests.
const BOUNDS: [Duration; 20] = doubling(Duration::from_micros(100));

/// etcd's names of the operations. A failed request counts as `unknown`, because its error does not name the operation.
const OPERATIONS: [&str; 9] = [
    "unknown",
    "Put",
    "DeleteRange",
    "Txn",
    "Compaction",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseCheckpoint",
    "Alarm",
];

/// The index of an outcome's operation in [`OPERATIONS`], or `None` if etcd does not measure the operation.
fn operation(outcome: &CommandOutcome) -> Option<usize> {
    match outcome {
        Err(_) => Some(0),
        Ok(CommandResponse::Put(_)) => Some(1),
        Ok(CommandResponse::DeleteRange(_)) => Some(2),
        Ok(CommandResponse::Txn(_)) => Some(3),
        Ok(CommandResponse::Draft(draft)) => match draft.response() {
            Operation::ResponsePut(_) => Some(1),
            Operation::ResponseDeleteRange(_) => Some(2),
            Operation::ResponseTxn(_) | Operation::ResponseRange(_) => Some(3),
        },
        Ok(CommandResponse::Compaction(_)) => Some(4),
        Ok(CommandResponse::LeaseGrant(_)) => Some(5),
        Ok(CommandResponse::LeaseRevoke(_) | CommandResponse::LeaseExpiry) => Some(6),
        Ok(CommandResponse::LeaseCheckpoints) => Some(7),
        Ok(CommandResponse::Alarm(_)) => Some(8),
        Ok(
            CommandResponse::MemberAdd(_)
            | CommandResponse::MemberRemove(_)
            | CommandResponse::MemberPromote(_)
            | CommandResponse::MemberUpdate(_)
            | CommandResponse::MemberPublish
            | CommandResponse::ClusterVersion
            | CommandResponse::Auth(_)
            | CommandResponse::V2(_)
            | CommandResponse::V2Expiry(_)
            | CommandResponse::Mirror
            | CommandResponse::Downgrade(_),
        ) => None,
    }
}

/// Histograms of the time that applying a request takes, one for each of [`OPERATIONS`].
#[derive(Debug)]
pub(super) struct Applies([Histogram<20>; OPERATIONS.len()]);

impl Default for Applies {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Histogram::new(&BOUNDS)))
    }
}

impl Applies {
    /// Records `took`, the duration of a batch, once for each of its requests, by operation. Returns the number of requests.
    pub(super) fn count<'a>(
        &self,
        outcomes: impl Iterator<Item = &'a CommandOutcome>,
        took: Duration,
    ) -> u64 {
        let mut counts = [0; OPERATIONS.len()];
        let mut requests = 0;
        for outcome in outcomes {
            requests += 1;
            if let Some(count) = operation(outcome).and_then(|index| counts.get_mut(index)) {
                *count += 1;
            }
        }
        for (histogram, count) in self.0.iter().zip(counts).filter(|(_, count)| *count > 0) {
            histogram.observe_many(took, count);
        }
        requests
    }

    pub(super) fn show(&self, page: &mut MetricsPage) {
        page.head(
            "etcd_server_apply_duration_seconds",
            "Durations of applying the batch of each request.",
            "histogram",
        );
        for (index, (histogram, operation)) in self.0.iter().zip(OPERATIONS).enumerate() {
            if histogram.count() > 0 {
                page.duration_series(
                    histogram,
                    &[("op", &operation), ("success", &(index != 0)), ("version", &"v3")],
                );
            }
        }
    }
}
