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

/// The operations that etcd measures, in the order of [`OPERATIONS`].
#[derive(Clone, Copy)]
enum Measured {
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

/// etcd's name of each [`Measured`] operation.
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

/// The operation of an outcome, or `None` if etcd does not measure it.
fn operation(outcome: &CommandOutcome) -> Option<Measured> {
    match outcome {
        Err(_) => Some(Measured::Failed),
        Ok(CommandResponse::Put(_)) => Some(Measured::Put),
        Ok(CommandResponse::DeleteRange(_)) => Some(Measured::DeleteRange),
        Ok(CommandResponse::Txn(_)) => Some(Measured::Txn),
        // A draft is a response whose key-values are read later.
        Ok(CommandResponse::Draft(draft)) => match draft.response() {
            Operation::ResponsePut(_) => Some(Measured::Put),
            Operation::ResponseDeleteRange(_) => Some(Measured::DeleteRange),
            Operation::ResponseTxn(_) | Operation::ResponseRange(_) => Some(Measured::Txn),
        },
        Ok(CommandResponse::Compaction(_)) => Some(Measured::Compaction),
        Ok(CommandResponse::LeaseGrant(_)) => Some(Measured::LeaseGrant),
        Ok(CommandResponse::LeaseRevoke(_) | CommandResponse::LeaseExpiry) => {
            Some(Measured::LeaseRevoke)
        }
        Ok(CommandResponse::LeaseCheckpoints) => Some(Measured::LeaseCheckpoint),
        Ok(CommandResponse::Alarm(_)) => Some(Measured::Alarm),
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
            if let Some(operation) = operation(outcome) {
                counts[operation as usize] += 1;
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
                    &[
                        ("op", &operation),
                        ("success", &(index != Measured::Failed as usize)),
                        ("version", &"v3"),
                    ],
                );
            }
        }
    }
}
