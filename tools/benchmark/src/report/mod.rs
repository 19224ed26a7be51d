//! `--report`: the result as an HTML page that opens without a network.
//!
//! [`timeline`] and [`members`] collect what the other reports do not have: latencies over time, and CPU and memory of
//! the servers. [`document`] has all data of a page, [`page`] composes it of [`plot`]s.

mod axis;
mod document;
mod members;
mod page;
mod plot;
mod setup;
pub(crate) mod timeline;
mod unit;

use crate::args::{CommonArgs, PageArgs};
use crate::run::FinishedRun;
use document::Run;
use members::UsageSampler;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use timeline::{Latencies, Timeline};
use urd_tools::grpc::endpoint::Endpoint;

/// The HTML report of `--report`, which is written after the run.
pub(crate) struct Page {
    file: PathBuf,
    /// The earlier run that `--report-compare` names.
    other: Option<Run>,
    watch: UsageSampler,
}

impl Page {
    /// Prepares the HTML report, and starts sampling the servers. `None` without `--report`. Fails if its file is not writable,
    /// or if `--report-compare` is unusable.
    pub(crate) fn prepare(
        common: &CommonArgs,
        endpoints: &[Endpoint],
    ) -> Result<Option<Page>, String> {
        let PageArgs { report, report_compare } = &common.page;
        let Some(file) = report.clone() else {
            return match report_compare {
                Some(_) => Err("--report-compare needs --report, the file to write".into()),
                None => Ok(None),
            };
        };
        let read = |path: &PathBuf| {
            let page = fs::read_to_string(path).map_err(|error| error.to_string());
            let run = page.and_then(|page| Run::read(&page));
            run.map_err(|error| format!("--report-compare: {}: {error}", path.display()))
        };
        let other = report_compare.as_ref().map(read).transpose()?;
        check_writable(&file).map_err(|error| cannot_write(&file, &error))?;
        Ok(Some(Page { file, other, watch: UsageSampler::start(common, endpoints)? }))
    }

    pub(crate) fn write(mut self, finished: FinishedRun) -> Result<(), String> {
        let FinishedRun { report, latencies, begin } = finished;
        let latencies = latencies.unwrap_or_else(Latencies::new);
        let timeline = Timeline::new(&report.over_time, latencies, report.seconds);
        let members = self.watch.finish(begin, &timeline);
        let name = self.file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let run = Run::new(name, report, timeline, members);
        if let Some(other) = self.other.as_mut().filter(|other| other.name == run.name) {
            other.name.insert_str(0, "earlier ");
        }
        let runs: Vec<&Run> = [&run].into_iter().chain(&self.other).collect();
        fs::write(&self.file, page::page(&runs)?).map_err(|error| cannot_write(&self.file, &error))
    }
}

fn cannot_write(file: &Path, error: &std::io::Error) -> String {
    format!("--report: cannot write {}: {error}", file.display())
}

/// Checks that `file` can be written, without changing its content or leaving a new file behind.
fn check_writable(file: &Path) -> std::io::Result<()> {
    let exists = fs::symlink_metadata(file).is_ok();
    File::options().write(true).create(true).truncate(false).open(file)?;
    if exists { Ok(()) } else { fs::remove_file(file) }
}
