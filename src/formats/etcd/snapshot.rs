//! A snapshot file: a database, and the SHA-256 of its bytes after them.
//!
//! A database's length is a multiple of 512, so the remainder tells whether there is a hash. A
//! database that was copied from a data directory has none.

use std::collections::HashSet;

use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use crc32c::crc32c_append;
use data_encoding::HEXLOWER;
use serde::Serialize;
use urd_base::ids::Revision;

use super::EtcdFileError;
use super::bolt::read::Database;
use super::buckets::{self, meta};

/// Every database's length is a multiple of this.
const SECTOR_BYTES: usize = 512;

/// Splits a snapshot into the database and the hash at its end, if there is one.
pub fn split(file: &[u8]) -> (&[u8], Option<&[u8; SHA256_OUTPUT_LEN]>) {
    match file.split_last_chunk() {
        Some((database, hash)) if database.len().is_multiple_of(SECTOR_BYTES) => {
            (database, Some(hash))
        }
        _ => (file, None),
    }
}

pub fn has_hash(database: &Database) -> bool {
    matches!(split(database.file_bytes()), (_database, Some(_hash)))
}

/// Checks the hash at the end of a snapshot. Reads the whole file.
pub fn verify(database: &Database) -> Result<(), EtcdFileError> {
    let (bytes, expected) = split(database.file_bytes());
    let expected = expected.ok_or(EtcdFileError::NoHash)?;
    let found = digest(&SHA256, bytes);
    if found.as_ref() != expected {
        return Err(EtcdFileError::WrongHash {
            found: HEXLOWER.encode(found.as_ref()),
            expected: HEXLOWER.encode(expected),
        });
    }
    Ok(())
}

/// A database's status, as `etcdutl snapshot status` prints it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseStatus {
    /// CRC-32C of all buckets' names, keys and values.
    pub hash: u32,
    /// The revision of the newest key change in the database.
    pub revision: Revision,
    /// Count of live keys.
    pub total_key: u64,
    /// Size of the database in bytes: all of its bbolt pages, used or free.
    pub total_size: u64,
    /// etcd's storage version of the database, such as `3.6.0`; empty before etcd 3.6.
    pub version: String,
}

impl DatabaseStatus {
    /// Computes the status by reading the whole database.
    pub fn of(database: &Database) -> Result<Self, EtcdFileError> {
        let mut status = Self { total_size: database.database_bytes(), ..Self::default() };
        let mut live_keys = HashSet::new();
        for bucket in database.buckets() {
            let (name, bucket) = bucket?;
            status.hash = crc32c_append(status.hash, name);
            let is_key_bucket = name == buckets::KEY.as_bytes();
            for entry in bucket.entries() {
                let (key, value) = entry?;
                status.hash = crc32c_append(crc32c_append(status.hash, key), value);
                if is_key_bucket {
                    let (change_key, record) = buckets::decode_change(key, value)?;
                    status.revision = change_key.main;
                    if change_key.is_deletion {
                        live_keys.remove(record.key);
                    } else {
                        live_keys.insert(record.key);
                    }
                }
            }
        }
        status.total_key = live_keys.len() as u64;
        if let Some(version) = database.get(buckets::META, meta::STORAGE_VERSION)? {
            status.version = String::from_utf8_lossy(version).into_owned();
        }
        Ok(status)
    }
}
