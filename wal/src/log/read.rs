//! Reads entries, for replay after an opening and for followers that lag.

use super::Log;
use crate::disk::{Disk, ReadDisk};
use crate::error::{Damage, ReadError, failed};
use crate::format::{Frame, FrameKind, LogPosition, SegmentHeader};
use crate::index::{EntryLocation, EntryLocations};
use crate::segment;

/// The entries of an open log or of an [`Offline`](crate::Offline) one.
pub struct LogEntries<'a, D> {
    pub(super) disk: &'a D,
    pub(super) index: &'a EntryLocations,
    pub(super) segments: Vec<SegmentHeader>,
    /// Frames that start before this position are durable.
    pub(super) durable_end: LogPosition,
}

impl<D: Disk> Log<D> {
    pub fn entries(&self) -> LogEntries<'_, D> {
        let segments = self.segments.iter().map(|segment| segment.header).collect();
        LogEntries {
            disk: &self.disk,
            index: &self.index,
            segments,
            durable_end: self.durable_end(),
        }
    }

    /// The index and payload of the durable entries in `lo..hi`, up to about `bytes_max`. Blocks the thread.
    pub fn read(
        &self,
        lo: u64,
        hi: u64,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Vec<u8>)>, ReadError> {
        self.entries().read(lo, hi, bytes_max)
    }

    /// Reads the payload of the entry at `index` without blocking the thread. The result is `None` if the entry is missing,
    /// damaged or not durable, or if its segment is recycled meanwhile.
    pub fn read_entry(&self, index: u64) -> impl Future<Output = Option<Vec<u8>>> + use<D> {
        let entries = self.entries();
        let run = entries.run(index, index.saturating_add(1), 1).unwrap_or_default();
        let found = run.first().map(|location| (*location, entries.salt(location)));
        let disk = self.disk.clone();
        async move {
            let (location, salt) = found?;
            let bytes =
                disk.read(&segment::segment_name(location.segment), location.frame()).await.ok()?;
            verify(&disk, index, &location, salt, &bytes).ok().map(<[u8]>::to_vec)
        }
    }
}

impl<D: ReadDisk> LogEntries<'_, D> {
    /// The index of the log's first entry; one more than [`last`](LogEntries::last) if the log is empty.
    pub fn first(&self) -> u64 {
        self.index.first()
    }

    /// The index of the log's last entry, durable or not.
    pub fn last(&self) -> u64 {
        self.index.last()
    }

    /// The index and payload of the durable entries in `lo..hi`: at least one, up to about `bytes_max`. Blocks the thread, so do
    /// not call it on the path of a request. To stream a long log, continue after the last entry returned.
    pub fn read(
        &self,
        lo: u64,
        hi: u64,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Vec<u8>)>, ReadError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut index = lo;
        while index < hi && (entries.is_empty() || bytes < bytes_max) {
            let run = match self.run(index, hi, bytes_max - bytes) {
                Ok(run) => run,
                // Return the entries read so far. The caller gets the error when it continues after them.
                Err(_) if !entries.is_empty() => break,
                Err(error) => return Err(error),
            };
            bytes += run.iter().map(|location| location.bytes as usize).sum::<usize>();
            self.read_run(index, &run, &mut entries)?;
            index += run.len() as u64;
        }
        Ok(entries)
    }

    /// The locations of durable entries from `lo` on that follow each other in one segment: at least one, up to about
    /// `bytes_max`.
    fn run(&self, lo: u64, hi: u64, bytes_max: usize) -> Result<Vec<EntryLocation>, ReadError> {
        if lo < self.index.first() {
            return Err(ReadError::Trimmed { index: lo, first: self.index.first() });
        }
        let mut run: Vec<EntryLocation> = Vec::new();
        let mut bytes = 0;
        for index in lo..hi {
            let Some(location) = self.index.get(index) else {
                break;
            };
            if let Some(last) = run.last() {
                let apart = location.segment != last.segment || location.offset < last.offset;
                if apart || bytes >= bytes_max {
                    break;
                }
            }
            if location.position() >= self.durable_end {
                return if run.is_empty() { Err(ReadError::InFlight { index }) } else { Ok(run) };
            }
            bytes += location.bytes as usize;
            run.push(location);
        }
        if run.is_empty() {
            return Err(ReadError::Beyond { index: lo, last: self.index.last() });
        }
        Ok(run)
    }

    /// Reads consecutive entries of one segment, at the locations from [`run`](LogEntries::run), through one memory mapping.
    fn read_run(
        &self,
        lo: u64,
        run: &[EntryLocation],
        entries: &mut Vec<(u64, Vec<u8>)>,
    ) -> Result<(), ReadError> {
        let (Some(first), Some(last)) = (run.first(), run.last()) else {
            return Ok(());
        };
        let start = first.frame().start;
        let end = last.frame().end;
        let salt = self.salt(first);
        let name = segment::segment_name(first.segment);
        let map = self.disk.map(&name, start..end).map_err(failed(self.disk, "read", &name))?;
        for (index, location) in (lo..).zip(run) {
            let at = location.frame().start - start;
            let rest = map.as_ref().get(at as usize..).unwrap_or_default();
            let payload = verify(self.disk, index, location, salt, rest)?;
            entries.push((index, payload.to_vec()));
        }
        Ok(())
    }

    fn salt(&self, location: &EntryLocation) -> u32 {
        let segment = self.segments.iter().find(|segment| segment.id == location.segment);
        segment.expect("invariant: an indexed entry is in a segment of the log").salt
    }
}

/// Returns the payload of the entry whose frame begins `bytes`. The frame was valid when it was written or when the log was
/// opened, but may have been damaged since.
fn verify<'b>(
    disk: &impl ReadDisk,
    index: u64,
    location: &EntryLocation,
    salt: u32,
    bytes: &'b [u8],
) -> Result<&'b [u8], Damage> {
    let damage = |found: String| Damage {
        file: disk.path(&segment::segment_name(location.segment)),
        offset: u64::from(location.offset),
        found,
        expected: format!("entry {index} of {} bytes", location.bytes),
    };
    let frame = Frame::decode(bytes, salt).map_err(|fault| damage(fault.to_string()))?;
    let Frame { kind, segment, payload, .. } = frame;
    let expected = (FrameKind::Entry, index, location.segment, location.bytes as usize);
    if (kind, frame.index, segment, payload.len()) != expected {
        return Err(damage(format!("{kind:?} {} of {} bytes", frame.index, payload.len())));
    }
    Ok(payload)
}
