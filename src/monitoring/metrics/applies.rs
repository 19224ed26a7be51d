//! The durations of applying requests, by operation: `etcd_server_apply_duration_seconds`.
//!
//! Requests are applied in batches, and readers see a whole batch at once. So each request counts
//! the duration of its batch.

use std::time::Duration;

use urd_base::durations::{Histogram, doubling};
use urd_proto::etcdserverpb::response_op::Response as Operation;
use urd_store::{CommandOutcome, CommandResponse};

use super::page::MetricsPage;

/// etcd's bucket bounds.
const BOUNDS: [Duration; 20] = doubling(Duration::from_micros(100));

/// The operations that etcd measures, in the order of [`OPERATION_NAMES`].
#[derive(Clone, Copy)]
enum MeasuredOperation {
    /// The error of a failed request does not name its operation.
    Failed,
    Put,
    DeleteRange,
    Txn,
    Compaction,
    LeaseGrant,
    LeaseRevoke,
    LeaseCheckpoint,
    Alarm,
}

/// etcd's name of each [`MeasuredOperation`].
const OPERATION_NAMES: [&str; 9] = [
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

/// `None` if etcd does not measure the request.
fn measured_operation(outcome: &CommandOutcome) -> Option<MeasuredOperation> {
    match outcome {
        Err(_) => Some(MeasuredOperation::Failed),
        Ok(CommandResponse::Put(_)) => Some(MeasuredOperation::Put),
        Ok(CommandResponse::DeleteRange(_)) => Some(MeasuredOperation::DeleteRange),
        Ok(CommandResponse::Txn(_)) => Some(MeasuredOperation::Txn),
        Ok(CommandResponse::Draft(draft)) => match draft.response() {
            Operation::ResponsePut(_) => Some(MeasuredOperation::Put),
            Operation::ResponseDeleteRange(_) => Some(MeasuredOperation::DeleteRange),
            Operation::ResponseTxn(_) | Operation::ResponseRange(_) => Some(MeasuredOperation::Txn),
        },
        Ok(CommandResponse::Compaction(_)) => Some(MeasuredOperation::Compaction),
        Ok(CommandResponse::LeaseGrant(_)) => Some(MeasuredOperation::LeaseGrant),
        Ok(CommandResponse::LeaseRevoke(_) | CommandResponse::LeaseExpiry) => {
            Some(MeasuredOperation::LeaseRevoke)
        }
        Ok(CommandResponse::LeaseCheckpoints) => Some(MeasuredOperation::LeaseCheckpoint),
        Ok(CommandResponse::Alarm(_)) => Some(MeasuredOperation::Alarm),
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
            | CommandResponse::Migration
            | CommandResponse::Downgrade(_),
        ) => None,
    }
}

/// One histogram for each of [`OPERATION_NAMES`].
#[derive(Debug)]
pub(super) struct ApplyDurations {
    by_operation: [Histogram<20>; OPERATION_NAMES.len()],
}

impl Default for ApplyDurations {
    fn default() -> Self {
        Self { by_operation: std::array::from_fn(|_| Histogram::new(&BOUNDS)) }
    }
}

impl ApplyDurations {
    /// Records `took`, the duration of a batch, once for each of its requests, by operation.
    /// Returns the number of requests.
    pub(super) fn record<'a>(
        &self,
        outcomes: impl Iterator<Item = &'a CommandOutcome>,
        took: Duration,
    ) -> u64 {
        let mut counts = [0; OPERATION_NAMES.len()];
        let mut requests = 0;
        for outcome in outcomes {
            requests += 1;
            if let Some(operation) = measured_operation(outcome) {
                counts[operation as usize] += 1;
            }
        }
        for (histogram, count) in
            self.by_operation.iter().zip(counts).filter(|(_, count)| *count > 0)
        {
            histogram.observe_many(took, count);
        }
        requests
    }

    pub(super) fn render(&self, page: &mut MetricsPage) {
        page.begin_metric(
            "etcd_server_apply_duration_seconds",
            "Time to apply the batch that contains each request.",
            "histogram",
        );
        for (index, (histogram, operation)) in
            self.by_operation.iter().zip(OPERATION_NAMES).enumerate()
        {
            if histogram.count() > 0 {
                page.histogram_series(
                    histogram,
                    &[
                        ("op", &operation),
                        ("success", &(index != MeasuredOperation::Failed as usize)),
                        ("version", &"v3"),
                    ],
                );
            }
        }
    }
}
