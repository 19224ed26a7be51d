//! A client's connection to a member. After a failure it goes to another one.

use std::time::Duration;

use bytes::Bytes;
use futures_lite::FutureExt;
use prost::Message;
use urd_checkers::history::{ClientOperation, ClientOutcome, ClientRequest, ClientResponse};
use urd_runtime as runtime;
use urd_runtime::Timer;
use urd_tools::grpc::channel::{CallStream, Channel};
use urd_tools::grpc::connection::Keep;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::status::{CallError, leaves_outcome_open};
use urd_tools::grpc::unary::framed;

use crate::large_values;
use crate::record::Record;

/// All calls of the clients.
const PATHS: [&str; 9] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.KV/Compact",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseRevoke",
    KEEP_ALIVE,
    WATCH,
];
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";

const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a connection looks for a member that responds.
const PATIENCE: Duration = Duration::from_secs(5);
/// Pause between attempts to connect.
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct ClientConnection {
    endpoints: Vec<Endpoint>,
    place: usize,
    channel: Option<Channel>,
}

impl ClientConnection {
    pub(crate) fn new(endpoints: &[Endpoint], place: usize) -> ClientConnection {
        ClientConnection {
            endpoints: endpoints.to_vec(),
            place: place % endpoints.len(),
            channel: None,
        }
    }

    /// Connects to the next member that responds. The connection moves on if that member stops.
    /// Returns false if none responds.
    pub(crate) async fn connect(&mut self) -> bool {
        if self.channel.as_ref().is_some_and(|channel| !channel.is_dead()) {
            return true;
        }
        self.channel = None;
        self.place = (self.place + 1) % self.endpoints.len();
        let (before, from) = self.endpoints.split_at(self.place);
        let dials = from.iter().chain(before).map(|endpoint| endpoint.dial(&PATHS, DIAL_TIMEOUT));
        if let Ok(dials) = dials.collect::<Result<Vec<_>, _>>() {
            self.channel = Channel::connect_to_any(dials, PATIENCE).await.ok();
        }
        if self.channel.is_none() {
            Timer::new(PAUSE).await;
        }
        self.channel.is_some()
    }

    /// Makes the next request use another member.
    pub(crate) fn leave(&mut self) {
        self.channel = None;
    }

    /// Opens a stream on the current connection.
    pub(crate) fn open(&self, path: &str) -> Option<CallStream> {
        self.channel.as_ref().map(|channel| channel.open(place(path)))
    }

    /// Sends a request and records the result. `None` if there is no connection.
    pub(crate) async fn ask(
        &mut self,
        record: &Record,
        client: u32,
        request: ClientRequest,
    ) -> Option<ClientOutcome> {
        if !self.connect().await {
            return None;
        }
        let begun = record.now();
        let expired = async {
            Timer::new(record.call_timeout).await;
            ClientOutcome::Unknown
        };
        let answer = self.answer(&request).or(expired).await;
        let ended = Some(record.now());
        if answer == ClientOutcome::Unknown {
            self.leave();
        }
        let operation = ClientOperation { client, begun, ended, request, answer: answer.clone() };
        record.operation(operation);
        Some(answer)
    }

    async fn answer(&self, request: &ClientRequest) -> ClientOutcome {
        match request {
            ClientRequest::Range(range) => self.call(0, range, ClientResponse::Range).await,
            ClientRequest::Put(put) => self.call(1, put, ClientResponse::Put).await,
            ClientRequest::DeleteRange(delete) => {
                self.call(2, delete, ClientResponse::DeleteRange).await
            }
            ClientRequest::Txn(txn) => self.call(3, txn, ClientResponse::Txn).await,
            ClientRequest::Compaction(compaction) => {
                self.call(4, compaction, ClientResponse::Compaction).await
            }
            ClientRequest::LeaseGrant(grant) => {
                self.call(5, grant, ClientResponse::LeaseGrant).await
            }
            ClientRequest::LeaseRevoke(revoke) => {
                self.call(6, revoke, ClientResponse::LeaseRevoke).await
            }
        }
    }

    async fn call<Q: Message, R: Message + Default>(
        &self,
        path: usize,
        request: &Q,
        wrap: fn(R) -> ClientResponse,
    ) -> ClientOutcome {
        let Some(channel) = &self.channel else { return ClientOutcome::Unknown };
        match channel.call(path, framed(request), Keep::Message).await.outcome {
            Ok(response) => match R::decode(Bytes::from(response.message)) {
                Ok(decoded) => {
                    let mut wrapped = wrap(decoded);
                    if response.message_bytes > large_values::SHARED_BYTES_MIN as u64 {
                        wrapped.for_each_key_value(&mut large_values::share);
                    }
                    ClientOutcome::Done(wrapped)
                }
                Err(_) => ClientOutcome::Unknown,
            },
            Err(CallError::Status { code, message }) if !leaves_outcome_open(code, &message) => {
                ClientOutcome::Refused(message)
            }
            Err(error @ CallError::Unprocessed) => ClientOutcome::Refused(error.to_string()),
            Err(_) => ClientOutcome::Unknown,
        }
    }
}

fn place(path: &str) -> usize {
    PATHS.iter().position(|known| *known == path).expect("all paths are known")
}

pub(crate) type Task = runtime::Task<()>;
