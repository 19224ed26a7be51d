//! Makes a resource of an executor the calling thread's current one.

use std::cell::RefCell;
use std::rc::Rc;
use std::thread::LocalKey;

/// The content of a thread-local variable: a resource of the executor that runs on the thread, if
/// one does.
pub(super) type Current<T> = RefCell<Option<Rc<T>>>;

/// Restores the former content of a thread-local variable when it is dropped.
pub(super) struct Entered<T: 'static> {
    variable: &'static LocalKey<Current<T>>,
    former: Option<Rc<T>>,
}

impl<T> Entered<T> {
    pub(super) fn new(variable: &'static LocalKey<Current<T>>, resource: &Rc<T>) -> Self {
        Self { variable, former: variable.replace(Some(Rc::clone(resource))) }
    }
}

impl<T> Drop for Entered<T> {
    fn drop(&mut self) {
        self.variable.set(self.former.take());
    }
}

/// The running executor's resource. Panics outside an executor.
pub(super) fn current<T>(variable: &'static LocalKey<Current<T>>) -> Rc<T> {
    variable.with_borrow(Clone::clone).expect("invariant: an executor runs on this thread")
}
