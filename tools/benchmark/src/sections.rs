//! The summaries into which etcd's tool divides a workload's results, and `--report-perfdash`, which
//! writes a file for each.

use std::path::PathBuf;
use std::{env, fs};

use serde_json::json;
use urd_tools::report::BenchmarkReport;

use crate::output::complain;

pub(crate) struct Section {
    pub(crate) heading: String,
    /// Its name in perfdash.
    operation: String,
    pub(crate) figures: BenchmarkReport,
}

pub(crate) fn of(report: &BenchmarkReport) -> Vec<Section> {
    let section = |kind: Option<&str>, suffix: &str, heading: &str| {
        let figures = kind.map_or_else(|| report.clone(), |kind| report.of_kind(kind));
        let heading = heading.replace('#', &(figures.requests + figures.errors).to_string());
        Section { heading, operation: format!("{}{suffix}", report.workload), figures }
    };
    match report.workload.as_str() {
        "txn-mixed" => vec![
            section(Some("txn-range"), "-read", "Total Read Ops: #\nDetails:"),
            section(Some("txn-put"), "-write", "Total Write Ops: #\nDetails:"),
        ],
        "watch" => vec![
            section(Some("watch-create"), "-make", "Watch creation summary:\n"),
            section(Some("event"), "-put", "Watch events received summary:\n"),
        ],
        "watch-latency" => vec![
            section(None, "-put", "\nPut summary:\n"),
            section(Some("event"), "-watch", "\nWatch events summary:\n"),
        ],
        "watch-get" => vec![section(None, "", "Get during watch summary:\n")],
        _ => vec![section(None, "", "")],
    }
}

pub(crate) fn write_perfdash(report: &BenchmarkReport) -> Result<(), String> {
    let directory = env::var_os("ARTIFACTS").filter(|it| !it.is_empty());
    let directory = PathBuf::from(directory.unwrap_or("_artifacts".into()));
    let time = chrono::Utc::now().format("%FT%TZ");
    for Section { operation, figures, .. } in of(report) {
        let latency = figures.latency;
        let [p50, p90, p99] =
            [latency.p50, latency.p90, latency.p99].map(|ns| (ns / 100) as f64 / 1e4);
        let data = json!({ "Perc50": p50, "Perc90": p90, "Perc99": p99 });
        let item = json!({ "data": data, "labels": { "Operation": operation.to_uppercase() }, "unit": "ms" });
        let text = format!("{:#}", json!({ "version": "v1", "dataItems": [item] }));
        let file = directory.join(format!("EtcdAPI_benchmark_{operation}_{time}.json"));
        let written = fs::create_dir_all(&directory).and_then(|()| fs::write(&file, text));
        written.map_err(|error| {
            format!("--report-perfdash: cannot write {}: {error}", file.display())
        })?;
        complain(&format!("wrote {}", file.display()));
    }
    Ok(())
}
