//! Tracks a member's damage and its repair, and corrupts the files of a member that is down.

use std::cell::Cell;
use std::rc::Rc;

use fastrand::Rng;
use urd_wal::LogPosition;
use urd_wal::disk::memory::MemoryDisk;

use super::decay::Decay;
use super::repair::{Repairing, Verdicts};
use super::restarter::SimulatedRestarter;

#[derive(Default)]
pub(super) struct Damage {
    pub(super) needs_repair: bool,
    /// Set if all members were damaged together.
    pub(super) flip: Option<Flip>,
    pub(super) repair: Option<Repairing>,
    /// The server's file `log-end`.
    pub(super) known_end: Rc<Cell<LogPosition>>,
    pub(super) verdicts: Verdicts,
    pub(super) decay: Decay,
    /// A bit may have flipped while the member ran, so it may find damage. Old views keep a file's
    /// bytes after its deletion.
    pub(super) has_decayed: bool,
    /// The restarter of the process that starts or runs.
    pub(super) restarter: Option<Rc<SimulatedRestarter>>,
    /// The number of restarts for a repair that the next process inherits.
    pub(super) failures: u32,
}

impl Damage {
    /// Whether the current process has found damage.
    pub(super) fn is_found(&self) -> bool {
        self.restarter.as_ref().is_some_and(|restarter| restarter.found().is_some())
    }

    pub(super) fn end(&mut self) {
        self.needs_repair = false;
        self.flip = None;
        self.repair = None;
    }
}

/// A flipped bit.
pub(super) struct Flip {
    name: String,
    before: Vec<u8>,
    after: Vec<u8>,
}

impl Flip {
    /// Flips a bit in a byte that is not zero, in a file that `accepts` names.
    pub(super) fn any(
        disk: &MemoryDisk,
        accepts: impl Fn(&str) -> bool,
        rng: &mut Rng,
    ) -> Option<Self> {
        let name =
            rng.choice(disk.names().into_iter().filter(|it| accepts(it)).collect::<Vec<_>>())?;
        let before = disk.bytes(&name);
        let at = rng.choice((0..before.len()).filter(|at| before[*at] != 0).collect::<Vec<_>>())?;
        disk.corrupt(&name, at, 1 << rng.u32(0..8));
        Some(Self { after: disk.bytes(&name), name, before })
    }

    /// Puts the sound file back, unless a repair has replaced it.
    pub(super) fn undo(self, disk: &MemoryDisk) {
        if disk.names().contains(&self.name) && disk.bytes(&self.name) == self.after {
            disk.put(&self.name, self.before);
        }
    }
}

/// Flips bits, truncates a file, or removes files.
pub(super) fn harm(disk: &MemoryDisk, rng: &mut Rng) {
    let Some(name) = rng.choice(disk.names()) else { return };
    let remove = |accepts: &dyn Fn(&str) -> bool| {
        disk.names().iter().filter(|name| accepts(name)).for_each(|name| disk.take(name));
    };
    match rng.u32(0..10) {
        0..4 => (0..rng.u32(1..4)).for_each(|_| drop(Flip::any(disk, |_| true, rng))),
        4 | 5 => {
            let bytes = disk.bytes(&name);
            let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
            disk.put(&name, bytes[..rng.usize(..=used)].to_vec());
        }
        6 | 7 => disk.take(&name),
        8 => {
            let is_log = rng.bool();
            remove(&|name| name.ends_with(".segment") == is_log);
        }
        _ => remove(&|_| true),
    }
}
