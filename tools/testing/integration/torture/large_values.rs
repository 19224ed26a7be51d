//! Large values, which are prefixes of one text with different lengths.
//!
//! So every value is put once, and the record of a long run needs the memory of one of them
//! ([`share`]).

use std::sync::LazyLock;

use bytes::Bytes;
use urd_proto::mvccpb::KeyValue;

/// Values have this length, or up to [`LENGTHS`] more.
pub(crate) const VALUE_BYTES: usize = 900_000;
pub(crate) const LENGTHS: usize = 400_000;
/// Messages longer than this may have large values.
pub(crate) const SHARED_BYTES_MIN: usize = 64 * 1024;

pub(crate) static TEXT: LazyLock<Bytes> = LazyLock::new(|| {
    let mut text = Vec::with_capacity(VALUE_BYTES + LENGTHS);
    for nth in 0_u64.. {
        if text.len() >= VALUE_BYTES + LENGTHS {
            break;
        }
        text.extend_from_slice(&nth.to_be_bytes());
    }
    Bytes::from(text)
});

/// Makes a large value of a message share the text, so that the message's memory can be freed.
pub(crate) fn share(kv: &mut KeyValue) {
    kv.key = Bytes::copy_from_slice(&kv.key);
    match TEXT.get(..kv.value.len()) {
        Some(text) if kv.value.len() >= VALUE_BYTES && text == kv.value => {
            kv.value = TEXT.slice(..kv.value.len());
        }
        _ => kv.value = Bytes::copy_from_slice(&kv.value),
    }
}
