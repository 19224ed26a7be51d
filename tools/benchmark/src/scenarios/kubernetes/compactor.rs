//! The compaction that API servers do every five minutes.
//!
//! API servers agree by a transaction on one key. Its version counts compactions. The server that
//! increases it compacts, up to the revision of one interval ago, so clients have an interval to
//! finish their reads.

use super::plan::Kubernetes;
use crate::scenarios::messages::{first_pair_of_range, get, put, put_op, range_op, version_equals};
use crate::scenarios::thread::{LoadClient, Method, ScenarioThread};
use bytes::Bytes;
use std::time::Duration;
use urd_proto::etcdserverpb::{CompactionRequest, CompactionResponse, TxnRequest, TxnResponse};
use urd_tools::runtime::Timer;

const COMPACT_REV_KEY: Bytes = Bytes::from_static(b"compact_rev_key");

/// The result of the compactor's last transaction on `compact_rev_key`.
#[derive(Clone, Copy, Default)]
struct LastRound {
    /// The version of `compact_rev_key`, which counts the compactions.
    version: i64,
    /// The store's revision at that transaction. The next round compacts up to it.
    revision: i64,
}

/// Compacts at every `interval` until a request fails. Returns that error.
pub(super) async fn compact_periodically(
    thread: &ScenarioThread,
    client: &LoadClient,
    interval: Duration,
) -> String {
    let mut previous = LastRound::default();
    loop {
        Timer::new(interval).await;
        match compact_round(thread, client, previous).await {
            Ok(next) => previous = next,
            Err(error) => return format!("compaction: {error}"),
        }
    }
}

async fn compact_round(
    thread: &ScenarioThread,
    client: &LoadClient,
    previous: LastRound,
) -> Result<LastRound, String> {
    let LastRound { version, revision } = previous;
    let transaction = TxnRequest {
        compare: vec![version_equals(COMPACT_REV_KEY, version)],
        success: vec![put_op(put(COMPACT_REV_KEY, revision.to_string().into()))],
        failure: vec![range_op(get(COMPACT_REV_KEY))],
    };
    let (response, _): (TxnResponse, _) =
        thread.call(&client.channel, Method::Txn, &transaction).await?;
    let current_revision = response.header.map_or(0, |header| header.revision);
    if !response.succeeded {
        // Another API server won this round. Use the key's current version in the next one.
        let read = response.responses.first().ok_or("the failure branch read nothing")?;
        let version = first_pair_of_range(read)?.map_or(0, |pair| pair.version);
        return Ok(LastRound { version, revision: current_revision });
    }
    // The first round has no earlier revision to compact to.
    if revision > 0 {
        let request = CompactionRequest { revision, ..CompactionRequest::default() };
        let compacted: Result<(CompactionResponse, _), _> =
            thread.call(&client.channel, Method::Compact, &request).await;
        match compacted {
            // After a failover, "compacted" counts as success: the first attempt compacted, and its
            // response was lost.
            Err(error) if thread.survives_failover() && Kubernetes::is_compacted(&error) => {}
            compacted => drop(compacted?),
        }
        thread.add_to_counter("compactions", 1);
    }
    Ok(LastRound { version: version + 1, revision: current_revision })
}
