//! Flips bits in the files of a running member, which is not notified. Its reads, its scrub or its
//! next start must find them.
//!
//! The engine verifies a page of an index at its first read only, and promises nothing about later
//! changes (`docs/internals/storage.md`). So a bit flips under a mapping only in a record of the history,
//! which every read verifies. Other bytes flip before their file is mapped, or only on the disk, as
//! if the page cache kept the sound page.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::rc::Rc;

use fastrand::Rng;
use rustix::fs::{MemfdFlags, memfd_create};
use urd_wal::disk::memory::MemoryDisk;

/// Upper bound of the open copies of a member's files, so that many runs in one process have enough
/// descriptors.
const COPIES_MAX: usize = 16;
/// Sizes in the engine's files, from its `FORMAT.md`.
const TRAILER_BYTES: usize = 16;
const FOOTER_BYTES: usize = 16;
const SLOT_BYTES: usize = 12;

/// The decay of one member's disk. Clones are handles to the same state.
#[derive(Clone, Default)]
pub(super) struct Decay(Rc<RefCell<DecayState>>);

#[derive(Default)]
struct DecayState {
    /// Real copies of the newest files of the history, which the process has mapped.
    copies: BTreeMap<String, File>,
    planned: Option<PlannedFlip>,
    last: Option<FlippedByte>,
}

/// A flip in the next file that fits, just before the process maps it.
pub(super) struct PlannedFlip {
    pub(super) suffix: &'static str,
    /// Bytes at the end of the file that stay sound. The engine verifies its last pages when it
    /// opens it, so only damage before them is left for later reads.
    pub(super) spared_bytes: usize,
    pub(super) rng: Rng,
}

struct FlippedByte {
    name: String,
    offset: usize,
    value: u8,
}

impl Decay {
    /// Lets the next process on `disk` map real copies of its history.
    pub(super) fn attach(&self, disk: &MemoryDisk) {
        let own = self.clone();
        disk.set_mapping_hook(Rc::new(move |disk, name| own.0.borrow_mut().map(disk, name)));
    }

    /// The process has ended.
    pub(super) fn detach(&self) {
        self.cancel_plan();
        self.0.borrow_mut().copies.clear();
    }

    pub(super) fn plan(&self, flip: PlannedFlip) {
        self.0.borrow_mut().planned = Some(flip);
    }

    pub(super) fn cancel_plan(&self) {
        self.0.borrow_mut().planned = None;
    }

    /// Flips bits in the first `end` bytes of a file, on the disk only.
    pub(super) fn flip_on_disk(&self, disk: &MemoryDisk, name: &str, end: usize, rng: &mut Rng) {
        self.0.borrow_mut().flip(disk, name, end, rng);
    }

    /// Flips bits in the records of one of the files `names`, on the disk and in its mapping. False
    /// if none of them has a copy.
    pub(super) fn flip_record(&self, disk: &MemoryDisk, names: &[String], rng: &mut Rng) -> bool {
        let mut state = self.0.borrow_mut();
        let mapped: Vec<_> = names.iter().filter(|name| state.copies.contains_key(*name)).collect();
        // The newest file has most of the values that clients read.
        let chosen = if rng.bool() { mapped.last().copied() } else { rng.choice(mapped) };
        let Some(name) = chosen else { return false };
        let Some(end) = end_of_records(&disk.bytes(name)) else { return false };
        state.flip(disk, name, end, rng);
        let records = &disk.bytes(name)[..end];
        state.copies[name].write_all_at(records, 0).expect("a copy is in memory");
        true
    }

    /// Whether a flip is planned, or the last one is still on the disk.
    pub(super) fn is_pending(&self, disk: &MemoryDisk) -> bool {
        let state = self.0.borrow();
        let is_on_disk = |it: &FlippedByte| disk.bytes(&it.name).get(it.offset) == Some(&it.value);
        state.planned.is_some() || state.last.as_ref().is_some_and(is_on_disk)
    }
}

/// The offset of the format's number in a segment of the log.
const FORMAT_NUMBER_AT: usize = 8;

impl DecayState {
    /// Flips a bit in one of the bytes before `end` that are not zero, or in many of them.
    fn flip(&mut self, disk: &MemoryDisk, name: &str, end: usize, rng: &mut Rng) {
        let bytes = disk.bytes(name);
        let used: Vec<usize> = (0..end.min(bytes.len())).filter(|at| bytes[*at] != 0).collect();
        let step = if rng.bool() { used.len() } else { rng.usize(8..64).min(used.len()) };
        if step == 0 {
            return;
        }
        for &offset in used.iter().skip(rng.usize(..step)).step_by(step) {
            let mask = 1 << rng.u32(0..8);
            // A segment with a higher format number and further damage in its header looks like one
            // of a later release. A member refuses that, and does not repair it: see
            // docs/operating/repair.md.
            if name.ends_with(".segment") && offset == FORMAT_NUMBER_AT && step < used.len() {
                continue;
            }
            disk.decay(name, offset, mask);
            self.last =
                Some(FlippedByte { name: name.to_owned(), offset, value: bytes[offset] ^ mask });
        }
    }

    /// The process is about to map a file. Returns the path of its copy, if it is a file of the
    /// history.
    fn map(&mut self, disk: &MemoryDisk, name: &str) -> Option<PathBuf> {
        let fits = |it: &mut PlannedFlip| {
            name.ends_with(it.suffix) && disk.bytes(name).len() > it.spared_bytes
        };
        if let Some(mut planned) = self.planned.take_if(fits) {
            let end = disk.bytes(name).len() - planned.spared_bytes;
            self.flip(disk, name, end, &mut planned.rng);
        }
        if !name.ends_with(".history") {
            return None;
        }
        let names = disk.names();
        self.copies.retain(|name, _| names.contains(name));
        if self.copies.len() == COPIES_MAX {
            self.copies.pop_first();
        }
        let copy = memfd_create(name, MemfdFlags::CLOEXEC).expect("a descriptor is free");
        let mut copy = File::from(copy);
        copy.write_all(&disk.bytes(name)).expect("a copy is in memory");
        let path = format!("/proc/self/fd/{}", copy.as_raw_fd());
        self.copies.insert(name.to_owned(), copy);
        Some(path.into())
    }
}

/// The offset at which the records of a history's file end, and their slots begin. `None` if the
/// file is gone.
fn end_of_records(file: &[u8]) -> Option<usize> {
    let number = |offset: usize| Some(usize::from_le_bytes(*file.get(offset..)?.first_chunk()?));
    let body_bytes = number(file.len().checked_sub(TRAILER_BYTES)?)?;
    let footer = body_bytes.checked_sub(FOOTER_BYTES)?;
    footer.checked_sub(number(footer)? * SLOT_BYTES)
}
