//! The range of keys and the events that a watcher gets.

use std::ops::Bound;
use std::sync::Arc;

use urd_proto::etcdserverpb::WatchCreateRequest;
use urd_proto::etcdserverpb::watch_create_request::FilterType;
use urd_store::watch::WatchedChange;

/// Everything that decides a watcher's events, apart from its start revision.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Selection {
    pub(super) range: WatchedRange,
    pub(super) options: EventOptions,
}

impl Selection {
    pub(super) fn wants(&self, change: WatchedChange<'_>) -> bool {
        self.options.wants(change.is_delete()) && self.range.contains(change.key)
    }
}

/// The keys that a watcher watches: a single key, or a range that begins at `key`. Clones share the
/// bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchedRange {
    pub(super) key: Arc<[u8]>,
    pub(super) end: WatchedRangeEnd,
}

/// The order of the variants makes a later end the greater one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WatchedRangeEnd {
    OneKey,
    Before(Arc<[u8]>),
    Unbounded,
}

impl WatchedRangeEnd {
    /// Whether this is the end of a range, and comes after `key`.
    pub(super) fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::OneKey => false,
            Self::Before(end) => key < &**end,
            Self::Unbounded => true,
        }
    }
}

impl WatchedRange {
    /// The range of a request. As in etcd, an empty key is the first possible one, and a range end
    /// of one zero byte is no end.
    pub fn new(key: &[u8], range_end: &[u8]) -> Self {
        let key = if key.is_empty() { &[0] } else { key };
        let end = match range_end {
            [] => WatchedRangeEnd::OneKey,
            [0] => WatchedRangeEnd::Unbounded,
            end => WatchedRangeEnd::Before(end.into()),
        };
        Self { key: key.into(), end }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.contains(&self.key)
    }

    pub(super) fn is_one_key(&self) -> bool {
        matches!(self.end, WatchedRangeEnd::OneKey)
    }

    /// The end of the watched range, encoded as etcd's `range_end`: empty for a single key, `\0`
    /// for no end.
    pub(super) fn range_end(&self) -> &[u8] {
        match &self.end {
            WatchedRangeEnd::OneKey => &[],
            WatchedRangeEnd::Before(end) => end,
            WatchedRangeEnd::Unbounded => &[0],
        }
    }

    pub(super) fn last_key(&self) -> Bound<&[u8]> {
        match &self.end {
            WatchedRangeEnd::OneKey => Bound::Included(&self.key),
            WatchedRangeEnd::Before(end) => Bound::Excluded(end),
            WatchedRangeEnd::Unbounded => Bound::Unbounded,
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        if self.is_one_key() {
            *self.key == *key
        } else {
            *self.key <= *key && self.end.is_after(key)
        }
    }
}

/// The options of a watch that decide which events it gets, and what they contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventOptions {
    pub prev_kv: bool,
    pub no_put: bool,
    pub no_delete: bool,
}

impl EventOptions {
    pub fn new(request: &WatchCreateRequest) -> Self {
        let has_filter = |filter| request.filters.contains(&i32::from(filter));
        Self {
            prev_kv: request.prev_kv,
            no_put: has_filter(FilterType::Noput),
            no_delete: has_filter(FilterType::Nodelete),
        }
    }

    pub(super) fn wants(self, is_delete: bool) -> bool {
        !(if is_delete { self.no_delete } else { self.no_put })
    }
}
