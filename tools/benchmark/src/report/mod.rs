//! `--report`: the result as an HTML page that opens without a network.
//!
//! [`timeline`] joins the rounds over time, and [`members`] collects the CPU and memory of the
//! servers. [`document`] has all data of a page, [`page`] composes it of [`plot`]s.

mod axis;
mod document;
mod header;
pub(crate) mod members;
mod page;
pub(crate) mod plot;
mod setup;
mod timeline;
pub(crate) mod unit;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use urd_tools::report::BenchmarkReport;

use self::document::ReportedRun;
use self::timeline::Timeline;
use crate::args::CommonArgs;
use crate::cluster::Cluster;
use crate::rounds::Rounds;
use crate::table::{BASE, THIS_RUN};

/// The HTML report of `--report`, which is written after the run.
pub(crate) struct HtmlReport {
    file: PathBuf,
    has_limits: bool,
    /// The earlier run that `--report-compare` names.
    earlier_run: Option<ReportedRun>,
}

impl HtmlReport {
    /// `None` without `--report`. Fails if its file is not writable, or if `--report-compare` is
    /// unusable.
    pub(crate) fn prepare(common: &CommonArgs) -> Result<Option<HtmlReport>, String> {
        check_files(common)?;
        let read_earlier_run = |path: &PathBuf| {
            let html = fs::read_to_string(path).map_err(|error| error.to_string());
            let run = html.and_then(|html| ReportedRun::from_html(&html));
            run.map_err(|error| format!("--report-compare: {}: {error}", path.display()))
        };
        let earlier_run =
            common.output.report_compare.as_ref().map(read_earlier_run).transpose()?;
        let has_limits = !common.rounds.fail_if.is_empty();
        Ok(common.output.report.clone().map(|file| HtmlReport { file, has_limits, earlier_run }))
    }

    /// `base` is the cluster of `--against` with its rounds.
    pub(crate) fn write(
        self,
        report: &BenchmarkReport,
        own: (&Cluster, &Rounds),
        base: Option<(&Cluster, &Rounds)>,
    ) -> Result<(), String> {
        let reported =
            |name: &str, report: &BenchmarkReport, measured: Option<(&Cluster, &Rounds)>| {
                let (timeline, spans) =
                    Timeline::new(measured.map_or(&[], |(_, rounds)| &rounds.finished));
                let sampler = measured.and_then(|(cluster, _)| cluster.sampler.as_ref());
                let usage = sampler.map(|sampler| sampler.usage(&spans)).unwrap_or_default();
                let mut run = ReportedRun::new(name.into(), report.clone(), timeline, usage);
                if measured.is_none() {
                    run.setup.mark_as_baseline();
                }
                run
            };
        let file_name = self.file.file_stem().unwrap_or_default().to_string_lossy();
        let run =
            reported(if report.base.is_some() { THIS_RUN } else { &file_name }, report, Some(own));
        let mut first =
            report.base.as_ref().map(|it| reported(BASE, it, base)).or(self.earlier_run);
        if let Some(first) = &mut first {
            first.is_base = true;
            // Without a base, each run is named after its file, which may be the same.
            if first.name == run.name {
                first.name.insert_str(0, "earlier ");
            }
        }
        let runs: Vec<&ReportedRun> = first.iter().chain([&run]).collect();
        let page = page::render_page(&header::headline(report, self.has_limits), report, &runs)?;
        fs::write(&self.file, page).map_err(|error| cannot_write(&self.file, &error))
    }
}

/// Checks `--report` and `--report-compare`, without reading the latter.
pub(crate) fn check_files(common: &CommonArgs) -> Result<(), String> {
    match (&common.output.report, &common.output.report_compare) {
        (None, Some(_)) => Err("--report-compare needs --report, the file to write".into()),
        (Some(_), Some(_)) if common.compares() => {
            Err("the report of a comparison shows both sides: omit --report-compare".into())
        }
        (Some(file), _) => check_writable(file).map_err(|error| cannot_write(file, &error)),
        (None, None) => Ok(()),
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
