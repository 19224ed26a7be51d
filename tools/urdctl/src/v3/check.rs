//! `check`, and its command `perf`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::client::Client;
use super::datascale;
use super::global::Global;
use super::interrupts::Interrupts;
use super::load::{CleanupArgs, PutLoad, PutResults, choose_workload, clean_up, ensure_no_keys};
use crate::failure::{Failure, succeed_or_exit};
use crate::go;
use crate::output::print_report;

#[derive(Debug, Subcommand)]
pub(crate) enum CheckCommand {
    /// Put at a fixed rate for a minute, and check throughput and latency
    Perf(PerfArgs),
    /// Put many key-value pairs, and print how much memory they use on the first endpoint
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
    // Called only to fail for an unknown output format.
    global.printer()?;
    match command {
        CheckCommand::Perf(args) => perf(global, args).await,
        CheckCommand::Datascale(args) => datascale::run(global, args).await,
    }
}

async fn perf(global: &Global, args: PerfArgs) -> Result<(), Failure> {
    // Puts per second and number of clients, for `--load` s, m, l and xl.
    let workloads = [(150, 50), (1000, 200), (8000, 500), (15000, 1000)];
    let (rate, clients) = choose_workload(&args.load, workloads)?;
    let client = Client::new(global)?;
    ensure_no_keys(&client, &args.prefix).await?;
    let load = PutLoad {
        clients,
        prefix: args.prefix.clone(),
        key_bytes: 256,
        value_bytes: 1024,
        rate: Some(rate),
        duration: Some(args.duration),
        puts_max: u64::MAX,
    };
    let results = load.run(&client, Interrupts::new()?).await;
    // Delete the keys also if the load has failed or was interrupted.
    clean_up(&client, &args.prefix, &args.after).await?;

    judge_results(&results?, rate)
}

fn judge_results(results: &PutResults, target_rate: u32) -> Result<(), Failure> {
    let mut passed = results.print_errors()?;
    let is_slow = results.puts_per_second() / f64::from(target_rate) <= 0.9;
    let throughput = format!("{} writes/s", results.puts_per_second() as u64 + 1);
    let slowest_seconds = results.slowest_seconds();
    let deviation_seconds = results.standard_deviation();
    for (fails, fail_text, pass_text, value) in [
        (is_slow, "FAIL: Throughput too low:", "PASS: Throughput is", throughput),
        (
            slowest_seconds > 0.5,
            "Slowest request took too long:",
            "PASS: Slowest request took",
            format!("{slowest_seconds:.6}s"),
        ),
        (
            deviation_seconds > 0.1,
            "Stddev too high:",
            "PASS: Stddev is",
            format!("{deviation_seconds:.6}s"),
        ),
    ] {
        passed &= !fails;
        print_report(format!("{} {value}\n", if fails { fail_text } else { pass_text }))?;
    }
    print_report(if passed { "PASS\n" } else { "FAIL\n" })?;
    succeed_or_exit(passed, 1)
}
