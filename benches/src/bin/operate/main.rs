//! `benches/operate`: what restarts, lost disks and backups cost a large cluster under load.
//!
//! A scenario is a [`Plan`]: a size, a load and a list of [`steps`]. Each server gets a new cluster
//! for each scenario, which is a [`run`].

#[macro_use]
extern crate urd_tools;

mod clients;
mod plan;
mod run;
mod site;
mod steps;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum, value_parser};
use urd_benches::cargo;
use urd_benches::cluster::Program;
use urd_benches::table::Table;

use crate::plan::{MEMBERS, Plan, Result, Server, Step};
use crate::run::{FIGURES, Run};

/// The number of compactions within `--duration`.
const COMPACTIONS: u32 = 60;

/// Takes three members under load through faults and maintenance, and prints each step's duration,
/// latencies, memory and disk use. The exit code is 1 if a step fails.
#[derive(Debug, Parser)]
#[command(name = "operate")]
struct Cli {
    /// Presets or single scenarios
    #[arg(required = true, value_delimiter = ',')]
    scenarios: Vec<Scenario>,
    /// Run these steps instead of the scenario's
    #[arg(long, value_delimiter = ',')]
    steps: Option<Vec<Step>>,
    /// The servers to measure
    #[arg(long, value_delimiter = ',', default_value = "urd", value_parser = ["urd", "release", "etcd"])]
    servers: Vec<String>,
    /// A built Urd [default: built from the working tree]
    #[arg(long)]
    urd: Option<PathBuf>,
    /// A built earlier Urd
    #[arg(long)]
    release: Option<PathBuf>,
    /// etcd, with etcdctl and etcdutl beside it: a path, or a name on the search path
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// A directory with benchmark, urdctl and urdutl [default: built from the working tree]
    #[arg(long)]
    tools: Option<PathBuf>,
    /// Directory for data, on the file system to measure. The logs stay there
    #[arg(long)]
    data_root: Option<PathBuf>,
    /// The number of keys, of which `tenth` has a tenth [default: the scenario's]
    #[arg(long, value_parser = value_parser!(u64).range(10..))]
    keys: Option<u64>,
    /// Puts per second [default: the scenario's]
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Whether each member has a disk with 125 MB/s and 3,000 IOPS [default: the scenario's]
    #[arg(long)]
    rented: Option<bool>,
    /// Seconds of `full`. Steady load fills the time between its steps
    #[arg(long, default_value_t = 3600)]
    duration: u64,
    /// Seconds of the steps `steady` and `compact`
    #[arg(long, default_value_t = 15)]
    steady: u64,
    /// Seconds for which a follower is away [default: 15 in `table`, 120 in `soak`]
    #[arg(long)]
    absence: Option<u64>,
    /// Seconds to wait for a member or a tool [default: 120 in `table`, 1800 in `soak`]
    #[arg(long)]
    timeout: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Preset: light, heavy, rented and far, all with values of 4 KiB
    Table,
    /// An absence at 1 GB and 1,000 puts/s
    Light,
    /// An absence at 2 GB and 4,000 puts/s
    Heavy,
    /// A compaction and a new member on limited disks, at 1 GB and 1,000 puts/s
    Rented,
    /// The same new member, with round trips of 30 ms between all members
    Far,
    /// Preset: tenth and full
    Soak,
    /// Like full, with a tenth of its keys and duration
    Tenth,
    /// All faults at 50 million values of 64 bytes and 1,000 puts/s, with watchers and compactions
    Full,
}

impl Cli {
    fn plans(&self, scenario: Scenario) -> Vec<Plan> {
        use Scenario::{Far, Full, Heavy, Light, Rented, Soak, Tenth};
        use Step::*;
        let preset = |all: &[Scenario]| all.iter().flat_map(|it| self.plans(*it)).collect();
        let faults = vec![Rolling, Absence, LostDisk, Damage, LeaderKill, Backup, Restore, Verify];
        let (keys, rate, steps) = match scenario {
            Scenario::Table => return preset(&[Light, Heavy, Rented, Far]),
            Soak => return preset(&[Tenth, Full]),
            Light => (244_000, 1000, vec![Steady, Absence]),
            Heavy => (488_000, 4000, vec![Steady, Absence]),
            Rented => (244_000, 1000, vec![Steady, Compact, LostDisk]),
            Far => (244_000, 1000, vec![Steady, LostDisk]),
            Tenth | Full => (50_000_000, 1000, faults),
        };
        let is_soak = matches!(scenario, Tenth | Full);
        let (value_bytes, duration, absence, timeout) =
            if is_soak { (64, self.duration, 120, 1800) } else { (4096, 0, 15, 120) };
        let divisor = if scenario == Tenth { 10 } else { 1 };
        let duration = Duration::from_secs(duration / divisor);
        vec![Plan {
            name: name(&scenario),
            keys: self.keys.unwrap_or(keys) / divisor,
            value_bytes,
            rate: self.rate.unwrap_or(rate),
            rented: self.rented.unwrap_or(matches!(scenario, Rented | Far)),
            round_trip: Duration::from_millis(if scenario == Far { 30 } else { 0 }),
            steps: self.steps.clone().unwrap_or(steps),
            duration,
            compaction_interval: is_soak
                .then(|| (duration / COMPACTIONS).max(Duration::from_secs(5))),
            steady: Duration::from_secs(self.steady),
            absence: Duration::from_secs(self.absence.unwrap_or(absence)),
            timeout: Duration::from_secs(self.timeout.unwrap_or(timeout)),
        }]
    }

    fn server(&self, name: &str) -> Result<Server> {
        let program = match name {
            "urd" => cargo::urd(self.urd.as_deref())?,
            "etcd" => cargo::etcd(&self.etcd)?,
            _ => Program::new("the release", self.release.clone().ok_or("give --release PATH")?),
        };
        let tool = |name: &str| match &self.tools {
            Some(directory) => Ok(directory.join(name)),
            None => cargo::build(&cargo::repository(), &cargo::target_directory(), name, name),
        };
        let is_etcd = name == "etcd";
        let [ctl, utl] = if is_etcd {
            ["etcdctl", "etcdutl"].map(|name| program.path.with_file_name(name))
        } else {
            [tool("urdctl")?, tool("urdutl")?]
        };
        Ok(Server { program, is_etcd, benchmark: tool("benchmark")?, ctl, utl })
    }
}

fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("invariant: no value is skipped").get_name().into()
}

fn main() -> ExitCode {
    match operate(&Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("operate: {error}");
            ExitCode::FAILURE
        }
    }
}

fn operate(cli: &Cli) -> Result {
    let plans: Vec<_> = cli.scenarios.iter().flat_map(|it| cli.plans(*it)).collect();
    if plans.iter().any(|plan| plan.rented) {
        site::require_disk_limits()?;
    }
    let servers = cli.servers.iter().map(|it| cli.server(it)).collect::<Result<Vec<_>>>()?;
    let root = cli.data_root.clone().unwrap_or_else(|| cargo::target_directory().join("operate"));
    let root = std::path::absolute(root)?;
    let mut failures = 0;
    for plan in &plans {
        let heading = ["server", "step", "result"].into_iter().chain(FIGURES);
        let mut table = Table::new(heading).with_text_columns(3);
        for server in &servers {
            let mut report = |step: &str, outcome: Result<String>, mut figures: Vec<String>| {
                failures += usize::from(outcome.is_err());
                let result = outcome.unwrap_or_else(|error| format!("FAILED: {error}"));
                let labelled =
                    FIGURES.iter().zip(&figures).map(|(it, value)| format!("  {it}={value}"));
                eprintln!("  {step}: {result}\n  {}", labelled.collect::<String>());
                figures.resize(FIGURES.len(), String::new());
                let texts = [&server.program.name, step, result.lines().next().unwrap_or_default()];
                table.row([texts.map(String::from).to_vec(), figures].concat());
            };
            if let Err(error) = run_steps(plan, server, &root, &mut report) {
                report("remaining steps", Err(error), Vec::new());
            }
        }
        let Plan { name, keys, value_bytes, rate, .. } = plan;
        println!("## {name}: {keys} values of {value_bytes} bytes, {rate} puts/s\n\n{table}");
    }
    match failures {
        0 => Ok(()),
        _ => Err(format!("failed steps: {failures}; see {}", root.join("logs").display()).into()),
    }
}

/// Continues after a failed step if all members serve.
fn run_steps(
    plan: &Plan,
    server: &Server,
    root: &Path,
    report: &mut impl FnMut(&str, Result<String>, Vec<String>),
) -> Result {
    let mut run = Run::start(plan, server, root)?;
    let begin = Instant::now();
    let mut has_failed = false;
    for (nth, step) in plan.steps.iter().enumerate() {
        let gap = plan.duration.saturating_sub(begin.elapsed()) / (plan.steps.len() - nth) as u32;
        let before = (gap.as_secs() > 0).then_some((Step::Steady, gap));
        for (step, time) in before.into_iter().chain([(*step, plan.steady)]) {
            if has_failed && !(0..MEMBERS).all(|nth| run.serves(nth)) {
                return Err("not run, because a member does not serve".into());
            }
            let (outcome, figures) = run.measure(step, time)?;
            has_failed = outcome.is_err();
            report(&name(&step), outcome, figures);
        }
    }
    Ok(())
}
