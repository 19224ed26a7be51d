//! Counters of a shard's connections, for the metrics. Only the shard itself reads and writes them.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use urd_rpc::counters::{CallCounters, ClientVersion, MethodCounters, Moment};
use urd_rpc::{Code, Method};

/// Counters of one shard. All but `open` and `calls_open` only grow.
#[derive(Debug, Default)]
pub struct Statistics {
    pub open: Cell<usize>,
    pub accepted: Cell<u64>,
    pub calls_open: Cell<usize>,
    /// Bytes received from sockets.
    pub received_bytes: Cell<u64>,
    /// Bytes of request messages, as in `etcd_network_client_grpc_received_bytes_total`.
    pub message_received_bytes: Cell<u64>,
    /// Bytes of response messages, as in `etcd_network_client_grpc_sent_bytes_total`.
    pub message_sent_bytes: Cell<u64>,
    /// Requests without gRPC, over HTTP/1.1 and HTTP/2.
    pub http_requests: Cell<u64>,
    /// Connections closed because the client sent too many pings, resets, or frames without useful content.
    pub floods: Cell<u64>,
    /// Connections closed by a timeout.
    pub timeouts: Cell<u64>,
    /// Counters of each gRPC method.
    pub methods: Arc<CallCounters>,
}

impl Statistics {
    pub fn method(&self, method: Method) -> &MethodCounters {
        self.methods.method(method)
    }

    /// Counts a new call, and its request message unless the method streams its requests. Returns the call's start time.
    pub(super) fn call_started(
        &self,
        method: Method,
        client: ClientVersion,
        message_bytes: usize,
    ) -> Moment {
        self.calls_open.set(self.calls_open.get() + 1);
        if !method.streams_requests() {
            self.call_received(method, message_bytes);
        }
        self.methods.started(method, client)
    }

    pub(super) fn call_received(&self, method: Method, message_bytes: usize) {
        add(&self.message_received_bytes, message_bytes as u64);
        self.methods.received(method);
    }

    pub(super) fn call_sent(&self, method: Method, message_bytes: usize) {
        self.messages_sent(method, 1, message_bytes);
    }

    /// Counts messages that have `bytes` bytes together.
    pub(super) fn messages_sent(&self, method: Method, messages: usize, bytes: usize) {
        add(&self.message_sent_bytes, bytes as u64);
        self.methods.sent(method, messages as u64);
    }

    /// Counts the end of a call, and returns its duration.
    pub(super) fn call_handled(&self, method: Method, code: Code, start: Moment) -> Duration {
        self.calls_open.set(self.calls_open.get() - 1);
        self.methods.handled(method, code, start)
    }
}

pub(super) fn add(counter: &Cell<u64>, amount: u64) {
    counter.set(counter.get() + amount);
}
