//! Chooses the series that a restore takes.
//!
//! 1. Only the series with the highest [`Standing`] are candidates. So a cluster that is empty, or that no client has written to
//!    since it came into the archive, hides nothing. The exception is one that has brought later entries of its parent.
//! 2. A candidate replaces its ancestors, except for those that went on after it began.
//! 3. If more than one candidate is left, the user must name one.
//!
//! A user knows a series as a timeline. Its name is `TIMELINE-NUMBER`, or only `TIMELINE`. `TIMELINE-NUMBER-LINK` names the
//! part of it that ends with the file of that link.

use std::collections::BTreeSet;

use super::catalogue::Catalogue;
use super::file_name::{ArchiveFile, SeriesId, Standing, UNNAMED};
use super::link::EntryLink;
use super::series::{NotArchived, RestorableSpan, RestoreFiles, RestoreTarget, Series};

/// The series that a restore takes.
#[derive(Clone, Debug)]
pub struct SeriesChoice<'a> {
    pub series: Series,
    /// The series that it descends from, oldest first. They have the moments before its first base.
    pub ancestors: Vec<&'a Series>,
    /// A sentence for each series with data that the restore leaves out.
    pub skipped: Vec<String>,
}

/// Chooses the series (the files of one timeline that continue each other) that a restore takes. `name` is the user's `TIMELINE`,
/// `TIMELINE-NUMBER`, or `TIMELINE-NUMBER-LINK`, which ends the series at the file with that hash. Fails unless exactly one
/// candidate is left.
pub fn choose<'a>(
    catalogue: &'a Catalogue,
    name: Option<&str>,
) -> Result<SeriesChoice<'a>, NotArchived> {
    let all_series = catalogue.series();
    if all_series.is_empty() {
        return Err(NotArchived::Nothing);
    }
    let unknown_name_error = || {
        needs_name_error(
            format!("the archive has no timeline {:?}", name.unwrap_or_default()),
            &all_series,
        )
    };
    let (name, link) = name.map(split_link).unzip();
    let matches_name = |series: &&Series| {
        let id = series.id();
        name.is_none_or(|name| name == id.to_string() || name == id.timeline.to_string())
    };
    let matching: Vec<&Series> = all_series.iter().copied().filter(matches_name).collect();
    let chosen = match candidates(&all_series, &matching)[..] {
        [] => return Err(unknown_name_error()),
        [only] => only,
        ref several => {
            let reason = format!("the archive has {} timelines that may be meant", several.len());
            return Err(needs_name_error(reason, several));
        }
    };
    let ancestors = ancestors(&all_series, chosen);
    let series = match link.flatten() {
        Some(link) => chosen.up_to(link).ok_or_else(unknown_name_error)?,
        None => chosen.clone(),
    };
    let skipped =
        matching.iter().filter_map(|other| why_skipped(other, chosen, &ancestors)).collect();
    Ok(SeriesChoice { series, ancestors, skipped })
}

/// Splits a timeline's name `TIMELINE-NUMBER-LINK` before LINK, the hash of a file's last entry. Other names have no link.
fn split_link(name: &str) -> (&str, Option<EntryLink>) {
    if let Some((series, link)) = name.rsplit_once('-')
        && series.contains('-')
        && let Ok(link) = u64::from_str_radix(link, 16)
    {
        return (series, Some(EntryLink(link)));
    }
    (name, None)
}

/// Whether a restore that names no timeline gives the data of the series `id`. Unless its standing is `Used`, no client has
/// written to a series.
pub(super) fn is_default(catalogue: &Catalogue, id: SeriesId) -> bool {
    let all_series = catalogue.series();
    let Some(series) = catalogue.get(id) else { return false };
    match candidates(&all_series, &all_series)[..] {
        [default_series] if default_series.id() == id => true,
        // Until its first write, a cluster that was restored from the newest state has the data of its parent.
        [default_series] => {
            series.newest().standing != Standing::Used && begins_at_end_of(series, default_series)
        }
        _ => false,
    }
}

/// Whether the timeline of `series` has branched off `parent` at or after that one's last archived entry, and so has all its
/// data.
fn begins_at_end_of(series: &Series, parent: &Series) -> bool {
    let parent_end = parent.newest().end.index;
    is_parent(parent, series)
        && series
            .descent()
            .is_some_and(|descent| descent.parent.is_some() && descent.branch >= parent_end)
}

/// The series in `among` that a restore may take: those with the highest standing (empty, not written to by clients, or used),
/// without those that a descendant has replaced. `all` has all series of the archive, oldest first.
fn candidates<'a>(all: &[&'a Series], among: &[&'a Series]) -> Vec<&'a Series> {
    let effective_standing = |series: &Series| match series.newest().standing {
        // A series that alone has the last entries of its parent counts as used.
        Standing::Unused if has_entries_beyond_parent(all, series) => Standing::Used,
        standing => standing,
    };
    let highest_standing = among.iter().map(|series| effective_standing(series)).max();
    let top_ranked: Vec<&Series> = among
        .iter()
        .copied()
        .filter(|series| Some(effective_standing(series)) == highest_standing)
        .collect();
    // If all are empty, take the newest.
    if highest_standing == Some(Standing::Empty) {
        return top_ranked.last().copied().into_iter().collect();
    }
    let mut replaced = Vec::new();
    for series in &top_ranked {
        replaced.extend(
            ancestors(all, series).iter().filter_map(|ancestor| replaced_one(ancestor, series)),
        );
    }
    let not_replaced: Vec<&Series> =
        top_ranked.iter().copied().filter(|series| !replaced.contains(&series.id())).collect();
    if not_replaced.is_empty() { top_ranked } else { not_replaced }
}

/// Which of two related series the other one has replaced. Of two with one raft log, that is the one that ends earlier. Otherwise
/// it is the ancestor, or `None` if the ancestor went on after its descendant began.
fn replaced_one(ancestor: &Series, descendant: &Series) -> Option<SeriesId> {
    let ancestor_end = ancestor.newest().end;
    match share_raft_log(ancestor, descendant) {
        true if ancestor_end.index > descendant.newest().end.index => Some(descendant.id()),
        false if ancestor_end.time > descendant.began_at() => None,
        _ => Some(ancestor.id()),
    }
}

/// Whether the timeline of `series` branched off after its parent's last archived entry, so that it alone has those in between.
fn has_entries_beyond_parent(all_series: &[&Series], series: &Series) -> bool {
    let Some(descent) = series.descent() else { return false };
    let is_branched_from = |parent: &&&Series| {
        descent.parent == Some(parent.id().timeline) && is_parent(parent, series)
    };
    let parent_ends =
        all_series.iter().filter(is_branched_from).map(|parent| parent.newest().end.index);
    parent_ends.max().is_some_and(|end| end < descent.branch)
}

/// Whether both series come from one cluster's raft log. During an upgrade from a release up to 0.2.0, leaders of both releases
/// take turns, and each release writes its own kind of names.
fn share_raft_log(ancestor: &Series, series: &Series) -> bool {
    ancestor.id() == SeriesId::NUMBERED && series.id().timeline == UNNAMED
}

/// Whether the series `child` descends from the older series `parent`: it has branched off that timeline, has the same timeline,
/// or was begun by a member that had applied the last entry of `parent`.
fn is_parent(parent: &Series, child: &Series) -> bool {
    let parent_id = parent.id();
    let descent = child.descent().unwrap_or_default();
    let has_branched_off = match descent.parent {
        // Data of etcd or of an earlier release have the placeholder timeline `UNNAMED`, or numbered names.
        Some(UNNAMED) => parent_id == SeriesId::NUMBERED || parent_id.timeline == UNNAMED,
        Some(timeline) => parent_id.timeline == timeline && parent_id.origin == child.id().origin,
        None => false,
    };
    // The numbered files of releases up to 0.2.0 count as older than any other series.
    let is_older = parent_id == SeriesId::NUMBERED || parent.began_at() < child.began_at();
    parent_id != child.id()
        && is_older
        && (has_branched_off || descent.follows(parent_id) || parent_id.has_timeline_of(child.id()))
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

/// A sentence that tells the user why a restore of the series `chosen` leaves out the data of `other`. `None` for `chosen`
/// itself, and for its `ancestors`, except for a parent that has entries after the branch.
fn why_skipped(other: &Series, chosen: &Series, ancestors: &[&Series]) -> Option<String> {
    let reason = match other.newest().standing {
        _ if other.id() == chosen.id() => return None,
        _ if ancestors.iter().any(|ancestor| ancestor.id() == other.id()) => {
            let descent = chosen.descent()?;
            let is_parent = descent.parent == Some(other.id().timeline);
            if !is_parent || descent.branch >= other.newest().end.index {
                return None;
            }
            "its last entries come after the branch"
        }
        Standing::Empty => "it is empty",
        Standing::Unused => "no client has written to it since it came into this archive",
        Standing::Used => "another timeline has replaced it",
    };
    Some(format!("skipped the timeline {}: {reason}", describe(other)))
}

fn describe(series: &Series) -> String {
    let end = series.newest().end;
    format!("{} (up to revision {} of {})", series.id(), end.revision, end.time)
}

pub(super) fn needs_name_error(reason: String, series: &[&Series]) -> NotArchived {
    NotArchived::NeedsName { reason, timelines: series.iter().map(|it| describe(it)).collect() }
}

impl SeriesChoice<'_> {
    /// The files that restore `target`: a base snapshot, and the logs after it. They come from the chosen series, or from one
    /// that it descends from. `newest_at_shutdown` is the file that the member recorded when it stopped, to detect lost files.
    pub fn plan(
        &self,
        target: RestoreTarget,
        newest_at_shutdown: Option<ArchiveFile>,
    ) -> Result<RestoreFiles, NotArchived> {
        let is_target_before = |series: &Series| {
            let begin = series.files().first().map(|oldest| oldest.end).unwrap_or_default();
            match target {
                RestoreTarget::Newest => false,
                RestoreTarget::Revision(revision) => revision < begin.revision,
                RestoreTarget::Time(time) => time < begin.time,
            }
        };
        // A target before the first file of the series is looked for in its ancestors, newest first.
        let mut series = &self.series;
        for ancestor in self.ancestors.iter().rev() {
            if is_target_before(series) {
                series = ancestor;
            }
        }
        // An ancestor has no state for a time after its end: the cluster may have had others until the next series began.
        let is_ancestor = series.id() != self.series.id();
        if let RestoreTarget::Time(time) = target
            && is_ancestor
            && time > series.newest().end.time
        {
            series = &self.series;
        }
        match series.plan(target, newest_at_shutdown.filter(|file| file.series == series.id())) {
            Err(NotArchived::Nothing) if !self.ancestors.is_empty() => {
                let reason = format!("the newest timeline, {}, has no complete base", series.id());
                Err(needs_name_error(reason, &self.ancestors))
            }
            planned => planned,
        }
    }

    /// The restorable ranges of the ancestors and of the series, oldest first. Omits a range whose last entry a later file covers
    /// without continuing it, as after two simultaneous uploads, unless it is the newest of its series.
    pub fn spans(&self) -> Vec<RestorableSpan> {
        let mut all_spans = Vec::new();
        for series in self.ancestors.iter().copied().chain([&self.series]) {
            let mut spans = series.spans();
            let newest = spans.pop();
            all_spans.extend(spans.into_iter().filter(|span| series.rival_of(span).is_none()));
            all_spans.extend(newest);
        }
        all_spans
    }
}
