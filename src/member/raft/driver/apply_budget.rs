//! The limit on how much one pass applies.

/// About 25 puts.
const FIRST_SLICE_WORK: usize = 16 << 10;
const SLICE_GROWTH: usize = 3;

/// Limits how much one pass applies, so that heartbeats go out on time. One unit of work is about
/// one copied byte.
///
/// Page faults can make the same work a hundred times slower. So a pass spends its budget in
/// *slices*, and the caller checks the clock between them. The first slice is small, and each later
/// one is a multiple of the work that the pass has finished in time.
pub(crate) struct ApplyBudget {
    pass_left: usize,
    slice_left: usize,
    spent: usize,
}

impl ApplyBudget {
    /// The budget until the first pass begins. `spent` is the maximum too, because it determines
    /// the size of the next slice.
    pub(super) const UNLIMITED: Self =
        Self { pass_left: usize::MAX, slice_left: usize::MAX, spent: usize::MAX };

    #[inline]
    pub(crate) fn begin_pass(&mut self, work: usize) {
        self.pass_left = work;
        self.spent = 0;
        self.begin_slice();
    }

    pub(crate) fn begin_slice(&mut self) {
        self.slice_left = self.next_slice();
    }

    pub(crate) fn needs_clock_check(&self) -> bool {
        self.slice_left == 0 && self.pass_left > 0
    }

    pub(super) fn allows_work(&self) -> bool {
        self.slice_left > 0 && self.pass_left > 0
    }

    pub(super) fn slice_left(&self) -> usize {
        self.slice_left
    }

    pub(super) fn next_slice(&self) -> usize {
        self.spent.saturating_mul(SLICE_GROWTH).max(FIRST_SLICE_WORK).min(self.pass_left)
    }

    pub(super) fn spend(&mut self, work: usize) {
        self.pass_left = self.pass_left.saturating_sub(work);
        self.slice_left = self.slice_left.saturating_sub(work);
        self.spent = self.spent.saturating_add(work);
    }

    pub(super) fn end_pass(&mut self) {
        self.pass_left = 0;
    }
}
