//! A disk in memory that fails on demand, for tests and for the simulator.
//!
//! Each file has two images: `visible`, what a reader sees now, and `durable`, what a power cut
//! leaves for certain. In between lie the writes that are not durable yet: a power cut keeps any
//! subset of them, down to single sectors ([`MemoryDisk::after_crash`]). Names behave the same way:
//! a change of the directory may be lost until the directory is synced.
//!
//! Faults, and what the log must do about each:
//!
//! | fault | how | what a log must do |
//! |---|---|---|
//! | power cut at any operation | [`MemoryDisk::crash_at`] | keep all acknowledged |
//! | torn, lost, reordered writes | [`MemoryDisk::after_crash`] | keep all acknowledged |
//! | a killed process, late writes | [`MemoryDisk::after_kill`] | keep all acknowledged |
//! | a failed or short write | [`InjectedFault::Fail`], [`InjectedFault::Short`] | refuse everything after it |
//! | a write lost or misplaced | [`InjectedFault::Drop`], [`InjectedFault::Misdirect`] | refuse to open |
//! | flipped bits | [`MemoryDisk::corrupt`], [`MemoryDisk::decay`] | refuse to open |
//! | a full disk | [`MemoryDisk::set_capacity`] | refuse before it accepts |
//! | slow, reordered completions | [`MemoryDisk::set_latency`] | acknowledge in order |
//! | slow flushes | [`MemoryDisk::set_flush_latency`] | keep all acknowledged |
//!
//! Every choice is drawn from a seed, so a run can be repeated. Works in any executor and needs no
//! clock. Not simulated: durable sectors that change by themselves, other than by these two.

mod file;
mod random;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::task::Poll;

use self::random::Random;
use super::{DirectoryEntry, Disk, ReadDisk};

/// The unit that a device writes atomically: a torn write is torn between two sectors.
pub const SECTOR_BYTES: usize = 512;

/// A directory in memory. Clones are handles to the same one.
#[derive(Clone)]
pub struct MemoryDisk {
    state: Rc<RefCell<State>>,
    mapping_hook: Rc<RefCell<Option<MappingHook>>>,
}

/// Is called before a reader maps the named file. It may return the path of a real copy, which the
/// reader maps instead.
pub type MappingHook = Rc<dyn Fn(&MemoryDisk, &str) -> Option<PathBuf>>;

pub struct MemoryFile {
    state: Rc<RefCell<State>>,
    inode: Inode,
    durability: Durability,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Durability {
    /// A write is durable when it returns.
    EachWrite,
    /// A write is durable only after its file is synced.
    OnSync,
}

/// A fault injected into one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// The operation returns an error and does nothing.
    Fail,
    /// A write stops half-way and returns how much it wrote.
    Short,
    /// A write is reported as done, but lost.
    Drop,
    /// A write is reported as done, but lands this many bytes further on in the file.
    Misdirect(u64),
}

/// The effect of a power cut on writes that were not durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survival {
    None,
    All,
    /// Each unsynced write survives a power cut whole or not at all.
    WholeWrites,
    /// Of each unsynced write, a random number of leading sectors survives a power cut.
    Prefixes,
    /// Each sector of an unsynced write survives a power cut or not, at random.
    Sectors,
}

impl Survival {
    pub const ALL: [Survival; 5] =
        [Self::None, Self::All, Self::WholeWrites, Self::Prefixes, Self::Sectors];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Inode(u64);

#[derive(Clone, Default)]
struct Content {
    visible: Vec<u8>,
    durable: Vec<u8>,
    /// Writes, complete or in flight, that are not durable.
    unsynced: Vec<UnsyncedWrite>,
}

#[derive(Clone)]
struct UnsyncedWrite {
    number: u64,
    offset: usize,
    data: Vec<u8>,
    durability: Durability,
    progress: Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// The write is in progress. A part of it may be on the disk already.
    InFlight,
    /// The write is still in flight, but its process was killed.
    Orphaned,
    /// The write is visible to readers. A sync makes it durable.
    Done,
}

/// A change of the directory that is not durable.
#[derive(Clone)]
struct Change {
    inode: Inode,
    /// The old name of a removed or renamed file. `None` if the file was created.
    from: Option<String>,
    /// The new name of a created or renamed file. `None` if the file was removed.
    to: Option<String>,
}

/// Simulated latency: the most times that the future of a write or flush returns `Pending` before
/// it is ready.
#[derive(Clone, Copy, Default)]
struct Latency {
    write: u32,
    flush: u32,
}

#[derive(Default)]
struct Space {
    /// Upper bound of the bytes in all files. `None` if there is none.
    capacity: Option<u64>,
    /// Whether a write into existing blocks needs free space, too.
    copies_on_write: bool,
}

#[derive(Default)]
struct State {
    block_bytes: u32,
    files: BTreeMap<Inode, Content>,
    names: BTreeMap<String, Inode>,
    names_durable: BTreeMap<String, Inode>,
    name_changes: Vec<Change>,
    next_inode: u64,
    next_write_number: u64,
    /// Number of writes, syncs and directory changes that have begun. Faults and power cuts are
    /// scheduled by this count.
    operations: u64,
    crash_at: Option<u64>,
    faults: BTreeMap<u64, InjectedFault>,
    space: Space,
    latency: Latency,
    random: Random,
    /// At each operation, a killed process's write in flight reaches the disk with a chance of one
    /// in this many.
    orphan_arrives_one_in: u64,
    /// Whether writes are reported as durable although a power cut can lose them.
    lies_about_durability: bool,
}

impl MemoryDisk {
    /// An empty directory on a device with blocks of `block_bytes` bytes.
    pub fn new(block_bytes: u32) -> MemoryDisk {
        MemoryDisk::of(State::new(block_bytes))
    }

    fn of(state: State) -> MemoryDisk {
        MemoryDisk { state: Rc::new(RefCell::new(state)), mapping_hook: Rc::default() }
    }

    /// How many writes, syncs and directory changes have begun.
    pub fn operations(&self) -> u64 {
        self.state.borrow().operations
    }

    /// Cuts the power during the disk's operation `number`, so that neither it nor any later one
    /// completes. Writes, syncs and directory changes are counted from 0.
    pub fn crash_at(&self, number: u64) {
        self.state.borrow_mut().crash_at = Some(number);
    }

    /// Whether the power is cut. Pending operations then never complete.
    pub fn crashed(&self) -> bool {
        self.state.borrow().crashed()
    }

    /// Injects `fault` into operation `number`, counted as in [`MemoryDisk::crash_at`].
    pub fn fail_at(&self, number: u64, fault: InjectedFault) {
        self.state.borrow_mut().faults.insert(number, fault);
    }

    /// Limits the total size of the files.
    pub fn set_capacity(&self, bytes: u64) {
        self.state.borrow_mut().space.capacity = Some(bytes);
    }

    /// Makes every write need free space, as on btrfs or ZFS.
    pub fn set_copy_on_write(&self, enabled: bool) {
        self.state.borrow_mut().space.copies_on_write = enabled;
    }

    /// Delays each write by up to `polls` polls of its future, drawn from `seed`, so that writes
    /// may complete out of order.
    pub fn set_latency(&self, polls: u32, seed: u64) {
        let mut state = self.state.borrow_mut();
        state.latency.write = polls;
        state.random = Random::new(seed);
    }

    /// Delays each sync of a file by up to `polls` polls of its future. Writes that complete
    /// meanwhile are not made durable.
    pub fn set_flush_latency(&self, polls: u32) {
        self.state.borrow_mut().latency.flush = polls;
    }

    /// Simulates a disk that lies: writes are reported as durable, but a power cut can lose them.
    pub fn set_lying(&self, lies: bool) {
        self.state.borrow_mut().lies_about_durability = lies;
    }

    /// Lets `hook` supply real copies of simulated files, for readers that use `mmap`. It lasts
    /// until a kill or power cut.
    pub fn set_mapping_hook(&self, hook: MappingHook) {
        self.mapping_hook.replace(Some(hook));
    }

    /// The directory as it is found after a power cut now.
    pub fn after_crash(&self, survival: Survival, seed: u64) -> MemoryDisk {
        let state = self.state.borrow();
        let mut random = Random::new(seed);
        let mut survivor = State { next_inode: state.next_inode, ..State::new(state.block_bytes) };
        survivor.names = surviving_names(&state, survival, &mut random);
        survivor.names_durable = survivor.names.clone();
        for inode in survivor.names.values() {
            let content = state.files.get(inode).cloned().unwrap_or_default();
            let bytes = content.after_crash(survival, &mut random);
            survivor.files.insert(*inode, Content::all_durable(bytes));
        }
        MemoryDisk::of(survivor)
    }

    /// The directory as the next process finds it after this one was killed. Completed writes are
    /// still seen, durable or not. Of the direct writes in flight some have arrived, some never
    /// will, and some arrive while the next process runs. Writes through the page cache end before
    /// their process does.
    pub fn after_kill(&self, seed: u64) -> MemoryDisk {
        let state = self.state.borrow();
        let mut random = Random::new(seed);
        let mut files = state.files.clone();
        for content in files.values_mut() {
            content.unsynced.retain_mut(|write| {
                let in_flight = write.progress == Progress::InFlight;
                if in_flight {
                    write.progress = Progress::Orphaned;
                }
                // A third of the writes in flight never arrive.
                !in_flight || random.below(3) != 0
            });
            for nth in 0..content.unsynced.len() {
                let UnsyncedWrite { durability, progress, .. } = content.unsynced[nth];
                let is_direct = durability == Durability::EachWrite;
                if progress == Progress::Orphaned && (!is_direct || random.coin()) {
                    content.complete_write(nth);
                }
            }
        }
        MemoryDisk::of(State {
            files,
            names: state.names.clone(),
            names_durable: state.names_durable.clone(),
            name_changes: state.name_changes.clone(),
            next_inode: state.next_inode,
            next_write_number: state.next_write_number,
            orphan_arrives_one_in: if random.coin() { 4 } else { 64 },
            random,
            ..State::new(state.block_bytes)
        })
    }

    /// A new simulated disk with the current contents of all files, including writes that are not
    /// durable on this one.
    pub fn copy(&self) -> MemoryDisk {
        let disk = MemoryDisk::new(self.block_bytes());
        for file in self.names() {
            disk.put(&file, self.bytes(&file));
        }
        disk
    }

    pub fn names(&self) -> Vec<String> {
        self.state.borrow().names.keys().cloned().collect()
    }

    /// The contents of a file as readers see them, durable or not. Empty if the file does not
    /// exist.
    pub fn bytes(&self, name: &str) -> Vec<u8> {
        self.state.borrow().visible_bytes(name).unwrap_or_default().to_vec()
    }

    /// Creates or replaces a file, durably.
    pub fn put(&self, name: &str, bytes: Vec<u8>) {
        let mut state = self.state.borrow_mut();
        let inode = state.allocate_inode();
        state.names.insert(name.to_owned(), inode);
        state.names_durable.insert(name.to_owned(), inode);
        state.files.insert(inode, Content::all_durable(bytes));
    }

    /// Removes a file, durably.
    pub fn take(&self, name: &str) {
        let mut state = self.state.borrow_mut();
        state.names.remove(name);
        state.names_durable.remove(name);
    }

    /// Inverts the bits of `mask` in one byte of a file, durably.
    pub fn corrupt(&self, name: &str, offset: usize, mask: u8) {
        let mut bytes = self.bytes(name);
        if let Some(byte) = bytes.get_mut(offset) {
            *byte ^= mask;
        }
        self.put(name, bytes);
    }

    /// Inverts the bits of `mask` in one byte of a file that may be open. Its writes in flight
    /// continue.
    pub fn decay(&self, name: &str, offset: usize, mask: u8) {
        let mut state = self.state.borrow_mut();
        let Some(inode) = state.names.get(name).copied() else { return };
        let content = state.files.entry(inode).or_default();
        for image in [&mut content.visible, &mut content.durable] {
            if let Some(byte) = image.get_mut(offset) {
                *byte ^= mask;
            }
        }
    }

    /// Runs `change` on the directory as one disk operation. It may take effect even if the power
    /// is cut during that operation.
    async fn apply_to_directory<T>(
        &self,
        change: impl FnOnce(&mut State) -> io::Result<T>,
    ) -> io::Result<T> {
        self.state.borrow_mut().begin_operation_or_fail()?;
        let result = change(&mut self.state.borrow_mut());
        hang_if_power_is_cut(&self.state).await;
        result
    }
}

async fn hang_if_power_is_cut(state: &Rc<RefCell<State>>) {
    simulate_latency(state, 0).await;
}

/// Simulates I/O latency by returning `Pending` `polls` times. Never completes once the simulated
/// disk has lost power.
async fn simulate_latency(state: &Rc<RefCell<State>>, mut polls: u64) {
    poll_fn(|context| {
        if state.borrow().crashed() {
            return Poll::Pending;
        }
        if polls == 0 {
            return Poll::Ready(());
        }
        polls -= 1;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

impl State {
    fn new(block_bytes: u32) -> State {
        State { block_bytes, orphan_arrives_one_in: 1, ..State::default() }
    }

    fn draw_sync_polls(&mut self) -> u64 {
        match u64::from(self.latency.flush) {
            0 => 0,
            polls_max => self.random.below(polls_max + 1),
        }
    }

    /// Drops files that no name refers to, now or after a power cut.
    fn drop_unnamed_files(&mut self) {
        let State { files, names, names_durable, name_changes, .. } = self;
        let mut named: Vec<Inode> = names.values().chain(names_durable.values()).copied().collect();
        named.extend(name_changes.iter().map(|change| change.inode));
        files.retain(|inode, _| named.contains(inode));
    }

    fn allocate_inode(&mut self) -> Inode {
        self.next_inode += 1;
        Inode(self.next_inode - 1)
    }

    fn crashed(&self) -> bool {
        self.crash_at.is_some_and(|number| self.operations > number)
    }

    /// Counts a new disk operation, and returns the fault injected into it, if any. A killed
    /// process's writes may arrive now.
    fn begin_operation(&mut self) -> Option<InjectedFault> {
        let fault = self.faults.get(&self.operations).copied();
        self.operations += 1;
        self.maybe_complete_orphans();
        fault
    }

    /// Counts a new disk operation, and returns an I/O error if a fault of any kind was injected
    /// into it.
    fn begin_operation_or_fail(&mut self) -> io::Result<()> {
        self.begin_operation().map_or(Ok(()), |_| Err(io::Error::other("injected fault")))
    }

    /// For each file, randomly decides whether to complete a write that a killed process has left
    /// in flight.
    fn maybe_complete_orphans(&mut self) {
        for content in self.files.values_mut() {
            let orphaned = |write: &UnsyncedWrite| write.progress == Progress::Orphaned;
            if let Some(nth) = content.unsynced.iter().position(orphaned)
                && self.random.below(self.orphan_arrives_one_in) == 0
            {
                content.complete_write(nth);
            }
        }
    }

    fn visible_bytes(&self, name: &str) -> Option<&[u8]> {
        let inode = self.names.get(name)?;
        self.files.get(inode).map(|content| content.visible.as_slice())
    }

    fn length(&self, inode: &Inode) -> u64 {
        self.files.get(inode).map_or(0, |content| content.visible.len() as u64)
    }

    fn used_bytes(&self) -> u64 {
        self.names.values().map(|inode| self.length(inode)).sum()
    }

    /// Fails if the files would exceed the capacity after growing by `bytes`.
    fn check_space(&self, bytes: u64) -> io::Result<()> {
        if self.space.capacity.is_some_and(|capacity| self.used_bytes() + bytes > capacity) {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk is full"));
        }
        Ok(())
    }

    fn not_found(name: &str) -> io::Error {
        io::Error::new(io::ErrorKind::NotFound, format!("{name}: no such file"))
    }
}

impl Content {
    fn all_durable(bytes: Vec<u8>) -> Content {
        Content { visible: bytes.clone(), durable: bytes, unsynced: Vec::new() }
    }

    /// Copies `data` to `offset` in a file's contents `image`, which grow with zeros if necessary.
    fn write_at(image: &mut Vec<u8>, offset: usize, data: &[u8]) {
        image.resize(image.len().max(offset), 0);
        let (overwritten, appended) = data.split_at(data.len().min(image.len() - offset));
        image[offset..][..overwritten.len()].copy_from_slice(overwritten);
        image.extend_from_slice(appended);
    }

    /// Extends a file's contents with zeros to the length `bytes`.
    fn lengthen(image: &mut Vec<u8>, bytes: usize) {
        if image.len() >= bytes / 2 {
            return image.resize(bytes, 0);
        }
        // Allocate instead of resizing: zeroed memory is free until it is touched, and most of a
        // preallocated file never is.
        let mut longer = vec![0; bytes];
        longer[..image.len()].copy_from_slice(image);
        *image = longer;
    }

    /// Completes the file's `nth` unsynced write: readers see its data from now on, but a power cut
    /// may still lose it.
    fn complete_write(&mut self, nth: usize) {
        let write = &mut self.unsynced[nth];
        write.progress = Progress::Done;
        Content::write_at(&mut self.visible, write.offset, &write.data);
    }

    fn completed_writes(&self) -> Vec<u64> {
        let completed = self.unsynced.iter().filter(|write| write.progress == Progress::Done);
        completed.map(|write| write.number).collect()
    }

    /// The file's bytes after a power cut: the durable ones, plus those sectors of the unsynced
    /// writes that `survival` keeps.
    fn after_crash(mut self, survival: Survival, random: &mut Random) -> Vec<u8> {
        for write in std::mem::take(&mut self.unsynced) {
            let sectors = write.data.len().div_ceil(SECTOR_BYTES) as u64;
            let surviving_prefix = random.below(sectors + 1);
            let survives_whole = random.coin();
            for (nth, sector) in write.data.chunks(SECTOR_BYTES).enumerate() {
                let survives = match survival {
                    Survival::None => false,
                    Survival::All => true,
                    Survival::WholeWrites => survives_whole,
                    Survival::Prefixes => (nth as u64) < surviving_prefix,
                    Survival::Sectors => random.coin(),
                };
                if survives {
                    Content::write_at(&mut self.durable, write.offset + nth * SECTOR_BYTES, sector);
                }
            }
        }
        self.durable
    }
}

/// The directory after a power cut, with a subset of its unsynced changes. A change of a file
/// survives only with all earlier changes of that file.
fn surviving_names(
    state: &State,
    survival: Survival,
    random: &mut Random,
) -> BTreeMap<String, Inode> {
    let mut names = state.names_durable.clone();
    let mut inodes_with_lost_change = Vec::new();
    for Change { inode, from, to } in &state.name_changes {
        let survives = match survival {
            Survival::None => false,
            Survival::All => true,
            Survival::WholeWrites | Survival::Prefixes | Survival::Sectors => random.coin(),
        };
        if !survives || inodes_with_lost_change.contains(&inode) {
            inodes_with_lost_change.push(inode);
            continue;
        }
        if let Some(from) = from {
            names.remove(from);
        }
        names.extend(to.clone().map(|to| (to, *inode)));
    }
    names
}

impl ReadDisk for MemoryDisk {
    type Map = Vec<u8>;

    fn path(&self, name: &str) -> String {
        name.to_owned()
    }

    async fn list(&self) -> io::Result<Vec<DirectoryEntry>> {
        hang_if_power_is_cut(&self.state).await;
        let state = self.state.borrow();
        let listed = |(name, inode)| DirectoryEntry {
            name: String::clone(name),
            bytes: state.length(inode),
        };
        Ok(state.names.iter().map(listed).collect())
    }

    fn file_path(&self, name: &str) -> Option<PathBuf> {
        let hook = self.mapping_hook.borrow().clone()?;
        hook(self, name)
    }

    /// Copies `range` of the file as readers see it: a simulated file cannot be mapped.
    fn map(&self, name: &str, range: Range<u64>) -> io::Result<Vec<u8>> {
        let state = self.state.borrow();
        let visible = state.visible_bytes(name).ok_or_else(|| State::not_found(name))?;
        let bytes = visible.get(range.start as usize..range.end as usize);
        Ok(bytes.ok_or(io::ErrorKind::UnexpectedEof)?.to_vec())
    }
}

impl Disk for MemoryDisk {
    type File = MemoryFile;
    type Buffer = Vec<u8>;

    fn block_bytes(&self) -> u32 {
        self.state.borrow().block_bytes
    }

    /// A buffer that is filled with a pattern, to expose code that relies on zeros.
    fn buffer(&self, bytes: usize) -> Vec<u8> {
        vec![0xa5; bytes]
    }

    async fn create(&self, name: &str) -> io::Result<MemoryFile> {
        let link = |state: &mut State| {
            let inode = state.allocate_inode();
            state.files.insert(inode, Content::default());
            state.names.insert(name.to_owned(), inode);
            state.name_changes.push(Change { inode, from: None, to: Some(name.into()) });
            Ok(inode)
        };
        let inode = self.apply_to_directory(link).await?;
        Ok(MemoryFile { state: self.state.clone(), inode, durability: Durability::OnSync })
    }

    async fn open(&self, name: &str) -> io::Result<MemoryFile> {
        hang_if_power_is_cut(&self.state).await;
        let inode = self.state.borrow().names.get(name).copied();
        let inode = inode.ok_or_else(|| State::not_found(name))?;
        Ok(MemoryFile { state: self.state.clone(), inode, durability: Durability::EachWrite })
    }

    async fn open_cached(&self, name: &str) -> io::Result<MemoryFile> {
        if !self.state.borrow().names.contains_key(name) {
            return self.create(name).await;
        }
        Ok(MemoryFile { durability: Durability::OnSync, ..self.open(name).await? })
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let rename = |state: &mut State| {
            let inode = state.names.remove(from).ok_or_else(|| State::not_found(from))?;
            state.names.insert(to.to_owned(), inode);
            state.name_changes.push(Change { inode, from: Some(from.into()), to: Some(to.into()) });
            Ok(())
        };
        self.apply_to_directory(rename).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        let unlink = |state: &mut State| {
            let inode = state.names.remove(name).ok_or_else(|| State::not_found(name))?;
            state.name_changes.push(Change { inode, from: Some(name.into()), to: None });
            Ok(())
        };
        self.apply_to_directory(unlink).await
    }

    async fn free_bytes(&self) -> u64 {
        let state = self.state.borrow();
        state.space.capacity.unwrap_or(u64::MAX / 2).saturating_sub(state.used_bytes())
    }

    async fn sync_directory(&self) -> io::Result<()> {
        let sync = |state: &mut State| {
            // A sync during which the power is cut makes nothing durable.
            if !state.crashed() {
                state.name_changes.clear();
                state.names_durable = state.names.clone();
                state.drop_unnamed_files();
            }
            Ok(())
        };
        self.apply_to_directory(sync).await
    }
}
