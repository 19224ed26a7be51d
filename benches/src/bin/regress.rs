//! `benches/regress BASE`: compares the latencies of the working tree with those of a commit, or
//! with a stored baseline.
//!
//! Each round starts a new server of both, and loads them in turn for short slices. So a slow
//! moment of the machine affects both, and no single process decides. `urd_tools::ratio` has the
//! rule, and `--help` states it.

#[macro_use]
extern crate urd_tools;

use clap::Parser;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use urd_benches::cargo;
use urd_benches::cluster::{Cluster, Program, Security};
use urd_benches::counts::{self, Callgrind};
use urd_benches::rounds::{self, COUNTED_PREFIX, MetricRow, Round, Rounds};
use urd_benches::trial::{LoadGenerator, TrialArgs};
use urd_benches::workload::{ConnectTo, Extent, Operation, Workload};
use urd_tools::ratio::Verdict;

const RULE: &str = "\
For each metric, the ratio of head to base has an interval with a confidence of 99 %. The tolerance is
1.5 % for instructions, 5 % for p50, CPU and allocations, 10 % for p99 and system calls, and 20 %
for the others. Metrics with a tolerance of 10 % or more count as noisy.
  slower     the interval is above 1, and the ratio is beyond the tolerance; for a noisy metric, the whole interval is
  same       the interval is below twice the tolerance
  too noisy  anything else
A load whose verdict is not `same` runs as many rounds again. The loads `count-*` need valgrind.

Exit codes: 0, the same; 1, something is slower; 2, it could not be measured; 3, a metric with a
lower tolerance is too noisy. The noise of the others is only reported.";

/// Compares the latency and the CPU per request of the working tree with those of a commit, at
/// fixed rates and under full load.
#[derive(Debug, Parser)]
#[command(name = "regress", after_help = RULE)]
struct Cli {
    /// The commit to compare with
    #[arg(required_unless_present_any = ["base", "baseline"])]
    commit: Option<String>,
    /// A built Urd to compare with, instead of a commit
    #[arg(long, conflicts_with = "commit")]
    base: Option<PathBuf>,
    /// The --out of an earlier run on the same machine to compare with, instead of a commit
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["commit", "base"])]
    baseline: Option<PathBuf>,
    /// A built Urd to judge [default: built from the working tree]
    #[arg(long)]
    head: Option<PathBuf>,
    /// Where the report `index.html` and head's histograms go [default: target/regress/results]
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    /// Rounds for each load; 16, or 10 with --quick
    #[arg(long, value_parser = clap::value_parser!(u32).range(8..=1000))]
    rounds: Option<u32>,
    #[command(flatten)]
    flags: TrialArgs,
}

/// Each slice takes some 60 ms: the speed of a shared machine changes within a second.
///
/// At a fixed rate, a slower server makes larger batches, which hides most of its cost. The loads
/// without a rate show that cost.
const WORKLOADS: [Workload; 13] = [
    Workload::new("put-1", Operation::Put, [1, 1], 30).at_rate(500),
    Workload::new("put-1000", Operation::Put, [20, 1000], 1_200).at_rate(20_000),
    Workload::new("put-full", Operation::Put, [4, 1000], 15_000),
    Workload::new("get-1", Operation::LinearizableRange, [1, 1], 120).at_rate(2_000),
    Workload::new("get-1000", Operation::LinearizableRange, [20, 1000], 2_400).at_rate(40_000),
    Workload::new("get-full", Operation::LinearizableRange, [4, 1000], 25_000),
    Workload::new("list-page", Operation::List(500), [1, 1], 150),
    Workload::new("list-long", Operation::List(15_000), [1, 1], 10),
    Workload::new("watch", Operation::Watch, [4, 20], 600),
    Workload::new("put-leader", Operation::Put, [1, 1], 120).to_leader(),
    // At these rates, callgrind ends one request before the next arrives, so the work repeats.
    Workload::new("count-put", Operation::Put, [1, 1], 200).at_rate(400),
    Workload::new("count-get", Operation::LinearizableRange, [1, 1], 400).at_rate(1000),
    Workload::new("count-leader", Operation::Put, [1, 1], 100).to_leader().at_rate(100),
];
const KEYS: u64 = 20_000;
/// After this many puts the log reuses its segments. Until then it also zero-fills new ones, which
/// does not happen under a sustained load.
const WARM_UP_PUTS: u64 = 500_000;
/// Slices of each server in a round.
const SLICES: usize = 6;
/// The length of the load for a page with plots, in slices.
const PAGE_SLICES: u64 = 50;
const HISTOGRAMS: &str = "head.json";

struct Bench {
    /// Base, unless it is stored, and head.
    programs: Vec<Program>,
    generator: LoadGenerator,
    data_root: PathBuf,
}

fn main() -> ExitCode {
    match regress(&Cli::parse()) {
        Ok(Verdict::Better | Verdict::Same) => ExitCode::SUCCESS,
        Ok(Verdict::Worse) => ExitCode::FAILURE,
        Ok(Verdict::TooNoisy) => ExitCode::from(3),
        Err(error) => {
            eprintln!("regress: {error}");
            ExitCode::from(2)
        }
    }
}

fn regress(cli: &Cli) -> io::Result<Verdict> {
    let own = cargo::target_directory().join("regress");
    let out = cli.out.clone().unwrap_or_else(|| own.join("results"));
    let mut workloads = cli.flags.choose(&WORKLOADS)?;
    if workloads.iter().any(is_counted) && urd_tools::server::find(Path::new("valgrind")).is_none()
    {
        eprintln!(
            "regress: instructions are not counted; to count them, run `apt-get install valgrind`"
        );
        workloads.retain(|it| !is_counted(it));
    }
    fs::create_dir_all(&out)?;
    let stored = cli.baseline.as_deref().map(|it| stored(it, &out, &workloads)).transpose()?;
    let bench = prepare(cli, &own)?;
    let count = cli.rounds.unwrap_or(if cli.flags.quick { 10 } else { 16 });
    let mut rows = Vec::new();
    let mut kept = Rounds::new();
    for workload in workloads.into_iter().map(|it| Workload { keys: KEYS, ..it }) {
        let base = stored.as_ref().map(|stored| &stored[workload.name][..]);
        let mut sides = vec![Vec::new(); bench.programs.len()];
        let mut judged = || -> io::Result<Vec<MetricRow>> {
            if is_counted(&workload) {
                bench.counted_rounds(&workload, count, &mut sides)?;
            } else {
                (0..count).try_for_each(|_| bench.round(&workload, &mut sides))?;
            }
            let head = &sides[sides.len() - 1];
            Ok(rounds::judge(
                workload.name,
                base.unwrap_or(&sides[0]),
                head,
                base.is_none() || is_counted(&workload),
            ))
        };
        let first = judged()?;
        rows.extend(if rounds::verdict(&first) == Verdict::Same { first } else { judged()? });
        kept.insert(workload.name.to_owned(), sides.pop().unwrap_or_default());
        if !cli.flags.quick && !is_counted(&workload) {
            bench.write_page(&workload, cli.baseline.as_deref(), &out)?;
        }
    }
    fs::write(out.join(HISTOGRAMS), serde_json::to_vec(&kept)?)?;
    fs::write(out.join("index.html"), rounds::page(&rows, !cli.flags.quick))?;
    let verdict = rounds::verdict(&rows);
    println!(
        "{}\nVerdict: {}. See {}/index.html",
        rounds::table(&rows),
        rounds::verdict_name(verdict),
        out.display()
    );
    Ok(verdict)
}

fn is_counted(workload: &Workload) -> bool {
    workload.name.starts_with(COUNTED_PREFIX)
}

fn members(workload: &Workload) -> usize {
    if workload.target == ConnectTo::Leader { 3 } else { 1 }
}

fn stored(directory: &Path, out: &Path, workloads: &[Workload]) -> io::Result<Rounds> {
    let file = directory.join(HISTOGRAMS);
    let wrong = |what: String| io::Error::other(format!("--baseline: {}: {what}", file.display()));
    let bytes = fs::read(&file).map_err(|error| wrong(error.to_string()))?;
    if fs::canonicalize(directory)? == fs::canonicalize(out)? {
        return Err(wrong("this run would replace it: give another --out".into()));
    }
    let rounds: Rounds =
        serde_json::from_slice(&bytes).map_err(|error| wrong(error.to_string()))?;
    match workloads.iter().find(|workload| !rounds.contains_key(workload.name)) {
        Some(missing) => Err(wrong(format!("it lacks the load {}: see --only", missing.name))),
        None => Ok(rounds),
    }
}

fn prepare(cli: &Cli, own: &Path) -> io::Result<Bench> {
    let build = |commit: &String| cargo::build_commit(&cargo::repository(), own, commit);
    let base = cli.base.clone().map(Ok).or_else(|| cli.commit.as_ref().map(build)).transpose()?;
    let head = Program { name: "head".into(), ..cargo::urd(cli.head.as_deref())? };
    Ok(Bench {
        programs: base.map(|path| Program::new("base", path)).into_iter().chain([head]).collect(),
        generator: cli.flags.generator()?,
        data_root: cli.flags.data_root.clone().unwrap_or_else(|| own.join("data")),
    })
}

impl Bench {
    fn start(&self, program: &Program, workload: &Workload) -> io::Result<Cluster> {
        let server =
            Cluster::start(program, &self.data_root, members(workload), &[], Security::Plain)?;
        self.generator.fill(&server, workload)?;
        if workload.operation == Operation::Put && workload.rate == 0 && !workload.is_lone() {
            let warm_up = Workload { extent: Extent::Burst(WARM_UP_PUTS), ..*workload };
            self.generator.load(&server, &warm_up, &[])?;
        }
        Ok(server)
    }

    /// Rounds with the same number have the same requests and the same data, so they form pairs. The
    /// sides take turns, because the work of several members depends on the timing of their
    /// messages, and so on the machine's speed at that moment.
    fn counted_rounds(
        &self,
        workload: &Workload,
        count: u32,
        sides: &mut [Vec<Round>],
    ) -> io::Result<()> {
        // One transaction creates the keys. Concurrent ones would shift the merges between rounds.
        let workload = &Workload { keys: 100, ..*workload };
        let mut servers = Vec::new();
        for (program, side) in self.programs.iter().zip(sides) {
            let server = Callgrind::start(program, &self.data_root, members(workload))?;
            self.generator.fill(&server.cluster, workload)?;
            self.generator.load(&server.cluster, workload, &[])?;
            servers.push((server, side));
        }
        for _ in 0..count {
            for (server, side) in &mut servers {
                // Discard what it did during the other side's turn.
                server.take_counts()?;
                let report = self.generator.load(&server.cluster, workload, &[])?;
                side.push(Round::counted(report.requests, server.take_counts()?));
            }
            servers.reverse();
        }
        eprintln!("{}: counted", workload.name);
        Ok(())
    }

    /// Adds a round to each side. The slices are A B B A A B and so on, and B begins the next
    /// round.
    fn round(&self, workload: &Workload, sides: &mut [Vec<Round>]) -> io::Result<()> {
        let mut order: Vec<usize> = (0..sides.len()).collect();
        order.rotate_left(sides[0].len() % sides.len());
        let start = |side: &usize| Ok((*side, self.start(&self.programs[*side], workload)?));
        let mut servers = order.iter().map(start).collect::<io::Result<Vec<_>>>()?;
        // The first slice of a new server is slower.
        for (_, server) in &servers {
            self.generator.load(server, workload, &[])?;
        }
        // Background work goes on between a server's slices, so its CPU counts for the whole round.
        let cpu = |(side, server): &(usize, Cluster)| Ok((*side, server.cpu_time()?));
        let before = servers.iter().map(cpu).collect::<io::Result<BTreeMap<_, _>>>()?;
        let mut rounds = vec![Round::default(); sides.len()];
        for _ in 0..SLICES {
            for (side, server) in &servers {
                let (report, counts) =
                    counts::by_kernel(server, || self.generator.load(server, workload, &[]))?;
                rounds[*side].add(&report);
                rounds[*side].add_counts(counts);
            }
            servers.reverse();
        }
        for (side, server) in &servers {
            rounds[*side].set_cpu(server.cpu_time()?.saturating_sub(before[side]));
        }
        for (side, round) in sides.iter_mut().zip(rounds) {
            side.push(round);
        }
        eprintln!("{}: round {}", workload.name, sides[0].len());
        Ok(())
    }

    /// Writes the load generator's page of one more run of head, beside one of base.
    fn write_page(
        &self,
        workload: &Workload,
        baseline: Option<&Path>,
        out: &Path,
    ) -> io::Result<()> {
        let Extent::Burst(total) = workload.extent else { unreachable!("slices are bursts") };
        let workload = Workload { extent: Extent::Burst(total * PAGE_SLICES), ..*workload };
        let page =
            |directory: &Path, side: &str| directory.join(rounds::page_name(workload.name, side));
        let mut earlier = baseline.map(|it| page(it, "head")).filter(|page| page.exists());
        for program in &self.programs {
            let own = page(out, &program.name);
            let compared = earlier.map(|page| format!("--report-compare={}", page.display()));
            let flags: Vec<_> =
                compared.into_iter().chain([format!("--report={}", own.display())]).collect();
            self.generator.load(&self.start(program, &workload)?, &workload, &flags)?;
            earlier = Some(own);
        }
        Ok(())
    }
}
