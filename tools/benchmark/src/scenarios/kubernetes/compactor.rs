//! The compaction that API servers do every five minutes.
//!
//! API servers agree by a transaction on one key. Its version counts compactions. The server that
//! increases it compacts, up to the revision of one interval ago, so clients have an interval to
//! finish their reads.

use super::plan::Kubernetes;
use crate::scenarios::compaction::wait_for_compaction;
use crate::scenarios::messages::{first_pair_of_range, get, put, put_op, range_op, version_equals};
use crate::scenarios::thread::{Method, ScenarioThread};
use crate::shared::LastCompaction;
use bytes::Bytes;
use std::time::Duration;
use urd_proto::etcdserverpb::{CompactionRequest, CompactionResponse, TxnRequest, TxnResponse};

/// Compacts at every `interval` until a request fails. Returns that error.
pub(super) async fn compact_periodically(
    thread: &ScenarioThread,
    key: &Bytes,
    interval: Duration,
) -> String {
    loop {
        wait_for_compaction(thread, interval).await;
        let previous = *thread.shared.last_compaction.lock();
        match compact_round(thread, key, previous).await {
            Ok(next) => *thread.shared.last_compaction.lock() = next,
            Err(error) => return format!("compaction: {error}"),
        }
    }
}

async fn compact_round(
    thread: &ScenarioThread,
    key: &Bytes,
    previous: LastCompaction,
) -> Result<LastCompaction, String> {
    let LastCompaction { version, revision } = previous;
    let transaction = TxnRequest {
        compare: vec![version_equals(key.clone(), version)],
        success: vec![put_op(put(key.clone(), revision.to_string().into()))],
        failure: vec![range_op(get(key.clone()))],
    };
    let (response, _): (TxnResponse, _) =
        thread.call(&thread.channel(0), Method::Txn, &transaction).await?;
    let current_revision = response.header.map_or(0, |header| header.revision);
    if !response.succeeded {
        // Another API server won this round. Use the key's current version in the next one.
        let read = response.responses.first().ok_or("the failure branch read nothing")?;
        let version = first_pair_of_range(read)?.map_or(0, |pair| pair.version);
        return Ok(LastCompaction { version, revision: current_revision });
    }
    // The first round has no earlier revision to compact to.
    if revision > 0 {
        let request = CompactionRequest { revision, ..CompactionRequest::default() };
        let compacted: Result<(CompactionResponse, _), _> =
            thread.call(&thread.channel(0), Method::Compact, &request).await;
        match compacted {
            // After a failover, "compacted" counts as success: the first attempt compacted, and its
            // response was lost.
            Err(error) if thread.survives_failover() && Kubernetes::is_compacted(&error) => {}
            compacted => drop(compacted?),
        }
        thread.add_to_counter("compactions", 1);
    }
    Ok(LastCompaction { version: version + 1, revision: current_revision })
}
