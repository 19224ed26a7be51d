//! The encoded events of a response from the cluster, and their fragments.

use bytes::Bytes;

/// Encoded events that no longer change, so that the responses to several watchers can share them.
#[derive(Debug)]
pub(super) struct EncodedEvents {
    pub(super) bytes: Bytes,
    /// The offset in `bytes` at which each event ends.
    pub(super) ends: Vec<usize>,
}

/// The encoded events that go into one `WatchResponse`.
#[derive(Clone, Debug)]
pub(super) struct ResponseEvents {
    pub(super) events: Bytes,
    /// The response is a fragment: more events follow in the next one.
    pub(super) is_fragment: bool,
}

impl EncodedEvents {
    /// Splits the events after the first `skipped_events` into fragments of less than `bytes_max`
    /// each, unless a single event is larger.
    pub(super) fn parts(&self, skipped_events: usize, bytes_max: usize) -> Vec<ResponseEvents> {
        let mut parts = Vec::new();
        let mut start_offset = self.ends[..skipped_events].last().copied().unwrap_or(0);
        let mut end_offsets = &self.ends[skipped_events..];
        while !end_offsets.is_empty() {
            let count = end_offsets
                .partition_point(|end_offset| end_offset - start_offset < bytes_max)
                .max(1);
            let end_offset = end_offsets[count - 1];
            end_offsets = &end_offsets[count..];
            let events = self.bytes.slice(start_offset..end_offset);
            parts.push(ResponseEvents { events, is_fragment: !end_offsets.is_empty() });
            start_offset = end_offset;
        }
        parts
    }
}
