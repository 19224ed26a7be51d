//! The range of keys and the events that a watcher gets.

use std::borrow::Cow;
use std::sync::Arc;

use urd_proto::etcdserverpb::WatchCreateRequest;
use urd_proto::etcdserverpb::watch_create_request::FilterType;
use urd_proto::keys::prefix_end;
use urd_store::watch::WatchedChange;

/// The keys that a watcher watches: a single key, or a range that begins at `key`. Clones share the
/// bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchedRange {
    pub(super) key: Arc<[u8]>,
    pub(super) end: WatchedRangeEnd,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WatchedRangeEnd {
    OneKey,
    Prefix,
    Before(Arc<[u8]>),
    Unbounded,
}

impl WatchedRange {
    /// The range of a request. As in etcd, an empty key is the first possible one, and a range end
    /// of one zero byte is no end.
    pub fn new(key: &[u8], range_end: &[u8]) -> Self {
        let key = if key.is_empty() { &[0] } else { key };
        let end = match range_end {
            [] => WatchedRangeEnd::OneKey,
            [0] => WatchedRangeEnd::Unbounded,
            end if is_prefix_end(key, end) => WatchedRangeEnd::Prefix,
            end => WatchedRangeEnd::Before(end.into()),
        };
        Self { key: key.into(), end }
    }

    pub(super) fn is_empty(&self) -> bool {
        matches!(&self.end, WatchedRangeEnd::Before(end) if self.key >= *end)
    }

    /// The end of the watched range, encoded as etcd's `range_end`: empty for a single key, `\0`
    /// for no end.
    pub(super) fn range_end(&self) -> Cow<'_, [u8]> {
        match &self.end {
            WatchedRangeEnd::OneKey => Cow::Borrowed(&[]),
            WatchedRangeEnd::Prefix => Cow::Owned(prefix_end(&self.key).into()),
            WatchedRangeEnd::Before(end) => Cow::Borrowed(end),
            WatchedRangeEnd::Unbounded => Cow::Borrowed(&[0]),
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            WatchedRangeEnd::OneKey => *self.key == *key,
            WatchedRangeEnd::Prefix => key.starts_with(&self.key),
            WatchedRangeEnd::Before(end) => *self.key <= *key && *key < **end,
            WatchedRangeEnd::Unbounded => *self.key <= *key,
        }
    }
}

/// Whether `end` is `key` with its last byte incremented, so that the range is a prefix. A prefix
/// that ends in 0xff is not recognized: it is matched as an ordinary range, which is only slower.
fn is_prefix_end(key: &[u8], end: &[u8]) -> bool {
    match (key.split_last(), end.split_last()) {
        (Some((last, rest)), Some((end_last, end_rest))) => {
            rest == end_rest && last.checked_add(1) == Some(*end_last)
        }
        _ => false,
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
    pub(super) const MAX: EventOptions =
        EventOptions { prev_kv: true, no_put: true, no_delete: true };

    pub fn new(request: &WatchCreateRequest) -> Self {
        let has_filter = |filter| request.filters.contains(&i32::from(filter));
        Self {
            prev_kv: request.prev_kv,
            no_put: has_filter(FilterType::Noput),
            no_delete: has_filter(FilterType::Nodelete),
        }
    }

    pub(super) fn wants(self, change: WatchedChange<'_>) -> bool {
        !(if change.is_delete() { self.no_delete } else { self.no_put })
    }
}
