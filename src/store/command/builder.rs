//! Encodes requests in the [entry format](super).

use bytes::{BufMut, Bytes};
use prost::Message;
use urd_proto::txn::Census;
use urd_proto::unknown_fields;

use super::{
    CALLER_KIND, CallerRecord, Command, CommandKind, ENTRY_HEADER, FROM_ETCD_KIND, FromEtcd,
};
use crate::auth::request::Envelope;
use crate::auth::state::Caller;
use crate::rope::Rope;
use crate::v2::request::V2Request;

/// Encodes a batch of requests as the data of one raft entry.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    bytes: Rope,
    request_count: usize,
    /// Compares and operations inside clients' transactions.
    txn_items: usize,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self::with_capacity(0)
    }
}

impl BatchBuilder {
    /// A batch without requests, with space for `bytes` bytes of short ones.
    pub fn with_capacity(bytes: usize) -> Self {
        let mut buffer = Rope::with_capacity(ENTRY_HEADER.len() + bytes);
        buffer.tail.put_slice(&ENTRY_HEADER);
        Self { bytes: buffer, request_count: 0, txn_items: 0 }
    }

    pub fn of_command(command: &Command) -> Self {
        let mut batch = Self::default();
        batch.append_command(command);
        batch
    }

    /// Starts a batch with the data of a raft entry, given the `len` and `items` of its builder.
    pub fn of_entry(entry: &Bytes, request_count: usize, items: usize) -> Self {
        let mut batch = Self { request_count, txn_items: items - request_count, ..Self::default() };
        batch.bytes.append(&entry.slice(ENTRY_HEADER.len()..));
        batch
    }

    /// Appends a request by its protobuf bytes. They must be those of a message that was decoded
    /// and validated: every member stops at an entry that it cannot read.
    ///
    /// Unknown fields are dropped. Otherwise a member of a later release could act on a field that
    /// the others ignore, and their data would diverge.
    pub fn append(&mut self, kind: CommandKind, message: &Bytes) {
        let stripped = kind
            .client_schema()
            .and_then(|schema| unknown_fields::strip(schema, message))
            .map(Bytes::from);
        let message = stripped.as_ref().unwrap_or(message);
        self.append_record_header(kind as u8, message.len());
        self.bytes.append(message);
        self.request_count += 1;
        if matches!(kind, CommandKind::Txn | CommandKind::CompressedTxn) {
            self.txn_items += Census::of_request(message).map_or(0, |census| census.items);
        }
    }

    pub fn append_command(&mut self, command: &Command) {
        match command {
            Command::Put(message) => self.append_message(CommandKind::Put, message),
            Command::DeleteRange(message) => self.append_message(CommandKind::DeleteRange, message),
            Command::Txn(message) => self.append_message(CommandKind::Txn, message),
            Command::CompressedPut(message) => {
                self.append_message(CommandKind::CompressedPut, message)
            }
            Command::CompressedTxn(message) => {
                self.append_message(CommandKind::CompressedTxn, message)
            }
            Command::Compaction(message) => self.append_message(CommandKind::Compaction, message),
            Command::LeaseGrant(message) => self.append_message(CommandKind::LeaseGrant, message),
            Command::LeaseRevoke(message) => self.append_message(CommandKind::LeaseRevoke, message),
            Command::LeaseCheckpoints(message) => {
                self.append_message(CommandKind::LeaseCheckpoints, message);
            }
            Command::LeaseExpiry(message) => self.append_message(CommandKind::LeaseExpiry, message),
            Command::Alarm(message) => self.append_message(CommandKind::Alarm, message),
            Command::MemberAdd(message) => self.append_message(CommandKind::MemberAdd, message),
            Command::MemberRemove(message) => {
                self.append_message(CommandKind::MemberRemove, message)
            }
            Command::MemberPromote(message) => {
                self.append_message(CommandKind::MemberPromote, message)
            }
            Command::MemberUpdate(message) => {
                self.append_message(CommandKind::MemberUpdate, message)
            }
            Command::MemberPublish(message) => {
                self.append_message(CommandKind::MemberPublish, message)
            }
            Command::V2(message) => self.append_v2(message),
            Command::V2Expiry(message) => self.append_message(CommandKind::V2Expiry, message),
            Command::ClusterVersion(message) => {
                self.append_message(CommandKind::ClusterVersion, message)
            }
            Command::Migration(message) => self.append_message(CommandKind::Migration, message),
            Command::Downgrade(message) => self.append_message(CommandKind::Downgrade, message),
            Command::Identify(message) => self.append_message(CommandKind::Identify, message),
            Command::Auth(request) => {
                self.append_message(
                    CommandKind::Auth,
                    &Envelope { request: Some(request.clone()) },
                );
            }
        }
    }

    /// Names the caller of the next request. A request without one comes from a member, or from a
    /// client without credentials.
    pub fn append_caller(&mut self, caller: &Caller) {
        let Caller { user, revision } = caller;
        let record = CallerRecord { user: user.to_string(), revision: *revision };
        self.append_record(CALLER_KIND, &record);
    }

    pub fn append_etcd_marker(&mut self, marker: FromEtcd) {
        self.append_record(FROM_ETCD_KIND, &marker);
    }

    pub fn append_v2(&mut self, request: &V2Request) {
        self.append_message(CommandKind::V2, request);
    }

    fn append_message(&mut self, kind: CommandKind, message: &impl Message) {
        self.append_record(kind as u8, message);
        self.request_count += 1;
    }

    /// Appends a message with its kind and its length, and does not count it as a request.
    fn append_record(&mut self, kind: u8, message: &impl Message) {
        self.append_record_header(kind, message.encoded_len());
        message.encode(&mut self.bytes.tail).expect("invariant: a BytesMut grows as needed");
    }

    fn append_record_header(&mut self, kind: u8, message_bytes: usize) {
        let length = u32::try_from(message_bytes)
            .expect("invariant: a request is at most limits::REQUEST_BYTES_MAX");
        self.bytes.tail.put_u8(kind);
        self.bytes.tail.put_u32_le(length);
    }

    /// Appends all requests of another batch.
    pub fn join(&mut self, other: Self) {
        // Skip the other batch's format version: an entry has only one.
        self.bytes.join(other.bytes, ENTRY_HEADER.len());
        self.request_count += other.request_count;
        self.txn_items += other.txn_items;
    }

    /// Number of requests in the batch.
    pub fn len(&self) -> usize {
        self.request_count
    }

    /// Number of requests, and of the compares and operations in them. Each takes some hundred bytes
    /// while the entry is applied, however few it has on the wire.
    pub fn items(&self) -> usize {
        self.request_count + self.txn_items
    }

    pub fn is_empty(&self) -> bool {
        self.request_count == 0
    }

    /// The encoded size of the entry so far.
    pub fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    /// Bytes in the buffer into which requests are being copied: a hint for the next batch's
    /// capacity. A request of several kilobytes is kept by reference and ends that buffer, so only
    /// the bytes after it count.
    pub fn buffered_bytes(&self) -> usize {
        self.bytes.tail.len()
    }

    /// The data of the raft entry. Its buffer has at most twice its length, since the limits on the
    /// log's memory count only lengths.
    pub fn finish(self) -> Bytes {
        self.bytes.into_bytes()
    }
}
