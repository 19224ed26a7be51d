//! `check`, and its command `perf`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::client::Client;
use super::datascale;
use super::global::Global;
use super::interrupts::Interrupts;
use super::load::{CleanupArgs, PutLoad, PutResults, clean_up, expect_empty, size_of};
use crate::failure::Failure;
use crate::go;
use crate::output::report;

#[derive(Debug, Subcommand)]
pub(crate) enum CheckCommand {
    /// Put at a fixed rate for a minute, and check throughput and latency
    Perf(PerfArgs),
    /// Put many key-value pairs, and print how much memory they take at the first endpoint
    Datascale(datascale::DatascaleArgs),
}

#[derive(Debug, Args)]
pub(crate) struct PerfArgs {
    /// Size of the write load: small (s), medium (m), large (l) or xLarge (xl)
    #[arg(long, default_value = "s")]
    load: String,
    /// Prefix of the keys that the check writes
    #[arg(long, default_value = "/etcdctl-check-perf/")]
    prefix: String,
    /// How long the check puts keys; 60s in etcdctl
    #[arg(long, default_value = "60s", value_parser = go::duration, value_name = "TIME")]
    duration: Duration,
    #[command(flatten)]
    after: CleanupArgs,
}

pub(crate) async fn run(global: &Global, command: CheckCommand) -> Result<(), Failure> {
    global.printer()?;
    match command {
        CheckCommand::Perf(args) => perf(global, args).await,
        CheckCommand::Datascale(args) => datascale::run(global, args).await,
    }
}

async fn perf(global: &Global, args: PerfArgs) -> Result<(), Failure> {
    let sizes = [(150, 50), (1000, 200), (8000, 500), (15000, 1000)];
    let (rate, clients) = size_of(&args.load, sizes)?;
    let client = Client::new(global)?;
    expect_empty(&client, &args.prefix).await?;
    let load = PutLoad {
        clients,
        prefix: args.prefix.clone(),
        key_bytes: 256,
        value_bytes: 1024,
        rate: Some(rate),
        duration: Some(args.duration),
        count: u64::MAX,
    };
    let outcome = load.run(global, Interrupts::new()?).await;
    clean_up(&client, &args.prefix, &args.after).await?;

    judge(&outcome?, rate)
}

fn judge(outcome: &PutResults, rate: u32) -> Result<(), Failure> {
    let mut passed = outcome.print_errors()?;
    let mut verdict = |fails: bool, bad: &str, good: &str, value: String| {
        passed &= !fails;
        report(format!("{} {value}\n", if fails { bad } else { good }))
    };
    let is_slow = outcome.rate() / f64::from(rate) <= 0.9;
    let throughput = format!("{} writes/s", outcome.rate() as u64 + 1);
    verdict(is_slow, "FAIL: Throughput too low:", "PASS: Throughput is", throughput)?;
    let slowest = outcome.slowest();
    let deviation = outcome.standard_deviation();
    let took = format!("{slowest:.6}s");
    verdict(slowest > 0.5, "Slowest request took too long:", "PASS: Slowest request took", took)?;
    verdict(deviation > 0.1, "Stddev too high:", "PASS: Stddev is", format!("{deviation:.6}s"))?;
    report(if passed { "PASS\n" } else { "FAIL\n" })?;
    if passed { Ok(()) } else { Err(Failure::silent(1)) }
}
