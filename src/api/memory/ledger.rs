//! Charges many small allocations of a shard as one sum, because the budget ignores small changes.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use urd_rpc::fair::{HeldMemory, MemoryBudget};

/// Clones share the sum.
#[derive(Clone, Debug)]
pub(crate) struct Ledger(Rc<Account>);

#[derive(Debug)]
struct Account {
    memory: Arc<MemoryBudget>,
    sum: Cell<usize>,
    held: RefCell<HeldMemory>,
}

impl Ledger {
    /// `holder` selects the budget.
    pub(crate) fn new(
        holder: fn(Arc<MemoryBudget>) -> HeldMemory,
        memory: &Arc<MemoryBudget>,
    ) -> Self {
        let held = RefCell::new(holder(Arc::clone(memory)));
        Self(Rc::new(Account { memory: Arc::clone(memory), sum: Cell::new(0), held }))
    }

    pub(crate) fn memory(&self) -> &Arc<MemoryBudget> {
        &self.0.memory
    }

    pub(crate) fn sum(&self) -> usize {
        self.0.sum.get()
    }

    pub(crate) fn add(&self, bytes: usize) {
        self.set(self.sum() + bytes);
    }

    pub(crate) fn subtract(&self, bytes: usize) {
        self.set(self.sum() - bytes);
    }

    pub(super) fn set(&self, bytes: usize) {
        self.0.sum.set(bytes);
        self.0.held.borrow_mut().set(bytes);
    }
}
