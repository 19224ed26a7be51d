//! Segment files: their names, how they are made and used again.
//!
//! A file has three names in turn, which tell how far its contents can be trusted:
//!
//! ```text
//!   ID.fill      being filled with zeros; worthless after a crash, removed
//!   ID.spare     complete, its blocks allocated and written, but no part of the log
//!   ID.segment   part of the log, or ready to be: its header is durable and has the same ID
//! ```
//!
//! The name of a spare contains the segment's old id, because the file still holds frames with that
//! id: an id is not used again while any file may contain it (see [`SegmentId`]).
//!
//! Each step is durable before the next begins:
//!
//! 1. `ID.fill`: its space is reserved, then come zeros, in chunks, and one sync. From here on no write
//!    to the file changes its metadata.
//! 2. The header, with the new id. The file is not a segment yet, so a torn header does no harm.
//! 3. Renamed to `ID.segment`, directory synced. Only now may a frame be written.
//!
//! A spare skips step 1. Segments that are no longer needed are renamed to spares, the oldest first
//! and each synced before the next, so that a crash leaves no hole in the log.
//!
//! Only the process that created a file writes to it. Writes of an earlier, killed process may arrive
//! long after the next one has started. They land after the end of a segment, where nothing is read
//! any more, or in a file without a name.

use std::io;
use std::ops::RangeInclusive;
use std::rc::Rc;

use urd_base::coverage::RarePath;

use crate::disk::{DirectoryEntry, Disk, File, ReadDisk};
use crate::error::{FileError, failed};
use crate::format::{self, SegmentHeader, SegmentId};

const SEGMENT_SUFFIX: &str = ".segment";
const SPARE_SUFFIX: &str = ".spare";
const FILL_SUFFIX: &str = ".fill";

/// The beginning of the name of a file in which the log's owner marks the directory as its own. The log ignores that file.
pub const OWNER_PREFIX: &str = "urd-";
/// The end of the name that begins with [`OWNER_PREFIX`].
pub const OWNER_SUFFIX: &str = ".wal";

/// Whether `name` begins with [`OWNER_PREFIX`] and ends with [`OWNER_SUFFIX`].
pub fn is_owner_file(name: &str) -> bool {
    name.starts_with(OWNER_PREFIX) && name.ends_with(OWNER_SUFFIX)
}

/// Size of each write that fills a new segment with zeros. It is small, to delay a concurrent log write by under a millisecond.
const FILL_CHUNK_BYTES: u32 = 256 << 10;

/// Bounds of the number of segment files kept for reuse. Within the bounds, the log keeps as many as the last trim freed: it will
/// probably need as many again, and a new file must first be filled with zeros.
const SPARES: RangeInclusive<usize> = 2..=10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogFileName {
    Segment(SegmentId),
    Spare(SegmentId),
    Fill,
    Unknown,
}

impl LogFileName {
    pub(crate) fn parse(name: &str) -> LogFileName {
        if name.ends_with(FILL_SUFFIX) {
            return LogFileName::Fill;
        }
        if let Some(id) = name.strip_suffix(SEGMENT_SUFFIX).and_then(parse_id) {
            return LogFileName::Segment(id);
        }
        if let Some(id) = name.strip_suffix(SPARE_SUFFIX).and_then(parse_id) {
            return LogFileName::Spare(id);
        }
        LogFileName::Unknown
    }
}

/// Parses a segment id exactly as [`SegmentId`] prints it: no sign, no upper case, so that no two names mean one id.
fn parse_id(digits: &str) -> Option<SegmentId> {
    let id = SegmentId(u64::from_str_radix(digits, 16).ok()?);
    if id.0 == 0 || id.to_string() != digits {
        return None;
    }
    Some(id)
}

pub fn segment_name(id: SegmentId) -> String {
    format!("{id}{SEGMENT_SUFFIX}")
}

pub(crate) fn spare_name(id: SegmentId) -> String {
    format!("{id}{SPARE_SUFFIX}")
}

/// The files of the log's directory, sorted by name. So the segments are in the order of their ids.
pub(crate) async fn list_in_order(disk: &impl ReadDisk) -> Step<Vec<DirectoryEntry>> {
    let mut listed = disk.list().await.map_err(failed(disk, "list", ""))?;
    listed.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(listed)
}

/// An empty log segment that is ready for appends: its header is durable.
pub(crate) struct Ready<F> {
    pub(crate) header: SegmentHeader,
    pub(crate) file: Rc<F>,
}

type Step<T> = Result<T, FileError>;

/// A new file that has its space, and zeros up to an offset.
pub(crate) struct Filling<F> {
    pub(crate) header: SegmentHeader,
    pub(crate) file: F,
    pub(crate) filled: u32,
}

/// The next segment, at the beginning of a [`PrepareSegment`] and at its end.
pub(crate) enum NextSegment<F> {
    /// Only its header is chosen.
    Planned(SegmentHeader),
    Filling(Filling<F>),
    Ready(Ready<F>),
}

fn fill_name(id: SegmentId) -> String {
    format!("{id}{FILL_SUFFIX}")
}

/// Creates the log segment that `header` describes in a new file.
pub(crate) async fn make<D: Disk>(disk: &D, header: SegmentHeader) -> Step<Ready<D::File>> {
    let made = async {
        let mut filling = Filling::create(disk, header).await?;
        filling.fill(disk, header.bytes).await?;
        filling.finish(disk).await
    };
    removing_on_error(disk, header.id, &fill_name(header.id), made).await
}

/// Runs `step` of making segment `id` from the file `name`. An error removes the files, or retries with new ids would fill the
/// disk. `Log::open` removes any that stay.
async fn removing_on_error<T>(
    disk: &impl Disk,
    id: SegmentId,
    name: &str,
    step: impl Future<Output = Step<T>>,
) -> Step<T> {
    let result = step.await;
    if result.is_err() {
        RarePath::FailedSegment.mark();
        disk.remove(name).await.ok();
        disk.remove(&segment_name(id)).await.ok();
    }
    result
}

impl<F: File> Filling<F> {
    /// Creates the file of a new segment under its temporary name, and reserves its space. It has no zeros written yet.
    async fn create(disk: &impl Disk<File = F>, header: SegmentHeader) -> Step<Self> {
        let name = &fill_name(header.id);
        let file = disk.create(name).await.map_err(failed(disk, "create", name))?;
        file.allocate(header.bytes.into()).await.map_err(failed(
            disk,
            "reserve space for",
            name,
        ))?;
        Ok(Self { header, file, filled: 0 })
    }

    /// Writes zeros up to the offset `target` at least, or to the end of the file.
    async fn fill(&mut self, disk: &impl Disk<File = F>, target: u32) -> Step<()> {
        let name = fill_name(self.header.id);
        while self.filled < target.min(self.header.bytes) {
            let bytes = FILL_CHUNK_BYTES.min(self.header.bytes - self.filled);
            let mut zeros = disk.buffer(bytes as usize);
            zeros.as_mut().fill(0);
            write_all(disk, &name, &self.file, self.filled.into(), zeros).await?;
            self.filled += bytes;
        }
        Ok(())
    }

    /// Syncs the file, which must be filled with zeros, and turns it into an empty log segment.
    async fn finish(self, disk: &impl Disk<File = F>) -> Step<Ready<F>> {
        assert_eq!(self.filled, self.header.bytes, "invariant: a segment has zeros to its end");
        let name = &fill_name(self.header.id);
        self.file.sync().await.map_err(failed(disk, "sync", name))?;
        self.file.close().await.map_err(failed(disk, "close", name))?;
        begin(disk, name, self.header).await
    }

    /// Fills the file up to `target`, and makes it a segment if it is full then.
    async fn advance(mut self, disk: &impl Disk<File = F>, target: u32) -> Step<NextSegment<F>> {
        self.fill(disk, target).await?;
        if self.filled < self.header.bytes {
            return Ok(NextSegment::Filling(self));
        }
        self.finish(disk).await.map(NextSegment::Ready)
    }

    /// Removes the file of a log that closes.
    pub(crate) async fn discard(self, disk: &impl Disk<File = F>) -> Step<()> {
        let name = &fill_name(self.header.id);
        self.file.close().await.map_err(failed(disk, "close", name))?;
        disk.remove(name).await.map_err(failed(disk, "remove", name))
    }
}

/// Turns the zero-filled or recycled file `name` into an empty log segment: writes `header`, and durably renames it.
async fn begin<D: Disk>(disk: &D, name: &str, header: SegmentHeader) -> Step<Ready<D::File>> {
    let segment = &segment_name(header.id);
    let file = disk.open(name).await.map_err(failed(disk, "open", name))?;
    let mut block = disk.buffer(format::data_offset(header.block) as usize);
    let (record, rest) = block.as_mut().split_at_mut(format::SEGMENT_HEADER_BYTES);
    record.copy_from_slice(&header.encode());
    rest.fill(0);
    write_all(disk, name, &file, 0, block).await?;
    disk.rename(name, segment).await.map_err(failed(disk, "rename", name))?;
    disk.sync_directory().await.map_err(failed(disk, "sync the directory of", segment))?;
    Ok(Ready { header, file: Rc::new(file) })
}

/// Writes the whole buffer. A short write is reported as a full disk.
async fn write_all<D: Disk>(
    disk: &D,
    name: &str,
    file: &D::File,
    offset: u64,
    buffer: D::Buffer,
) -> Step<()> {
    let bytes = buffer.as_ref().len();
    let written = file.write(offset, buffer).await.map_err(failed(disk, "write", name))?;
    if written == bytes {
        return Ok(());
    }
    let source =
        io::Error::new(io::ErrorKind::StorageFull, format!("{written} of {bytes} bytes written"));
    Err(failed(disk, "write", name)(source))
}

/// Takes a segment out of the log, durably: keeps its file for reuse or removes it, according to `keep`. Returns whether the file
/// was kept. A missing file is not an error: an earlier attempt may have failed half-way.
pub(crate) async fn retire<D: Disk>(disk: &D, id: SegmentId, keep: Keep) -> Step<Keep> {
    let name = segment_name(id);
    let retired = match keep {
        Keep::AsSpare => disk.rename(&name, &spare_name(id)).await,
        Keep::No => disk.remove(&name).await,
    };
    let kept = match retired {
        Ok(()) => keep,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Keep::No,
        Err(error) => return Err(failed(disk, "retire", &name)(error)),
    };
    disk.sync_directory().await.map_err(failed(disk, "sync the directory of", &name))?;
    Ok(kept)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    AsSpare,
    No,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retired {
    pub(crate) id: SegmentId,
    pub(crate) bytes: u32,
    pub(crate) origin: SegmentOrigin,
}

/// Whether this process or an earlier one wrote a log segment. Only the files of this process may be reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentOrigin {
    /// This process created the segment, so no delayed write of another process can reach its file.
    This,
    /// An earlier process wrote the segment. Its delayed writes may still reach the file, so this process never writes to it.
    Earlier,
}

/// A background job that recycles trimmed log segments and creates the next one. See [`Log::prepare`](crate::Log::prepare).
#[must_use = "does nothing until it is run"]
pub struct PrepareSegment<D: Disk> {
    pub(crate) disk: D,
    /// Segment files to close, because their last write has completed.
    pub(crate) close: Vec<Rc<D::File>>,
    /// Trimmed segments to recycle or remove, oldest first.
    pub(crate) retire: Vec<Retired>,
    /// Files outside the log that are kept for reuse as segments. This process created them all, with `segment_bytes` each.
    pub(crate) spares: Vec<SegmentId>,
    pub(crate) next: Option<NextSegment<D::File>>,
    /// The offset up to which this job fills a new file with zeros.
    pub(crate) fill_target: u32,
    pub(crate) segment_bytes: u32,
}

/// The result of the job that recycles trimmed segments and creates the next one, for [`Log::prepared`](crate::Log::prepared).
#[must_use = "the log waits for it"]
pub struct PreparedSegment<D: Disk> {
    pub(crate) next: Option<NextSegment<D::File>>,
    pub(crate) spares: Vec<SegmentId>,
    /// Trimmed log segments that could not be recycled or removed because of an error.
    pub(crate) retire: Vec<Retired>,
    pub(crate) error: Option<FileError>,
}

impl<D: Disk> PrepareSegment<D> {
    /// Recycles trimmed log segments and creates the next one. Run it on a background task queue. It fills a new file with zeros
    /// one small write at a time, so that appends to the log are not held up.
    pub async fn run(mut self) -> PreparedSegment<D> {
        let error = self.steps().await.err();
        PreparedSegment { next: self.next, spares: self.spares, retire: self.retire, error }
    }

    /// Closes the files of finished segments, recycles trimmed ones, and then works on the next segment, which may reuse one.
    async fn steps(&mut self) -> Step<()> {
        for file in self.close.drain(..) {
            close(&self.disk, file).await?;
        }
        if !self.retire.is_empty() {
            self.recycle().await?;
        }
        if let Some(next) = self.next.take() {
            self.next = Some(self.advance(next).await?);
        }
        Ok(())
    }

    /// Brings the next segment closer to being ready. A spare (the file of a trimmed segment) only needs a new header. A new file
    /// is filled with zeros up to `fill_target`, so it may take several jobs.
    async fn advance(&mut self, next: NextSegment<D::File>) -> Step<NextSegment<D::File>> {
        let disk = &self.disk;
        let target = self.fill_target;
        match next {
            NextSegment::Planned(header) => {
                if let Some(spare) = self.spares.pop() {
                    RarePath::ReusedSegment.mark();
                    let name = spare_name(spare);
                    let begun = begin(disk, &name, header);
                    return removing_on_error(disk, header.id, &name, begun)
                        .await
                        .map(NextSegment::Ready);
                }
                let step =
                    async { Filling::create(disk, header).await?.advance(disk, target).await };
                removing_on_error(disk, header.id, &fill_name(header.id), step).await
            }
            NextSegment::Filling(filling) => {
                let id = filling.header.id;
                removing_on_error(disk, id, &fill_name(id), filling.advance(disk, target)).await
            }
            NextSegment::Ready(_) => Ok(next),
        }
    }

    /// Keeps the files of trimmed segments for reuse as new segments, and removes the files that are not needed.
    async fn recycle(&mut self) -> Step<()> {
        let spares_max = self.retire.len().clamp(*SPARES.start(), *SPARES.end());
        for spare in self.spares.split_off(spares_max.min(self.spares.len())) {
            // Ignore a failed removal of a surplus spare file: the next `Log::open` removes it.
            self.disk.remove(&spare_name(spare)).await.ok();
        }
        while let Some(retired) = self.retire.first().copied() {
            let is_reusable =
                retired.bytes == self.segment_bytes && retired.origin == SegmentOrigin::This;
            let is_needed = self.spares.len() < spares_max;
            let keep = if is_reusable && is_needed { Keep::AsSpare } else { Keep::No };
            let kept = retire(&self.disk, retired.id, keep).await?;
            self.retire.remove(0);
            if kept == Keep::AsSpare {
                self.spares.push(retired.id);
            }
        }
        Ok(())
    }
}

/// Closes a file. If the finished future of its last write still holds the file, dropping that future closes it.
pub(crate) async fn close<D: Disk>(disk: &D, file: Rc<D::File>) -> Step<()> {
    match Rc::try_unwrap(file) {
        Ok(file) => file.close().await.map_err(failed(disk, "close", "a segment")),
        Err(_) => Ok(()),
    }
}
