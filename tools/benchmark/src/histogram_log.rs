//! `--histogram-log`: the latencies in HdrHistogram's interval log format, in nanoseconds.
//!
//! Each second of each round is an interval without a tag. Each kind of request has an interval with
//! its name as the tag, and the tags of the other cluster begin with `against`.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};
use urd_tools::report::histogram_of_pairs;

use crate::report::check_writable;
use crate::rounds::Rounds;
use crate::series::{Seconds, intervals};

/// By convention, the log gives each interval's maximum in milliseconds.
const MILLISECOND_NS: f64 = 1e6;

pub(crate) fn check_file(file: &Path) -> Result<(), String> {
    check_writable(file).map_err(|error| cannot_write(file, &error))
}

pub(crate) fn write(file: &Path, own: &Rounds, other: Option<&Rounds>) -> Result<(), String> {
    let written = encode(own, other).and_then(|log| Ok(fs::write(file, log)?));
    written.map_err(|error| cannot_write(file, &*error))
}

fn cannot_write(file: &Path, error: &dyn Error) -> String {
    format!("--histogram-log: cannot write {}: {error}", file.display())
}

fn encode(own: &Rounds, other: Option<&Rounds>) -> Result<Vec<u8>, Box<dyn Error>> {
    let first = &own.finished[0];
    let start = UNIX_EPOCH + Duration::from_secs(first.report.started_unix_seconds);
    let (mut log, mut serializer) = (Vec::new(), V2DeflateSerializer::new());
    let mut writer = IntervalLogWriterBuilder::new()
        .add_comment(&format!("benchmark {}, latencies in nanoseconds", first.report.workload))
        .with_start_time(start)
        .with_base_time(start)
        .with_max_value_divisor(MILLISECOND_NS)
        .begin_log_with(&mut log, &mut serializer)?;
    let sides = [(None, own)].into_iter().chain(other.map(|other| (Some("against"), other)));
    let mut rounds = Vec::from_iter(sides.flat_map(|(side, rounds)| {
        let last = rounds.finished.len() - 1;
        let missing_rounds =
            move |nth| if nth == last { rounds.missing_latencies() } else { Vec::new() };
        rounds
            .finished
            .iter()
            .enumerate()
            .map(move |(nth, round)| (side, round, missing_rounds(nth)))
    }));
    rounds.sort_by_key(|(_, round, _)| round.started_at);
    for (side, round, missing_rounds) in rounds {
        let mut write = |kind: Option<&str>, histogram: &_, seconds: f64, length: f64| {
            let tag = Vec::from_iter(side.into_iter().chain(kind)).join("/");
            let begin = round.started_at - first.started_at + Duration::from_secs_f64(seconds);
            let tag = Tag::new(&tag).filter(|_| !tag.is_empty());
            writer.write_histogram(histogram, begin, Duration::from_secs_f64(length), tag)
        };
        let kinds = round.seconds_by_kind.iter().map(|(kind, seconds)| (Some(*kind), seconds));
        let series: Vec<(_, &Seconds)> =
            [(None, &round.seconds)].into_iter().chain(kinds).collect();
        for interval in intervals(round.report.seconds) {
            for (kind, seconds) in &series {
                let histogram = seconds.histogram(&interval);
                write(*kind, &histogram, interval.seconds.start as f64, interval.length_seconds)?;
            }
        }
        // Requests without a response belong to no second.
        let missing = histogram_of_pairs(&[&round.missing[..], &missing_rounds].concat());
        if !missing.is_empty() {
            write(None, &missing, round.report.seconds, 0.0)?;
        }
    }
    Ok(log)
}
