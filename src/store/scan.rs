//! Executes a range request on a view, in slices.
//!
//! Combinations of fields have etcd's results, quirks included:
//! - `count` is the number of keys in the range at the revision, regardless of limit and filters.
//! - Filters are applied before the limit. `more` means that the limit cut something off.
//! - The natural order is by key, ascending. A sort target other than the key *without* an order
//!   means ascending, but among the first `limit + 1` keys of the natural order only.
//! - Keys that compare equal stay in the natural order. (etcd's sort is not stable beyond a dozen
//!   keys.)
//! - With `keys_only`, a sort by value happens before the values are dropped.
//!
//! In key order, each record goes from the history directly into the sink. For other orders, the
//! scan first collects the keys ([`sorted`](super::sorted)), and then reads the records again.

use std::ops::ControlFlow;

use urd_base::error::Rejected;
use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked, EngineReader};
use urd_proto::etcdserverpb::RangeRequest;
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::count::Counter;
use super::encoding::KeyValueShape;
use super::failure::RequestFailure;
use super::record::LiveKeyValue;
use super::sorted::Sorted;
use super::view::View;
use super::walk::{Direction, Unvisited, UserKeyBounds, Walk, WalkProgress};

/// Accepts the key-values of a range.
pub(super) trait RangeSink {
    /// Accepts a key-value, and returns its cost in bytes for the scan's budget.
    fn push(&mut self, live: &LiveKeyValue<'_>, shape: KeyValueShape) -> Checked<usize>;
}

/// A sink that adds up the bytes that key-values take in a `RangeResponse`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LengthSink {
    pub(super) bytes: u64,
}

/// Progress of [`Scan::measure`], which computes the encoded size of a range's key-values.
#[derive(Clone, Debug, Default)]
pub(super) struct ScanMeasure {
    pub(super) encoded: LengthSink,
    /// A copy of the range scan that runs ahead to add up the response's size without reading
    /// values. The original does not move.
    scan_ahead: Option<Box<Scan>>,
}

impl ScanMeasure {
    pub(super) fn is_counting(&self) -> bool {
        self.scan_ahead.as_ref().is_some_and(|scan| scan.is_counting())
    }
}

#[derive(Clone, Debug)]
enum Order {
    ByKey,
    Sorted(Box<Sorted>),
}

/// A range request's limits on create and mod revisions. 0 means no limit.
#[derive(Clone, Copy, Debug)]
struct Filter {
    mod_min: Revision,
    mod_max: Revision,
    create_min: Revision,
    create_max: Revision,
}

impl Filter {
    fn passes(&self, live: &LiveKeyValue<'_>) -> bool {
        let within = |revision: Revision, min: Revision, max: Revision| {
            (min == Revision(0) || revision >= min) && (max == Revision(0) || revision <= max)
        };
        within(live.mod_revision(), self.mod_min, self.mod_max)
            && within(live.record.create_revision, self.create_min, self.create_max)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Scan {
    walk: Walk,
    is_walk_done: bool,
    shape: KeyValueShape,
    filter: Filter,
    order: Order,
    /// The most key-values to yield; `None` for all. Never 0, which means "all" in a request.
    limit: Option<u64>,
    /// The most keys of the range to consider for the response: 0 for `count_only`, `limit + 1` if
    /// the limit is applied before the sort (as etcd does for a sort target without a sort order).
    matches_max: Option<u64>,
    /// Number of keys so far that have passed the filters.
    matches: u64,
    counter: Counter,
    more: bool,
}

/// The fields `more` and `count` of a `RangeResponse`, which are known once the range's scan has
/// ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ScanEnd {
    pub(super) more: bool,
    pub(super) count: i64,
}

/// Whether the scan may stop before the end of the range (`limit`, `count_only`), so that `count`
/// must be computed separately.
fn may_stop_early(request: &RangeRequest) -> bool {
    !request.range_end.is_empty() && (request.count_only || request.limit > 0)
}

pub(super) fn is_default_order(request: &RangeRequest) -> bool {
    request.sort_order == SortOrder::None as i32
        || (request.sort_target == SortTarget::Key as i32
            && request.sort_order == SortOrder::Ascend as i32)
}

pub(super) fn has_revision_filter(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

impl Scan {
    /// Prepares a range request's scan of the keys as of the change `until`, which must still be
    /// readable in `view`.
    pub(super) fn new(
        view: &View,
        request: &RangeRequest,
        until: ChangeId,
    ) -> Result<Self, RequestFailure> {
        let invalid = |_| Rejected::InvalidSortOption;
        let order = SortOrder::try_from(request.sort_order).map_err(invalid)?;
        let target = SortTarget::try_from(request.sort_target).map_err(invalid)?;

        let bounds = UserKeyBounds::new(&request.key, &request.range_end);
        let limit = u64::try_from(request.limit).ok().filter(|&limit| limit > 0);
        let reader = view.snapshot();
        // `count` includes keys beyond the limit. If the scan may stop before them, the engine
        // counts: at once for the newest revision, in steps for a past one.
        let counter = if !may_stop_early(request) {
            Counter::Visited(0)
        } else if until == ChangeId::last_of(view.revision()) {
            let (from, to) = bounds.range();
            Counter::Known(reader.count(from, to)?)
        } else {
            Counter::at_past_revision(view.range_count_cache(), &bounds, until)
        };
        let needs_sort = target != SortTarget::Key;
        // Given a sort target without a sort order or filters, etcd sorts only the first
        // `limit + 1` keys. This scan does the same.
        let cuts_before_sort =
            needs_sort && is_default_order(request) && !has_revision_filter(request);
        let direction = match (target, order) {
            (SortTarget::Key, SortOrder::Descend) => Direction::Descending,
            _ => Direction::Ascending,
        };
        let mut walk = Walk::new(Unvisited::at(bounds, reader, until)?, until, direction);
        // A sort reads the values for the response later.
        walk.prefetches_values =
            if needs_sort { target == SortTarget::Value } else { !request.keys_only };
        Ok(Self {
            walk,
            // With `count_only`, no walk is needed if the engine does the counting.
            is_walk_done: request.count_only && !counter.needs_all_keys(),
            shape: KeyValueShape::of(request),
            filter: Filter {
                mod_min: Revision(request.min_mod_revision),
                mod_max: Revision(request.max_mod_revision),
                create_min: Revision(request.min_create_revision),
                create_max: Revision(request.max_create_revision),
            },
            order: if needs_sort {
                Order::Sorted(Box::new(Sorted::new(target, order)))
            } else {
                Order::ByKey
            },
            limit,
            matches_max: match limit {
                _ if request.count_only => Some(0),
                Some(limit) if cuts_before_sort => Some(limit.saturating_add(1)),
                _ => None,
            },
            matches: 0,
            counter,
            more: false,
        })
    }

    /// Passes the next key-values to `sink`. `None` if `budget` runs out first: call it again.
    pub(super) fn step(
        &mut self,
        reader: &EngineReader,
        budget: &mut usize,
        sink: &mut impl RangeSink,
    ) -> Checked<Option<ScanEnd>> {
        let Some(end) = self.walk_to_end(reader, budget, sink)? else { return Ok(None) };
        if let Order::Sorted(sorted) = &mut self.order
            && sorted
                .drain_in_order(reader, self.shape, budget, |live| sink.push(live, self.shape))?
                == WalkProgress::More
        {
            return Ok(None);
        }
        Ok(Some(end))
    }

    /// Visits and counts the range's keys, and sorts them if requested. `None` if `budget` runs out
    /// first: call it again. In key order, the key-values go directly to `sink`.
    fn walk_to_end(
        &mut self,
        reader: &EngineReader,
        budget: &mut usize,
        sink: &mut impl RangeSink,
    ) -> Checked<Option<ScanEnd>> {
        self.is_walk_done =
            self.is_walk_done || self.walk_slice(reader, budget, sink)? == WalkProgress::Done;
        if !self.is_walk_done {
            return Ok(None);
        }
        let Some(count) = self.counter.finish(reader, budget)? else { return Ok(None) };
        self.counter = Counter::Known(count);
        let count = i64::try_from(count).expect("invariant: fewer keys than i64::MAX");
        let Order::Sorted(sorted) = &mut self.order else {
            return Ok(Some(ScanEnd { more: self.more, count }));
        };
        if sorted.finish_sorting(budget) != WalkProgress::Done {
            return Ok(None);
        }
        Ok(Some(ScanEnd { more: sorted.has_dropped_keys(), count }))
    }

    /// Estimated memory of the keys and values that a sorted range keeps.
    pub(super) fn held_bytes(&self) -> usize {
        match &self.order {
            Order::ByKey => 0,
            Order::Sorted(sorted) => sorted.held_bytes(),
        }
    }

    /// The change as of which the keys are read.
    pub(super) fn until(&self) -> ChangeId {
        self.walk.until
    }

    /// Whether a count is under way. Only that has positions which are valid in just one view.
    pub(super) fn is_counting(&self) -> bool {
        self.is_walk_done && matches!(self.counter, Counter::Past(_))
    }

    pub(super) fn is_sorted(&self) -> bool {
        matches!(self.order, Order::Sorted(_))
    }

    /// Adds up in `measure` the size of the range's remaining key-values, without consuming them.
    /// `None` if `budget` runs out: call it again, with no call of [`Scan::step`] in between.
    pub(super) fn measure(
        &mut self,
        reader: &EngineReader,
        budget: &mut usize,
        measure: &mut ScanMeasure,
    ) -> Checked<Option<ScanEnd>> {
        if matches!(self.order, Order::ByKey) {
            let scan_ahead = measure.scan_ahead.get_or_insert_with(|| Box::new(self.clone()));
            scan_ahead.walk.prefetches_values = false;
            let Some(end) = scan_ahead.step(reader, budget, &mut measure.encoded)? else {
                return Ok(None);
            };
            // The copy has counted the keys, so this scan need not count them again.
            self.counter = Counter::Known(end.count.cast_unsigned());
            return Ok(Some(end));
        }
        // A sorted scan needs no copy: it keeps the keys that it has walked, and knows their
        // encoded size.
        let Some(end) = self.walk_to_end(reader, budget, &mut measure.encoded)? else {
            return Ok(None);
        };
        if let Order::Sorted(sorted) = &self.order {
            measure.encoded.bytes = sorted.encoded_bytes();
        }
        Ok(Some(end))
    }

    /// Visits keys until `budget` is spent, and passes the matches to `sink` or to the sort. Once
    /// it has enough matches, it continues only if it has to count the remaining keys.
    fn walk_slice(
        &mut self,
        reader: &EngineReader,
        budget: &mut usize,
        sink: &mut impl RangeSink,
    ) -> Checked<WalkProgress> {
        let Self { walk, shape, filter, order, limit, matches_max, matches, counter, more, .. } =
            self;
        walk.run(reader, budget, |live| {
            counter.count_visited_key();
            let mut cost_bytes = 0;
            let mut has_enough = matches_max.is_some_and(|matches_max| *matches >= matches_max);
            if !has_enough && filter.passes(&live) {
                *matches += 1;
                match order {
                    Order::Sorted(sorted) => cost_bytes = sorted.insert(&live, *limit, *shape)?,
                    Order::ByKey if limit.is_some_and(|limit| *matches > limit) => {
                        *more = true;
                        // Later calls must not consider any further key either.
                        *matches_max = Some(0);
                        has_enough = true;
                    }
                    Order::ByKey => cost_bytes = sink.push(&live, *shape)?,
                }
            }
            if has_enough && !counter.needs_all_keys() {
                Ok(ControlFlow::Break(()))
            } else {
                Ok(ControlFlow::Continue(cost_bytes))
            }
        })
    }
}
