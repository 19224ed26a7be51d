//! Writes a log from which an etcd member can start.

use bytes::Bytes;
use prost::Message;

use super::message::{ConfState, HardState, Owner, Position, WalEntry, WalRecord};
use super::{ALIGNMENT, CHECKSUM, ENTRY, IS_PADDED, OWNER, PADDING_SHIFT, SNAPSHOT, STATE, SUFFIX};

/// The name of a log file, given its number and its first entry's index.
pub fn file_name(number: u64, index: u64) -> String {
    format!("{number:016x}-{index:016x}{SUFFIX}")
}

/// Appends a record to `file`, and returns its checksum, which continues `previous_checksum`.
pub fn put_record(
    file: &mut Vec<u8>,
    previous_checksum: u32,
    kind: u64,
    data: Option<Bytes>,
) -> u32 {
    let checksum = crc32c::crc32c_append(previous_checksum, data.as_deref().unwrap_or_default());
    let record = WalRecord { kind, checksum: checksum.into(), data };
    let record_bytes = record.encoded_len();
    let padding = record_bytes.next_multiple_of(ALIGNMENT) - record_bytes;
    let flag = if padding > 0 { IS_PADDED } else { 0 };
    let head = record_bytes as u64 | (flag | padding as u64) << PADDING_SHIFT;
    file.extend_from_slice(&head.to_le_bytes());
    file.extend_from_slice(&record.encode_to_vec());
    file.resize(file.len() + padding, 0);
    checksum
}

/// Builds one file of etcd's write-ahead log in memory.
#[derive(Clone, Debug)]
pub struct EtcdLogWriter {
    bytes: Vec<u8>,
    checksum: u32,
}

impl EtcdLogWriter {
    /// Begins the first file of a log, where the running checksum starts at 0.
    pub fn new(owner: Owner) -> Self {
        Self::continuing(0, owner)
    }

    /// Begins a file that continues the `checksum` of the previous one.
    fn continuing(checksum: u32, owner: Owner) -> Self {
        let mut writer = Self { bytes: Vec::new(), checksum };
        writer.append_record(CHECKSUM, None);
        writer.append_record(OWNER, Some(owner.encode_to_vec()));
        writer
    }

    /// Returns the bytes of the current WAL file and begins the next one, as etcd does when a file
    /// has become long.
    pub fn cut(&mut self, owner: Owner) -> Vec<u8> {
        let next = Self::continuing(self.checksum, owner);
        std::mem::replace(self, next).bytes
    }

    pub fn entry(&mut self, entry: &WalEntry) {
        self.append_record(ENTRY, Some(entry.encode_to_vec()));
    }

    pub fn state(&mut self, state: HardState) {
        self.append_record(STATE, Some(state.encode_to_vec()));
    }

    /// Records a snapshot, which must already be on disk. `conf_state` has the cluster's members as
    /// of the snapshot.
    pub fn snapshot(&mut self, position: Position, conf_state: &ConfState) {
        /// The protobuf field of a snapshot record that has raft's configuration, since etcd 3.5.
        const CONF_STATE: u32 = 3;
        let mut data = position.encode_to_vec();
        if !conf_state.voters.is_empty() {
            prost::encoding::message::encode(CONF_STATE, conf_state, &mut data);
        }
        self.append_record(SNAPSHOT, Some(data));
    }

    fn append_record(&mut self, kind: u64, data: Option<Vec<u8>>) {
        self.checksum = put_record(&mut self.bytes, self.checksum, kind, data.map(Bytes::from));
    }

    pub fn finish(self) -> Vec<u8> {
        self.bytes
    }
}
