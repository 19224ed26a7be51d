//! `benches/failover`: how long puts and linearizable gets pause after a fault, for etcd and for
//! Urd.
//!
//! Each round has a new cluster on this machine, with the default timeouts unless flags set them.
//! Each member has a client. The pause of a round is the longest time without a successful request
//! at the worst of the measured clients. Unless the fault's description names others, these are the
//! clients of all members but the leader.

#[macro_use]
extern crate urd_tools;

mod fault;
mod round;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use urd_benches::cargo;
use urd_benches::cluster::Program;
use urd_benches::prober::Pacing;
use urd_benches::table::Table;
use urd_tools::statistics::Sample;

use self::fault::Fault;
use self::round::{FAULT_MAX, Pauses, RoundSetup};

/// Injects faults into clusters, and prints how long no request succeeded.
///
/// All members and the clients run on this machine and share its cores. Faults of disks and of the
/// network need root.
#[derive(Debug, Parser)]
#[command(name = "failover")]
struct Cli {
    /// The faults [default: all that are possible here, but removal]
    #[arg(long, value_enum, value_delimiter = ',')]
    by: Vec<Fault>,
    /// Number of rounds for each fault and server
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    times: u32,
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(2..=7))]
    members: u32,
    /// Further puts that are under way at each member, as a load
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1000))]
    load: u32,
    /// The members' --heartbeat-interval, in milliseconds
    #[arg(long)]
    heartbeat_interval: Option<u32>,
    /// The members' --election-timeout, in milliseconds
    #[arg(long)]
    election_timeout: Option<u32>,
    /// Only this server: etcd or Urd
    #[arg(long, value_parser = ["etcd", "Urd"])]
    only: Option<String>,
    /// The etcd to compare with: a path, or a name on the search path
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// A built Urd [default: built from the working tree in release mode]
    #[arg(long)]
    urd: Option<PathBuf>,
    /// The Go program of benches/clientv3, built
    #[arg(long)]
    clientv3: Option<PathBuf>,
    /// Directory for data
    #[arg(long)]
    data_root: Option<PathBuf>,
}

impl Cli {
    fn flags(&self) -> Vec<String> {
        let heartbeat = self.heartbeat_interval.map(|it| format!("--heartbeat-interval={it}"));
        let election = self.election_timeout.map(|it| format!("--election-timeout={it}"));
        heartbeat.into_iter().chain(election).collect()
    }

    fn programs(&self) -> io::Result<Vec<Program>> {
        let mut programs = Vec::new();
        if self.only.as_deref() != Some("Urd") {
            programs.push(cargo::etcd(&self.etcd)?);
        }
        if self.only.as_deref() != Some("etcd") {
            programs.push(cargo::urd(self.urd.as_deref())?);
        }
        Ok(programs)
    }

    /// What `fault` needs, and this run does not have.
    fn lack(&self, fault: Fault) -> Option<&'static str> {
        let is_root = rustix::process::geteuid().is_root();
        if self.members < 3 && fault != Fault::Removal {
            Some("three members")
        } else if (fault.needs_disks() || fault.needs_network()) && !is_root {
            Some("root")
        } else if fault.needs_clientv3() && self.clientv3.is_none() {
            Some("--clientv3")
        } else {
            None
        }
    }

    fn faults(&self) -> io::Result<Vec<Fault>> {
        let mut faults = self.by.clone();
        if faults.is_empty() {
            faults.extend(Fault::value_variants().iter().filter(|it| **it != Fault::Removal));
        }
        for fault in &faults {
            let Some(lack) = self.lack(*fault) else { continue };
            let reason = format!("\"{}\" needs {lack}", fault.description());
            if !self.by.is_empty() || self.members < 3 {
                return Err(io::Error::other(reason));
            }
            eprintln!("skipped: {reason}");
        }
        faults.retain(|fault| self.lack(*fault).is_none());
        Ok(faults)
    }
}

fn main() -> ExitCode {
    match failover(&Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("failover: {error}");
            ExitCode::FAILURE
        }
    }
}

fn failover(cli: &Cli) -> io::Result<()> {
    let faults = cli.faults()?;
    let programs = cli.programs()?;
    let root = cli.data_root.clone().unwrap_or_else(|| cargo::target_directory().join("failover"));
    let flags = cli.flags();
    let setup = RoundSetup {
        root: &root,
        members: cli.members as usize,
        flags: flags.iter().map(String::as_str).collect(),
        load: cli.load as usize,
        clientv3: cli.clientv3.as_deref(),
    };
    let columns =
        |it: &Program| ["puts", "gets", "failed"].map(|column| format!("{}: {column}", it.name));
    let mut table =
        Table::new(["fault".to_owned()].into_iter().chain(programs.iter().flat_map(columns)));
    let sequential = faults.iter().filter(|fault| fault.has_sequential_rounds());
    let sequential =
        sequential.map(|fault| (*fault, Pacing::OneAtATime, ": one request at a time"));
    let at_fixed_rate = faults.iter().map(|fault| (*fault, Pacing::FixedRate, ""));
    for (fault, pacing, suffix) in at_fixed_rate.chain(sequential) {
        let mut row = vec![format!("{}{suffix}", fault.description())];
        for program in &programs {
            let named = |error| {
                io::Error::other(format!("{}, {}: {error}", program.name, fault.description()))
            };
            row.extend(cells(&setup, program, fault, pacing, cli.times).map_err(named)?);
        }
        table.row(row);
    }
    let flags = if flags.is_empty() { "default timeouts".to_owned() } else { flags.join(" ") };
    println!("{} members, {flags}, a load of {} puts at each.", cli.members, cli.load);
    println!(
        "Pauses in ms: the median (longest) of {} rounds, each of {FAULT_MAX:?} at most.",
        cli.times
    );
    println!("\"failed\" is the sum of the measured clients' failed requests.\n\n{table}");
    Ok(())
}

/// Runs the rounds of one fault and server. Returns their cells of the table.
fn cells(
    setup: &RoundSetup<'_>,
    program: &Program,
    fault: Fault,
    pacing: Pacing,
    times: u32,
) -> io::Result<[String; 3]> {
    if fault == Fault::StopAll {
        let terms =
            (0..times).map(|_| round::terms_of_a_restart(setup, program).map(|it| it as f64));
        let terms = summary(terms.collect::<io::Result<_>>()?);
        return Ok([format!("{terms} terms"), String::new(), String::new()]);
    }
    let mut rounds = Vec::new();
    for nth in 1..=times {
        // A round has its own thread, since it may enter a network namespace.
        let measured = thread::scope(|scope| {
            scope.spawn(|| round::measure(setup, program, fault, pacing)).join()
        });
        let pauses = measured.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        eprintln!(
            "{}, {}, {nth}/{times}: {} ms",
            program.name,
            fault.description(),
            pauses.puts.as_millis()
        );
        rounds.push(pauses);
    }
    let milliseconds = |pause: fn(&Pauses) -> Duration| {
        summary(rounds.iter().map(|round| pause(round).as_secs_f64() * 1e3).collect())
    };
    let failures: usize = rounds.iter().map(|round| round.failures).sum();
    Ok([milliseconds(|it| it.puts), milliseconds(|it| it.gets), failures.to_string()])
}

fn summary(values: Vec<f64>) -> String {
    let sample = Sample::of(values).expect("invariant: there is a round");
    format!("{:.0} ({:.0})", sample.median, sample.max)
}
