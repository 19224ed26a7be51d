//! `urdutl archive list`: the timelines of an archive, and the revisions and times that can be
//! restored from each.

use std::io::{self, Write};

use serde::Serialize;
use urd_formats::archive::catalogue::{
    NotArchived, RestorableSpan, RestorePriority, Series, SeriesId,
};
use urd_formats::archive::restore::check_files;
use urd_formats::archive::{ArchiveSource, legacy};

use crate::failure::{Failure, complain};
use crate::output::Format;

/// A range of revisions and times that can be restored without a gap.
#[derive(Serialize)]
struct ListedRange {
    first_revision: i64,
    last_revision: i64,
    first_time: String,
    last_time: String,
    /// Counts the archive's timelines from 1.
    timeline: u64,
    /// The value of `--timeline` that restores this range.
    name: String,
    origin: Option<String>,
    parent: Option<String>,
    /// The parent's last entry that this timeline has too.
    branch_index: Option<u64>,
    is_default: bool,
    /// The revision of the last file that is in cold storage.
    last_cold_revision: Option<i64>,
}

impl ListedRange {
    /// `timelines_before` is the highest `timeline` of the preceding series, and `default_series`
    /// is the one that a restore uses without `--timeline`.
    fn of_series(
        archive: &ArchiveSource,
        series: &Series,
        timelines_before: u64,
        default_series: Option<SeriesId>,
    ) -> Vec<Self> {
        let id = series.id();
        let descent = series.descent().unwrap_or_default();
        let spans = series.spans();
        let to_range = |span: &RestorableSpan| {
            let newest_file = span.newest();
            // A side branch: two members have uploaded at once, and the other member's file goes
            // past this range. Its name includes the hash of its last entry, so that `--timeline`
            // can select it.
            let is_side_branch =
                Some(span) != spans.last() && series.overlapping_file(span).is_some();
            Self {
                first_revision: span.begin().revision.0,
                last_revision: newest_file.end.revision.0,
                first_time: span.begin().time.to_string(),
                last_time: newest_file.end.time.to_string(),
                timeline: timelines_before + newest_file.timeline_number(),
                name: if is_side_branch {
                    format!("{id}-{}", newest_file.end_hash)
                } else {
                    id.to_string()
                },
                origin: (id.origin.0 != 0).then(|| id.origin.to_string()),
                parent: descent.parent.map(legacy::parent_name),
                branch_index: descent.parent.map(|_| descent.branch_index.0),
                is_default: default_series == Some(id) && !is_side_branch,
                last_cold_revision: (span.files().iter().rfind(|file| archive.is_cold(file)))
                    .map(|file| file.end.revision.0),
            }
        };
        spans.iter().map(to_range).collect()
    }

    /// The line that precedes a timeline's ranges.
    fn heading(&self, series: &Series) -> String {
        let mut heading = format!("timeline {}", self.name);
        if let Some(origin) = &self.origin {
            heading += &format!(" of origin {origin}");
        }
        if let Some((parent, index)) = self.parent.as_ref().zip(self.branch_index) {
            heading += &format!(", branched from {parent} after entry {index}");
        }
        heading
            + match series.newest().restore_priority {
                _ if self.is_default => " (default)",
                RestorePriority::Empty => " (empty)",
                RestorePriority::Unused => " (no writes yet)",
                RestorePriority::Used => "",
            }
    }
}

/// Fails after printing if a file is missing or truncated.
pub(crate) fn print_ranges(
    archive: &ArchiveSource,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let default_choice = archive.choice();
    let default_series =
        default_choice.as_ref().ok().map(|default_choice| default_choice.series.id());
    let mut ranges: Vec<(&Series, ListedRange)> = Vec::new();
    for series in archive.catalogue().series() {
        let timelines_before = ranges.last().map_or(0, |(_, range)| range.timeline);
        ranges.extend(
            ListedRange::of_series(archive, series, timelines_before, default_series)
                .into_iter()
                .map(|range| (series, range)),
        );
    }
    if format == Format::Json {
        let ranges: Vec<&ListedRange> = ranges.iter().map(|(_, range)| range).collect();
        writeln!(out, "{}", serde_json::to_string(&ranges).map_err(io::Error::from)?)?;
        return Ok(check_files(archive)?);
    }
    let Some((_, first_range)) = ranges.first() else {
        return Err(Failure::unusable(NotArchived::Nothing));
    };
    let has_headings =
        ranges.iter().any(|(_, range)| range.name != first_range.name || range.parent.is_some());
    let mut previous_name = None;
    for (series, range) in &ranges {
        if has_headings && previous_name.replace(&range.name) != Some(&range.name) {
            writeln!(out, "{}", range.heading(series))?;
        }
        let ListedRange { first_revision, last_revision, first_time, last_time, .. } = range;
        let cold = range
            .last_cold_revision
            .map(|revision| format!(" (files up to revision {revision} are in cold storage)"))
            .unwrap_or_default();
        writeln!(
            out,
            "revisions {first_revision} to {last_revision}, {first_time} to {last_time}{cold}"
        )?;
    }
    check_files(archive)?;
    if let Err(error) = default_choice {
        out.flush()?;
        complain(&format!("warning: {error}"));
    }
    Ok(())
}
