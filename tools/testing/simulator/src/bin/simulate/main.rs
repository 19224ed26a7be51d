//! Simulated clusters, seed after seed: see [`urd_simulator`].

#[macro_use]
extern crate urd_tools;

mod bucket;
mod counted;
mod planted;
mod seed;

use std::panic;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use urd_simulator::disasters::{self, Bug};
use urd_simulator::scenarios::{self, Scenario};
use urd_simulator::transport::{self, NetworkBug};
use urd_simulator::{Canary, PathCount, Settings, SimulationFailure, SimulationReport, run};

use self::planted::SeedSearch;
use self::seed::SEED;

/// A run of at least this many seeds must take every rare path.
const SEEDS_FOR_ALL_PATHS: u64 = 1000;
/// Number of rare paths that are printed, unless more were missed.
const PATHS_PRINTED: usize = 20;

/// Runs simulated clusters with faults, and judges what their clients and watchers saw.
///
/// Each run comes from one number, its seed, which is printed when something is violated: the same
/// seed gives the same run at the same commit.
#[derive(Debug, Parser)]
#[command(name = "simulate", version)]
struct Arguments {
    /// The first seed
    #[arg(long, default_value_t = 0)]
    seed: u64,

    /// How many seeds to run, from the first one on
    #[arg(long, default_value_t = 1)]
    seeds: u64,

    /// Run for so long instead, however many seeds that takes
    #[arg(long)]
    hours: Option<f64>,

    /// Plant a bug, and stop at the first seed in which its own checker finds it. That seed must
    /// pass without the bug
    #[arg(long)]
    canary: Option<Canary>,

    /// Run what once went wrong in etcd instead: a name, or "list"
    #[arg(long, conflicts_with = "canary")]
    scenario: Option<String>,

    /// Run clusters through disasters instead: lost disks, restores, and starts in any order
    #[arg(long, conflicts_with_all = ["canary", "scenario", "hours", "settings"])]
    disasters: bool,
    /// Plant a bug in the disasters, and succeed if its own check finds it
    #[arg(long, requires = "disasters")]
    bug: Option<Bug>,
    /// Run the uploaders of several clusters against one bucket instead
    #[arg(long, conflicts_with_all = ["canary", "scenario", "hours", "settings", "history", "disasters"])]
    bucket: bool,
    /// Plant a bug in the uploaders, and succeed if its own check finds it
    #[arg(long, requires = "bucket", value_name = "BUG")]
    uploader_bug: Option<urd_simulator::bucket::Canary>,
    /// Run the real connections between members instead: firewalls, narrow links, changed
    /// addresses, clones and old copies
    #[arg(long, conflicts_with_all = ["canary", "scenario", "hours", "settings", "disasters", "bucket"])]
    network: bool,
    /// Plant a bug in the connections or in the rule for serving, and succeed if its own check
    /// finds it
    #[arg(long, requires = "network", value_name = "BUG")]
    network_bug: Option<NetworkBug>,

    /// Seeds to run at once; 0 for as many as there are CPUs
    #[arg(long, default_value_t = 0)]
    threads: usize,

    /// Print the requests and responses when something is violated, and all events. With
    /// --disasters or --network: the first seed's events
    #[arg(long)]
    history: bool,

    /// Print what a seed draws, and do not run it
    #[arg(long)]
    settings: bool,
}

impl Arguments {
    fn threads(&self) -> usize {
        match self.threads {
            0 => thread::available_parallelism().map_or(1, usize::from),
            threads => threads,
        }
    }

    /// The seeds to run, from now on.
    fn search(&self) -> SeedSearch {
        let duration = self.hours.map(|hours| Duration::from_secs_f64(hours.max(0.0) * 3600.0));
        let count = if duration.is_some() { u64::MAX } else { self.seeds };
        SeedSearch {
            seeds: self.seed..self.seed.saturating_add(count),
            until: duration.map(|duration| Instant::now() + duration),
            threads: self.threads(),
        }
    }
}

/// How to get a run from a seed.
#[derive(Clone, Copy)]
enum Plan {
    Drawn(Option<Canary>),
    Scenario(&'static Scenario),
}

impl Plan {
    /// `None` if the scenario is unknown.
    fn of(arguments: &Arguments) -> Option<Plan> {
        match &arguments.scenario {
            Some(name) => Scenario::find(name).map(Plan::Scenario),
            None => Some(Plan::Drawn(arguments.canary)),
        }
    }

    fn settings(self, seed: u64) -> Settings {
        match self {
            Plan::Drawn(canary) => Settings::of(seed, canary),
            Plan::Scenario(scenario) => scenario.settings(seed),
        }
    }
}

struct Shared {
    next: AtomicU64,
    /// No seed from here on.
    end: AtomicU64,
    until: Option<Instant>,
    sum: Mutex<(u64, SimulationReport)>,
    found: Mutex<Option<(u64, Box<SimulationFailure>)>>,
}

fn main() -> ExitCode {
    let arguments = urd_tools::flags::parse::<Arguments>();
    if arguments.scenario.as_deref() == Some("list") {
        scenarios::ALL.iter().for_each(|scenario| println!("{}", scenario.name));
        return ExitCode::SUCCESS;
    }
    let Some(plan) = Plan::of(&arguments) else {
        eprintln!("no scenario has that name; `--scenario list` prints the names");
        return ExitCode::FAILURE;
    };
    if arguments.settings {
        println!("{:#?}", plan.settings(arguments.seed));
        return ExitCode::SUCCESS;
    }
    // A release build aborts on a panic, so the hook has to print the seed.
    let usual = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        eprintln!("seed {}:", SEED.get());
        usual(info);
    }));
    let search = arguments.search();
    if let Some(bug) = arguments.uploader_bug {
        return search.find(bug, |_| {});
    }
    if arguments.bucket {
        return bucket::run_seeds(search.seeds, search.threads);
    }
    SEED.set(arguments.seed);
    if arguments.network && arguments.history {
        println!("{}", transport::history(arguments.seed, arguments.network_bug).join("\n"));
    }
    if let Some(bug) = arguments.network_bug {
        return search.find(bug, |_| {});
    }
    if arguments.network {
        return counted::run(search.seeds, search.threads, transport::run);
    }
    if arguments.disasters && arguments.history {
        println!("{}", disasters::history(arguments.seed, arguments.bug).join("\n"));
    }
    if let Some(bug) = arguments.bug {
        return search.find(bug, |_| {});
    }
    if arguments.disasters {
        return counted::run(search.seeds, search.threads, disasters::run);
    }
    if let Some(canary) = arguments.canary {
        return search.find(canary, |failure| {
            if arguments.history {
                print_history(failure);
            }
        });
    }
    run_clusters(&arguments, &search, plan)
}

fn run_clusters(arguments: &Arguments, search: &SeedSearch, plan: Plan) -> ExitCode {
    let begin = Instant::now();
    let shared = Shared {
        next: AtomicU64::new(search.seeds.start),
        end: AtomicU64::new(search.seeds.end),
        until: search.until,
        sum: Mutex::default(),
        found: Mutex::default(),
    };
    println!("seeds from {} on", arguments.seed);
    thread::scope(|scope| {
        for _ in 0..search.threads {
            scope.spawn(|| work(&shared, plan));
        }
    });
    let (seeds, report) = shared.sum.into_inner().unwrap_or_default();
    print(seeds, &report, begin.elapsed());
    if let Some((seed, failure)) = shared.found.into_inner().unwrap_or_default() {
        if arguments.history {
            print_history(&failure);
        }
        println!("seed {seed}: {failure}");
        return ExitCode::FAILURE;
    }
    println!("nothing was violated");
    let missed = report.paths.missed();
    let is_plain = matches!(plan, Plan::Drawn(None));
    if is_plain && seeds >= SEEDS_FOR_ALL_PATHS && !missed.is_empty() {
        println!("but {seeds} seeds have missed rare paths: {missed:?}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn work(shared: &Shared, plan: Plan) {
    loop {
        let seed = shared.next.fetch_add(1, SeqCst);
        let is_over = shared.until.is_some_and(|until| Instant::now() >= until);
        if seed >= shared.end.load(SeqCst) || is_over {
            return;
        }
        SEED.set(seed);
        match run(plan.settings(seed)) {
            Ok(report) => {
                if let Ok(mut sum) = shared.sum.lock() {
                    sum.0 += 1;
                    sum.1 += &report;
                }
            }
            Err(failure) => {
                shared.end.fetch_min(seed, SeqCst);
                if let Ok(mut found) = shared.found.lock()
                    && found.as_ref().is_none_or(|(other, _)| seed < *other)
                {
                    *found = Some((seed, failure));
                }
                return;
            }
        }
    }
}

fn print(seeds: u64, report: &SimulationReport, took: Duration) {
    let simulated = Duration::from_micros(report.simulated);
    println!(
        "{seeds} seeds in {:.1} s: {:.1} h simulated, {:.0} h an hour",
        took.as_secs_f64(),
        simulated.as_secs_f64() / 3600.0,
        simulated.as_secs_f64() / took.as_secs_f64().max(0.001)
    );
    println!(
        "{} requests, {} revisions, {} changes of v2, {} events watched, {} locks granted, {} starts, {} snapshots installed, {} changes of members",
        report.operations,
        report.revisions,
        report.v2_changes,
        report.events_watched,
        report.lock_grants,
        report.members.starts,
        report.members.snapshots_installed,
        report.members.membership_changes
    );
    println!("standbys: {:?}", report.migrations);
    let [lost, doubled, late] = report.messages;
    println!("messages: {lost} lost, {doubled} doubled, {late} late");
    let [refused, alarms, made] = report.space;
    println!(
        "space: {refused} requests refused, {alarms} alarms raised by members, space was freed {made} times"
    );
    let [changes, puts, deletions, reads] = report.access;
    println!(
        "{changes} changes of users and roles; without permission: {puts} puts, {deletions} deletions, {reads} reads"
    );
    println!("faults:");
    for (fault, count) in &report.faults {
        println!("{count:>9} {fault:?}");
    }
    println!("done at sites:");
    for (site, count) in &report.sites {
        println!("{count:>9} {site:?}");
    }
    println!("rare paths that the fewest seeds took (seeds, times):");
    let printed = PATHS_PRINTED.max(report.paths.missed().len());
    for path in report.paths.rarest_first().into_iter().take(printed) {
        let PathCount { runs, times } = report.paths.count(path);
        println!("{runs:>9} {times:>9} {path:?}: {}", path.sentence());
    }
}

fn print_history(failure: &SimulationFailure) {
    for (nth, operation) in failure.history.iter().enumerate() {
        println!("{nth}: {operation}");
    }
    for (revision, events) in &failure.events {
        println!("revision {revision}: {events:?}");
    }
}
