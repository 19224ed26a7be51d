//! Reads the records of one table, with their keys decoded.

use urd_engine::{Checked, EngineReader, TableCursor};

/// A scan of one table in key order. All tables share one key space, so it ends at the first key
/// that `decode_key` refuses.
pub(crate) struct TableScan<'a, K> {
    cursor: TableCursor<'a>,
    decode_key: fn(&'a [u8]) -> Option<K>,
}

impl<'a, K> TableScan<'a, K> {
    /// Begins at the first record at or after `from`.
    pub(crate) fn new(
        reader: &'a EngineReader,
        from: &[u8],
        decode_key: fn(&'a [u8]) -> Option<K>,
    ) -> Checked<Self> {
        Ok(Self { cursor: reader.cursor_at(from)?, decode_key })
    }

    /// Do not call it again after `None`.
    pub(crate) fn try_next(&mut self) -> Checked<Option<(K, &'a [u8])>> {
        let Some((key, value)) = self.cursor.try_next()? else { return Ok(None) };
        Ok((self.decode_key)(key).map(|key| (key, value)))
    }

    pub(crate) fn keys(mut self) -> impl Iterator<Item = Checked<K>> {
        std::iter::from_fn(move || self.try_next().transpose()).map(|record| Ok(record?.0))
    }

    pub(crate) fn count(self) -> Checked<u64> {
        self.keys().try_fold(0, |count, key| key.map(|_| count + 1))
    }
}
