//! Ranges for readers: [`RangeScan`] encodes a response in slices.

use bytes::BytesMut;
use urd_base::error::Rejected;
use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked};
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse};
use urd_proto::mvccpb::KeyValue;

use super::encoding::{
    KVS_TAG, KeyValueFields, KeyValueShape, encode_key_value, header, to_key_value,
};
use super::failure::{RequestFailure, separate_damage};
use super::record::LiveKeyValue;
use super::scan::{LengthSink, RangeSink, Scan, ScanEnd};
use super::view::View;

/// When a scan only computes a response's size, it reads no values. A key-value then uses at most
/// this much of a step's budget.
const MEASURING_COST_BYTES_MAX: usize = 512;

/// Encodes the response to a `RangeRequest` in steps of bounded work, which all read the same state
/// of the store.
#[derive(Clone, Debug)]
pub struct RangeScan {
    view: View,
    /// The newest revision when the scan began.
    revision: Revision,
    scan: Scan,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeStep {
    /// The budget is spent, and another step is needed.
    More,
    Done(RangeTail),
}

/// What a scan would yield next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeNext {
    KeyValue,
    End(RangeTail),
}

/// The result of the first step of a range scan: finished, or a scan to continue.
#[derive(Debug)]
pub enum RangeStart {
    More(Box<RangeScan>),
    Done(RangeTail),
}

/// The fields of a `RangeResponse` besides its key-values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeTail {
    /// The revision for the response header: the view's newest, even if an older one was read.
    pub revision: Revision,
    pub more: bool,
    pub count: i64,
}

impl RangeTail {
    fn new(revision: Revision, ScanEnd { more, count }: ScanEnd) -> Self {
        Self { revision, more, count }
    }
}

impl RangeScan {
    /// Prepares a scan of the request's range. Fails for compacted and future revisions.
    pub fn new(view: View, request: &RangeRequest) -> Checked<Result<Self, Rejected>> {
        let scan = separate_damage(new_scan(&view, request))?;
        Ok(scan.map(|scan| Self { scan, revision: view.revision(), view }))
    }

    /// Runs the first [step](Self::step) of a range scan. Clones `view` only if more steps are
    /// needed, which is rare.
    #[inline]
    pub fn begin(
        view: &View,
        request: &RangeRequest,
        budget_bytes: usize,
        out: &mut BytesMut,
    ) -> Checked<Result<RangeStart, Rejected>> {
        let mut scan = match separate_damage(new_scan(view, request))? {
            Ok(scan) => scan,
            Err(rejected) => return Ok(Err(rejected)),
        };
        Ok(Ok(match encode_next(view, view.revision(), &mut scan, budget_bytes, out)? {
            RangeStep::More => RangeStart::More(Box::new(Self {
                view: view.clone(),
                revision: view.revision(),
                scan,
            })),
            RangeStep::Done(tail) => RangeStart::Done(tail),
        }))
    }

    /// Appends key-values, as fields of a `RangeResponse`, until about `budget_bytes` are spent:
    /// bytes written, and a small cost for each record skipped. One key-value may exceed the
    /// budget.
    pub fn step(&mut self, budget_bytes: usize, out: &mut BytesMut) -> Checked<RangeStep> {
        encode_next(&self.view, self.revision, &mut self.scan, budget_bytes, out)
    }

    /// Appends the `bytes` bytes that a step of this scan has once appended. A budget would not give
    /// the same key-values after a [move](Self::move_to), because views differ in what they skip.
    pub fn repeat_step(&self, bytes: usize, out: &mut BytesMut) -> Checked<()> {
        let mut sink = BoundedSink { end: out.len() + bytes, out };
        if bytes > 0 {
            self.scan.clone().step(self.view.snapshot(), &mut { usize::MAX }, &mut sink)?;
        }
        assert_eq!(sink.out.len(), sink.end, "invariant: a scan reads the same in each view");
        Ok(())
    }

    /// Finds out whether another key-value follows, without consuming it or reading its value.
    /// `None` if `budget_bytes` run out first: call it again.
    pub fn peek(&mut self, mut budget_bytes: usize) -> Checked<Option<RangeNext>> {
        let mut ahead = self.scan.clone();
        let mut sink = PeekSink { budget_bytes, has_key_value: false };
        let end = ahead.step(self.view.snapshot(), &mut budget_bytes, &mut sink)?;
        if sink.has_key_value {
            return Ok(Some(RangeNext::KeyValue));
        }
        self.scan = ahead;
        Ok(end.map(|end| RangeNext::End(RangeTail::new(self.revision, end))))
    }

    /// Estimated memory of the keys and values that a sorted range keeps.
    pub fn held_bytes(&self) -> usize {
        self.scan.held_bytes()
    }

    /// Continues in a newer view, so that the old one can be freed. False if that would change the
    /// result, as after a compaction.
    pub fn move_to(&mut self, view: &View) -> bool {
        let can_move = !self.scan.is_counting() && self.view.reads_alike(view, self.scan.until());
        if can_move {
            self.view = view.clone();
        }
        can_move
    }

    pub(super) fn into_parts(self) -> (View, Scan) {
        (self.view, self.scan)
    }
}

#[inline]
fn new_scan(view: &View, request: &RangeRequest) -> Result<Scan, RequestFailure> {
    let until = ChangeId::last_of(view.state().revision_to_read(Revision(request.revision))?);
    Scan::new(view, request, until)
}

fn encode_next(
    view: &View,
    revision: Revision,
    scan: &mut Scan,
    mut budget_bytes: usize,
    out: &mut BytesMut,
) -> Checked<RangeStep> {
    Ok(match scan.step(view.snapshot(), &mut budget_bytes, out)? {
        None => RangeStep::More,
        Some(end) => RangeStep::Done(RangeTail::new(revision, end)),
    })
}

impl View {
    /// Reads a whole range at once. Use [`RangeScan`] for ranges of unknown size.
    pub fn range(&self, request: &RangeRequest) -> Checked<Result<RangeResponse, Rejected>> {
        let mut kvs = Vec::new();
        let mut budget = usize::MAX;
        let end = match separate_damage(new_scan(self, request))? {
            Ok(mut scan) => scan.step(self.snapshot(), &mut budget, &mut kvs)?,
            Err(rejected) => return Ok(Err(rejected)),
        };
        let ScanEnd { more, count } = end.expect("invariant: the budget is unbounded");
        Ok(Ok(RangeResponse { header: header(self.revision()), kvs, more, count }))
    }
}

impl RangeSink for Vec<KeyValue> {
    fn push(&mut self, live: &LiveKeyValue<'_>, shape: KeyValueShape) -> Checked<usize> {
        let kv = to_key_value(&shape.load(live)?);
        let bytes = kv.key.len() + kv.value.len();
        self.push(kv);
        Ok(bytes)
    }
}

impl RangeSink for BytesMut {
    fn push(&mut self, live: &LiveKeyValue<'_>, shape: KeyValueShape) -> Checked<usize> {
        encode_key_value(KVS_TAG, live, shape, self)
    }
}

impl RangeSink for LengthSink {
    fn push(&mut self, live: &LiveKeyValue<'_>, shape: KeyValueShape) -> Checked<usize> {
        let bytes = KeyValueFields::of(live, shape).field_len();
        self.bytes += bytes as u64;
        Ok(bytes.min(MEASURING_COST_BYTES_MAX))
    }
}

/// Ends a step once `out` has the length `end`.
struct BoundedSink<'a> {
    out: &'a mut BytesMut,
    end: usize,
}

impl RangeSink for BoundedSink<'_> {
    fn push(&mut self, live: &LiveKeyValue<'_>, shape: KeyValueShape) -> Checked<usize> {
        self.out.push(live, shape)?;
        Ok(if self.out.len() < self.end { 0 } else { usize::MAX })
    }
}

/// Ends a step at the first key-value, by charging the step's whole budget for it.
struct PeekSink {
    budget_bytes: usize,
    has_key_value: bool,
}

impl RangeSink for PeekSink {
    fn push(&mut self, _: &LiveKeyValue<'_>, _: KeyValueShape) -> Checked<usize> {
        self.has_key_value = true;
        Ok(self.budget_bytes)
    }
}
