//! `urdutl archive list`: the timelines of an archive, and the revisions and times that can be restored from each.

use std::io::{self, Write};

use serde::Serialize;
use urd_formats::archive::ArchiveSource;
use urd_formats::archive::catalogue::{
    NotArchived, RestorableSpan, Series, SeriesId, Standing, UNNAMED,
};
use urd_formats::archive::restore::check_files;

use crate::failure::{Failure, complain};
use crate::output::Format;

/// A range of revisions and times that can be restored without a gap.
#[derive(Serialize)]
struct Listed {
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
}

impl Listed {
    /// The ranges of `series`. `counted` is the highest `timeline` of the series before it.
    fn all(series: &Series, counted: u64, default: Option<SeriesId>) -> Vec<Self> {
        let id = series.id();
        let descent = series.descent().unwrap_or_default();
        let spans = series.spans();
        let of_span = |span: &RestorableSpan| {
            let newest = span.newest();
            let is_passed = Some(span) != spans.last() && series.rival_of(span).is_some();
            Self {
                first_revision: span.begin().revision.0,
                last_revision: newest.end.revision.0,
                first_time: span.begin().time.to_string(),
                last_time: newest.end.time.to_string(),
                timeline: counted + newest.number.max(1),
                name: if is_passed { format!("{id}-{}", newest.link) } else { id.to_string() },
                origin: if id.origin.0 == 0 { None } else { Some(id.origin.to_string()) },
                parent: descent.parent.map(|parent| match parent {
                    UNNAMED => SeriesId::NUMBERED.to_string(),
                    parent => parent.to_string(),
                }),
                branch_index: descent.parent.map(|_| descent.branch.0),
                is_default: default == Some(id) && !is_passed,
            }
        };
        spans.iter().map(of_span).collect()
    }

    fn heading(&self, series: &Series) -> String {
        let mut heading = format!("timeline {}", self.name);
        if let Some(origin) = &self.origin {
            heading += &format!(" of origin {origin}");
        }
        if let Some((parent, index)) = self.parent.as_ref().zip(self.branch_index) {
            heading += &format!(", branched from {parent} after entry {index}");
        }
        heading
            + match series.newest().standing {
                _ if self.is_default => " (default)",
                Standing::Empty => " (empty)",
                Standing::Unused => " (no writes yet)",
                Standing::Used => "",
            }
    }
}

pub(crate) fn list(
    archive: &ArchiveSource,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let choice = archive.choice();
    let default = choice.as_ref().ok().map(|choice| choice.series.id());
    let mut lines: Vec<(&Series, Listed)> = Vec::new();
    for series in archive.catalogue().series() {
        let counted = lines.last().map_or(0, |(_, line)| line.timeline);
        lines.extend(Listed::all(series, counted, default).into_iter().map(|line| (series, line)));
    }
    if format == Format::Json {
        let lines: Vec<&Listed> = lines.iter().map(|(_, line)| line).collect();
        writeln!(out, "{}", serde_json::to_string(&lines).map_err(io::Error::from)?)?;
        return Ok(check_files(archive)?);
    }
    let Some((_, first)) = lines.first() else {
        return Err(Failure::unusable(NotArchived::Nothing));
    };
    let has_headings = lines.iter().any(|(_, it)| it.name != first.name || it.parent.is_some());
    let mut name = None;
    for (series, line) in &lines {
        if has_headings && name.replace(&line.name) != Some(&line.name) {
            writeln!(out, "{}", line.heading(series))?;
        }
        let Listed { first_revision, last_revision, first_time, last_time, .. } = line;
        writeln!(
            out,
            "revisions {first_revision} to {last_revision}, {first_time} to {last_time}"
        )?;
    }
    check_files(archive)?;
    if let Err(error) = choice {
        out.flush()?;
        complain(&format!("warning: {error}"));
    }
    Ok(())
}
