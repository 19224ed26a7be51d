//! The store's records as bytes, for code that copies them into an engine from another container.

use urd_engine::{ChangeId, Checked, Engine};

pub use crate::check::{is_valid_record, unreadable_record_message};
pub use crate::keys::{META_KEY, MIGRATION_KEY};
pub use crate::meta::{NOT_COMPACTED, StoreMeta};
use crate::mvcc::append;
use crate::record::KeyRecord;
use crate::value::StoredValue;

/// Decodes a put's metadata up to the lease, followed by its stored value. `None` if either is
/// invalid.
pub fn decode_put(id: ChangeId, bytes: &[u8]) -> Option<KeyRecord<'_>> {
    KeyRecord::read(id, bytes, StoredValue::stored).filter(|record| record.value.is_readable())
}

/// Appends a put of `key`, or without a `record` its deletion. `buffer` is scratch space.
pub fn append_version(
    engine: &mut Engine,
    id: ChangeId,
    key: &[u8],
    record: Option<&KeyRecord<'_>>,
    buffer: &mut Vec<u8>,
) -> Checked<()> {
    let (insertion_point, _) = engine.look_up_for_write(key)?;
    append(engine, insertion_point, id, key, record, buffer);
    Ok(())
}
