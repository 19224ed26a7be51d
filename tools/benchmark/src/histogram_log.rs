//! `--histogram-log`: the latencies in HdrHistogram's interval log format, in nanoseconds.
//!
//! Each round is an interval without a tag. Each kind of request has an interval with its name as
//! the tag, and the tags of the other cluster begin with `against`.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};
use urd_tools::report::histogram_of_pairs;

use crate::report::check_writable;
use crate::rounds::Rounds;
use crate::run::FinishedRun;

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
    let mut intervals = Vec::new();
    for (side, rounds) in sides {
        let tag = |kind| Vec::from_iter(side.into_iter().chain(kind)).join("/");
        let mut end = Duration::ZERO;
        for FinishedRun { report, started_at, .. } in &rounds.finished {
            let (begin, length) =
                (*started_at - first.started_at, Duration::from_secs_f64(report.seconds));
            let kinds = report.kinds.iter().map(|kind| (Some(kind.name.as_str()), &kind.histogram));
            let histograms = [(None, &report.histogram)].into_iter().chain(kinds);
            intervals
                .extend(histograms.map(|(kind, pairs)| (begin, length, tag(kind), pairs.clone())));
            end = begin + length;
        }
        let missing = rounds.missing_latencies();
        intervals.extend((!missing.is_empty()).then(|| (end, Duration::ZERO, tag(None), missing)));
    }
    intervals.sort_by_key(|(begin, ..)| *begin);
    for (begin, length, tag, pairs) in intervals {
        let tag = Tag::new(&tag).filter(|_| !tag.is_empty());
        writer.write_histogram(&histogram_of_pairs(&pairs), begin, length, tag)?;
    }
    Ok(log)
}
