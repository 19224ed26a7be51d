//! Responses that can continue in a newer view.

use urd_store::{LargeMessage, LargeRead, RangeScan, View};

/// The state of a response that reads from a view.
pub(super) trait Movable {
    /// Continues in `view`. False if that would change the response.
    fn move_to(&mut self, view: &View) -> bool;
}

impl Movable for RangeScan {
    fn move_to(&mut self, view: &View) -> bool {
        self.move_to(view)
    }
}

impl Movable for LargeRead {
    fn move_to(&mut self, view: &View) -> bool {
        self.move_to(view)
    }
}

impl Movable for LargeMessage {
    fn move_to(&mut self, view: &View) -> bool {
        self.move_to(view)
    }
}

impl<M: Movable, const N: usize> Movable for [M; N] {
    fn move_to(&mut self, view: &View) -> bool {
        self.iter_mut().all(|it| it.move_to(view))
    }
}

/// Stands for a response that reads more than keys, which only its own view has.
pub(super) struct Fixed;

impl Movable for Fixed {
    fn move_to(&mut self, _: &View) -> bool {
        false
    }
}
