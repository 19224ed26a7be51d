//! A queue of streams, from which a stream that ends need not be removed.

use std::collections::VecDeque;

use slab::Slab;

use super::stream::{Http2Stream, StreamHandle};

/// The caller keeps a stream from being queued twice.
#[derive(Debug, Default)]
pub(super) struct StreamQueue {
    handles: VecDeque<StreamHandle>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Front,
    Back,
}

impl StreamQueue {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.handles.is_empty()
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.handles.len()
    }

    pub(super) fn push(&mut self, end: End, slot: usize, streams: &Slab<Http2Stream>) {
        let Some(stream) = streams.get(slot) else { return };
        // A client could otherwise grow a queue that does not advance, by resetting its streams.
        if self.handles.len() > 2 * streams.len() {
            self.handles.retain(|handle| handle.is_current(streams));
        }
        let handle = StreamHandle { slot, id: stream.id };
        match end {
            End::Front => self.handles.push_front(handle),
            End::Back => self.handles.push_back(handle),
        }
    }

    /// Takes the slot of the next stream that still exists.
    pub(super) fn pop(&mut self, end: End, streams: &Slab<Http2Stream>) -> Option<usize> {
        let mut handles = std::iter::from_fn(|| match end {
            End::Front => self.handles.pop_front(),
            End::Back => self.handles.pop_back(),
        });
        handles.find(|handle| handle.is_current(streams)).map(|handle| handle.slot)
    }
}
