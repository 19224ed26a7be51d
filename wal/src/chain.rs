//! Tells the segments of one copy of a log from those that other copies have left in its directory.

use crate::disk::ReadDisk;
use crate::error::OpenError;
use crate::format::SegmentId;
use crate::recover::scan_segment;
use crate::scan::{SegmentScan, TrailingBytes};
use crate::segment::{LogFileName, list_in_order};

/// The written segments outside the chain of links that ends in a given segment.
#[derive(Debug, PartialEq, Eq)]
pub struct Unchained {
    pub earlier: Vec<SegmentId>,
    /// Whether one of the `earlier` segments has a flaw other than a missing end.
    pub has_damage: bool,
    pub later: Vec<SegmentId>,
}

/// Follows the links backwards from the segment `last`. `None` if that has no write.
pub async fn unchained<D: ReadDisk>(
    disk: &D,
    last: SegmentId,
) -> Result<Option<Unchained>, OpenError> {
    let mut found = Unchained { earlier: Vec::new(), has_damage: false, later: Vec::new() };
    let mut oldest_link = None;
    for file in list_in_order(disk).await?.iter().rev() {
        let LogFileName::Segment(id) = LogFileName::parse(&file.name) else { continue };
        let mut segment = scan_segment(disk, file, id)?;
        if segment.link.is_none() && segment.marker_after_end.is_none() {
            continue;
        }
        if id > last {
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
