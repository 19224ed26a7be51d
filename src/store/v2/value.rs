//! The values of v2's files.
//!
//! A value is needed by its node, by the event that wrote it, and by the event that replaces it. So a
//! long one has a record of its own, to which these refer. The last of those events
//! [frees it](super::history) when it is evicted.

use bytes::Bytes;
use urd_engine::{Checked, Engine, EngineReader};

use super::keys;

/// For a shorter value, a further record costs more than its copies.
const APART_BYTES_MIN: usize = 512;

/// Refers to the record of a long value.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct ValueRef {
    /// The v2 index of the write that brought the value.
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    #[prost(uint32, tag = "2")]
    pub(super) bytes: u32,
}

impl ValueRef {
    pub(super) fn load(self, reader: &EngineReader) -> Checked<&[u8]> {
        Ok(reader.get(&keys::value(self.id))?.expect("invariant: a value outlasts its references"))
    }

    pub(super) fn free(self, engine: &mut Engine) {
        engine.remove_known(&keys::value(self.id), self.bytes as usize);
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NodeValue {
    Inline(Bytes),
    Apart(ValueRef),
}

impl NodeValue {
    pub(super) const EMPTY: Self = Self::Inline(Bytes::new());

    /// Gives `value` a record with the id `index`, if it is long.
    pub(super) fn store(engine: &mut Engine, index: u64, value: &Bytes) -> Self {
        if value.len() < APART_BYTES_MIN {
            return Self::Inline(value.clone());
        }
        engine.set_known(&keys::value(index), None, Some(value));
        let bytes = u32::try_from(value.len()).expect("invariant: requests are bounded");
        Self::Apart(ValueRef { id: index, bytes })
    }

    pub(super) fn load(self, reader: &EngineReader) -> Checked<Bytes> {
        Ok(match self {
            Self::Inline(value) => value,
            Self::Apart(value) => Bytes::copy_from_slice(value.load(reader)?),
        })
    }

    pub(super) fn reference(&self) -> Option<ValueRef> {
        match self {
            Self::Inline(_) => None,
            Self::Apart(value) => Some(*value),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Inline(value) => value.len(),
            Self::Apart(value) => value.bytes as usize,
        }
    }

    /// The length of the value if it is apart, or else 0.
    pub(super) fn bytes_apart(&self) -> usize {
        self.reference().map_or(0, |value| value.bytes as usize)
    }
}
