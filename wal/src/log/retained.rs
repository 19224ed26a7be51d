//! Keeps trimmed entries readable, for members that lag.
//!
//! Their segments leave the log as spares, which are removed once their entries are released.
//! Recovery reads no spares, so retained entries can neither slow down nor prevent a restart. They
//! are [found again](super::earlier) afterwards.

use std::collections::VecDeque;
use std::ops::Range;

use super::Log;
use super::earlier::UnreadSegments;
use super::read::verified_payload;
use crate::disk::Disk;
use crate::error::{ReadError, file_error};
use crate::format::{SegmentHeader, SegmentId};
use crate::index::{EntryLocation, EntryLocations};
use crate::segment::{self, SegmentOrigin, Trimmed};

/// Retention leaves space for this many segments, and then takes half of the rest at most.
pub(super) const FREE_SEGMENTS_MIN: u64 = 4;

/// Which trimmed entries a log retains. Beyond a limit, the oldest are released.
#[derive(Clone, Copy, Debug, Default)]
pub struct RetentionLimits {
    pub first_needed: u64,
    pub payload_bytes: u64,
    pub file_bytes: u64,
}

/// Unless `locations` is empty, it ends just before the log's first entry.
#[derive(Default)]
pub(super) struct Retained {
    limits: RetentionLimits,
    locations: EntryLocations,
    payload_bytes: u64,
    segments: VecDeque<Trimmed>,
    pub(super) unread: UnreadSegments,
    /// Measured at the opening, for each new segment, and after each [`Log::retain`] that leaves files.
    pub(super) free_bytes: u64,
    /// See [`Log::set_spare_bytes`].
    pub(super) spare_bytes: Option<u64>,
    pub(super) needs_free_bytes: bool,
    pub(super) released: Vec<SegmentId>,
}

impl Retained {
    /// Takes the needed ones of the entries before `index`, which `log` is about to drop.
    pub(super) fn take_entries(&mut self, log: &EntryLocations, index: u64) {
        let first = log.first().max(self.limits.first_needed);
        if self.oldest().is_none() {
            self.locations.restart(first - 1);
        }
        for index in first..index {
            let location =
                log.get(index).expect("invariant: the log has the entries that it trims");
            assert!(self.locations.put(index, location), "invariant: no entry is skipped");
            self.payload_bytes += u64::from(location.bytes);
        }
        if first > log.first() {
            self.release_unread();
        }
        self.release_surplus();
    }

    /// Adds the segment before the oldest one. `locations` end just before the entry `next`, which
    /// was the first.
    pub(super) fn prepend(
        &mut self,
        header: SegmentHeader,
        next: u64,
        locations: &[EntryLocation],
    ) {
        if self.oldest().is_none() {
            self.locations.restart(next - 1);
        }
        for location in locations.iter().rev() {
            self.locations.prepend(*location);
            self.payload_bytes += u64::from(location.bytes);
        }
        let origin = SegmentOrigin::EarlierProcess;
        self.segments.push_front(Trimmed { header, origin, is_retained: true });
        self.release_surplus();
    }

    pub(super) fn release_unread(&mut self) {
        self.released.extend(self.unread.take_all());
    }

    /// Takes a trimmed segment if it may have retained entries.
    pub(super) fn take_segment(&mut self, trimmed: Trimmed) -> bool {
        let is_needed = self.oldest().is_some_and(|oldest| oldest.segment <= trimmed.header.id);
        self.segments.extend(is_needed.then_some(trimmed));
        is_needed
    }

    pub(super) fn release_all(&mut self) {
        self.locations = EntryLocations::default();
        self.payload_bytes = 0;
        self.released.extend(self.segments.drain(..).map(|it| it.header.id));
    }

    fn release_surplus(&mut self) {
        let RetentionLimits { first_needed, payload_bytes, file_bytes } = self.limits;
        let mut used_bytes = self.file_bytes();
        let segment_bytes = self.segments.back().map_or(0, |it| u64::from(it.header.bytes));
        let available_bytes = self.free_bytes.saturating_add(used_bytes);
        let file_bytes =
            file_bytes.min(available_bytes.saturating_sub(FREE_SEGMENTS_MIN * segment_bytes) / 2);
        while let Some(oldest) = self.oldest() {
            while let Some(unused) = self.segments.pop_front_if(|it| it.header.id < oldest.segment)
            {
                used_bytes -= u64::from(unused.header.bytes);
                self.released.push(unused.header.id);
            }
            if self.locations.first() >= first_needed
                && self.payload_bytes <= payload_bytes
                && used_bytes <= file_bytes
            {
                return;
            }
            self.locations.trim(self.locations.first() + 1);
            self.payload_bytes -= u64::from(oldest.bytes);
            self.release_unread();
        }
        self.release_all();
    }

    fn oldest(&self) -> Option<EntryLocation> {
        self.locations.get(self.locations.first())
    }

    fn file_bytes(&self) -> u64 {
        self.segments.iter().map(|it| u64::from(it.header.bytes)).sum()
    }
}

impl<D: Disk> Log<D> {
    /// Sets the limits for later trims, and releases what exceeds them now. Call it regularly,
    /// because the free space changes.
    pub fn retain(&mut self, limits: RetentionLimits) {
        self.retained.limits = limits;
        self.retained.release_surplus();
        if limits.first_needed >= self.first_retained() || limits.file_bytes == 0 {
            self.retained.release_unread();
        }
        self.retained.needs_free_bytes = !self.retained.segments.is_empty();
    }

    /// The first entry that [`Log::read_in_background`] can read.
    pub fn first_retained(&self) -> u64 {
        self.retained.oldest().map_or(self.first_index(), |_| self.retained.locations.first())
    }

    /// The size of the files that exist only for retained entries.
    pub fn retained_bytes(&self) -> u64 {
        self.retained.file_bytes()
    }

    /// Reads the payloads of the first of these durable entries, retained or not: at least one, and
    /// as many as lie within `bytes_max` of one segment.
    pub fn read_in_background(
        &self,
        indexes: Range<u64>,
        bytes_max: u64,
    ) -> impl Future<Output = Result<Vec<Vec<u8>>, ReadError>> + use<D> {
        let index = indexes.start;
        let first = self.first_retained();
        let found = self.locate_adjacent(indexes, bytes_max);
        let disk = self.disk.clone();
        async move {
            let (header, locations) = found.ok_or(ReadError::Trimmed { index, first })?;
            let start = locations[0].frame().start;
            let range = start..locations[locations.len() - 1].frame().end;
            // The segment can become a spare at any time. If it is reused, its frames do not verify.
            let name = segment::segment_name(header.id);
            let bytes = match disk.read(&name, range.clone()).await {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                    disk.read(&segment::spare_name(header.id), range).await
                }
                read => read,
            };
            let bytes = bytes.map_err(file_error(&disk, "read", &name))?;
            let payload = |(index, location): (u64, &EntryLocation)| {
                let frame = bytes.get((location.frame().start - start) as usize..);
                let frame = frame.unwrap_or_default();
                Ok(verified_payload(&disk, index, location, header.salt, frame)?.to_vec())
            };
            (index..).zip(&locations).map(payload).collect()
        }
    }

    fn locate_adjacent(
        &self,
        indexes: Range<u64>,
        bytes_max: u64,
    ) -> Option<(SegmentHeader, Vec<EntryLocation>)> {
        let mut locations = indexes
            .map_while(|index| self.retained.locations.get(index).or(self.locations.get(index)));
        let first = locations.next()?;
        let further = locations.take_while(|it| {
            it.segment == first.segment && it.frame().end - first.frame().start <= bytes_max
        });
        let retained = self.retained.segments.iter().map(|it| it.header);
        let mut headers = retained.chain(self.segments.iter().map(|it| it.header));
        let header = headers.find(|header| header.id == first.segment)?;
        Some((header, std::iter::once(first).chain(further).collect()))
    }
}
