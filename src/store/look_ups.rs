//! Looks up the keys of an entry's puts together, before the puts are applied. That saves time, and changes no outcome.

use std::collections::VecDeque;

use urd_engine::{Checked, Engine, Residence};

use super::command::Batch;
use super::prefetch::LookUp;

/// The index look-ups for the current entry.
#[derive(Debug, Default)]
pub(super) struct LookUps {
    /// Results that other threads have found, in the order of the entry's commands.
    offered: VecDeque<LookUp>,
    /// Number of the entry's commands, from the first on, for which the look-ups are done.
    done: usize,
}

impl LookUps {
    pub(super) fn offer(&mut self, mut look_ups: Vec<LookUp>) {
        look_ups.sort_unstable_by_key(|it| it.commands.start);
        self.offered = look_ups.into();
    }

    /// Whether command number `next` of `batch` needs new look-ups. A single command needs none.
    pub(super) fn are_due(&self, batch: &Batch, next: usize) -> bool {
        next >= self.done && batch.len() > 1
    }

    /// Gives the engine the look-ups for the puts from command `first` on. Does the look-ups if no other thread has.
    pub(super) fn prepare(
        &mut self,
        engine: &mut Engine,
        batch: &Batch,
        first: usize,
    ) -> Checked<()> {
        let LookUp { commands, found } =
            match self.offered.pop_front_if(|it| it.commands.start == first) {
                Some(offered) => offered,
                None => LookUp::of(engine, batch, first..batch.len(), Residence::Memory),
            };
        self.done = commands.end;
        engine.cache_look_ups(found?);
        Ok(())
    }
}
