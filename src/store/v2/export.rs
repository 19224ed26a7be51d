//! v2's records for a snapshot. It has all values inline, so that the previous release can restore it.

use std::borrow::Cow;
use std::ops::Range;

use urd_engine::{Checked, EngineReader};

use super::record::{NodeRecord, node_bytes_apart};
use super::value::NodeValue;
use super::{history, keys};
use crate::keys::{V2_BEGIN, V2_HISTORY, V2_NODE};

/// The keys of those records from `from` on.
pub(crate) fn exported_keys(from: &[u8]) -> Range<Vec<u8>> {
    from.max(V2_BEGIN).to_vec()..keys::value(0).to_vec()
}

pub(crate) fn exported_record<'a>(
    reader: &EngineReader,
    key: &[u8],
    record: &'a [u8],
) -> Checked<Cow<'a, [u8]>> {
    match key.first() {
        Some(&V2_HISTORY) => history::with_values(reader, record),
        Some(&V2_NODE) if node_bytes_apart(record) > 0 => {
            let node = NodeRecord::decode_or_panic(record);
            let value = NodeValue::Inline(node.value.load(reader)?);
            Ok(NodeRecord { value, ..node }.encode().into())
        }
        _ => Ok(record.into()),
    }
}
