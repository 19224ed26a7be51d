//! `put`, and `range` in one request: independent calls that differ only in their key.
//!
//! These workloads reach the highest rates, so a request must cost little. It is not encoded, its
//! response is not decoded, and its client neither allocates nor reads the clock. The report has
//! only the totals, and no kinds of requests.

use super::thread::{ClientState, LoadClient, Method, ScenarioThread};
use super::{Scenario, ScenarioFuture};
use crate::args::{PutArgs, RangeArgs};
use crate::control;
use crate::schedule::ScheduledRequest;
use crate::workload::Workload;
use futures_lite::FutureExt;
use std::cell::RefCell;
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use urd_tools::grpc::channel::{CallAnswer, CallRequest, Channel};
use urd_tools::grpc::resumer::Resumer;
use urd_tools::grpc::status::CallError;
use urd_tools::runtime::Timer;

pub(crate) struct Unary {
    method: Method,
    workload: Workload,
    /// The interval of compactions beside the load. Zero for none.
    compact_interval: Duration,
    /// The number of revisions that a compaction keeps.
    kept_revisions: i64,
}

impl Unary {
    pub(crate) fn put(args: &PutArgs, seed: u64) -> Result<Unary, String> {
        Ok(Unary {
            method: Method::Put,
            workload: Workload::put(args, seed)?,
            compact_interval: args.compact_interval,
            kept_revisions: args.compact_index_delta,
        })
    }

    pub(crate) fn range(args: &RangeArgs, seed: u64) -> Result<Unary, String> {
        Ok(Unary {
            method: Method::Range,
            workload: Workload::range(args, seed)?,
            compact_interval: Duration::ZERO,
            kept_revisions: 0,
        })
    }

    /// On the first thread, compacts at every `--compact-interval` and counts the errors. Never
    /// returns: the caller races it against the load.
    async fn compact_periodically(&self, thread: &ScenarioThread) {
        if thread.index > 0 || self.compact_interval.is_zero() {
            return pending().await;
        }
        loop {
            Timer::new(self.compact_interval).await;
            if let Err(error) = control::compact(&thread.first_endpoint, self.kept_revisions).await
            {
                let mut measurements = thread.measurements.borrow_mut();
                let text = format!("compaction: {error}");
                if thread.tolerates(&error) {
                    measurements.record_tolerated_error(thread.schedule.now_ns(), text)
                } else {
                    measurements.record_error(thread.schedule.now_ns(), text)
                }
            }
        }
    }
}

impl Scenario for Unary {
    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        let method_index = self.method.path_index();
        let template = Rc::new(RefCell::new(self.workload.clone()));
        let send = async move |thread: &ScenarioThread,
                               client: &LoadClient,
                               resumer: &Resumer,
                               request: ScheduledRequest| loop {
            let message =
                CallRequest::Numbered { template: template.clone(), number: request.number };
            let answer = client.channel.call_resuming(method_index, message, resumer).await;
            if let Some(state) = record_answer(thread, &client.channel, request, answer) {
                return state;
            }
        };
        Box::pin(async move {
            thread.begin_load()?;
            thread.run_load(send).or(self.compact_periodically(&thread)).await;
            Ok(())
        })
    }
}

/// Records the outcome of an attempt at `request`. Returns the state of its client, or `None` if
/// the request is to be repeated.
fn record_answer(
    thread: &ScenarioThread,
    channel: &Channel,
    request: ScheduledRequest,
    answer: CallAnswer,
) -> Option<ClientState> {
    let at_ns = thread.schedule.ns_since_start(answer.at);
    let response = match answer.outcome {
        Ok(response) => response,
        Err(error) => return record_failure(thread, channel, request, error, at_ns),
    };
    thread.record_availability(answer.at);
    thread.measurements.borrow_mut().record_response(at_ns, request.due_ns, response.message_bytes);
    Some(ClientState::Idle { since_ns: at_ns })
}

/// Counts the error of a call that failed at `at_ns`. Returns the state of its client, or `None` if
/// the call is to be repeated.
fn record_failure(
    thread: &ScenarioThread,
    channel: &Channel,
    request: ScheduledRequest,
    error: CallError,
    at_ns: u64,
) -> Option<ClientState> {
    if thread.has_failover_ended() && thread.tolerates(&error) {
        // `--duration` is over, so the request is given up. One that only waited for a connection
        // has no error of its own.
        thread.measurements.borrow_mut().record_unanswered(at_ns, request.due_ns);
        if error != CallError::FailoverEnded {
            thread.measurements.borrow_mut().record_tolerated_error(at_ns, error.to_string());
        }
        return Some(ClientState::Ended);
    }
    let Err(error) = thread.fail_over(channel, error) else { return None };
    thread.measurements.borrow_mut().record_error(at_ns, error.to_string());
    // A transient error gets here only after too long an outage.
    let is_given_up = channel.is_dead() || thread.tolerates(&error);
    Some(if is_given_up { ClientState::Ended } else { ClientState::Idle { since_ns: at_ns } })
}
