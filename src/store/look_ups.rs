//! Looks up the keys of an entry's puts together, before the puts are applied. That saves time, and
//! changes no outcome.

use std::collections::VecDeque;

use urd_engine::{Checked, Engine, Residence};

use super::command::Batch;
use super::prefetch::LookUp;

/// The index look-ups for the current entry.
#[derive(Debug, Default)]
pub(super) struct LookUps {
    /// Results that other threads have found, in the order of the entry's commands.
    made_in_advance: VecDeque<LookUp>,
    /// Number of the entry's commands, from the first on, for which the look-ups are done.
    covered_commands: usize,
}

impl LookUps {
    pub(super) fn set_made_in_advance(&mut self, mut look_ups: Vec<LookUp>) {
        look_ups.sort_unstable_by_key(|it| it.commands.start);
        self.made_in_advance = look_ups.into();
    }

    /// Loads the look-ups for the next few dozen commands into the engine's cache, unless they are
    /// there already. If no other thread made them in advance, they are made now, without a
    /// prefetch from disk.
    #[inline]
    pub(super) fn load_into_engine(
        &mut self,
        engine: &mut Engine,
        batch: &Batch,
        first_command: usize,
    ) -> Checked<()> {
        if first_command < self.covered_commands || batch.len() <= 1 {
            return Ok(());
        }
        let LookUp { commands, found } =
            match self.made_in_advance.pop_front_if(|it| it.commands.start == first_command) {
                Some(look_up) => look_up,
                None => LookUp::of(engine, batch, first_command..batch.len(), Residence::Memory),
            };
        self.covered_commands = commands.end;
        engine.cache_look_ups(found?);
        Ok(())
    }
}
