//! The inner run.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use urd_runtime::{Executor, Timer};
use urd_tools::lab::network::Network;
use urd_tools::server::built;

use crate::cli::Cli;
use crate::cluster::{Cluster, SETTLE_TIMEOUT};
use crate::faults::FaultInjector;
use crate::load;
use crate::record::Record;
use crate::{damage, upgrade, verdict};

/// Time with load before the first fault and after the last.
const CALM: Duration = Duration::from_secs(2);
/// Timeout of requests: longer than an election, shorter than the servers' own timeouts.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// In an upgrade only the servers end requests, as no member is cut off or paused.
const UPGRADE_CALL_TIMEOUT: Duration = Duration::from_secs(60);
const EXIT_VIOLATION: u8 = 1;
const EXIT_SETUP_FAILED: u8 = 3;

pub(crate) fn run(cli: &Cli, seed: u64, directory: &Path) -> ExitCode {
    let executor = match Executor::new() {
        Ok(executor) => executor,
        Err(error) => {
            eprintln!("torture: {error}");
            return ExitCode::from(EXIT_SETUP_FAILED);
        }
    };
    match executor.run(perform(cli, seed, directory)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("WRONG: {error}\nthe seed was {seed}");
            ExitCode::from(EXIT_VIOLATION)
        }
    }
}

async fn perform(cli: &Cli, seed: u64, directory: &Path) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let urd = match &cli.urd {
        Some(urd) => std::fs::canonicalize(urd).map_err(|error| error.to_string())?,
        None => built("urd").map_err(|error| format!("{error}, or name another with --urd"))?,
    };
    let members = usize::from(cli.members);
    let network = cli.network.as_ref().map(|prefix| Network::new(prefix, members));
    // With few entries between checkpoints, lagging members get snapshots instead of the log.
    let entries = [200, 2_000, 20_000][rng.usize(..3)];
    let mut arguments =
        vec![format!("--snapshot-count={entries}"), "--corrupt-check-time=5s".to_owned()];
    arguments.extend(cli.damage.iter().flat_map(|_| damage::FLAGS).map(str::to_owned));
    println!("seed {seed}, {members} members of {} with {}", urd.display(), arguments.join(" "));
    let old = match &cli.upgrade_from {
        Some(old) => Some(std::fs::canonicalize(old).map_err(|error| error.to_string())?),
        None => None,
    };
    let first = old.as_ref().unwrap_or(&urd).clone();
    let mut cluster = Cluster::new(first, members, directory, network, arguments)?;
    cluster.launch_all()?;
    cluster.wait_until_healthy(SETTLE_TIMEOUT).await?;

    let timeout = if old.is_some() { UPGRADE_CALL_TIMEOUT } else { CALL_TIMEOUT };
    let record = Arc::new(Record::new(timeout));
    let clients = load::start(&cluster.endpoints, &record, seed)?;
    let outcome = match &old {
        Some(old) => upgrade::run(&mut cluster, &record, old, &urd).await,
        None => torture(cli, &mut cluster, &record, rng).await.map(|()| Vec::new()),
    };
    record.end_load();
    let outcome = match outcome {
        Ok(too_costly) => verdict::settle(&mut cluster, &record).await.map(|()| too_costly),
        Err(error) => Err(error),
    };
    record.end_watches();
    wait_for(clients).await;
    if outcome.is_err() {
        println!("the end of the record is missing; what follows may be wrong for want of it");
    }
    let judged = verdict::judge(record.collect(), seed);
    match outcome?.join("\n") {
        too_costly if !too_costly.is_empty() => judged.and(Err(too_costly)),
        _ => judged,
    }
}

async fn torture(
    cli: &Cli,
    cluster: &mut Cluster,
    record: &Arc<Record>,
    rng: Rng,
) -> Result<(), String> {
    Timer::new(CALM).await;
    match cli.damage {
        Some(rounds) => damage::run(cluster, record, rounds, rng).await?,
        None => FaultInjector::new(cluster, record, rng, &cli.only).run(cli.duration()).await?,
    }
    let mended = Instant::now();
    cluster.wait_until_healthy(SETTLE_TIMEOUT).await?;
    let took = mended.elapsed().as_secs_f64();
    println!("healthy {took:.1} s after the last fault; {} requests so far", record.operations());
    Timer::new(CALM).await;
    Ok(())
}

/// Waits for a thread without blocking this thread's other tasks.
async fn wait_for(thread: std::thread::JoinHandle<()>) {
    while !thread.is_finished() {
        Timer::new(Duration::from_millis(20)).await;
    }
    thread.join().expect("the clients' thread does not panic");
}
