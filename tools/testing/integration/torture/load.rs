//! Clients that read and write, each with one request at a time and a limited rate.
//!
//! Every value is put once, so an event shows which request caused it. Comparisons mostly use the
//! last value that the client has read, which others may have changed since.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use urd_checkers::history::{ClientOutcome, ClientRequest, ClientResponse};
use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use urd_proto::etcdserverpb::request_op::Request as Op;
use urd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use urd_proto::mvccpb::KeyValue;
use urd_runtime::{self as runtime, Timer};
use urd_tools::grpc::endpoint::Endpoint;

use crate::connection::ClientConnection;
use crate::record::Record;
use crate::watchers::{PREFIX, PREFIX_END};
use crate::{bulk, leases, watchers};

const CLIENTS: u32 = 10;
/// Pause between two requests of a client.
const PAUSE_MILLIS: std::ops::Range<u64> = 5..45;
const KEYS: u32 = 24;
/// Starts the thread of all clients. It ends when the record ends the watches.
pub(crate) fn start(
    endpoints: &[Endpoint],
    record: &Arc<Record>,
    seed: u64,
) -> Result<std::thread::JoinHandle<()>, String> {
    let endpoints = endpoints.to_vec();
    let record = Arc::clone(record);
    let clients = async move || {
        let mut tasks = Vec::new();
        for nth in 0..CLIENTS {
            let client = Client::new(nth, &endpoints, &record, seed);
            tasks.push(runtime::spawn_local(client.run()));
        }
        tasks.push(runtime::spawn_local(bulk::run(endpoints.clone(), Arc::clone(&record))));
        let rng = Rng::with_seed(seed ^ 1);
        tasks.extend(leases::start(&endpoints, &record, rng.clone()));
        tasks.extend(watchers::start(&endpoints, &record, rng));
        for task in tasks {
            task.await;
        }
    };
    let run = move || runtime::Executor::new().expect("a second executor").run(clients());
    let thread = std::thread::Builder::new().name("clients".to_owned()).spawn(run);
    thread.map_err(|error| format!("cannot start the clients' thread: {error}"))
}

struct Client {
    number: u32,
    connection: ClientConnection,
    record: Arc<Record>,
    rng: Rng,
    values: u64,
    /// The last values that it has read.
    known: BTreeMap<Bytes, KeyValue>,
    /// The newest revision in its responses.
    revision: i64,
}

fn key(nth: u32) -> Bytes {
    Bytes::from(format!("{PREFIX}{nth:02}"))
}

impl Client {
    fn new(number: u32, endpoints: &[Endpoint], record: &Arc<Record>, seed: u64) -> Client {
        Client {
            number,
            connection: ClientConnection::new(endpoints, number as usize),
            record: Arc::clone(record),
            rng: Rng::with_seed(seed.wrapping_mul(31).wrapping_add(u64::from(number))),
            values: 0,
            known: BTreeMap::new(),
            revision: 0,
        }
    }

    async fn run(mut self) {
        let record = Arc::clone(&self.record);
        while !record.load_is_over() {
            let request = self.request();
            if let Some(ClientOutcome::Done(response)) =
                self.connection.ask(&record, self.number, request).await
            {
                self.learn(response);
            }
            // Sometimes uses another member without a failure.
            if self.rng.u32(..200) == 0 {
                self.connection.leave();
            }
            Timer::new(Duration::from_millis(self.rng.u64(PAUSE_MILLIS))).await;
        }
    }

    fn learn(&mut self, mut response: ClientResponse) {
        self.revision = response.revision();
        response.for_each_key_value(&mut |kv| {
            self.known.insert(kv.key.clone(), kv.clone());
        });
    }

    fn key(&mut self) -> Bytes {
        key(self.rng.u32(..KEYS))
    }

    /// Mostly one key, else some neighbours or all.
    fn range(&mut self) -> (Bytes, Bytes) {
        let from = self.rng.u32(..KEYS);
        match self.rng.u32(..12) {
            0 => (PREFIX.into(), PREFIX_END.into()),
            1..=3 => (key(from), key(from + self.rng.u32(1..5))),
            _ => (key(from), Bytes::new()),
        }
    }

    fn request(&mut self) -> ClientRequest {
        match self.rng.u32(..20) {
            0..=6 => ClientRequest::Put(self.put()),
            7..=12 => ClientRequest::Range(self.read()),
            13..=14 => ClientRequest::DeleteRange(self.delete()),
            _ => ClientRequest::Txn(self.txn()),
        }
    }

    fn put(&mut self) -> PutRequest {
        self.values += 1;
        PutRequest {
            key: self.key(),
            value: Bytes::from(format!("client {} value {}", self.number, self.values)),
            prev_kv: self.rng.bool(),
            ..PutRequest::default()
        }
    }

    fn read(&mut self) -> RangeRequest {
        let (key, range_end) = self.range();
        let mut range = RangeRequest { key, range_end, ..RangeRequest::default() };
        range.serializable = self.rng.u32(..3) == 0;
        if self.rng.u32(..6) == 0 {
            range.revision = (self.revision - self.rng.i64(0..50)).max(0);
        }
        if self.rng.u32(..3) == 0 {
            range.limit = self.rng.i64(0..6);
            range.sort_target = self.rng.i32(0..5);
            range.sort_order = self.rng.i32(0..3);
            range.keys_only = self.rng.u32(..8) == 0;
            range.count_only = self.rng.u32(..8) == 0;
        }
        range
    }

    /// Mostly single keys, as larger deletions would leave too few.
    fn delete(&mut self) -> DeleteRangeRequest {
        let from = self.rng.u32(..KEYS);
        let few = self.rng.u32(..6) == 0;
        let range_end = if few { key(from + self.rng.u32(1..4)) } else { Bytes::new() };
        DeleteRangeRequest { key: key(from), range_end, prev_kv: self.rng.bool() }
    }

    fn txn(&mut self) -> TxnRequest {
        let one = self.key();
        let compare = vec![self.compare(&one)];
        let op = |request| RequestOp { request: Some(request) };
        let get =
            |key: Bytes| op(Op::RequestRange(RangeRequest { key, ..RangeRequest::default() }));
        let mut success = vec![op(Op::RequestPut(PutRequest { key: one.clone(), ..self.put() }))];
        match self.rng.u32(..6) {
            // Several keys in one revision.
            0..=1 => {
                let others = [self.key(), self.key()];
                for (nth, other) in others.iter().enumerate() {
                    if *other != one && !others[..nth].contains(other) {
                        let put = PutRequest { key: other.clone(), ..self.put() };
                        success.push(op(Op::RequestPut(put)));
                    }
                }
            }
            2 => {
                let other = self.key();
                let delete =
                    DeleteRangeRequest { key: other.clone(), prev_kv: true, ..Default::default() };
                if other != one {
                    success.push(op(Op::RequestDeleteRange(delete)));
                }
            }
            3 => {
                let other = self.key();
                if other != one {
                    let put = PutRequest { key: other.clone(), ..self.put() };
                    success.push(op(Op::RequestTxn(TxnRequest {
                        compare: vec![self.compare(&other)],
                        success: vec![op(Op::RequestPut(put))],
                        failure: vec![get(other)],
                    })));
                }
            }
            4 => success = vec![get(one.clone()), get(self.key())],
            _ => {}
        }
        TxnRequest { compare, success, failure: vec![get(one)] }
    }

    fn compare(&mut self, key: &Bytes) -> Compare {
        let known = self.known.get(key).cloned().unwrap_or_default();
        let (target, union) = match self.rng.u32(..6) {
            0 => (CompareTarget::Version, TargetUnion::Version(known.version)),
            1 => (CompareTarget::Create, TargetUnion::CreateRevision(known.create_revision)),
            2 => (CompareTarget::Value, TargetUnion::Value(known.value)),
            _ => (CompareTarget::Mod, TargetUnion::ModRevision(known.mod_revision)),
        };
        let result = match self.rng.u32(..8) {
            0 => CompareResult::Less,
            1 => CompareResult::Greater,
            2 => CompareResult::NotEqual,
            _ => CompareResult::Equal,
        };
        Compare {
            result: result.into(),
            target: target.into(),
            key: key.clone(),
            target_union: Some(union),
            range_end: Bytes::new(),
        }
    }
}
