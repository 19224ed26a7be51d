//! Finds the place in the log that a time names.
//!
//! The log gives the order of the entries. Their times are only readings of a member's clock, which
//! may jump, so a time may name several places or none. The uploader makes this visible in the
//! names: an entry whose time is out of line ([`is_step`]) gets a log of its own, and within a log
//! the times never fall.
//!
//! Each state has a period, from the reading of its entry to that of the next. A time is restored
//! only if exactly one period contains it, and no other reading falls into that period, which would
//! discredit one of its ends. A step that a running member has recorded as a jump (see `file`) gives
//! the state a period by each clock, and nothing in between. Any other step may be downtime, so it
//! counts as a period, unless one of its readings is impossible.

use std::ops::Range;

use urd_archive_settings::UtcTime;
use urd_base::ids::Index;

use super::file_name::{ArchiveFile, ArchiveFileKind, Moment};
use super::series::{NotArchived, RestorableSpan, RestoreFiles, Series};

/// Clocks that differ by no more than this count as equal.
pub(super) const JITTER_MS: u64 = 1000;
/// Clocks that differ by less than this are merely skewed.
const SKEW_MAX_MS: u64 = 300_000;
/// The beginning of 2025, before any archive existed. A machine that has lost its time boots earlier.
const EARLIEST_POSSIBLE: UtcTime = UtcTime(1_735_689_600_000);

fn is_step_back(from: UtcTime, to: UtcTime) -> bool {
    from.0.saturating_sub(to.0) > JITTER_MS
}

fn is_far_ahead(from: UtcTime, to: UtcTime) -> bool {
    to.0.saturating_sub(from.0) >= SKEW_MAX_MS
}

/// Whether the clock may have jumped between two consecutive readings.
pub(super) fn is_step(from: UtcTime, to: UtcTime) -> bool {
    is_step_back(from, to) || is_far_ahead(from, to)
}

/// What a restore knows about clocks, beyond the names of the files.
pub(super) struct ClockEvidence<'a> {
    /// The time on the machine that restores.
    pub(super) now: UtcTime,
    /// For the log of the first entry after a recorded jump, the entry's time by the former clock.
    pub(super) time_before_jump: &'a dyn Fn(&ArchiveFile) -> Option<UtcTime>,
}

#[cfg(test)]
impl ClockEvidence<'_> {
    pub(super) fn none() -> Self {
        Self { now: UtcTime(u64::MAX), time_before_jump: &|_| None }
    }
}

/// What lies between a reading and the previous one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Passage {
    /// Entries that the archive lacks.
    Gap,
    /// A log with several entries.
    Entries,
    /// No entry, other than the one of this reading.
    Idle,
    /// A recorded jump, with the time of this reading's entry by the former clock.
    Jump(UtcTime),
}

#[derive(Clone, Copy)]
struct Reading<'a> {
    series: &'a Series,
    span: &'a RestorableSpan,
    moment: Moment,
    passage: Passage,
}

/// The readings of a series and its ancestors, in the order of the log.
struct Readings<'a> {
    all: Vec<Reading<'a>>,
    target: UtcTime,
    now: UtcTime,
}

/// The files that restore `target`. `lineage` has the chosen series last, after its ancestors.
pub(super) fn plan(
    lineage: &[&Series],
    target: UtcTime,
    newest_at_shutdown: Option<ArchiveFile>,
    clocks: &ClockEvidence<'_>,
) -> Result<RestoreFiles, NotArchived> {
    let spans: Vec<Vec<RestorableSpan>> = lineage.iter().map(|series| series.spans()).collect();
    let Some((chosen, chosen_spans)) = lineage.last().zip(spans.last()) else {
        return Err(NotArchived::Nothing);
    };
    let mut readings = Readings { all: Vec::new(), target, now: clocks.now };
    for (series, spans) in lineage.iter().zip(&spans) {
        for (span, files) in without_overlaps(spans) {
            // A base adds nothing to the logs before it, except to date the beginning of a gap.
            let is_last = series.id() == chosen.id() && Some(span) == spans.last();
            let closing_base = files.last().filter(|_| !is_last);
            for (position, file) in files.iter().enumerate() {
                if position == 0 || file.kind == ArchiveFileKind::Log || Some(file) == closing_base
                {
                    readings.add(series, span, file, position == 0, clocks);
                }
            }
        }
    }
    let not_archived = || {
        if chosen_spans.is_empty() {
            return NotArchived::Nothing;
        }
        let ranges = spans.iter().flatten().map(|span| (span.begin().time, span.end().time));
        NotArchived::Time { time: target, spans: ranges.collect() }
    };
    let place = readings.locate(!chosen_spans.is_empty())?.ok_or_else(not_archived)?;
    let Reading { span, moment, .. } = readings.all[place];
    let last_index = match readings.all.get(place + 1) {
        Some(next) if next.passage == Passage::Entries => next.moment.index,
        Some(next) if next.passage == Passage::Gap && moment.time < target => {
            return Err(not_archived());
        }
        Some(_) => moment.index,
        None => {
            if target > span.end().time {
                chosen.check_complete(span, newest_at_shutdown)?;
            }
            moment.index
        }
    };
    let mut files = span.files_from_newest_base(|base| {
        base.index < moment.index || (base.index == moment.index && base.time <= target)
    });
    files.logs.retain(|log| log.end.index <= last_index);
    Ok(RestoreFiles { certain_until: moment.index, ..files })
}

/// The files of each span, without those that a newer span has again. Oldest first.
fn without_overlaps(spans: &[RestorableSpan]) -> Vec<(&RestorableSpan, Vec<ArchiveFile>)> {
    let mut parts = Vec::new();
    let mut newer_begin = (u64::MAX, Index(u64::MAX));
    for span in spans.iter().rev() {
        let mut files = span.files();
        files.retain(|file| (file.legacy_timeline, file.first_index) <= newer_begin);
        if let Some(first) = files.first() {
            newer_begin = (first.legacy_timeline, first.end.index);
            parts.push((span, files));
        }
    }
    parts.reverse();
    parts
}

impl<'a> Readings<'a> {
    fn add(
        &mut self,
        series: &'a Series,
        span: &'a RestorableSpan,
        file: &ArchiveFile,
        begins_span: bool,
        clocks: &ClockEvidence<'_>,
    ) {
        let passage = match file.first_index == file.end.index {
            _ if begins_span => Passage::Gap,
            true => Passage::Idle,
            false => Passage::Entries,
        };
        let mut reading = Reading { series, span, moment: file.end, passage };
        if let Some(previous) = self.all.last() {
            let (from, to) = (previous.moment.time, file.end.time);
            // Reading a file costs a request, so do it only where a jump can affect the result.
            if passage == Passage::Idle
                && file.kind == ArchiveFileKind::Log
                && ((from..to).contains(&self.target) || is_step_back(from, to))
                && let Some(time) = (clocks.time_before_jump)(file)
            {
                reading.passage = Passage::Jump(time.max(from));
            } else if !is_step_back(from, to) {
                reading.moment.time = to.max(from);
            }
        }
        self.all.push(reading);
    }

    fn time(&self, place: usize) -> UtcTime {
        self.all[place].moment.time
    }

    /// Whether the reading lies in the future, or before any archive existed. A user who asks for
    /// such an early time means the clock that has shown it.
    fn is_impossible(&self, time: UtcTime) -> bool {
        is_far_ahead(self.now, time)
            || (time < EARLIEST_POSSIBLE && self.target >= EARLIEST_POSSIBLE)
    }

    /// The times that a clock may have shown between the reading at `place` and the next. The period
    /// of the last reading ends with the target.
    fn periods(&self, place: usize) -> Vec<Range<UtcTime>> {
        let begin = self.time(place);
        let Some(next) = self.all.get(place + 1) else {
            return vec![begin..UtcTime(self.target.0.saturating_add(1))];
        };
        let end = next.moment.time;
        match next.passage {
            // The jump may have come at any moment of the idle time.
            Passage::Jump(former_end) => {
                let idle_ms = former_end.0 - begin.0;
                vec![begin..former_end, UtcTime(end.0.saturating_sub(idle_ms))..end]
            }
            _ => vec![begin..end],
        }
    }

    /// The times around the target that all clocks agree on for `place`. `None` if no believable
    /// clock has shown the target there.
    fn period_with_target(&self, place: usize) -> Option<Range<UtcTime>> {
        let is_last = place + 1 == self.all.len();
        let is_believable = |it: &Range<UtcTime>| {
            !self.is_impossible(it.start) && (is_last || !self.is_impossible(it.end))
        };
        (self.periods(place).into_iter())
            .filter(|it| it.contains(&self.target) && is_believable(it))
            .reduce(|one, other| one.start.max(other.start)..one.end.min(other.end))
    }

    /// Whether another period of the series begins or ends within this `period` of `place`.
    fn is_disturbed(&self, place: usize, period: &Range<UtcTime>) -> bool {
        let series = self.all[place].series.id();
        let is_within = |time: UtcTime| period.start < time && time < period.end;
        (0..self.all.len())
            .filter(|other| *other != place && self.all[*other].series.id() == series)
            .any(|other| {
                let has_end = other + 1 < self.all.len();
                let periods = self.periods(other);
                periods.iter().any(|it| is_within(it.start) || (has_end && is_within(it.end)))
            })
    }

    /// The last reading before the target. `None` if the target precedes all readings. With
    /// `is_open_ended`, the state of the last reading holds for all later times.
    fn locate(&self, is_open_ended: bool) -> Result<Option<usize>, NotArchived> {
        let place_count = self.all.len().saturating_sub(usize::from(!is_open_ended));
        let mut places: Vec<(usize, Range<UtcTime>)> = (0..place_count)
            .filter_map(|place| Some((place, self.period_with_target(place)?)))
            .collect();
        // An ancestor may have gone on beside its descendant, which takes precedence once it has
        // begun. Only a clock that was behind gives the descendant earlier times.
        if let Some(newest) = places.last().map(|(place, _)| self.all[*place].series)
            && newest.began_at() <= self.target
        {
            places.retain(|(place, _)| self.all[*place].series.id() == newest.id());
        }
        let candidates = match &places[..] {
            [] if (0..place_count).all(|place| self.target < self.time(place)) => return Ok(None),
            [] if !is_open_ended => return Ok(None),
            [] => vec![self.surroundings(None)],
            [(place, period)] if !self.is_disturbed(*place, period) => return Ok(Some(*place)),
            [(place, _)] => vec![self.surroundings(Some(*place))],
            _ => places.iter().map(|(place, _)| self.range_after(*place)).collect(),
        };
        Err(NotArchived::AmbiguousTime { time: self.target, candidates })
    }

    /// The places with the latest time up to the target, and with the earliest time after it.
    fn nearest(&self, series: Option<&Series>) -> [Option<usize>; 2] {
        let places = (0..self.all.len()).filter(|place| {
            series.is_none_or(|series| self.all[*place].series.id() == series.id())
        });
        let (before, after): (Vec<usize>, Vec<usize>) =
            places.partition(|place| self.time(*place) <= self.target);
        [
            before.into_iter().max_by_key(|place| self.time(*place)),
            after.into_iter().min_by_key(|place| self.time(*place)),
        ]
    }

    /// The part of the log from the nearest reading on one side of the target to that on the other.
    fn surroundings(&self, place: Option<usize>) -> (Moment, Moment) {
        let [before, after] = self.nearest(place.map(|place| self.all[place].series));
        let last = self.all.len() - 1;
        let after = after.filter(|after| !self.is_impossible(self.time(*after)));
        let ends = [before, after.or(Some(last)), place].into_iter().flatten();
        let (first, last) = (ends.clone().min().unwrap_or(0), ends.max().unwrap_or(last));
        (self.all[first].moment, self.all[last].moment)
    }

    /// The states that may have been current between the reading at `place` and the next.
    fn range_after(&self, place: usize) -> (Moment, Moment) {
        let next = self.all.get(place + 1).filter(|next| next.passage == Passage::Entries);
        (self.all[place].moment, next.unwrap_or(&self.all[place]).moment)
    }
}
