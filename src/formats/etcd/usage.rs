//! The space that the keys of a snapshot take.

use urd_proto::urdpb::{UsageRequest, UsageResponse};
use urd_store::usage::UsageTally;

use super::bolt::read::Database;
use super::{EtcdFileError, buckets, restore};

/// The file is in the order of revisions, so this sorts references to its keys in memory.
pub fn measure(database: &Database, request: UsageRequest) -> Result<UsageResponse, EtcdFileError> {
    let mut versions = Vec::new();
    for entry in database.bucket(buckets::KEY.as_bytes())?.into_iter().flat_map(|it| it.entries()) {
        let (revision, record) = entry?;
        if let Some(change) = restore::change(revision, record)?
            && change.key.starts_with(&request.prefix)
        {
            let bytes = u32::try_from(revision.len() + record.len()).unwrap_or(u32::MAX);
            versions.push((change.key, change.put.is_some(), bytes));
        }
    }
    // The sort is stable, so each key's newest version stays first.
    versions.reverse();
    versions.sort_by_key(|(key, ..)| *key);
    let mut tally = UsageTally::new(request);
    for (key, is_put, bytes) in versions {
        tally.add_version(key, is_put, bytes.into());
    }
    Ok(tally.finish(restore::position(database)?.revision))
}
