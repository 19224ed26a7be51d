//! Charges the many small allocations of a shard's outboxes to the memory budget, as one sum.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use urd_rpc::fair::{HeldMemory, MemoryBudget};

/// Clones share the sum.
#[derive(Clone, Debug)]
pub(super) struct Ledger(Rc<Account>);

#[derive(Debug)]
struct Account {
    memory: Arc<MemoryBudget>,
    sum: Cell<usize>,
    held: RefCell<HeldMemory>,
}

impl Ledger {
    pub(super) fn new(memory: Arc<MemoryBudget>) -> Self {
        let held = RefCell::new(HeldMemory::new(Arc::clone(&memory)));
        Self(Rc::new(Account { memory, sum: Cell::new(0), held }))
    }

    pub(super) fn memory(&self) -> &Arc<MemoryBudget> {
        &self.0.memory
    }

    pub(super) fn sum(&self) -> usize {
        self.0.sum.get()
    }

    pub(super) fn add(&self, bytes: usize) {
        self.set(self.sum() + bytes);
    }

    pub(super) fn subtract(&self, bytes: usize) {
        self.set(self.sum() - bytes);
    }

    fn set(&self, bytes: usize) {
        self.0.sum.set(bytes);
        self.0.held.borrow_mut().set(bytes);
    }
}
