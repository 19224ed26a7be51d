//! What a recovery changes in v2's data.

use std::time::Duration;

use urd_engine::{Checked, Engine};

use super::history::evict_oldest_event;
use super::keys;
use super::meta::V2Meta;
use super::record::NodeRecord;
use crate::gaps::number_after_recovery;
use crate::table_scan::TableScan;

/// Raises the index above those that a history which a recovery has lost may have used, and evicts
/// all events. A watcher that resumes at any former index then reads the keys again. The nodes that
/// were modified after `confirmed_index` get the new index, so that no stale `prevIndex` matches.
pub(crate) fn skip_lost_indexes(
    engine: &mut Engine,
    v2_meta: &mut V2Meta,
    confirmed_index: u64,
    now: Duration,
) -> Checked<()> {
    let index = number_after_recovery(v2_meta.index.cast_signed(), now).cast_unsigned();
    if confirmed_index < v2_meta.index {
        let mut unconfirmed = Vec::new();
        let mut nodes = TableScan::new(engine, &keys::node("/"), keys::parse_node_path)?;
        while let Some((path, record)) = nodes.try_next()? {
            let record = NodeRecord::decode_or_panic(record);
            if record.modified > confirmed_index {
                unconfirmed.push((path, NodeRecord { modified: index, ..record }));
            }
        }
        drop(nodes);
        for (path, record) in unconfirmed {
            record.insert(engine, &path)?;
        }
    }
    while v2_meta.first_event_index <= v2_meta.index {
        evict_oldest_event(engine, v2_meta)?;
    }
    *v2_meta = V2Meta { index, first_event_index: index + 1, ..*v2_meta };
    Ok(())
}
