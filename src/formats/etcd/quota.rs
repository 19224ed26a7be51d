//! The quota of the member that took a snapshot: a [`number`](buckets::number) under the key `bytes`
//! in the bucket `urdQuota`.
//!
//! Compressing every value would make a restore cost more than etcd's. But the quota counts
//! compressed values, so a snapshot may be too large for it without compression.

use urd_base::limits::QUOTA_BYTES_DEFAULT;
use urd_store::load::ImportedValues;

use super::EtcdFileError;
use super::bolt::read::Database;
use super::buckets::{self, URD, URD_QUOTA};

const BYTES: &[u8] = b"bytes";

/// The contents of the bucket for a `--quota-backend-bytes`.
pub(super) fn entries(quota_bytes: i64) -> Vec<(Vec<u8>, Vec<u8>)> {
    vec![(BYTES.to_vec(), effective(quota_bytes).to_be_bytes().to_vec())]
}

/// How to restore the values of `database` for a member with the quota of the one that took it.
pub fn values_to_fit_source(
    database: &Database,
    free_disk_bytes: u64,
) -> Result<ImportedValues, EtcdFileError> {
    Ok(match database.get(URD_QUOTA, BYTES)?.and_then(buckets::number) {
        Some(bytes) => values_to_fit(database, bytes.cast_signed(), free_disk_bytes),
        // Urd has written it, and may have had any quota.
        None if database.bucket(URD.as_bytes())?.is_some() => ImportedValues::Compressed,
        None => values_to_fit(database, QUOTA_BYTES_DEFAULT, free_disk_bytes),
    })
}

/// The values stay plain if they take at most half of the quota, and of the disk's free space.
pub fn values_to_fit(
    database: &Database,
    quota_bytes: i64,
    free_disk_bytes: u64,
) -> ImportedValues {
    if database.database_bytes() <= effective(quota_bytes).min(free_disk_bytes) / 2 {
        ImportedValues::Plain
    } else {
        ImportedValues::Compressed
    }
}

/// No quota counts as the default one.
fn effective(quota_bytes: i64) -> u64 {
    (if quota_bytes > 0 { quota_bytes } else { QUOTA_BYTES_DEFAULT }).cast_unsigned()
}
