//! Calls that differ only in their key.
//!
//! These reach the highest rates, so a request must cost little. It is not encoded, its response is
//! not decoded, and its client neither allocates nor reads the clock.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use urd_proto::etcdserverpb::{PutRequest, RangeRequest};
use urd_tools::grpc::channel::{CallRequest, Channel, RequestTemplate};
use urd_tools::grpc::connection::MESSAGE_HEAD_BYTES;
use urd_tools::grpc::resumer::Resumer;
use urd_tools::grpc::status::CallError;
use urd_tools::grpc::unary::framed;

use super::description::{Action, Description, Keys, Operation, Values};
use crate::scenarios::messages::put;
use crate::scenarios::thread::{ClientState, Method, ScenarioThread};
use crate::schedule::ScheduledRequest;
use crate::shared::SharedByRounds;

pub(super) struct Template {
    kind: &'static str,
    method: Method,
    message: Rc<RefCell<dyn RequestTemplate>>,
}

struct Message {
    /// gRPC's prefix, and then the request.
    bytes: Vec<u8>,
    /// The part of the key that holds its number. `None` if all requests are the same.
    number_at: Option<Range<usize>>,
    keys: Keys,
    seed: u64,
    shared: Arc<SharedByRounds>,
}

impl RequestTemplate for Message {
    fn message(&mut self, number: u64) -> &[u8] {
        let Self { bytes, number_at, keys, seed, shared } = self;
        if let Some(number_at) = number_at {
            let key = keys.choice.choose(*seed, number, keys.count, shared.inserts.complete());
            keys.renumber(&mut bytes[number_at.clone()], key);
        }
        bytes
    }
}

impl Template {
    /// `None` if more than the key differs between the requests, or if their responses are needed.
    pub(super) fn of(
        load: &Description,
        operation: &Operation,
        shared: &Arc<SharedByRounds>,
    ) -> Option<Template> {
        let Description { keys, seed, .. } = *load;
        let key = keys.key(0);
        // The key is the first field, after a tag of one byte and its length.
        let key_end = MESSAGE_HEAD_BYTES + 1 + prost::length_delimiter_len(key.len()) + key.len();
        let number_at = Some(key_end - keys.size..key_end);
        let (method, bytes, number_at) = match (&operation.action, &load.values) {
            (_, Values::Documents { .. }) => return None,
            (Action::Range(range), _) => (Method::Range, framed(range), None),
            (Action::Get(get), _) => {
                (Method::Range, framed(&RangeRequest { key, ..get.clone() }), number_at)
            }
            (&Action::Put { lease }, Values::Same(value)) if load.watchers.is_none() => {
                (Method::Put, framed(&PutRequest { lease, ..put(key, value.clone()) }), number_at)
            }
            _ => return None,
        };
        let message = Message { bytes, number_at, keys, seed, shared: shared.clone() };
        Some(Template { kind: operation.kind, method, message: Rc::new(RefCell::new(message)) })
    }

    /// Sends `request`, and records its result. `on_read` learns whether a read has found a key.
    pub(super) async fn send(
        &self,
        thread: &ScenarioThread,
        channel: &Channel,
        resumer: &Resumer,
        request: ScheduledRequest,
        on_read: impl FnOnce(bool),
    ) -> ClientState {
        loop {
            let call =
                CallRequest::Numbered { template: self.message.clone(), number: request.number };
            let answer = channel.call_resuming(self.method.path_index(), call, resumer).await;
            let at_ns = thread.schedule.ns_since_start(answer.at);
            let response = match answer.outcome {
                Ok(response) => response,
                Err(error) => match self.record_failure(thread, channel, request, error, at_ns) {
                    Some(state) => return state,
                    None => continue,
                },
            };
            thread.record_availability(answer.at);
            if self.method == Method::Range {
                on_read(response.has_more_than_header());
            }
            let mut measurements = thread.measurements.borrow_mut();
            measurements.message_bytes += response.message_bytes;
            measurements.record_response(self.kind, at_ns, request.due_ns);
            return ClientState::Idle { since_ns: at_ns };
        }
    }

    /// Counts the error of a call that failed at `at_ns`. Returns the state of its client, or `None` if
    /// the call is to be repeated.
    fn record_failure(
        &self,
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
        thread.measurements.borrow_mut().record_error(Some(self.kind), at_ns, error.to_string());
        // A transient error gets here only after too long an outage.
        let is_given_up = channel.is_dead() || thread.tolerates(&error);
        Some(if is_given_up { ClientState::Ended } else { ClientState::Idle { since_ns: at_ns } })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use prost::Message as _;

    use super::*;
    use crate::cli::{WorkloadArgs, parsed};

    /// The first requests of a command line. A range's key has the same tag as a put's.
    fn requests<R: prost::Message + Default>(line: &str) -> Vec<R> {
        let cli = parsed(line);
        let load = match &cli.workload {
            WorkloadArgs::Put(args) => args.describe(cli.own_prefix(), cli.common.seed),
            WorkloadArgs::Range(args) => args.describe(cli.own_prefix(), &cli.common),
            other => panic!("{other:?}"),
        };
        let load = load.unwrap();
        let template = Template::of(&load, &load.mix.operations[0], &Arc::default()).unwrap();
        let mut message = template.message.borrow_mut();
        (0..2000).map(|it| R::decode(&message.message(it)[MESSAGE_HEAD_BYTES..]).unwrap()).collect()
    }

    #[test]
    fn puts_have_the_keys_of_etcds_tool_after_their_prefix() {
        let puts: Vec<PutRequest> =
            requests("put --sequential-keys --key-space-size=100 --lease=1f");
        assert_eq!(puts[63].key, &b"benchmark-keys/\x7e\0\0\0\0\0\0\0"[..]);
        assert_eq!(puts[64].key, &b"benchmark-keys/\x80\x01\0\0\0\0\0\0"[..]);
        assert_eq!(puts[101], puts[1]);
        assert_eq!((puts[0].lease, puts[0].encoded_len()), (31, 37));
    }

    #[test]
    fn random_keys_fill_their_space_repeat_by_seed_and_are_those_of_gets() {
        let flags = "--key-space-size=100 --key-size=200 --prefix=a/";
        let keys = |seed| -> Vec<Bytes> {
            requests::<PutRequest>(&format!("put {flags} --seed={seed}"))
                .into_iter()
                .map(|it| it.key)
                .collect()
        };
        assert!(keys(1) == keys(1) && keys(1) != keys(2));
        assert_eq!(BTreeSet::from_iter(keys(1)).len(), 100);
        assert!(
            keys(1).iter().all(|key| key.strip_prefix(b"a/benchmark-keys/").unwrap().len() == 200)
        );
        assert!(
            requests::<RangeRequest>(&format!("range {flags}"))
                .into_iter()
                .map(|it| it.key)
                .eq(keys(1))
        );
    }
}
