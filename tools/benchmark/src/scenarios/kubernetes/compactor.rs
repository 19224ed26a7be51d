//! The compaction that API servers do every five minutes.
//!
//! API servers agree by a transaction on one key. Its version counts compactions. The server that increases it
//! compacts, up to the revision of one interval ago, so clients have an interval to finish their reads.

use super::plan::Kubernetes;
use crate::scenarios::messages::{get, pair_read, put, put_op, range_op, written_times};
use crate::scenarios::site::{LoadClient, Method, ScenarioThread};
use bytes::Bytes;
use std::time::Duration;
use urd_proto::etcdserverpb::{CompactionRequest, CompactionResponse, TxnRequest, TxnResponse};
use urd_tools::runtime::Timer;

const KEY: Bytes = Bytes::from_static(b"compact_rev_key");

/// The result of the compactor's last transaction on `compact_rev_key`.
#[derive(Clone, Copy, Default)]
struct Last {
    /// The version of `compact_rev_key`, which counts the compactions.
    version: i64,
    revision: i64,
}

/// Compacts at every `interval` until a request fails. Returns that error.
pub(super) async fn run(site: &ScenarioThread, client: &LoadClient, interval: Duration) -> String {
    let mut last = Last::default();
    loop {
        Timer::new(interval).await;
        match compact(site, client, last).await {
            Ok(next) => last = next,
            Err(error) => return format!("compaction: {error}"),
        }
    }
}

async fn compact(site: &ScenarioThread, client: &LoadClient, last: Last) -> Result<Last, String> {
    let Last { version, revision } = last;
    let transaction = TxnRequest {
        compare: vec![written_times(KEY, version)],
        success: vec![put_op(put(KEY, revision.to_string().into()))],
        failure: vec![range_op(get(KEY))],
    };
    let (response, _): (TxnResponse, _) =
        site.call(&client.channel, Method::Txn, &transaction).await?;
    let now = response.header.map_or(0, |header| header.revision);
    if !response.succeeded {
        let read = response.responses.first().ok_or("the failure branch read nothing")?;
        let version = pair_read(read)?.map_or(0, |pair| pair.version);
        return Ok(Last { version, revision: now });
    }
    if revision > 0 {
        let request = CompactionRequest { revision, ..CompactionRequest::default() };
        let compacted: Result<(CompactionResponse, _), _> =
            site.call(&client.channel, Method::Compact, &request).await;
        match compacted {
            // After a failover, "compacted" counts as success: the first attempt compacted, and its response was lost.
            Err(error) if site.survives() && Kubernetes::is_compacted(&error) => {}
            compacted => drop(compacted?),
        }
        site.count("compactions", 1);
    }
    Ok(Last { version: version + 1, revision: now })
}
