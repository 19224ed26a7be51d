//! `doctor`: what is wrong with the cluster. The members make the checks, so the console shows the
//! same findings.

mod ask;
mod reconcile;
mod report;

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use clap::Args;
use clap::builder::PossibleValuesParser;
use serde_json::json;
use urd_documents::diagnosis::Check;

use self::ask::Inquiry;
use self::reconcile::Answer;
use self::report::Health;
use super::client::Client;
use super::global::Global;
use crate::failure::{Failure, succeed_or_exit};
use crate::output::print_report;

/// Check the whole cluster, and say what is wrong and how to fix it (Urd only)
///
/// It changes nothing, and works without a leader. One endpoint is enough. If authentication is
/// enabled, log in as any user; otherwise only that member's public state is checked.
///
/// Exit codes: 0, healthy; 1, degraded; 2, down (writes fail); 3, unknown.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Also write a new file for a bug report. It has addresses, paths and metrics, but no keys,
    /// values or secrets
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "urd-doctor.json")]
    bundle: Option<PathBuf>,
    /// Checks whose findings to leave out, separated by commas
    #[arg(long, value_name = "CHECKS", value_delimiter = ',',
        value_parser = PossibleValuesParser::new(Check::ALL.iter().map(|it| it.name())))]
    ignore: Vec<String>,
}

/// For a failure that says nothing about the cluster.
pub(crate) fn unknown_health(failure: Failure) -> Failure {
    failure.set_exit_code(Health::Unknown as u8)
}

pub(crate) async fn run(global: &Global, args: DoctorArgs) -> Result<(), Failure> {
    let is_json = global.wants_json().map_err(unknown_health)?;
    let client = &Client::new(global).map_err(unknown_health)?;
    let inquiry =
        Inquiry { client, timeout: global.short_timeout(), wants_bundle: args.bundle.is_some() };
    let Answer { endpoint, mut diagnosis, document } = inquiry.run().await;
    diagnosis.findings.sort_by_key(|it| it.severity);
    let bundle = json!({
        "urdctl": env!("CARGO_PKG_VERSION"),
        "diagnosis": diagnosis,
        "reports": document["reports"],
        "metrics": document["metrics"],
    });
    let ignored = diagnosis.findings.extract_if(.., |it| args.ignore.contains(&it.check));
    diagnosis.notes.extend(ignored.map(|it| format!("--ignore hides a finding of [{}]", it.check)));
    report::add_connection_flags(&mut diagnosis, global, &endpoint);
    let health = Health::of(&diagnosis);
    if is_json {
        let mut output = json!(diagnosis);
        output["health"] = json!(health);
        print_report(format!("{output}\n"))?;
    } else {
        print_report(report::text(&diagnosis, &report::installed_manual().unwrap_or_default()))?;
    }
    if let Some(path) = &args.bundle {
        let file = File::options().write(true).create_new(true).mode(0o600).open(path);
        file.and_then(|mut file| file.write_all(format!("{bundle:#}\n").as_bytes())).map_err(
            |error| {
                let text = format!(
                    "cannot create {}: {error}; give --bundle another file name",
                    path.display()
                );
                let code = if health == Health::Healthy { Health::Unknown } else { health };
                Failure::with_exit_code(code as u8, text)
            },
        )?;
        eprintln!("Wrote {}", path.display());
    }
    succeed_or_exit(health == Health::Healthy, health as u8)
}
