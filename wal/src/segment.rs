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
//! 1. `ID.fill`: its space is reserved, then come zeros, in chunks, and one sync. From here on no
//!    write to the file changes its metadata.
//! 2. The header, with the new id. The file is not a segment yet, so a torn header does no harm.
//! 3. Renamed to `ID.segment`, directory synced. Only now may a frame be written.
//!
//! A spare skips step 1. Segments that are no longer needed are renamed to spares, the oldest first
//! and each synced before the next, so that a crash leaves no hole in the log.
//!
//! Only the process that created a file writes to it. Writes of an earlier, killed process may
//! arrive long after the next one has started. They land after the end of a segment, where nothing
//! is read any more, or in a file without a name.

use std::io;
use std::ops::RangeInclusive;
use std::rc::Rc;

use urd_base::coverage::RarePath;

use crate::disk::{DirectoryEntry, Disk, File, ReadDisk};
use crate::error::{LogFileError, file_error};
use crate::format::{self, SegmentHeader, SegmentId};

const SEGMENT_SUFFIX: &str = ".segment";
const SPARE_SUFFIX: &str = ".spare";
const FILL_SUFFIX: &str = ".fill";

/// The beginning of the name of a file in which the log's owner marks the directory as its own. The
/// log ignores that file.
pub const OWNER_PREFIX: &str = "urd-";
/// The end of the name that begins with [`OWNER_PREFIX`].
pub const OWNER_SUFFIX: &str = ".wal";

/// Whether `name` is that of the file, `urd-TOKEN.wal`, by which a member marks the log's directory
/// as belonging to its data.
pub fn is_owner_file(name: &str) -> bool {
    name.starts_with(OWNER_PREFIX) && name.ends_with(OWNER_SUFFIX)
}

/// Size of each write that fills a new segment with zeros. It is small, to delay a concurrent log
/// write by under a millisecond.
const FILL_CHUNK_BYTES: u32 = 256 << 10;

/// Bounds of the number of segment files kept for reuse. Within the bounds, the log keeps as many
/// as the last trim freed: it will probably need as many again, and a new file must first be filled
/// with zeros.
const SPARE_COUNT_BOUNDS: RangeInclusive<usize> = 2..=10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogFileName {
    Segment(SegmentId),
    Spare(SegmentId),
    BeingZeroed,
    Unknown,
}

impl LogFileName {
    pub(crate) fn parse(name: &str) -> LogFileName {
        let (stem, suffix) = name.split_at(name.rfind('.').unwrap_or(name.len()));
        match (parse_id(stem), suffix) {
            (_, FILL_SUFFIX) => LogFileName::BeingZeroed,
            (Some(id), SEGMENT_SUFFIX) => LogFileName::Segment(id),
            (Some(id), SPARE_SUFFIX) => LogFileName::Spare(id),
            _ => LogFileName::Unknown,
        }
    }
}

/// Parses a segment id exactly as [`SegmentId`] prints it: no sign, no upper case, so that no two
/// names mean one id.
fn parse_id(digits: &str) -> Option<SegmentId> {
    let id = SegmentId(u64::from_str_radix(digits, 16).ok()?);
    // Id 0 means "before every segment", so no file has it.
    (id.0 != 0 && id.to_string() == digits).then_some(id)
}

pub fn segment_name(id: SegmentId) -> String {
    format!("{id}{SEGMENT_SUFFIX}")
}

pub(crate) fn spare_name(id: SegmentId) -> String {
    format!("{id}{SPARE_SUFFIX}")
}

/// The files of the log's directory, sorted by name. So the segments are in the order of their ids.
pub(crate) async fn list_in_order(disk: &impl ReadDisk) -> FileResult<Vec<DirectoryEntry>> {
    let mut listed = disk.list().await.map_err(file_error(disk, "list", ""))?;
    listed.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(listed)
}

/// An empty log segment that is ready for appends: its header is durable.
pub(crate) struct ReadySegment<F> {
    pub(crate) header: SegmentHeader,
    pub(crate) file: Rc<F>,
}

type FileResult<T> = Result<T, LogFileError>;

/// A new file that has its space, and zeros up to an offset.
pub(crate) struct FillingFile<F> {
    pub(crate) header: SegmentHeader,
    pub(crate) file: F,
    pub(crate) filled_bytes: u32,
}

/// The next segment, at the beginning of a [`PrepareSegment`] and at its end.
pub(crate) enum NextSegment<F> {
    /// Only its header is chosen.
    Planned(SegmentHeader),
    Filling(FillingFile<F>),
    Ready(ReadySegment<F>),
}

fn filling_name(id: SegmentId) -> String {
    format!("{id}{FILL_SUFFIX}")
}

/// Creates a segment in a new file.
pub(crate) async fn make<D: Disk>(
    disk: &D,
    header: SegmentHeader,
) -> FileResult<ReadySegment<D::File>> {
    let steps = async {
        let mut filling = FillingFile::create(disk, header).await?;
        filling.write_zeros_up_to(disk, header.bytes).await?;
        filling.finish(disk).await
    };
    remove_files_on_error(disk, header.id, &filling_name(header.id), steps).await
}

/// Runs `step` of making segment `id` from the file `name`. After an error, removes that file under
/// both names, since retries with new ids would otherwise fill the disk. `Log::open` removes any
/// that stay.
async fn remove_files_on_error<T>(
    disk: &impl Disk,
    id: SegmentId,
    name: &str,
    step: impl Future<Output = FileResult<T>>,
) -> FileResult<T> {
    let result = step.await;
    if result.is_err() {
        RarePath::FailedSegment.mark_test_coverage();
        disk.remove(name).await.ok();
        disk.remove(&segment_name(id)).await.ok();
    }
    result
}

impl<F: File> FillingFile<F> {
    /// Creates the file of a new segment under its temporary name, and reserves its space. It has
    /// no zeros written yet.
    async fn create(disk: &impl Disk<File = F>, header: SegmentHeader) -> FileResult<Self> {
        let name = &filling_name(header.id);
        let file = disk.create(name).await.map_err(file_error(disk, "create", name))?;
        file.allocate(header.bytes.into()).await.map_err(file_error(
            disk,
            "reserve space for",
            name,
        ))?;
        Ok(Self { header, file, filled_bytes: 0 })
    }

    /// Writes zeros up to the offset `target_offset` at least, or to the end of the file.
    async fn write_zeros_up_to(
        &mut self,
        disk: &impl Disk<File = F>,
        target_offset: u32,
    ) -> FileResult<()> {
        let name = filling_name(self.header.id);
        while self.filled_bytes < target_offset.min(self.header.bytes) {
            let bytes = FILL_CHUNK_BYTES.min(self.header.bytes - self.filled_bytes);
            let mut zeros = disk.buffer(bytes as usize);
            zeros.as_mut().fill(0);
            write_all(disk, &name, &self.file, self.filled_bytes.into(), zeros).await?;
            self.filled_bytes += bytes;
        }
        Ok(())
    }

    /// Syncs the file, which must be filled with zeros, and turns it into an empty log segment.
    async fn finish(self, disk: &impl Disk<File = F>) -> FileResult<ReadySegment<F>> {
        assert_eq!(
            self.filled_bytes, self.header.bytes,
            "invariant: a segment has zeros to its end"
        );
        let name = &filling_name(self.header.id);
        self.file.sync().await.map_err(file_error(disk, "sync", name))?;
        self.file.close().await.map_err(file_error(disk, "close", name))?;
        make_segment_of(disk, name, self.header).await
    }

    /// Fills the file with zeros up to `target_offset`, and makes it a segment if it is full then.
    async fn advance(
        mut self,
        disk: &impl Disk<File = F>,
        target_offset: u32,
    ) -> FileResult<NextSegment<F>> {
        self.write_zeros_up_to(disk, target_offset).await?;
        if self.filled_bytes < self.header.bytes {
            return Ok(NextSegment::Filling(self));
        }
        self.finish(disk).await.map(NextSegment::Ready)
    }

    pub(crate) async fn discard(self, disk: &impl Disk<File = F>) -> FileResult<()> {
        let name = &filling_name(self.header.id);
        self.file.close().await.map_err(file_error(disk, "close", name))?;
        disk.remove(name).await.map_err(file_error(disk, "remove", name))
    }
}

/// Turns the zero-filled or recycled file `name` into an empty log segment: writes `header`, and
/// durably renames it.
async fn make_segment_of<D: Disk>(
    disk: &D,
    name: &str,
    header: SegmentHeader,
) -> FileResult<ReadySegment<D::File>> {
    let final_name = &segment_name(header.id);
    let file = disk.open(name).await.map_err(file_error(disk, "open", name))?;
    let mut header_area = disk.buffer(format::first_write_offset(header.block_bytes) as usize);
    let (record, rest) = header_area.as_mut().split_at_mut(format::SEGMENT_HEADER_BYTES);
    record.copy_from_slice(&header.encode());
    rest.fill(0);
    // No sync is needed: writes to a file from `Disk::open` are durable when they return.
    write_all(disk, name, &file, 0, header_area).await?;
    disk.rename(name, final_name).await.map_err(file_error(disk, "rename", name))?;
    disk.sync_directory().await.map_err(file_error(disk, "sync the directory of", final_name))?;
    Ok(ReadySegment { header, file: Rc::new(file) })
}

/// Writes the whole buffer. A short write is reported as a full disk.
async fn write_all<D: Disk>(
    disk: &D,
    name: &str,
    file: &D::File,
    offset: u64,
    buffer: D::Buffer,
) -> FileResult<()> {
    let bytes = buffer.as_ref().len();
    let written = file.write(offset, buffer).await.map_err(file_error(disk, "write", name))?;
    if written == bytes {
        return Ok(());
    }
    let source =
        io::Error::new(io::ErrorKind::StorageFull, format!("{written} of {bytes} bytes written"));
    Err(file_error(disk, "write", name)(source))
}

/// Takes a segment out of the log, durably: keeps its file for reuse or removes it, according to
/// `disposal`. Returns which of the two has happened. A missing file counts as removed: an earlier
/// attempt may have failed half-way.
pub(crate) async fn retire<D: Disk>(
    disk: &D,
    id: SegmentId,
    disposal: Disposal,
) -> FileResult<Disposal> {
    let name = segment_name(id);
    let result = match disposal {
        Disposal::KeepAsSpare => disk.rename(&name, &spare_name(id)).await,
        Disposal::Remove => disk.remove(&name).await,
    };
    let applied = match result {
        Ok(()) => disposal,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Disposal::Remove,
        Err(error) => return Err(file_error(disk, "retire", &name)(error)),
    };
    disk.sync_directory().await.map_err(file_error(disk, "sync the directory of", &name))?;
    Ok(applied)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disposal {
    KeepAsSpare,
    Remove,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trimmed {
    pub(crate) header: SegmentHeader,
    pub(crate) origin: SegmentOrigin,
    /// Whether it becomes a spare that is still [read](crate::log::retained).
    pub(crate) is_retained: bool,
}

/// Whether this process or an earlier one wrote a log segment. Only the files of this process may
/// be reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentOrigin {
    ThisProcess,
    /// An earlier process wrote the segment. Its delayed writes may still reach the file, so this
    /// process never writes to it.
    EarlierProcess,
}

/// A background job that recycles trimmed log segments and creates the next one. See
/// [`Log::prepare`](crate::Log::prepare).
#[must_use = "does nothing until it is run"]
pub struct PrepareSegment<D: Disk> {
    pub(crate) disk: D,
    /// Segment files to close, because their last write has completed.
    pub(crate) to_close: Vec<Rc<D::File>>,
    /// Segments without a write that are to be removed.
    pub(crate) outgrown: Vec<ReadySegment<D::File>>,
    /// Trimmed segments to recycle or remove, oldest first.
    pub(crate) to_recycle: Vec<Trimmed>,
    /// Retained segments and spares that are no longer needed. Each is a spare once `to_recycle` is empty.
    pub(crate) released: Vec<SegmentId>,
    /// Files outside the log that are kept for reuse as segments. This process created them all,
    /// with `segment_bytes` each.
    pub(crate) spares: Vec<SegmentId>,
    pub(crate) next: Option<NextSegment<D::File>>,
    /// The offset up to which this job fills a new file with zeros.
    pub(crate) fill_target: u32,
    pub(crate) measures_space: bool,
    pub(crate) segment_bytes: u32,
    /// See [`PrepareSegment::leaving_free`].
    pub(crate) left_free_bytes: u64,
}

/// The result of a [`PrepareSegment`], for
/// [`Log::finish_preparation`](crate::Log::finish_preparation).
#[must_use = "the log waits for it"]
pub struct PreparedSegment<D: Disk> {
    pub(crate) next: Option<NextSegment<D::File>>,
    pub(crate) spares: Vec<SegmentId>,
    /// Trimmed log segments that could not be recycled or removed because of an error.
    pub(crate) to_recycle: Vec<Trimmed>,
    pub(crate) released: Vec<SegmentId>,
    pub(crate) free_bytes: Option<u64>,
    pub(crate) error: Option<LogFileError>,
}

impl<D: Disk> PrepareSegment<D> {
    /// Makes the job fail as on a full disk, if a new file would leave less than `bytes` free.
    pub fn leaving_free(self, bytes: u64) -> Self {
        Self { left_free_bytes: bytes, ..self }
    }

    /// Run this on a background task queue.
    pub async fn run(mut self) -> PreparedSegment<D> {
        let measures_space = self.measures_space
            || !self.to_recycle.is_empty()
            || !self.released.is_empty()
            || matches!(self.next, Some(NextSegment::Planned(_)));
        let error = self.run_steps().await.err();
        let Self { disk, next, spares, to_recycle, released, .. } = self;
        let free_bytes = if measures_space { Some(disk.free_bytes().await) } else { None };
        PreparedSegment { next, spares, to_recycle, released, free_bytes, error }
    }

    async fn run_steps(&mut self) -> FileResult<()> {
        for file in self.to_close.drain(..) {
            close(&self.disk, file).await?;
        }
        for ReadySegment { header, file } in self.outgrown.drain(..) {
            close(&self.disk, file).await?;
            // After an error, the next `Log::open` removes the file.
            self.disk.remove(&segment_name(header.id)).await.ok();
        }
        if !self.to_recycle.is_empty() {
            self.recycle().await?;
        }
        for released in self.released.drain(..) {
            // After an error, the next `Log::open` removes the file.
            self.disk.remove_gradually(&spare_name(released)).await.ok();
        }
        if let Some(next) = self.next.take() {
            self.next = Some(self.advance_next_segment(next).await?);
        }
        Ok(())
    }

    /// A spare only needs a new header. A new file is filled up to `fill_target`, so it may take
    /// several jobs.
    async fn advance_next_segment(
        &mut self,
        next: NextSegment<D::File>,
    ) -> FileResult<NextSegment<D::File>> {
        let disk = &self.disk;
        let filling = match next {
            NextSegment::Planned(header) => {
                if let Some(spare) = self.spares.pop_if(|_| header.bytes == self.segment_bytes) {
                    RarePath::ReusedSegment.mark_test_coverage();
                    let name = spare_name(spare);
                    let reuse = make_segment_of(disk, &name, header);
                    return remove_files_on_error(disk, header.id, &name, reuse)
                        .await
                        .map(NextSegment::Ready);
                }
                let name = &filling_name(header.id);
                // If the file does not seem to fit, the file system decides: it may have space that
                // it does not report, such as root's.
                let left_bytes = disk.free_bytes().await.checked_sub(header.bytes.into());
                if left_bytes.is_some_and(|left| left < self.left_free_bytes) {
                    let full = io::ErrorKind::StorageFull.into();
                    return Err(file_error(disk, "reserve space for", name)(full));
                }
                let create = FillingFile::create(disk, header);
                remove_files_on_error(disk, header.id, name, create).await?
            }
            NextSegment::Filling(filling) => filling,
            NextSegment::Ready(_) => return Ok(next),
        };
        let id = filling.header.id;
        remove_files_on_error(disk, id, &filling_name(id), filling.advance(disk, self.fill_target))
            .await
    }

    fn can_reuse(&self, trimmed: Trimmed) -> bool {
        trimmed.header.bytes == self.segment_bytes && trimmed.origin == SegmentOrigin::ThisProcess
    }

    /// Turns trimmed segments into spares, and removes the surplus.
    async fn recycle(&mut self) -> FileResult<()> {
        let spares_max =
            self.to_recycle.len().clamp(*SPARE_COUNT_BOUNDS.start(), *SPARE_COUNT_BOUNDS.end());
        for spare in self.spares.split_off(spares_max.min(self.spares.len())) {
            // Ignore a failed removal of a surplus spare file: the next `Log::open` removes it.
            self.disk.remove(&spare_name(spare)).await.ok();
        }
        while let Some(trimmed) = self.to_recycle.first().copied() {
            let is_needed =
                trimmed.is_retained || (self.can_reuse(trimmed) && self.spares.len() < spares_max);
            let disposal = if is_needed { Disposal::KeepAsSpare } else { Disposal::Remove };
            let applied = retire(&self.disk, trimmed.header.id, disposal).await?;
            self.to_recycle.remove(0);
            if applied == Disposal::KeepAsSpare && !trimmed.is_retained {
                self.spares.push(trimmed.header.id);
            }
        }
        Ok(())
    }
}

/// Closes a file. If the finished future of its last write still holds the file, dropping that
/// future closes it.
pub(crate) async fn close<D: Disk>(disk: &D, file: Rc<D::File>) -> FileResult<()> {
    match Rc::try_unwrap(file) {
        Ok(file) => file.close().await.map_err(file_error(disk, "close", "a segment")),
        Err(_) => Ok(()),
    }
}
