//! `benches/failover`: how long writes pause after a fault of the leader, for etcd and for Urd.
//!
//! A client puts all the time at all members of a cluster on this machine. Both servers have their default timeouts, unless
//! flags set them. After each fault the member comes back, and when it has caught up, the next leader has the fault.
//!
//! For a killed or frozen leader, the result is the time until the first acknowledgement of a put that was sent later. For one
//! that is stopped or removed, it is the longest time without an acknowledgement. Each removal has a new cluster.

#[macro_use]
extern crate urd_tools;

use clap::{Parser, ValueEnum};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};
use urd_benches::cargo;
use urd_benches::cluster::{Cluster, Program, Security};
use urd_benches::prober::Prober;
use urd_benches::statistics::Sample;
use urd_benches::table::{Table, figure};

/// Limit of the time without writes after a kill.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause before the next kill, so that the effects of the last one are over.
const QUIET: Duration = Duration::from_millis(500);

/// Observed time after a removal.
const AFTER_REMOVAL: Duration = Duration::from_secs(4);
/// How long a leader stays frozen after the pause has ended. One that is back sooner would count as a false alarm.
const FROZEN: Duration = Duration::from_millis(1500);

/// The event that ends the leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum By {
    /// Kill it and start it again
    Kill,
    /// Freeze it with SIGSTOP, and let it continue
    Freeze,
    /// Stop it with SIGTERM, and start it again
    Stop,
    /// Remove it, each time from a new cluster
    Removal,
}

impl By {
    fn fault(self) -> &'static str {
        match self {
            Self::Kill => "killed",
            Self::Freeze => "frozen",
            Self::Stop => "stopped",
            Self::Removal => "removed",
        }
    }
}

/// Ends the leadership repeatedly, and prints how long no put succeeded.
///
/// All members and the client run on this machine and share its cores.
#[derive(Debug, Parser)]
#[command(name = "failover")]
struct Cli {
    /// How the leader is lost
    #[arg(long, value_enum, value_delimiter = ',', default_value = "kill,freeze,stop")]
    by: Vec<By>,
    /// Number of repetitions for each server
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    times: u32,
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(2..=7))]
    members: u32,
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
    /// Directory for data
    #[arg(long)]
    data_root: Option<PathBuf>,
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
    if cli.members < 3 && cli.by != [By::Removal] {
        return Err(io::Error::other(
            "of two members none can be lost: use three, or --by removal",
        ));
    }
    let root = match &cli.data_root {
        Some(root) => root.clone(),
        None => cargo::target_directory().join("failover"),
    };
    let mut table = Table::new(["milliseconds without writes", "median", "worst", "least"]);
    for (by, name) in cli.by.iter().flat_map(|by| [(*by, "etcd"), (*by, "Urd")]) {
        if cli.only.as_ref().is_some_and(|only| only != name) {
            continue;
        }
        let program = match name {
            "etcd" => cargo::etcd(&cli.etcd)?,
            _ => cargo::urd(cli.urd.as_deref())?,
        };
        let outages = match by {
            By::Removal => gaps(cli, &program, &root)?,
            By::Kill | By::Freeze | By::Stop => outages(cli, by, &program, &root)?,
        };
        let milliseconds = outages.iter().map(|outage| outage.as_secs_f64() * 1e3).collect();
        if let Some(sample) = Sample::of(milliseconds) {
            let [median, worst, least] = [sample.median, sample.max, sample.min].map(figure);
            table.row([format!("{}: {name}", by.fault()), median, worst, least]);
        }
    }
    let flags = flags(cli);
    let flags = if flags.is_empty() { "default timeouts".to_owned() } else { flags.join(" ") };
    println!(
        "The leader of {} members, {} times each; {flags}.\n\n{table}",
        cli.members, cli.times
    );
    Ok(())
}

/// The longest time without an acknowledgement after each removal of a cluster's leader.
fn gaps(cli: &Cli, program: &Program, root: &Path) -> io::Result<Vec<Duration>> {
    let mut gaps = Vec::new();
    for nth in 1..=cli.times {
        let cluster = start(cli, program, root)?;
        let prober = Prober::start(&cluster.endpoints())?;
        thread::sleep(QUIET);
        let leader = cluster.leader()?;
        let asked = cluster.remove(leader)?;
        thread::sleep(AFTER_REMOVAL);
        gaps.push(prober.longest_gap(asked));
        tell(cli, program, nth, &gaps);
    }
    Ok(gaps)
}

fn tell(cli: &Cli, program: &Program, nth: u32, times: &[Duration]) {
    let milliseconds = times.last().map_or(0.0, |time| time.as_secs_f64() * 1e3);
    eprintln!("{}, {nth}/{}: {milliseconds:.0} ms", program.name, cli.times);
}

fn flags(cli: &Cli) -> Vec<String> {
    let heartbeat = cli.heartbeat_interval.map(|it| format!("--heartbeat-interval={it}"));
    let election = cli.election_timeout.map(|it| format!("--election-timeout={it}"));
    heartbeat.into_iter().chain(election).collect()
}

fn start(cli: &Cli, program: &Program, root: &Path) -> io::Result<Cluster> {
    let flags = flags(cli);
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    Cluster::start(program, root, cli.members as usize, &flags, Security::Plain)
}

/// The time without writes after each fault of a cluster's leader.
fn outages(cli: &Cli, by: By, program: &Program, root: &Path) -> io::Result<Vec<Duration>> {
    let mut cluster = start(cli, program, root)?;
    let prober = Prober::start(&cluster.endpoints())?;
    let mut outages = Vec::new();
    for nth in 1..=cli.times {
        thread::sleep(QUIET);
        let outage = outage(by, &mut cluster, &prober).map_err(|error| {
            io::Error::new(error.kind(), format!("{}, round {nth}: {error}", program.name))
        })?;
        outages.push(outage);
        tell(cli, program, nth, &outages);
    }
    drop(prober);
    cluster.stop()?;
    Ok(outages)
}

/// Ends the leadership once, and brings the member back. Returns the time without writes.
fn outage(by: By, cluster: &mut Cluster, prober: &Prober) -> io::Result<Duration> {
    let leader = cluster.leader()?;
    prober.forget();
    let begun = match by {
        By::Kill => cluster.kill(leader)?,
        By::Freeze => cluster.pause(leader),
        By::Stop | By::Removal => cluster.terminate(leader)?,
    };
    let mut outage = prober.first_after(begun, FAILOVER_TIMEOUT)? - begun;
    if by == By::Stop {
        prober.first_after(Instant::now(), FAILOVER_TIMEOUT)?;
        outage = prober.longest_gap(begun);
    }
    if by == By::Freeze {
        thread::sleep(FROZEN);
        cluster.resume(leader)?;
    } else {
        cluster.restart(leader)?;
    }
    Ok(outage)
}
