//! Chooses the series that a restore takes.
//!
//! 1. Only the series with the highest [`Standing`] are candidates. So a cluster that is empty, or that no client has written to
//!    since it came into the archive, hides nothing. The exception is one that has brought later entries of its parent.
//! 2. A candidate replaces its ancestors, except for those that went on after it began.
//! 3. If more than one candidate is left, the user must name one.
//!
//! A user knows a series as a timeline. Its name is `TIMELINE-NUMBER`, or only `TIMELINE`. `TIMELINE-NUMBER-LINK` names the
//! part of it that ends with the file of that link.

use super::catalogue::Catalogue;
use super::link::EntryLink;
use super::piece::{ArchiveFile, SeriesId, Standing, UNNAMED};
use super::series::{NotArchived, RestorableSpan, RestoreTarget, Series};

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
    let all = catalogue.series();
    if all.is_empty() {
        return Err(NotArchived::Nothing);
    }
    let unknown =
        || needs_name(format!("the archive has no timeline {:?}", name.unwrap_or_default()), &all);
    let (name, link) = name.map(split_link).unzip();
    let is_named = |series: &&Series| {
        let id = series.id();
        name.is_none_or(|name| name == id.to_string() || name == id.timeline.to_string())
    };
    let named: Vec<&Series> = all.iter().copied().filter(is_named).collect();
    let chosen = match candidates(&all, &named)[..] {
        [] => return Err(unknown()),
        [only] => only,
        ref several => {
            let reason = format!("the archive has {} timelines that may be meant", several.len());
            return Err(needs_name(reason, several));
        }
    };
    let ancestors = ancestors(&all, chosen);
    let series = match link.flatten() {
        Some(link) => chosen.up_to(link).ok_or_else(unknown)?,
        None => chosen.clone(),
    };
    let skipped = named.iter().filter_map(|other| why_skipped(other, chosen, &ancestors)).collect();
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

/// Whether a restore that names no timeline gives the data of the series `id`.
pub(super) fn is_default(catalogue: &Catalogue, id: SeriesId) -> bool {
    let all = catalogue.series();
    let Some(own) = catalogue.get(id) else { return false };
    match candidates(&all, &all)[..] {
        [only] if only.id() == id => true,
        // Until its first write, a cluster that was restored from the newest state has the data of its parent.
        [only] => own.newest().standing != Standing::Used && begins_at_end_of(own, only),
        _ => false,
    }
}

fn begins_at_end_of(series: &Series, parent: &Series) -> bool {
    let end = parent.newest().end.index;
    is_parent(parent, series)
        && series.descent().is_some_and(|descent| descent.parent.is_some() && descent.branch >= end)
}

/// The series in `among` that a restore may take: those with the highest standing (empty, not written to by clients, or used),
/// without those that a descendant has replaced. `all` has all series of the archive, oldest first.
fn candidates<'a>(all: &[&'a Series], among: &[&'a Series]) -> Vec<&'a Series> {
    let standing = |series: &Series| match series.newest().standing {
        Standing::Unused if extends_parent(all, series) => Standing::Used,
        standing => standing,
    };
    let highest = among.iter().map(|series| standing(series)).max();
    let best: Vec<&Series> =
        among.iter().copied().filter(|series| Some(standing(series)) == highest).collect();
    if highest == Some(Standing::Empty) {
        return best.last().copied().into_iter().collect();
    }
    let mut replaced = Vec::new();
    for series in &best {
        for ancestor in ancestors(all, series) {
            // Of two series with one raft log, the one that reaches further wins. Any other ancestor is replaced unless it went
            // on after its descendant began.
            if share_a_log(ancestor, series) {
                let is_ahead = ancestor.newest().end.index > series.newest().end.index;
                replaced.push(if is_ahead { series.id() } else { ancestor.id() });
            } else if ancestor.newest().end.time <= series.since() {
                replaced.push(ancestor.id());
            }
        }
    }
    let left: Vec<&Series> =
        best.iter().copied().filter(|series| !replaced.contains(&series.id())).collect();
    if left.is_empty() { best } else { left }
}

/// Whether the timeline of `series` branched off after its parent's last archived entry, so that it alone has those in between.
fn extends_parent(all: &[&Series], series: &Series) -> bool {
    let Some(descent) = series.descent() else { return false };
    let has_left = |parent: &&&Series| {
        descent.parent == Some(parent.id().timeline) && is_parent(parent, series)
    };
    let ends = all.iter().filter(has_left).map(|parent| parent.newest().end.index);
    ends.max().is_some_and(|end| end < descent.branch)
}

/// During an upgrade, leaders of both releases take turns. Each release writes its own kind of names.
fn share_a_log(ancestor: &Series, series: &Series) -> bool {
    ancestor.id() == SeriesId::NUMBERED && series.id().timeline == UNNAMED
}

/// Whether the series `child` descends from the older series `parent`: it has branched off that timeline, has the same timeline,
/// or was begun by a member that had applied the last entry of `parent`.
fn is_parent(parent: &Series, child: &Series) -> bool {
    let id = parent.id();
    let descent = child.descent().unwrap_or_default();
    let has_left_it = match descent.parent {
        // Data of etcd or of an earlier release have no timeline of their own.
        Some(UNNAMED) => id == SeriesId::NUMBERED || id.timeline == UNNAMED,
        Some(timeline) => id.timeline == timeline && id.origin == child.id().origin,
        None => false,
    };
    let follows_it = descent.follows != 0 && descent.follows == id.number;
    let is_older = id == SeriesId::NUMBERED || parent.since() < child.since();
    id != child.id() && is_older && (has_left_it || follows_it || id.has_timeline_of(child.id()))
}

/// The series in `all` that `series` descends from, in the order of `all`.
fn ancestors<'a>(all: &[&'a Series], series: &'a Series) -> Vec<&'a Series> {
    let mut found = vec![false; all.len()];
    let mut children = vec![series];
    while let Some(child) = children.pop() {
        for (parent, is_found) in all.iter().zip(&mut found) {
            if !*is_found && is_parent(parent, child) {
                *is_found = true;
                children.push(parent);
            }
        }
    }
    all.iter().zip(found).filter(|(_, is_found)| *is_found).map(|(it, _)| *it).collect()
}

/// A sentence that tells the user why a restore of the series `chosen` leaves out the data of `other`. `None` for `chosen`
/// itself, and for its `ancestors`, except for a parent that has entries after the branch.
fn why_skipped(other: &Series, chosen: &Series, ancestors: &[&Series]) -> Option<String> {
    let why = match other.newest().standing {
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
    Some(format!("skipped the timeline {}: {why}", describe(other)))
}

fn describe(series: &Series) -> String {
    let end = series.newest().end;
    format!("{} (up to revision {} of {})", series.id(), end.revision, end.time)
}

pub(super) fn needs_name(reason: String, series: &[&Series]) -> NotArchived {
    NotArchived::NeedsName { reason, timelines: series.iter().map(|it| describe(it)).collect() }
}

impl SeriesChoice<'_> {
    /// The files that restore `target`: a base snapshot, and the logs after it. `last` is the archive's newest file as of the
    /// member's shutdown.
    pub fn plan(
        &self,
        target: RestoreTarget,
        last: Option<ArchiveFile>,
    ) -> Result<(ArchiveFile, Vec<ArchiveFile>), NotArchived> {
        let is_before = |series: &Series| {
            let begin = series.pieces().first().map(|oldest| oldest.end).unwrap_or_default();
            match target {
                RestoreTarget::Newest => false,
                RestoreTarget::Revision(revision) => revision < begin.revision,
                RestoreTarget::Time(time) => time < begin.time,
            }
        };
        // A target before the first file of the series is looked for in its ancestors, newest first.
        let mut series = &self.series;
        for ancestor in self.ancestors.iter().rev() {
            if is_before(series) {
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
        match series.plan(target, last.filter(|last| last.series == series.id())) {
            Err(NotArchived::Nothing) if !self.ancestors.is_empty() => {
                let reason = format!("the newest timeline, {}, has no complete base", series.id());
                Err(needs_name(reason, &self.ancestors))
            }
            planned => planned,
        }
    }

    /// The restorable ranges of the ancestors and of the series, oldest first. Omits a range whose last entry a later file covers
    /// without continuing it, as after two simultaneous uploads, unless it is the newest of its series.
    pub fn spans(&self) -> Vec<RestorableSpan> {
        let mut all = Vec::new();
        for series in self.ancestors.iter().copied().chain([&self.series]) {
            let mut spans = series.spans();
            let newest = spans.pop();
            all.extend(spans.into_iter().filter(|span| series.rival_of(span).is_none()));
            all.extend(newest);
        }
        all
    }
}
