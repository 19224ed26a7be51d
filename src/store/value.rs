//! A user's value as records and entries have it: as it came, or compressed.
//!
//! The member that serves the client compresses long values before it proposes the request (`compressed`), so the log, the
//! other members and the engine have fewer bytes. They are decompressed only when a client, a hash or a copy in etcd's format
//! needs them.

use std::cell::Cell;

use bytes::{Bytes, BytesMut};
use urd_engine::{ChangeId, EngineReader};

use super::compression;

/// The largest buffer of a decompressed value that is kept for reuse.
const BUFFER_BYTES_MAX: usize = 256 * 1024;

thread_local! {
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// How a value is stored. The numbers are part of the format of records and entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum ValueForm {
    Plain = 0,
    /// A zstd frame that needs the [dictionary](super::dictionary).
    Zstd = 1,
}

impl ValueForm {
    pub(super) fn from_number(number: u8) -> Option<Self> {
        [Self::Plain, Self::Zstd].into_iter().find(|form| *form as u8 == number)
    }
}

/// A value that is borrowed from memory, or that is read from the history when its bytes are needed.
#[derive(Clone, Copy, Debug)]
pub struct StoredValue<'a> {
    form: ValueForm,
    source: Source<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Source<'a> {
    Stored(&'a [u8]),
    /// The value of change `id`, read from the history on demand. `len` is its uncompressed length.
    History {
        len: usize,
        reader: &'a EngineReader,
        id: ChangeId,
    },
}

/// Two values are equal if they have the same compression and the same stored bytes.
impl PartialEq for StoredValue<'_> {
    fn eq(&self, other: &Self) -> bool {
        (self.form, self.stored_bytes()) == (other.form, other.stored_bytes())
    }
}

impl Eq for StoredValue<'_> {}

const SOUND: &str = "invariant: a compressed value was checked before it was stored";

impl<'a> StoredValue<'a> {
    pub(super) const EMPTY: Self = Self::plain(&[]);

    /// Wraps an uncompressed value.
    pub const fn plain(bytes: &'a [u8]) -> Self {
        Self::stored(ValueForm::Plain, bytes)
    }

    /// Wraps the bytes of a value that is stored in `form`. They must be [sound](StoredValue::is_sound).
    pub(super) const fn stored(form: ValueForm, bytes: &'a [u8]) -> Self {
        Self { form, source: Source::Stored(bytes) }
    }

    /// The value of change `id`, which is read from `reader` on demand. `len` is its uncompressed length.
    pub(super) fn in_history(
        form: ValueForm,
        len: usize,
        reader: &'a EngineReader,
        id: ChangeId,
    ) -> Self {
        Self { form, source: Source::History { len, reader, id } }
    }

    /// Uncompressed length of the value.
    pub fn len(self) -> usize {
        match (self.source, self.form) {
            (Source::History { len, .. }, _) => len,
            (Source::Stored(bytes), ValueForm::Plain) => bytes.len(),
            (Source::Stored(bytes), ValueForm::Zstd) => compression::value_len(bytes).expect(SOUND),
        }
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Calls `show` with the uncompressed value.
    pub fn with<T>(self, show: impl FnOnce(&[u8]) -> T) -> T {
        if self.form == ValueForm::Plain {
            return show(self.stored_bytes());
        }
        let mut buffer = BUFFER.take();
        buffer.resize(self.len(), 0);
        compression::decompress(self.stored_bytes(), &mut buffer).expect(SOUND);
        let result = show(&buffer);
        if buffer.capacity() <= BUFFER_BYTES_MAX {
            BUFFER.set(buffer);
        }
        result
    }

    /// Appends the uncompressed value to `out`.
    pub(super) fn write(self, out: &mut BytesMut) {
        if self.form == ValueForm::Plain {
            return out.extend_from_slice(self.stored_bytes());
        }
        let begin = out.len();
        out.resize(begin + self.len(), 0);
        let (_, space) = out.split_at_mut(begin);
        compression::decompress(self.stored_bytes(), space).expect(SOUND);
    }

    /// Whether the value is compressed, and short enough that a response sent in parts keeps a decompressed copy. Longer values
    /// are decompressed again for each part, so that slow clients hold little memory.
    pub(super) fn is_kept_decompressed(self) -> bool {
        self.form != ValueForm::Plain && self.len() <= BUFFER_BYTES_MAX
    }

    /// An uncompressed copy of the value.
    pub fn to_bytes(self) -> Bytes {
        if self.form == ValueForm::Plain {
            return Bytes::copy_from_slice(self.stored_bytes());
        }
        let mut value = vec![0; self.len()];
        compression::decompress(self.stored_bytes(), &mut value).expect(SOUND);
        value.into()
    }

    pub(super) fn form(self) -> ValueForm {
        self.form
    }

    pub(super) fn stored_bytes(self) -> &'a [u8] {
        match self.source {
            Source::Stored(bytes) => bytes,
            Source::History { len: 0, .. } => &[],
            Source::History { reader, id, .. } => {
                reader.change(id).expect("invariant: the history has what the index names").value
            }
        }
    }

    /// Whether the structure of a compressed value is valid.
    pub(super) fn is_sound(self) -> bool {
        self.form == ValueForm::Plain || compression::is_frame(self.stored_bytes())
    }

    /// Whether the value is uncompressed, or decompresses without an error. The check decompresses all of it.
    pub(super) fn is_readable(self) -> bool {
        self.form == ValueForm::Plain
            || compression::value_len(self.stored_bytes()).is_some_and(|bytes| {
                compression::decompress(self.stored_bytes(), &mut vec![0; bytes]).is_ok()
            })
    }
}
