//! etcd's `.snap` files: v2's keys, and the position of a snapshot in raft's log.
//!
//! A file's name is `TERM-INDEX.snap`, both as 16 hexadecimal digits. The file is a protobuf
//! message: the CRC-32C (1) of raft's own snapshot message (2), which has the [store](super::v2)
//! (1) and the position (2) in it. The data of v3 are not in there: they are in the database.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use thiserror::Error;

use super::wal::message::{ConfState, Position};
use super::{Unreadable, list_files, map_file};

const SUFFIX: &str = ".snap";

/// Why a `.snap` file cannot be read.
#[derive(Debug, Error)]
pub enum SnapFileError {
    #[error(transparent)]
    Io(#[from] Unreadable),
    #[error("{}: damaged: {reason}", path.display())]
    Damaged { path: PathBuf, reason: &'static str },
}

/// The content of a `.snap` file.
#[derive(Clone, PartialEq, Message)]
pub struct SnapFile {
    #[prost(uint64, required, tag = "1")]
    checksum: u64,
    #[prost(bytes = "bytes", required, tag = "2")]
    pub message: Bytes,
}

impl SnapFile {
    pub fn new(message: Bytes) -> Self {
        Self { checksum: crc32c::crc32c(&message).into(), message }
    }
}

/// Raft's own snapshot message.
#[derive(Clone, PartialEq, Message)]
struct RaftSnapshot {
    #[prost(bytes = "bytes", required, tag = "1")]
    data: Bytes,
    #[prost(message, required, tag = "2")]
    metadata: Metadata,
}

#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(message, required, tag = "1")]
    conf_state: ConfState,
    #[prost(uint64, required, tag = "2")]
    index: u64,
    #[prost(uint64, required, tag = "3")]
    term: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdRaftSnapshot {
    pub position: Position,
    /// The cluster's voters and learners as of the snapshot.
    pub conf_state: ConfState,
    /// v2's store as JSON.
    pub data: Bytes,
}

impl EtcdRaftSnapshot {
    /// Decodes a `.snap` file, and verifies its CRC.
    pub fn decode(file: Bytes) -> Result<Self, &'static str> {
        let file = SnapFile::decode(file).map_err(|_| "not a protobuf message, or truncated")?;
        if file.message.is_empty() {
            return Err("it is empty");
        }
        if file.checksum != u64::from(crc32c::crc32c(&file.message)) {
            return Err("it has a wrong checksum");
        }
        let snapshot = RaftSnapshot::decode(file.message);
        let RaftSnapshot { data, metadata } =
            snapshot.map_err(|_| "its message is not readable")?;
        let position = Position { index: metadata.index, term: metadata.term };
        Ok(Self { position, conf_state: metadata.conf_state, data })
    }

    /// Encodes the snapshot as a `.snap` file.
    pub fn encode(self) -> Vec<u8> {
        let Position { index, term } = self.position;
        let metadata = Metadata { conf_state: self.conf_state, index, term };
        let message = Bytes::from(RaftSnapshot { data: self.data, metadata }.encode_to_vec());
        SnapFile::new(message).encode_to_vec()
    }
}

pub fn file_name(position: Position) -> String {
    format!("{:016x}-{:016x}{SUFFIX}", position.term, position.index)
}

/// Chooses a `.snap` file as etcd does: the newest undamaged one with its index and term among
/// `positions`, or `None`. Also returns the errors of the damaged files that it has skipped.
/// `positions` are the committed snapshots that etcd's WAL records.
pub fn newest(
    directory: &Path,
    positions: &[Position],
) -> Result<(Option<EtcdRaftSnapshot>, Vec<SnapFileError>), SnapFileError> {
    let mut skipped_errors = Vec::new();
    // The names are `TERM-INDEX.snap` and terms never decrease, so reverse order tries the newest
    // file first.
    for path in list_files(directory, |name| name.ends_with(SUFFIX))?.into_iter().rev() {
        match EtcdRaftSnapshot::decode(map_file(&path)?) {
            Ok(snapshot) if positions.contains(&snapshot.position) => {
                return Ok((Some(snapshot), skipped_errors));
            }
            // Skip a `.snap` file that the WAL does not record as committed: etcd has crashed
            // between writing the two.
            Ok(_) => {}
            Err(reason) => skipped_errors.push(SnapFileError::Damaged { path, reason }),
        }
    }
    Ok((None, skipped_errors))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const POSITION: Position = Position { index: 300, term: 2 };

    #[test]
    fn a_snapshot_survives_its_file() {
        let conf_state = ConfState { voters: vec![1, 2], ..ConfState::default() };
        let snapshot = EtcdRaftSnapshot { position: POSITION, conf_state, data: "{}".into() };
        let file = Bytes::from(snapshot.clone().encode());
        assert_eq!(EtcdRaftSnapshot::decode(file.clone()).as_ref(), Ok(&snapshot));
        for at in 0..file.len() {
            EtcdRaftSnapshot::decode(file.slice(..at)).unwrap_err();
            let mut damaged = file.to_vec();
            damaged[at] ^= 1;
            assert_ne!(EtcdRaftSnapshot::decode(damaged.into()).as_ref(), Ok(&snapshot), "{at}");
        }
    }

    #[test]
    fn the_newest_one_that_is_sound_and_in_the_log_counts() {
        let directory = tempfile::tempdir().unwrap();
        let write = |position: Position, change: u8| {
            let conf_state = ConfState { voters: vec![1], ..ConfState::default() };
            let mut file = EtcdRaftSnapshot { position, conf_state, data: "{}".into() }.encode();
            *file.last_mut().unwrap() ^= change;
            fs::write(directory.path().join(file_name(position)), file).unwrap();
        };
        let at = |index| Position { index, ..POSITION };
        write(at(1), 0);
        write(at(2), 0);
        write(at(3), 1);
        write(at(4), 0);
        fs::write(directory.path().join("db"), "").unwrap();
        let (found, damaged) = newest(directory.path(), &[at(1), at(2), at(3)]).unwrap();
        assert_eq!(found.unwrap().position, at(2));
        assert!(damaged[0].to_string().ends_with("0003.snap: damaged: it has a wrong checksum"));
        assert!(newest(directory.path(), &[]).unwrap().0.is_none());
        assert!(newest(&directory.path().join("missing"), &[]).is_err());
    }
}
