//! Tells the segments of one copy of a log from those that other copies have left in its directory.

use crate::disk::ReadDisk;
use crate::error::OpenError;
use crate::format::SegmentId;
use crate::known_end::KnownEnd;
use crate::recover::scan_segment;
use crate::scan::{Link, SegmentScan, TrailingBytes};
use crate::segment::{LogFileName, list_in_order};

/// The written segments outside the chain of links that ends in a given segment.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Unchained {
    pub earlier: Vec<SegmentId>,
    /// Whether one of the `earlier` segments has a flaw other than a missing end.
    pub has_damage: bool,
    pub later: Vec<SegmentId>,
    /// Whether the `later` segments branch off before the chain's end, so that they are of another
    /// history. Otherwise they may continue the chain.
    pub has_fork: bool,
}

/// Follows the links backwards from the segment of the known end. `None` if that has no write.
pub async fn unchained<D: ReadDisk>(
    disk: &D,
    KnownEnd { position, is_of_live_copy }: KnownEnd,
) -> Result<Option<Unchained>, OpenError> {
    let last = position.segment;
    let mut found = Unchained::default();
    let mut next_link: Option<Link> = None;
    let mut oldest_link = None;
    for file in list_in_order(disk).await?.iter().rev() {
        let LogFileName::Segment(id) = LogFileName::parse(&file.name) else { continue };
        let mut segment = scan_segment(disk, file, id)?;
        if segment.link.is_none() && segment.marker_after_end.is_none() {
            // No later start writes to a segment that a stopped member has left empty.
            let is_linked = next_link.is_some_and(|link| link.previous_end.segment == id);
            found.has_fork |= is_linked && id > last && !is_of_live_copy;
            continue;
        }
        if let Some(link) = next_link.filter(|_| id == last) {
            let end = segment.end_position();
            let is_at_end = link.previous_end == end && link.previous_crc == segment.last_crc();
            let has_grown = is_of_live_copy && link.previous_end > end;
            found.has_fork |= link.previous_end.segment <= last && !is_at_end && !has_grown;
        }
        if id > last {
            next_link = segment.link;
            found.later.push(id);
        } else if id == last || oldest_link.is_some_and(|link| segment.cut_at_link(link)) {
            oldest_link = segment.link;
        } else {
            found.earlier.push(id);
            found.has_damage |= !ends_cleanly(&segment);
        }
    }
    Ok(oldest_link.map(|_| found))
}

fn ends_cleanly(segment: &SegmentScan) -> bool {
    segment.marker_after_end.is_none()
        && matches!(segment.trailing.kind, TrailingBytes::Blank | TrailingBytes::Leftover)
}
