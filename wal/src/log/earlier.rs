//! Finds the entries again that an earlier process has [retained](super::retained).
//!
//! Each segment names the end and the checksum of its predecessor, so the spares that belong to this
//! log form a chain that ends in its first segment. Any flaw merely ends the search.

use std::collections::BTreeMap;

use super::Log;
use super::retained::FREE_SEGMENTS_MIN;
use crate::disk::Disk;
use crate::format::{FRAME_HEADER_BYTES, SegmentHeader, SegmentId};
use crate::index::{EntryLocation, EntryLocations};
use crate::recover::DirectoryScan;
use crate::scan::{self, Link, ReplayEvent};
use crate::segment;

/// Extracts a number from an entry's payload, such as its term.
type TagOf = fn(&[u8]) -> Option<u64>;

/// The spares that may have entries before the first retained one.
#[derive(Default)]
pub(super) struct UnreadSegments {
    /// With their sizes.
    spares: BTreeMap<SegmentId, u64>,
    /// The link to the next one to read. `None` while that is being read.
    link: Option<Link>,
}

/// The result of [`Log::read_earlier_segment`].
pub struct EarlierSegment(Option<Contents>);

struct Contents {
    header: SegmentHeader,
    /// `None` if the log was restarted in this segment.
    link: Option<Link>,
    locations: EntryLocations,
    /// The first index and the tag of each run of entries with equal tags.
    tags: Vec<(u64, u64)>,
}

impl UnreadSegments {
    /// Takes the spares from `scan`, unless they are useless or the disk needs their space.
    pub(super) fn take_from(scan: &mut DirectoryScan, free_bytes: u64) -> Self {
        let link = scan.log_segments.first().and_then(|it| it.link).filter(|_| !scan.has_restart);
        let spare_bytes = link.and_then(|it| scan.spares.get(&it.previous_end.segment));
        if spare_bytes.is_none_or(|bytes| free_bytes / FREE_SEGMENTS_MIN < *bytes) {
            return Self::default();
        }
        Self { spares: std::mem::take(&mut scan.spares), link }
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = SegmentId> + use<> {
        std::mem::take(self).spares.into_keys()
    }
}

impl Contents {
    fn scan(bytes: &[u8], link: Link, tag_of: TagOf) -> Option<Self> {
        let header = SegmentHeader::decode(bytes).ok()?;
        let mut scan = scan::scan(bytes, header);
        if !scan.cut_at_link(link) {
            return None;
        }
        let mut locations = EntryLocations::default();
        locations.restart(scan.link?.last_index);
        for event in scan.events {
            match event {
                ReplayEvent::Entry { index, offset, bytes } => {
                    let location = EntryLocation { segment: header.id, offset, bytes };
                    assert!(locations.put(index, location), "invariant: a run has no gap");
                }
                ReplayEvent::Restart { base } => {
                    locations.restart(base);
                    scan.link = None;
                }
                ReplayEvent::HardState(_) => {}
            }
        }
        let mut tags: Vec<(u64, u64)> = Vec::new();
        for index in locations.first()..=locations.last() {
            let EntryLocation { offset, bytes: length, .. } = locations.get(index)?;
            let tag =
                tag_of(bytes.get(offset as usize + FRAME_HEADER_BYTES..)?.get(..length as usize)?)?;
            if tags.last().is_none_or(|(_, last)| *last != tag) {
                tags.push((index, tag));
            }
        }
        Some(Self { header, link: scan.link, locations, tags })
    }
}

impl<D: Disk> Log<D> {
    /// Whether [`Log::read_earlier_segment`] may find entries before [`Log::first_retained`].
    pub fn has_unread_segments(&self) -> bool {
        !self.retained.unread.spares.is_empty()
    }

    /// Reads the newest unread segment, unless that is under way. Pass the result to
    /// [`Log::retain_earlier_segment`].
    pub fn read_earlier_segment(
        &mut self,
        tag_of: TagOf,
    ) -> Option<impl Future<Output = EarlierSegment> + use<D>> {
        let link = self.retained.unread.link.take()?;
        let id = link.previous_end.segment;
        // The scan needs nothing after the last write.
        let range = 0..u64::from(link.previous_end.offset);
        let disk = self.disk.clone();
        Some(async move {
            let bytes = disk.read(&segment::spare_name(id), range).await;
            EarlierSegment(disk.compute(move || Contents::scan(&bytes.ok()?, link, tag_of)).await)
        })
    }

    /// Retains the entries of `segment` within the limits. Returns the first index and the tag of
    /// each run of entries with equal tags.
    pub fn retain_earlier_segment(&mut self, segment: EarlierSegment) -> Vec<(u64, u64)> {
        let next = self.first_retained();
        let unread = &mut self.retained.unread;
        let Some(Contents { header, link, locations, mut tags }) = (segment.0)
            .filter(|it| it.locations.last() + 1 >= next)
            .filter(|it| unread.spares.remove(&it.header.id).is_some())
        else {
            self.retained.release_unread();
            return Vec::new();
        };
        unread.link = link.filter(|it| unread.spares.contains_key(&it.previous_end.segment));
        if unread.link.is_none() {
            self.retained.release_unread();
        }
        // A later segment has replaced the entries from `next` on.
        tags.retain(|(index, _)| *index < next);
        let kept: Vec<_> = (locations.first()..next).filter_map(|it| locations.get(it)).collect();
        self.retained.prepend(header, next, &kept);
        tags
    }
}
