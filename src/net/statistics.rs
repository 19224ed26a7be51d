//! Counters of a shard's connections, for the metrics. Only the shard itself reads and writes them.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Instant;

use urd_rpc::Method;
use urd_rpc::counters::{CallCounters, ClientVersion};

/// Counters of one shard. They only grow.
#[derive(Debug, Default)]
pub struct Statistics {
    pub accepted: Cell<u64>,
    /// Bytes received from sockets.
    pub received_bytes: Cell<u64>,
    /// Bytes of request messages, as in `etcd_network_client_grpc_received_bytes_total`.
    pub message_received_bytes: Cell<u64>,
    /// Bytes of response messages, as in `etcd_network_client_grpc_sent_bytes_total`.
    pub message_sent_bytes: Cell<u64>,
    /// Requests without gRPC, over HTTP/1.1 and HTTP/2.
    pub http_requests: Cell<u64>,
    /// Connections closed because the client sent too many pings, resets, or frames without useful
    /// content.
    pub floods: Cell<u64>,
    /// Connections closed by a timeout.
    pub timeouts: Cell<u64>,
    /// Counters of each gRPC method.
    pub methods: Arc<CallCounters>,
}

impl Statistics {
    /// Counts a new call, and its request message unless the method streams its requests. Returns
    /// the call's start time.
    pub(super) fn count_call_start(
        &self,
        method: Method,
        client_version: ClientVersion,
        message_bytes: usize,
    ) -> Instant {
        if !method.streams_requests() {
            self.count_request_message(method, message_bytes);
        }
        self.methods.started(method, client_version)
    }

    pub(super) fn count_request_message(&self, method: Method, message_bytes: usize) {
        increase(&self.message_received_bytes, message_bytes as u64);
        self.methods.received(method);
    }

    pub(super) fn count_response_message(&self, method: Method, message_bytes: usize) {
        self.count_response_messages(method, 1, message_bytes);
    }

    /// Counts messages that have `bytes` bytes together.
    pub(super) fn count_response_messages(&self, method: Method, messages: usize, bytes: usize) {
        increase(&self.message_sent_bytes, bytes as u64);
        self.methods.sent(method, messages as u64);
    }
}

pub(super) fn increase(counter: &Cell<u64>, amount: u64) {
    counter.set(counter.get() + amount);
}
