//! `--report`: the result as an HTML page that opens without a network.
//!
//! [`timeline`] and [`members`] collect what the other reports do not have: latencies over time,
//! and CPU and memory of the servers. [`document`] has all data of a page, [`page`] composes it of
//! [`plot`]s.

mod axis;
mod document;
mod header;
mod members;
mod page;
mod plot;
mod setup;
pub(crate) mod timeline;
mod unit;

use crate::args::{CommonArgs, PageArgs};
use crate::rounds::Rounds;
use crate::run::FinishedRun;
use document::ReportedRun;
use members::UsageSampler;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use timeline::{Latencies, Timeline};
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::report::BenchmarkReport;

pub(crate) const NO_FILE_TO_WRITE: &str = "--report-compare needs --report, the file to write";

/// The HTML report of `--report`, which is written after the run.
pub(crate) struct HtmlReport {
    file: PathBuf,
    /// The earlier run that `--report-compare` names.
    earlier_run: Option<ReportedRun>,
    usage_sampler: UsageSampler,
    /// For the cluster of `--against`.
    other_sampler: UsageSampler,
}

impl HtmlReport {
    /// Prepares the HTML report, and starts sampling the servers. `None` without `--report`. Fails
    /// if its file is not writable, or if `--report-compare` is unusable.
    pub(crate) fn prepare(
        common: &CommonArgs,
        endpoints: &[Endpoint],
        other_endpoints: &[Endpoint],
    ) -> Result<Option<HtmlReport>, String> {
        let PageArgs { report, report_compare, .. } = &common.page;
        let Some(file) = report.clone() else {
            return match report_compare {
                Some(_) => Err(NO_FILE_TO_WRITE.into()),
                None => Ok(None),
            };
        };
        if report_compare.is_some() && !other_endpoints.is_empty() {
            return Err(
                "with --against, the report shows both clusters: omit --report-compare".into()
            );
        }
        let read_earlier_run = |path: &PathBuf| {
            let html = fs::read_to_string(path).map_err(|error| error.to_string());
            let run = html.and_then(|html| ReportedRun::from_html(&html));
            run.map_err(|error| format!("--report-compare: {}: {error}", path.display()))
        };
        let earlier_run = report_compare.as_ref().map(read_earlier_run).transpose()?;
        check_writable(&file).map_err(|error| cannot_write(&file, &error))?;
        Ok(Some(HtmlReport {
            file,
            earlier_run,
            usage_sampler: UsageSampler::start(common, &common.endpoints, endpoints)?,
            other_sampler: UsageSampler::start(common, &common.rounds.against, other_endpoints)?,
        }))
    }

    /// The headline describes `total`. The plots show one round of each cluster, because the rounds
    /// are not adjacent in time.
    pub(crate) fn write(
        mut self,
        total: &BenchmarkReport,
        rounds: Rounds,
        other_rounds: Option<Rounds>,
    ) -> Result<(), String> {
        let reported = |name: String, rounds: Rounds, sampler: UsageSampler| {
            let FinishedRun { report, latencies, started_at, .. } = rounds.into_typical();
            let latencies = latencies.unwrap_or_else(Latencies::new);
            let timeline = Timeline::new(&report.over_time, latencies, report.seconds);
            let server_usage = sampler.finish(started_at, &timeline);
            ReportedRun::new(name, report, timeline, server_usage)
        };
        let name = self.file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let run = reported(name, rounds, self.usage_sampler);
        if let Some(rounds) = other_rounds {
            self.earlier_run = Some(reported(header::AGAINST.into(), rounds, self.other_sampler));
        }
        // Each run is named after its report's file. Keep the two apart if these names are equal.
        if let Some(earlier_run) =
            self.earlier_run.as_mut().filter(|earlier_run| earlier_run.name == run.name)
        {
            earlier_run.name.insert_str(0, "earlier ");
        }
        let runs: Vec<&ReportedRun> = [&run].into_iter().chain(&self.earlier_run).collect();
        fs::write(&self.file, page::render_page(total, &runs)?)
            .map_err(|error| cannot_write(&self.file, &error))
    }
}

pub(crate) fn cannot_write(file: &Path, error: &std::io::Error) -> String {
    format!("--report: cannot write {}: {error}", file.display())
}

/// Checks that `file` can be written, without changing its content or leaving a new file behind.
pub(crate) fn check_writable(file: &Path) -> std::io::Result<()> {
    let exists = fs::symlink_metadata(file).is_ok();
    File::options().write(true).create(true).truncate(false).open(file)?;
    if exists { Ok(()) } else { fs::remove_file(file) }
}
