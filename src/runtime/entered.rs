//! Makes a resource of an executor the calling thread's current one.

use std::cell::RefCell;
use std::rc::Rc;
use std::thread::LocalKey;

/// The content of a thread-local variable: a resource of the executor that runs on the thread, if one does.
pub(super) type Current<T> = RefCell<Option<Rc<T>>>;

/// Restores the former content of a thread-local variable when it is dropped.
pub(super) struct Entered<T: 'static> {
    variable: &'static LocalKey<Current<T>>,
    former: Option<Rc<T>>,
}

impl<T> Entered<T> {
    /// Puts `resource`, such as an executor's timers or its ring, into the thread-local `variable`. Returns a guard that restores
    /// the former content when it is dropped.
    pub(super) fn new(variable: &'static LocalKey<Current<T>>, resource: &Rc<T>) -> Self {
        Self { variable, former: variable.replace(Some(Rc::clone(resource))) }
    }
}

impl<T> Drop for Entered<T> {
    fn drop(&mut self) {
        self.variable.set(self.former.take());
    }
}

/// The resource, such as the timers, that this thread's running executor has put into `variable`. Panics outside an executor.
pub(super) fn current<T>(variable: &'static LocalKey<Current<T>>) -> Rc<T> {
    variable.with_borrow(Clone::clone).expect("invariant: an executor runs on this thread")
}
