//! A user's value as records and entries have it: as it came, or compressed.
//!
//! The member that serves the client compresses long values before it proposes the request
//! (`compressed`), so the log, the other members and the engine have fewer bytes. They are
//! decompressed only when a client or a copy in etcd's format needs them.

use std::cell::Cell;

use bytes::{Bytes, BytesMut};
use urd_engine::{ChangeId, Checked, EngineReader, RecordPlace};

use super::compression::Compressed;
pub(super) use super::compression::ValueForm;

/// The largest buffer of a decompressed value that is kept for reuse.
const BUFFER_BYTES_MAX: usize = 256 * 1024;

thread_local! {
    static REUSED_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A value whose stored bytes are in memory or were verified. Two are equal if they have the same
/// compression and bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredValue<'a> {
    form: ValueForm,
    bytes: &'a [u8],
}

/// The value of change `id`, of which the index has only the length. Its bytes are read from the
/// history on demand.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnreadValue<'a> {
    pub(super) form: ValueForm,
    /// The uncompressed length.
    pub(super) len: usize,
    pub(super) reader: &'a EngineReader,
    pub(super) id: ChangeId,
    pub(super) place: RecordPlace<'a>,
}

impl<'a> UnreadValue<'a> {
    #[inline]
    pub(super) fn read(self) -> Checked<StoredValue<'a>> {
        if self.len == 0 {
            return Ok(StoredValue::stored(self.form, &[]));
        }
        let change = self.reader.change_at(self.id, self.place)?;
        let change = change.expect("invariant: the history has what the index names");
        Ok(StoredValue::stored(self.form, change.value))
    }
}

/// A value whose length is known without a read that can fail.
pub(super) trait ValueLength: Copy {
    /// The uncompressed length.
    fn length(self) -> usize;
}

impl ValueLength for StoredValue<'_> {
    fn length(self) -> usize {
        self.len()
    }
}

impl ValueLength for UnreadValue<'_> {
    fn length(self) -> usize {
        self.len
    }
}

const CHECKED_WHEN_STORED: &str = "invariant: a compressed value was checked before it was stored";

impl<'a> StoredValue<'a> {
    pub(super) const EMPTY: Self = Self::plain(&[]);

    pub const fn plain(bytes: &'a [u8]) -> Self {
        Self::stored(ValueForm::Plain, bytes)
    }

    /// Wraps the bytes of a value that is stored in `form`. They must be
    /// [well-formed](StoredValue::is_well_formed).
    pub(super) const fn stored(form: ValueForm, bytes: &'a [u8]) -> Self {
        Self { form, bytes }
    }

    fn parts(self) -> Compressed<'a> {
        Compressed::parse(self.form, self.bytes).expect(CHECKED_WHEN_STORED)
    }

    fn decompress(self, out: &mut [u8]) {
        assert!(self.parts().decompress(out), "{CHECKED_WHEN_STORED}");
    }

    /// Uncompressed length of the value.
    pub fn len(self) -> usize {
        if self.form == ValueForm::Plain { self.bytes.len() } else { self.parts().len }
    }

    /// The CRC-32C of the uncompressed value, if it is stored with it.
    pub(super) fn checksum(self) -> Option<u32> {
        Compressed::parse(self.form, self.bytes)?.checksum
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Calls `visit` with the uncompressed value. A compressed one is decompressed into a buffer
    /// that this thread reuses, unless it has grown too large.
    pub fn with<T>(self, visit: impl FnOnce(&[u8]) -> T) -> T {
        if self.form == ValueForm::Plain {
            return visit(self.stored_bytes());
        }
        let mut buffer = REUSED_BUFFER.take();
        buffer.resize(self.len(), 0);
        self.decompress(&mut buffer);
        let result = visit(&buffer);
        if buffer.capacity() <= BUFFER_BYTES_MAX {
            REUSED_BUFFER.set(buffer);
        }
        result
    }

    pub(super) fn append_uncompressed(self, out: &mut BytesMut) {
        if self.form == ValueForm::Plain {
            return out.extend_from_slice(self.stored_bytes());
        }
        let len_before = out.len();
        out.resize(len_before + self.len(), 0);
        self.decompress(&mut out[len_before..]);
    }

    /// An uncompressed copy of the value.
    pub fn to_bytes(self) -> Bytes {
        if self.form == ValueForm::Plain {
            return Bytes::copy_from_slice(self.stored_bytes());
        }
        let mut value = vec![0; self.len()];
        self.decompress(&mut value);
        value.into()
    }

    pub(super) fn form(self) -> ValueForm {
        self.form
    }

    pub(super) fn stored_bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Whether the structure of a compressed value is valid.
    pub(super) fn is_well_formed(self) -> bool {
        self.form == ValueForm::Plain
            || Compressed::parse(self.form, self.bytes).is_some_and(Compressed::is_well_formed)
    }

    /// Whether the value is uncompressed, or decompresses without an error. The check decompresses
    /// all of it.
    pub(super) fn is_readable(self) -> bool {
        self.form == ValueForm::Plain
            || Compressed::parse(self.form, self.bytes).is_some_and(Compressed::is_readable)
    }
}
