//! The grants for the state of a [`Session`]'s streams.
//!
//! Lasting and short calls are different kinds of memory, since it may take a short one, such as
//! `Unlock`, to end the others.

#![deny(clippy::indexing_slicing)]

use urd_memory::{Account, Grant, Kind};
use urd_rpc::Method;

use super::session::Session;
use super::stream::Http2Stream;
use crate::options::{CALLS_FLOOR_BYTES, STREAM_BYTES};

/// A connection's first short calls are refused only if they exceed its floor and the pool is exhausted.
const ASSURED_STREAMS: usize = 4;
/// The grant follows the number of streams down only if that many are unused, so that ordinary calls
/// never touch the pool.
const UNUSED_STREAMS_MAX: usize = 256;
/// An entry for streams is kept up to this number, unless memory is short.
const KEPT_SLOTS: usize = 2048;

// The table of streams begins with four entries.
const _: () = assert!(2 * STREAM_BYTES + 4 * size_of::<Http2Stream>() <= CALLS_FLOOR_BYTES);

#[derive(Debug)]
pub(super) struct Holdings {
    /// For the short calls, and for the entries of all streams.
    short: Grant,
    /// The number of short calls that are granted, which is at least that of the open ones.
    granted_streams: usize,
    /// The sum of their [`Http2Stream::head_bytes`].
    head_bytes: usize,
    lasting: Grant,
    lasting_streams: usize,
    pub(super) renewal_streams: usize,
}

impl Holdings {
    pub(super) fn new(account: &Account) -> Self {
        Self {
            short: account.grant(Kind::Connections),
            granted_streams: 0,
            head_bytes: 0,
            lasting: account.grant(Kind::Lasting),
            lasting_streams: 0,
            renewal_streams: 0,
        }
    }
}

impl Session {
    #[inline]
    pub(super) fn short_streams(&self) -> usize {
        self.streams.len() - self.holdings.lasting_streams
    }

    /// A connection's first streams of renewals count as short calls, so that its waiting locks cannot
    /// cost it a lease.
    #[inline]
    pub(super) fn counts_as_lasting(&self, method: Method) -> bool {
        method.is_lasting()
            && (method != Method::LeaseKeepAlive
                || self.holdings.renewal_streams >= ASSURED_STREAMS / 2)
    }

    /// Gets the memory for a new stream that keeps `head_bytes` of its headers.
    #[inline]
    pub(super) fn grant_stream(&mut self, head_bytes: usize, is_lasting: bool) -> bool {
        if is_lasting {
            let is_granted = self.grow_lasting(STREAM_BYTES + head_bytes);
            self.holdings.lasting_streams += usize::from(is_granted);
            return is_granted;
        }
        head_bytes == 0 && self.short_streams() < self.holdings.granted_streams
            || self.grow_short(head_bytes)
    }

    fn grow_lasting(&mut self, bytes: usize) -> bool {
        let lasting = &mut self.holdings.lasting;
        lasting.try_resize(lasting.bytes() + bytes)
    }

    fn grow_short(&mut self, head_bytes: usize) -> bool {
        let streams = self.short_streams() + 1;
        let granted_streams = self.holdings.granted_streams.max(streams);
        let bytes = self.short_bytes(granted_streams, head_bytes);
        let is_assured = streams <= ASSURED_STREAMS && head_bytes <= STREAM_BYTES;
        let short = &mut self.holdings.short;
        if !(short.try_resize(bytes) || is_assured && short.try_cover(bytes)) {
            return false;
        }
        self.holdings.granted_streams = granted_streams;
        self.holdings.head_bytes += head_bytes;
        true
    }

    fn short_bytes(&self, streams: usize, new_head_bytes: usize) -> usize {
        let entry_bytes = self.streams.capacity() * size_of::<Http2Stream>();
        let head_bytes = self.holdings.head_bytes + new_head_bytes;
        (streams * STREAM_BYTES + entry_bytes + head_bytes).saturating_sub(CALLS_FLOOR_BYTES)
    }

    fn cover_short(&mut self) {
        let bytes = self.short_bytes(self.holdings.granted_streams, 0);
        self.holdings.short.cover(bytes);
    }

    /// Lets a lasting call keep `bytes` more, for as long as its stream exists.
    pub(super) fn grant_to_lasting(&mut self, slot: usize, bytes: usize) -> bool {
        let is_granted = self.streams.get(slot).is_some_and(|stream| stream.is_lasting)
            && self.grow_lasting(bytes);
        if is_granted && let Some(stream) = self.streams.get_mut(slot) {
            stream.head_bytes += bytes;
        }
        is_granted
    }

    /// Frees a stream that is closed, and whose call has been dropped.
    #[inline]
    pub(super) fn remove_stream(&mut self, slot: usize) {
        let Http2Stream { head_bytes, is_lasting, renews_leases, .. } = self.streams.remove(slot);
        let holdings = &mut self.holdings;
        holdings.renewal_streams -= usize::from(renews_leases);
        if is_lasting {
            holdings.lasting_streams -= 1;
            holdings.lasting.shrink_to(holdings.lasting.bytes() - STREAM_BYTES - head_bytes);
        } else if head_bytes > 0 {
            holdings.head_bytes -= head_bytes;
            self.cover_short();
        }
    }

    /// Follows the entries, which lasting calls add, and shrinks the grant after a burst of calls.
    #[inline]
    pub(super) fn release_unused_streams(&mut self) {
        let unused = self.holdings.granted_streams.saturating_sub(2 * self.short_streams());
        let is_short = || {
            let pool = self.account.pool();
            pool.used(Kind::Connections) > pool.room(Kind::Connections) / 2
        };
        if unused > ASSURED_STREAMS && is_short() {
            self.shrink_to_open_streams(ASSURED_STREAMS);
        } else if unused > UNUSED_STREAMS_MAX {
            self.shrink_to_open_streams(KEPT_SLOTS);
        } else {
            self.cover_short();
        }
    }

    pub(super) fn shrink_to_open_streams(&mut self, kept_slots: usize) {
        self.holdings.granted_streams = self.short_streams();
        if self.streams.capacity() > kept_slots.max(4 * self.streams.len()) {
            self.streams.shrink_to_fit();
        }
        self.cover_short();
    }
}
