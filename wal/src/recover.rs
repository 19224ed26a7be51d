//! Recovery after a crash: [`scan`](mod@crate::scan) reads the files, [`examine`] decides by a
//! table and makes errors and warnings of the verdict, and [`repair`] puts the directory in
//! order. Nothing is written before everything has been checked.
//!
//! # The principle
//!
//! The log is the longest sequence of sound writes, each chained to its predecessor. Where it stops
//! there is either the end of the log or damage, and the bytes at that place cannot tell: a write
//! torn by a power cut looks like one damaged afterwards. A *later* write can tell, because its
//! sync marker names the position up to which the log was durable. If any later write has a sync
//! marker beyond the place, then the log was durable there and something is lost: **damage**, and
//! the log does not open. If none has, the place counts as a torn write: the log is **cut** there.
//!
//! *What this cannot detect*: damage to writes without a later sync marker, that is, those
//! acknowledged after the last surviving write was encoded: one write, or as many as were in flight
//! together. [`Log::close`](crate::Log::close) and every opening append a sync marker, so there are
//! no such writes after an orderly stop or once the log has been opened again. A log that has
//! lost its sync markers together with its end looks sound: only [`check_end`] detects that.
//!
//! The bytes are untrusted: no slice is indexed here.
#![deny(clippy::indexing_slicing)]

use std::collections::BTreeMap;

use urd_base::coverage::RarePath;
use urd_base::limits::NUMBER_MAX;

use crate::disk::{DirectoryEntry, Disk, File, ReadDisk};
use crate::error::{LogDamage, LogFileError, LostEnd, OpenError, file_error};
use crate::format::{self, HeaderFault, LogPosition, SegmentHeader, SegmentId};
use crate::index::{EntryLocation, EntryLocations};
use crate::known_end::KnownEnd;
use crate::scan::{self, ReplayEvent, SegmentScan, SyncMarker, TrailingBytes};
use crate::segment::{self, Disposal, LogFileName};

/// The result of reading all files in the log's directory.
#[derive(Default)]
pub(crate) struct DirectoryScan {
    /// The segments that form the valid log, oldest first. Each continues the one before it.
    pub(crate) log_segments: Vec<SegmentScan>,
    /// Segments with writes that come after a gap or damage in the log, sorted by id.
    pub(crate) segments_after_gap: Vec<SegmentScan>,
    pub(crate) next_link: NextSegmentLink,
    pub(crate) locations: EntryLocations,
    pub(crate) hard_state: Option<Vec<u8>>,
    /// Whether the log was restarted in one of its segments, which makes earlier ones useless.
    pub(crate) has_restart: bool,
    /// With their sizes. Recovery removes those that are still listed here.
    pub(crate) spares: BTreeMap<SegmentId, u64>,
    /// Incomplete and empty segment files, which recovery removes.
    unused_files: Vec<String>,
    unknown_files: Vec<String>,
    /// The highest id in the names of segment files, spare ones included. New segments get higher
    /// ids.
    id_max: SegmentId,
}

impl DirectoryScan {
    /// The end of the log's unbroken sequence of valid writes. Position 0 if there are no segments.
    pub(crate) fn end(&self) -> LogPosition {
        self.log_segments.last().map_or(LogPosition::default(), SegmentScan::end_position)
    }

    fn trailing(&self) -> TrailingBytes {
        self.log_segments.last().map_or(TrailingBytes::Blank, |tail| tail.trailing.kind)
    }

    /// Whether the unbroken part of the log ends with a whole write, and the next file continues
    /// from a later place in the same segment. A copy has such a gap if it read that segment before
    /// the writer had filled it.
    fn was_copied_before_segment_switch(&self) -> bool {
        let link = self.segments_after_gap.first().and_then(|next| next.link);
        let Some((tail, link)) = self.log_segments.last().zip(link) else { return false };
        matches!(tail.trailing.kind, TrailingBytes::Blank | TrailingBytes::Leftover)
            // A sync marker after the valid writes would show a hole in the segment, not just a
            // missing end.
            && tail.marker_after_end.is_none()
            && link.previous_end.segment == tail.id()
            && link.previous_end.offset > tail.end()
    }

    fn has_file(&self, id: SegmentId) -> bool {
        self.log_segments.iter().chain(&self.segments_after_gap).any(|segment| segment.id() == id)
            || self.unused_files.contains(&segment::segment_name(id))
    }

    /// Decides for good whether the next segment continues the log, comes after a gap, or is
    /// unused.
    fn add_segment(&mut self, mut segment: SegmentScan) {
        let next_link = self.link_and_cut_predecessor(&segment);
        let findings = TailFindings {
            trailing: self.trailing(),
            next_link,
            // Any value will do: the verdict `Continue`, the only one tested here, does not depend
            // on this field.
            later_writes: LaterWrites::Nothing,
        };
        if next_link == NextSegmentLink::Absent {
            // The segment was prepared, but has no write at all.
            self.unused_files.push(segment::segment_name(segment.id()));
        } else if self.segments_after_gap.is_empty()
            && findings.recovery_rule().verdict == RecoveryVerdict::Continue
        {
            // Only now is the previous segment's end final.
            self.replay_last_segment();
            self.log_segments.push(segment);
        } else {
            if self.segments_after_gap.is_empty() {
                // The first link that fails later helps to tell a torn tail from damage.
                self.next_link = next_link;
            }
            // A segment after a gap is never replayed. Only its link and its sync markers are
            // needed.
            segment.events = Vec::new();
            self.segments_after_gap.push(segment);
        }
    }

    /// Compares the link of `segment` with the log so far; see [`SegmentScan::cut_at_link`]. The
    /// oldest segment's predecessor was trimmed, so any link will do for it. A segment without
    /// writes counts as absent.
    fn link_and_cut_predecessor(&mut self, segment: &SegmentScan) -> NextSegmentLink {
        let Some(link) = segment.link else {
            // The first write, which has the link, is not valid. A later write's sync marker shows
            // that the segment was used.
            return if segment.marker_after_end.is_some() {
                NextSegmentLink::FirstWriteLost
            } else {
                NextSegmentLink::Absent
            };
        };
        let follows = self.log_segments.last_mut().is_none_or(|last| last.cut_at_link(link));
        if follows { NextSegmentLink::Follows } else { NextSegmentLink::Astray }
    }

    /// Records the entry locations and the hard state of the last segment so far. Call it once that
    /// segment's end is certain: scanning the next segment can still drop its last writes.
    fn replay_last_segment(&mut self) {
        let is_oldest = self.log_segments.len() == 1;
        let Some(segment) = self.log_segments.last_mut() else {
            return;
        };
        // Earlier segments were trimmed, so the oldest one's link says at which index the log
        // begins.
        if is_oldest && let Some(link) = segment.link {
            self.locations.restart(link.last_index);
        }
        for event in std::mem::take(&mut segment.events) {
            match event {
                ReplayEvent::Entry { index, offset, bytes } => {
                    segment.highest_index = segment.highest_index.max(index);
                    let location = EntryLocation { segment: segment.header.id, offset, bytes };
                    // `put` fails only for a gap in the entry indexes, which recovery's scan has
                    // already ruled out.
                    assert!(self.locations.put(index, location), "invariant: a run has no gap");
                }
                ReplayEvent::Restart { base } => {
                    self.locations.restart(base);
                    self.has_restart = true;
                }
                ReplayEvent::HardState(state) => self.hard_state = Some(state),
            }
        }
    }
}

/// How the next segment relates to the last valid write of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum NextSegmentLink {
    #[default]
    Absent,
    /// The segment has writes, but its first write is missing or damaged.
    FirstWriteLost,
    /// The segment's first write links exactly to the end of the last valid write before the
    /// segment.
    Follows,
    /// The segment's first write does not link to the last valid write before the segment.
    Astray,
}

/// Whether writes after the first invalid position in the log prove that the position was once
/// durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LaterWrites {
    /// No write follows the end of the valid log.
    Nothing,
    /// Writes follow the end of the valid log, but none records that the log was durable beyond
    /// that end.
    NoProofOfLoss,
    /// A later write records that the log was durable beyond the end of its valid part.
    ProofOfLoss,
}

/// Recovery's decision about the place where a segment's valid writes end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryVerdict {
    /// The log continues in the next segment.
    Continue,
    /// The log ends cleanly after its last valid write.
    End,
    /// The writes after the last valid one were never acknowledged: drop them with a warning.
    Cut,
    /// An acknowledged write is missing: do not open the log.
    Damaged,
    /// A write has valid checksums, but an impossible position or contents: do not open the log.
    Contradiction,
    /// No contents of the files lead to this verdict, only a bug in recovery.
    Impossible,
}

type Set<T> = &'static [T];

pub(crate) struct DecisionRow {
    pub(crate) trailing: Set<TrailingBytes>,
    pub(crate) next_link: Set<NextSegmentLink>,
    pub(crate) later_writes: Set<LaterWrites>,
    pub(crate) verdict: RecoveryVerdict,
    pub(crate) why: &'static str,
}

/// The kinds of bytes that a crash can leave after the last valid write.
const LEFT_BY_A_CRASH: Set<TrailingBytes> =
    &[TrailingBytes::Blank, TrailingBytes::Leftover, TrailingBytes::Torn];
/// Decides whether the log continues, ends or is damaged after a segment's last valid write. A test
/// checks that exactly one row covers each `TailFindings`.
pub(crate) const DECISION_TABLE: &[DecisionRow] = &[
    DecisionRow {
        trailing: &[TrailingBytes::Contradiction],
        next_link: &[
            NextSegmentLink::Absent,
            NextSegmentLink::FirstWriteLost,
            NextSegmentLink::Follows,
            NextSegmentLink::Astray,
        ],
        later_writes: &[LaterWrites::Nothing, LaterWrites::NoProofOfLoss, LaterWrites::ProofOfLoss],
        verdict: RecoveryVerdict::Contradiction,
        why: "no crash leaves a sound write in the wrong place or one with impossible contents",
    },
    DecisionRow {
        trailing: LEFT_BY_A_CRASH,
        next_link: &[NextSegmentLink::Follows],
        later_writes: &[LaterWrites::Nothing, LaterWrites::NoProofOfLoss, LaterWrites::ProofOfLoss],
        verdict: RecoveryVerdict::Continue,
        why: "the next segment names this place and checksum as its predecessor",
    },
    DecisionRow {
        trailing: LEFT_BY_A_CRASH,
        next_link: &[
            NextSegmentLink::Absent,
            NextSegmentLink::FirstWriteLost,
            NextSegmentLink::Astray,
        ],
        later_writes: &[LaterWrites::ProofOfLoss],
        verdict: RecoveryVerdict::Damaged,
        why: "the log was durable here when a later write was made",
    },
    DecisionRow {
        trailing: &[TrailingBytes::Blank, TrailingBytes::Leftover],
        next_link: &[NextSegmentLink::Absent],
        later_writes: &[LaterWrites::Nothing],
        verdict: RecoveryVerdict::End,
        why: "there is no write of this segment here, and no later write",
    },
    DecisionRow {
        trailing: &[TrailingBytes::Blank, TrailingBytes::Leftover],
        next_link: &[NextSegmentLink::Absent],
        later_writes: &[LaterWrites::NoProofOfLoss],
        verdict: RecoveryVerdict::Cut,
        why: "a write in flight was lost and a later one was not; neither was acknowledged",
    },
    DecisionRow {
        trailing: &[TrailingBytes::Torn],
        next_link: &[NextSegmentLink::Absent],
        later_writes: &[LaterWrites::Nothing, LaterWrites::NoProofOfLoss],
        verdict: RecoveryVerdict::Cut,
        why: "a write in flight was torn; neither it nor any later one was acknowledged",
    },
    DecisionRow {
        trailing: LEFT_BY_A_CRASH,
        next_link: &[NextSegmentLink::FirstWriteLost, NextSegmentLink::Astray],
        later_writes: &[LaterWrites::NoProofOfLoss],
        verdict: RecoveryVerdict::Cut,
        why: "the next segment was begun while a write before it was in flight, which was lost",
    },
    DecisionRow {
        trailing: LEFT_BY_A_CRASH,
        next_link: &[NextSegmentLink::FirstWriteLost, NextSegmentLink::Astray],
        later_writes: &[LaterWrites::Nothing],
        verdict: RecoveryVerdict::Impossible,
        why: "the next segment's own writes are later writes",
    },
];

/// What follows a segment's last valid write: the input of [`DECISION_TABLE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TailFindings {
    pub(crate) trailing: TrailingBytes,
    pub(crate) next_link: NextSegmentLink,
    pub(crate) later_writes: LaterWrites,
}

impl DecisionRow {
    pub(crate) fn covers(&self, findings: TailFindings) -> bool {
        self.trailing.contains(&findings.trailing)
            && self.next_link.contains(&findings.next_link)
            && self.later_writes.contains(&findings.later_writes)
    }
}

impl TailFindings {
    pub(crate) fn recovery_rule(self) -> &'static DecisionRow {
        DECISION_TABLE
            .iter()
            .find(|row| row.covers(self))
            .expect("invariant: the table covers every case, as its test has enumerated")
    }
}

/// The findings after the log's last valid write, and the furthest sync marker there.
pub(crate) fn findings_at_end(scan: &DirectoryScan) -> (TailFindings, Option<SyncMarker>) {
    let marker_in_tail = scan.log_segments.last().and_then(|tail| tail.marker_after_end);
    let markers_after_gap = scan
        .segments_after_gap
        .iter()
        .flat_map(|segment| [segment.marker_in_valid_writes, segment.marker_after_end]);
    let marker = markers_after_gap.flatten().chain(marker_in_tail).max();
    let findings = TailFindings {
        trailing: scan.trailing(),
        next_link: scan.next_link,
        later_writes: match marker {
            None => LaterWrites::Nothing,
            Some(marker) if marker.durable_end > scan.end() => LaterWrites::ProofOfLoss,
            Some(_) => LaterWrites::NoProofOfLoss,
        },
    };
    (findings, marker)
}

/// Reads all files in the log's directory. Fails at once on damage that no crash explains: an
/// unreadable file, or a segment without a valid header, which is made durable before the segment's
/// first frame.
pub(crate) async fn scan<D: ReadDisk>(disk: &D) -> Result<DirectoryScan, OpenError> {
    let mut scan = DirectoryScan::default();
    for file in segment::list_in_order(disk).await? {
        match LogFileName::parse(&file.name) {
            LogFileName::Segment(id) => {
                scan.id_max = scan.id_max.max(id);
                scan.add_segment(scan_segment(disk, &file, id)?);
            }
            LogFileName::Spare(id) => {
                scan.id_max = scan.id_max.max(id);
                scan.spares.insert(id, file.bytes);
            }
            LogFileName::BeingZeroed => scan.unused_files.push(file.name),
            LogFileName::Unknown => scan.unknown_files.push(file.name),
        }
    }
    // `add_segment` replays a segment only when it adds the next one, which fixes its end. So the
    // last one is still left.
    scan.replay_last_segment();
    Ok(scan)
}

/// Reads one segment file for recovery. Fails if its header is invalid, or disagrees with the
/// file's name or length.
pub(crate) fn scan_segment<D: ReadDisk>(
    disk: &D,
    file: &DirectoryEntry,
    id: SegmentId,
) -> Result<SegmentScan, OpenError> {
    let map = disk.map(&file.name, 0..file.bytes);
    let map = map.map_err(file_error(disk, "read", &file.name))?;
    let name = disk.path(&file.name);
    let damage = |offset: usize, found, expected| LogDamage {
        file: name.clone(),
        offset: offset as u64,
        found,
        expected,
    };
    let header = SegmentHeader::decode(map.as_ref()).map_err(|fault| match fault {
        HeaderFault::Newer { found } => {
            OpenError::Version { file: name.clone(), found, supported: format::VERSION }
        }
        HeaderFault::Damaged { offset, found, expected } => damage(offset, found, expected).into(),
    })?;
    if header.id != id {
        let found = format!("segment id {}", header.id);
        let expected = format!("{id}, as the file's name says");
        return Err(damage(format::segment_header::ID, found, expected).into());
    }
    if u64::from(header.bytes) != file.bytes {
        let found = format!("a file of {} bytes", file.bytes);
        let expected = format!("{}, as its header says", header.bytes);
        return Err(damage(format::segment_header::BYTES, found, expected).into());
    }
    Ok(scan::scan(map.as_ref(), header))
}

/// Scans the files, and decides whether the log can be opened and reaches `known_end`. Returns the
/// scan and any warnings.
pub(crate) async fn examine<D: ReadDisk>(
    disk: &D,
    known_end: KnownEnd,
) -> Result<(DirectoryScan, Vec<String>), OpenError> {
    let scan = scan(disk).await?;
    let (findings, marker) = findings_at_end(&scan);
    let mut warnings = Vec::new();
    match findings.recovery_rule().verdict {
        RecoveryVerdict::Continue | RecoveryVerdict::End => {}
        RecoveryVerdict::Cut => {
            let LogDamage { file, offset, found, .. } = damage_at_end(disk, &scan, None);
            RarePath::TornTail.mark_test_coverage_if(findings.trailing == TrailingBytes::Torn);
            RarePath::WriteAfterLostWrite
                .mark_test_coverage_if(findings.later_writes == LaterWrites::NoProofOfLoss);
            let why = findings.recovery_rule().why;
            warnings.push(format!("{file}: cut at offset {offset}: found {found}: {why}"));
        }
        // A copy of a running member may lack the end of a segment that was still being written.
        // That is no damage.
        RecoveryVerdict::Damaged
            if known_end.is_of_live_copy && scan.was_copied_before_segment_switch() =>
        {
            warnings.push(live_copy_warning(disk, &scan));
        }
        RecoveryVerdict::Damaged => {
            RarePath::DamagedLog.mark_test_coverage();
            return Err(damage_at_end(disk, &scan, marker).into());
        }
        RecoveryVerdict::Contradiction | RecoveryVerdict::Impossible => {
            return Err(damage_at_end(disk, &scan, None).into());
        }
    }
    if let Err(lost) = check_end(disk, &scan, known_end.position) {
        if !is_end_of_live_copy(&scan, known_end) {
            return Err(lost.into());
        }
        warnings.push(live_copy_warning(disk, &scan));
        // The same warning may have been added above.
        warnings.dedup();
    }
    // Do not warn about hidden files, `lost+found`, and the file with which the server marks the
    // directory as its own.
    let deserves_warning = |name: &&String| {
        !name.starts_with('.') && **name != "lost+found" && !segment::is_owner_file(name)
    };
    for name in scan.unknown_files.iter().filter(deserves_warning) {
        warnings.push(format!("{}: ignored because it is not a log file", disk.path(name)));
    }
    Ok((scan, warnings))
}

/// Whether a log that ends before `known_end` is explained by a copy of a running member, in which
/// the record of the known end was copied later than the segments. The copy must have the segment
/// that the record names, end there or in the segment before, and end with a whole write.
fn is_end_of_live_copy(scan: &DirectoryScan, known_end: KnownEnd) -> bool {
    let known_segment = known_end.position.segment;
    known_end.is_of_live_copy
        && !scan.log_segments.is_empty()
        && scan.trailing() != TrailingBytes::Torn
        && scan.has_file(known_segment)
        && scan.end().segment.0.saturating_add(1) >= known_segment.0
}

fn live_copy_warning<D: ReadDisk>(disk: &D, scan: &DirectoryScan) -> String {
    let file = disk.path(&segment::segment_name(scan.end().segment));
    let last = scan.locations.last();
    format!("{file}: copied while it was written: the copy has the entries up to {last}")
}

/// Fails if the valid log ends before `known_end`, a position that was durable once.
pub(crate) fn check_end<D: ReadDisk>(
    disk: &D,
    scan: &DirectoryScan,
    known_end: LogPosition,
) -> Result<(), LostEnd> {
    if scan.end() >= known_end {
        return Ok(());
    }
    RarePath::LostLogEnd.mark_test_coverage();
    let file = disk.path(&segment::segment_name(known_end.segment));
    Err(LostEnd { file, known: known_end, found: scan.end(), last: scan.locations.last() })
}

/// Describes the bytes after the last valid write of `tail`, and the link of the next segment that
/// does not continue it.
fn describe_end(scan: &DirectoryScan, tail: &SegmentScan) -> String {
    let mut found = format!("{} ({})", tail.trailing.kind, tail.trailing.description);
    // If no segment is part of the valid log, there is no end to compare a link with.
    if !scan.log_segments.is_empty()
        && let Some((id, link)) =
            scan.segments_after_gap.iter().find_map(|other| Some((other.id(), other.link?)))
    {
        found += &format!(
            ", and segment {id} which follows checksum {:08x} at {} instead of {:08x} at {}",
            link.previous_crc,
            link.previous_end,
            tail.last_crc(),
            tail.end_position(),
        );
    }
    found
}

/// Builds the damage report for the place where the valid log ends. `marker` proves that the log
/// was durable beyond it.
fn damage_at_end<D: ReadDisk>(
    disk: &D,
    scan: &DirectoryScan,
    marker: Option<SyncMarker>,
) -> LogDamage {
    let expected = match marker {
        Some(marker) => format!(
            "a write: the one at {} was made when the log was durable up to {}",
            marker.written_at, marker.durable_end
        ),
        None => "a write that continues the log".to_owned(),
    };
    // Name the segment in which the valid log ends, or the next one if that has lost its first
    // write.
    let segment = match scan.next_link {
        NextSegmentLink::FirstWriteLost => scan.segments_after_gap.first(),
        _ => scan.log_segments.last().or(scan.segments_after_gap.first()),
    };
    let segment = segment.expect("invariant: a log without segments is neither cut nor damaged");
    let file = disk.path(&segment::segment_name(segment.id()));
    LogDamage { file, offset: segment.end().into(), found: describe_end(scan, segment), expected }
}

/// Syncs the recovered log and removes the segment files outside it. Call it before appending.
/// Writes to no file, since a killed process's writes may still reach the disk. Those do no harm in
/// the log's segments, and all other segment files are removed.
///
/// 1. Syncs the segments from the furthest position that a sync marker records as durable. After a
///    crash of the process alone, recovery also reads writes that only reached the device's cache,
///    and a power cut may still lose them.
/// 2. Removes the segments after the end of the log, durably, and unused files. Only then may a new
///    segment be created, or two segments could have the same predecessor. Creating it syncs the
///    directory, which makes the recovered files' names durable.
///
/// Returns the id of the next segment.
pub(crate) async fn repair<D: Disk>(
    disk: &D,
    scan: &DirectoryScan,
) -> Result<SegmentId, OpenError> {
    // Segment ids come from file names, which can be anything: reject an id so high that later ids
    // could overflow.
    if scan.id_max.0 > NUMBER_MAX {
        return Err(OpenError::Unusable(format!("segment {}: id out of range", scan.id_max)));
    }
    let last_marker =
        scan.log_segments.iter().filter_map(|segment| segment.marker_in_valid_writes).max();
    let first_to_sync = last_marker.map_or(SegmentId(0), |marker| marker.durable_end.segment);
    for segment in scan.log_segments.iter().filter(|segment| segment.id() >= first_to_sync) {
        sync_file(disk, &segment::segment_name(segment.id())).await?;
    }
    for segment in &scan.segments_after_gap {
        segment::retire(disk, segment.id(), Disposal::Remove).await?;
    }
    let spares: Vec<_> = scan.spares.keys().copied().map(segment::spare_name).collect();
    for (nth, name) in scan.unused_files.iter().chain(&spares).enumerate() {
        // A full disk needs space for the next segments at once. Gigabytes of retained ones can wait.
        let removed =
            if nth < 4 { disk.remove(name).await } else { disk.remove_gradually(name).await };
        removed.map_err(file_error(disk, "remove", name))?;
    }
    Ok(SegmentId(scan.id_max.0 + 1))
}

async fn sync_file<D: Disk>(disk: &D, name: &str) -> Result<(), LogFileError> {
    let file = disk.open(name).await.map_err(file_error(disk, "open", name))?;
    let synced = file.sync().await;
    let closed = file.close().await;
    synced.and(closed).map_err(file_error(disk, "sync", name))
}
