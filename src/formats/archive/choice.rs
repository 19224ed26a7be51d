//! Chooses the series that a restore takes.
//!
//! 1. Only the series with the highest [`RestorePriority`] are candidates. So a cluster that is
//!    empty, or that no client has written to since it came into the archive, hides nothing. The
//!    exception is one that has later entries of its parent.
//! 2. A candidate replaces its ancestors, except for those that went on after it began.
//! 3. If more than one candidate is left, the user must name one.
//!
//! A user knows a series as a timeline. Its name is `TIMELINE-NUMBER`, or only `TIMELINE`.
//! `TIMELINE-NUMBER-HASH` names the part of it that ends with the file of that hash.

use std::collections::BTreeSet;

use urd_archive_settings::RestoreTarget;

use super::catalogue::Catalogue;
use super::entry_hash::EntryHash;
use super::file_name::{ArchiveFile, RestorePriority, SeriesId, UNNAMED};
use super::series::{NotArchived, RestorableSpan, RestoreFiles, Series};
use super::times::{self, ClockEvidence};

/// The series that a restore takes.
#[derive(Clone, Debug)]
pub struct SeriesChoice<'a> {
    pub series: Series,
    /// The series that it descends from, oldest first. They have the moments before its first base.
    pub ancestors: Vec<&'a Series>,
    /// A sentence for each series with data that the restore leaves out.
    pub skipped: Vec<String>,
}

/// Chooses among the series that match `name`, or among all if it is `None`. Fails unless exactly
/// one candidate is left.
pub fn choose<'a>(
    catalogue: &'a Catalogue,
    name: Option<&str>,
) -> Result<SeriesChoice<'a>, NotArchived> {
    let all_series = catalogue.series();
    if all_series.is_empty() {
        return Err(NotArchived::Nothing);
    }
    let unknown_name_error = || {
        ask_for_timeline_error(
            format!("the archive has no timeline {:?}", name.unwrap_or_default()),
            &all_series,
        )
    };
    let (name, hash) = name.map(split_hash).unzip();
    let matches_name = |series: &&Series| {
        let id = series.id();
        name.is_none_or(|name| name == id.to_string() || name == id.timeline.to_string())
    };
    let matching: Vec<&Series> = all_series.iter().copied().filter(matches_name).collect();
    let chosen = match candidates(&all_series, &matching)[..] {
        [] => return Err(unknown_name_error()),
        [only] => only,
        ref several => {
            let reason = format!("the archive has {} candidate timelines", several.len());
            return Err(ask_for_timeline_error(reason, several));
        }
    };
    let ancestors = ancestors(&all_series, chosen);
    let series = match hash.flatten() {
        Some(hash) => chosen.up_to(hash).ok_or_else(unknown_name_error)?,
        None => chosen.clone(),
    };
    let skipped =
        matching.iter().filter_map(|other| why_skipped(other, chosen, &ancestors)).collect();
    Ok(SeriesChoice { series, ancestors, skipped })
}

/// Splits the hash off `TIMELINE-NUMBER-HASH`.
fn split_hash(name: &str) -> (&str, Option<EntryHash>) {
    if let Some((series, hash)) = name.rsplit_once('-')
        && series.contains('-')
        && let Ok(hash) = u64::from_str_radix(hash, 16)
    {
        return (series, Some(EntryHash(hash)));
    }
    (name, None)
}

/// Whether a restore without `--timeline` gives the data of the series `id`.
pub(super) fn is_default(catalogue: &Catalogue, id: SeriesId) -> bool {
    let all_series = catalogue.series();
    let Some(series) = catalogue.get(id) else { return false };
    match candidates(&all_series, &all_series)[..] {
        [default_series] if default_series.id() == id => true,
        // Until its first write, a cluster that was restored from the newest state has the data of
        // its parent.
        [default_series] => {
            series.newest().restore_priority != RestorePriority::Used
                && begins_at_end_of(series, default_series)
        }
        _ => false,
    }
}

/// Whether `series` branched off `parent` at or after its last entry, and so has all its data.
fn begins_at_end_of(series: &Series, parent: &Series) -> bool {
    // `is_parent` also holds if a cluster has merely begun a new series. Only a branch sets
    // `descent.parent`.
    is_parent(parent, series)
        && series.descent().is_some_and(|descent| {
            descent.parent.is_some() && descent.branch_index >= parent.newest().end.index
        })
}

/// Applies rules 1 and 2 to the `matching` series. `all` is the whole archive, oldest first.
fn candidates<'a>(all: &[&'a Series], matching: &[&'a Series]) -> Vec<&'a Series> {
    let effective_priority = |series: &Series| match series.newest().restore_priority {
        // A series that alone has the last entries of its parent counts as used.
        RestorePriority::Unused if has_entries_beyond_parent(all, series) => RestorePriority::Used,
        priority => priority,
    };
    let highest_priority = matching.iter().map(|series| effective_priority(series)).max();
    let top_ranked: Vec<&Series> = matching
        .iter()
        .copied()
        .filter(|series| Some(effective_priority(series)) == highest_priority)
        .collect();
    // If all are empty, take the newest.
    if highest_priority == Some(RestorePriority::Empty) {
        return top_ranked.last().copied().into_iter().collect();
    }
    let mut replaced = Vec::new();
    for series in &top_ranked {
        let ancestors = ancestors(all, series);
        replaced.extend(ancestors.iter().filter_map(|it| obsolete_of_pair(it, series, &ancestors)));
    }
    let not_replaced: Vec<&Series> =
        top_ranked.iter().copied().filter(|series| !replaced.contains(&series.id())).collect();
    // None is left if an ancestor that is not in `matching` replaces them all.
    if not_replaced.is_empty() { top_ranked } else { not_replaced }
}

/// The ancestor is obsolete if it ended before `descendant` began, or another of its `ancestors`.
/// However, if both archive the same raft log, the one that ends earlier is obsolete.
fn obsolete_of_pair(
    ancestor: &Series,
    descendant: &Series,
    ancestors: &[&Series],
) -> Option<SeriesId> {
    let ancestor_end = ancestor.newest().end;
    if ancestor.id().shares_raft_log_with(descendant.id()) {
        let is_ancestor_ahead = ancestor_end.index > descendant.newest().end.index;
        return Some(if is_ancestor_ahead { descendant.id() } else { ancestor.id() });
    }
    let mut lineage = ancestors.iter().chain([&descendant]);
    lineage.any(|later| ended_before(ancestor, later)).then(|| ancestor.id())
}

/// Whether `series` is known to have got no entry since `later` began.
fn ended_before(series: &Series, later: &Series) -> bool {
    let end = series.newest();
    began_before(series, later)
        && match later
            .descent()
            .and_then(|descent| descent.predecessor_end)
            .zip(end.known_end_hash())
        {
            Some((recorded, hash)) => recorded == hash,
            // Without a recorded predecessor, there are only times to go by.
            None => end.end.time <= later.began_at(),
        }
}

fn began_before(series: &Series, other: &Series) -> bool {
    series.id() != other.id()
        && (series.id().predates_all() || series.began_at() < other.began_at())
}

/// Whether `series` was restored from data newer than its parent's last file. If so, only its bases
/// have the changes in between.
fn has_entries_beyond_parent(all_series: &[&Series], series: &Series) -> bool {
    let Some(descent) = series.descent() else { return false };
    // The parent timeline may have several series.
    let is_branched_from = |parent: &&&Series| {
        descent.parent == Some(parent.id().timeline) && is_parent(parent, series)
    };
    let parent_ends =
        all_series.iter().filter(is_branched_from).map(|parent| parent.newest().end.index);
    parent_ends.max().is_some_and(|end| end < descent.branch_index)
}

/// Whether `child` began with data of the older series `parent`: it branched off the parent's
/// timeline, has the same timeline, or was begun by a member that had applied the parent's last
/// entry.
fn is_parent(parent: &Series, child: &Series) -> bool {
    let parent_id = parent.id();
    let descent = child.descent().unwrap_or_default();
    let has_branched_off = match descent.parent {
        Some(UNNAMED) => parent_id.timeline_as_parent() == UNNAMED,
        Some(timeline) => parent_id.timeline == timeline && parent_id.origin == child.id().origin,
        None => false,
    };
    began_before(parent, child)
        && (has_branched_off
            || descent.continues(parent_id)
            || parent_id.has_timeline_of(child.id()))
}

/// The series in `all` that `series` descends from, in the order of `all`.
fn ancestors<'a>(all: &[&'a Series], series: &'a Series) -> Vec<&'a Series> {
    let mut ancestor_ids = BTreeSet::new();
    let mut to_visit = vec![series];
    while let Some(child) = to_visit.pop() {
        for parent in all {
            if !ancestor_ids.contains(&parent.id()) && is_parent(parent, child) {
                ancestor_ids.insert(parent.id());
                to_visit.push(parent);
            }
        }
    }
    all.iter().copied().filter(|series| ancestor_ids.contains(&series.id())).collect()
}

/// Tells the user why a restore of `chosen` leaves out `other`. Ancestors are not mentioned, except
/// for a parent with entries after the branch.
fn why_skipped(other: &Series, chosen: &Series, ancestors: &[&Series]) -> Option<String> {
    let reason = match other.newest().restore_priority {
        _ if other.id() == chosen.id() => return None,
        _ if ancestors.iter().any(|ancestor| ancestor.id() == other.id()) => {
            let descent = chosen.descent()?;
            let is_parent = descent.parent == Some(other.id().timeline);
            if !is_parent || descent.branch_index >= other.newest().end.index {
                return None;
            }
            "its last entries come after the branch"
        }
        RestorePriority::Empty => "it is empty",
        RestorePriority::Unused => "no client has written to it since it came into this archive",
        // With the highest priority, it can only have lost to a descendant.
        RestorePriority::Used => "another timeline has replaced it",
    };
    Some(format!("skipped the timeline {}: {reason}", describe(other)))
}

fn describe(series: &Series) -> String {
    let end = series.newest().end;
    format!("{} (up to revision {} of {})", series.id(), end.revision, end.time)
}

pub(super) fn ask_for_timeline_error(reason: String, series: &[&Series]) -> NotArchived {
    NotArchived::NeedsName { reason, timelines: series.iter().map(|it| describe(it)).collect() }
}

impl SeriesChoice<'_> {
    /// The files that restore `target`. Earlier moments come from the ancestors.
    pub(super) fn plan(
        &self,
        target: RestoreTarget,
        newest_at_shutdown: Option<ArchiveFile>,
        clocks: &ClockEvidence<'_>,
    ) -> Result<RestoreFiles, NotArchived> {
        let newest_at_shutdown = newest_at_shutdown.filter(|file| file.series == self.series.id());
        let lineage: Vec<&Series> = self.ancestors.iter().copied().chain([&self.series]).collect();
        let planned = match target {
            RestoreTarget::Newest => self.series.plan_newest(newest_at_shutdown),
            RestoreTarget::Time(time) => times::plan(&lineage, time, newest_at_shutdown, clocks),
            RestoreTarget::Revision(revision) => {
                let has_begun = |series: &&&Series| {
                    series.files().first().is_some_and(|oldest| oldest.end.revision <= revision)
                };
                lineage.iter().rfind(has_begun).unwrap_or(&lineage[0]).plan_revision(revision)
            }
        };
        match planned {
            Err(NotArchived::Nothing) if !self.ancestors.is_empty() => {
                let id = self.series.id();
                let reason = format!("the newest timeline, {id}, has no complete base");
                Err(ask_for_timeline_error(reason, &self.ancestors))
            }
            planned => planned,
        }
    }

    /// The spans of the ancestors and of the chosen series, oldest first. A span with an
    /// [overlapping file](Series::overlapping_file) is omitted unless it is the newest of its
    /// series.
    pub fn spans(&self) -> Vec<RestorableSpan> {
        let mut all_spans = Vec::new();
        for series in self.ancestors.iter().copied().chain([&self.series]) {
            let mut spans = series.spans();
            let newest = spans.pop();
            all_spans
                .extend(spans.into_iter().filter(|span| series.overlapping_file(span).is_none()));
            all_spans.extend(newest);
        }
        all_spans
    }
}
