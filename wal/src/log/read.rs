//! Reads entries, for replay after an opening and for followers that lag.

use super::Log;
use crate::disk::{Disk, ReadDisk};
use crate::error::{LogDamage, ReadError, file_error};
use crate::format::{Frame, FrameKind, LogPosition, SegmentHeader};
use crate::index::{EntryLocation, EntryLocations};
use crate::segment;

/// The entries of an open log or of an [`Offline`](crate::Offline) one.
pub struct LogEntries<'a, D> {
    pub(super) disk: &'a D,
    pub(super) locations: &'a EntryLocations,
    pub(super) segments: Vec<SegmentHeader>,
    /// Frames that start before this position are durable.
    pub(super) durable_end: LogPosition,
}

impl<D: Disk> Log<D> {
    /// A reader of the log's entries. It returns only those that are durable now.
    pub fn entries(&self) -> LogEntries<'_, D> {
        let segments = self.segments.iter().map(|segment| segment.header).collect();
        LogEntries {
            disk: &self.disk,
            locations: &self.locations,
            segments,
            durable_end: self.durable_end(),
        }
    }

    /// The index and payload of the durable entries in `lo..hi`, up to about `bytes_max`. Blocks
    /// the thread.
    pub fn read(
        &self,
        lo: u64,
        hi: u64,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Vec<u8>)>, ReadError> {
        self.entries().read(lo, hi, bytes_max)
    }

    /// Reads an entry's payload without blocking the thread. The result is `None` if the entry is
    /// missing, damaged or not durable, or if its segment is recycled meanwhile.
    pub fn read_entry(&self, index: u64) -> impl Future<Output = Option<Vec<u8>>> + use<D> {
        let entries = self.entries();
        let location_and_salt =
            entries.locate(index).ok().map(|location| (location, entries.salt(&location)));
        let disk = self.disk.clone();
        async move {
            let (location, salt) = location_and_salt?;
            let bytes =
                disk.read(&segment::segment_name(location.segment), location.frame()).await.ok()?;
            verified_payload(&disk, index, &location, salt, &bytes).ok().map(<[u8]>::to_vec)
        }
    }
}

impl<D: ReadDisk> LogEntries<'_, D> {
    /// The index of the log's first entry; one more than [`last`](LogEntries::last) if the log is
    /// empty.
    pub fn first(&self) -> u64 {
        self.locations.first()
    }

    /// The index of the log's last entry, durable or not.
    pub fn last(&self) -> u64 {
        self.locations.last()
    }

    /// The index and payload of the durable entries in `lo..hi`: at least one, up to about
    /// `bytes_max`. Blocks the thread, so do not call it on the path of a request. To stream a long
    /// log, continue after the last entry returned.
    pub fn read(
        &self,
        lo: u64,
        hi: u64,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Vec<u8>)>, ReadError> {
        let mut locations = Vec::new();
        let mut bytes = 0;
        for index in lo..hi {
            let location = match self.locate(index) {
                Ok(location) => location,
                // Return the entries before this one. The caller gets the error when it continues
                // after them.
                Err(_) if index > lo => break,
                Err(error) => return Err(error),
            };
            locations.push(location);
            bytes += location.bytes as usize;
            if bytes >= bytes_max {
                break;
            }
        }
        let mut entries = Vec::new();
        // Read the entries of each segment together.
        for group in
            locations.chunk_by(|one, next| one.segment == next.segment && one.offset < next.offset)
        {
            self.read_from_segment(lo + entries.len() as u64, group, &mut entries)?;
        }
        Ok(entries)
    }

    /// The location of the entry at `index`, which must be durable.
    fn locate(&self, index: u64) -> Result<EntryLocation, ReadError> {
        match self.locations.get(index) {
            Some(location) if location.position() < self.durable_end => Ok(location),
            Some(_) => Err(ReadError::InFlight { index }),
            None if index < self.first() => Err(ReadError::Trimmed { index, first: self.first() }),
            None => Err(ReadError::Beyond { index, last: self.last() }),
        }
    }

    /// Reads the entries from `lo` on through one memory mapping. Their `locations` ascend within
    /// one segment.
    fn read_from_segment(
        &self,
        lo: u64,
        locations: &[EntryLocation],
        entries: &mut Vec<(u64, Vec<u8>)>,
    ) -> Result<(), ReadError> {
        let (Some(first), Some(last)) = (locations.first(), locations.last()) else {
            return Ok(());
        };
        let start = first.frame().start;
        let end = last.frame().end;
        let salt = self.salt(first);
        let name = segment::segment_name(first.segment);
        let map = self.disk.map(&name, start..end).map_err(file_error(self.disk, "read", &name))?;
        for (index, location) in (lo..).zip(locations) {
            let at = location.frame().start - start;
            let rest = map.as_ref().get(at as usize..).unwrap_or_default();
            let payload = verified_payload(self.disk, index, location, salt, rest)?;
            entries.push((index, payload.to_vec()));
        }
        Ok(())
    }

    fn salt(&self, location: &EntryLocation) -> u32 {
        let segment = self.segments.iter().find(|segment| segment.id == location.segment);
        segment.expect("invariant: an indexed entry is in a segment of the log").salt
    }
}

/// Returns the payload of the entry whose frame begins `bytes`. The frame was valid when it was
/// written or when the log was opened, but may have been damaged since.
pub(super) fn verified_payload<'b>(
    disk: &impl ReadDisk,
    index: u64,
    location: &EntryLocation,
    salt: u32,
    bytes: &'b [u8],
) -> Result<&'b [u8], LogDamage> {
    let damage = |found: String| LogDamage {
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
