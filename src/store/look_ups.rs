//! Looks up the keys of an entry's puts together, before the puts are applied. That saves time, and changes no outcome.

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
    /// Keeps the index look-ups that other threads have made for the keys that the next raft entry puts. Each covers the entry's
    /// commands at the positions `commands`.
    pub(super) fn set_made_in_advance(&mut self, mut look_ups: Vec<LookUp>) {
        look_ups.sort_unstable_by_key(|it| it.commands.start);
        self.made_in_advance = look_ups.into();
    }

    /// Gives the engine's cache the index look-ups for the keys that `batch` puts, for a few dozen commands from `first_command`
    /// on. Takes them from another thread if it has made them in advance. Otherwise makes them now, expecting the index in
    /// memory, and so without a prefetch from disk. Does nothing if an earlier call has covered that command, or if it is the
    /// entry's only one.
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
