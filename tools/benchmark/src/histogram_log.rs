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
    let of_other = other.iter().flat_map(|it| &it.finished).map(|round| (Some("against"), round));
    let mut rounds: Vec<_> =
        own.finished.iter().map(|round| (None, round)).chain(of_other).collect();
    rounds.sort_by_key(|(_, round)| round.started_at);
    for (side, round) in rounds {
        let report = &round.report;
        let kinds = report.kinds.iter().map(|kind| (Some(kind.name.as_str()), &kind.histogram));
        for (kind, pairs) in [(None, &report.histogram)].into_iter().chain(kinds) {
            let tag = Vec::from_iter(side.into_iter().chain(kind)).join("/");
            writer.write_histogram(
                &histogram_of_pairs(pairs),
                round.started_at - first.started_at,
                Duration::from_secs_f64(report.seconds),
                Tag::new(&tag).filter(|_| !tag.is_empty()),
            )?;
        }
    }
    Ok(log)
}
