//! `check datascale`: the memory that a server needs for a number of pairs.

use clap::Args;
use urd_tools::http;
use urd_tools::tls::{ClientTls, HTTP_1};

use super::client::Client;
use super::global::Global;
use super::interrupts::Interrupts;
use super::load::{CleanupArgs, PutLoad, choose_workload, clean_up, ensure_no_keys};
use crate::failure::{Failure, succeed_or_exit};
use crate::output::print_report;

const MEMORY_METRIC: &str = "process_resident_memory_bytes ";
const PAIR_BYTES: usize = 1024;

#[derive(Debug, Args)]
pub(crate) struct DatascaleArgs {
    /// How many keys to write: small (s), medium (m), large (l) or xLarge (xl)
    #[arg(long, default_value = "s")]
    load: String,
    /// Prefix of the keys that the check writes
    #[arg(long, default_value = "/etcdctl-check-datascale/")]
    prefix: String,
    #[command(flatten)]
    after: CleanupArgs,
}

pub(crate) async fn run(global: &Global, args: DatascaleArgs) -> Result<(), Failure> {
    // Number of keys and number of clients, for `--load` s, m, l and xl.
    let workloads = [(10_000, 50), (100_000, 200), (1_000_000, 500), (3_000_000, 1000)];
    let (key_count, clients) = choose_workload(&args.load, workloads)?;
    let client = Client::new(global)?;
    ensure_no_keys(&client, &args.prefix).await?;
    let endpoint = client.endpoints().first().cloned().unwrap_or_default();
    let tls = global.tls(HTTP_1)?;
    let bytes_before = resident_bytes(&endpoint, &tls, "before")?;
    print_report(format!(
        "Start data scale check for work load [{key_count} key-value pairs, {PAIR_BYTES} bytes per key-value, {clients} \
         concurrent clients].\n"
    ))?;
    let load = PutLoad {
        clients,
        prefix: args.prefix.clone(),
        key_bytes: PAIR_BYTES / 2,
        value_bytes: PAIR_BYTES / 2,
        rate: None,
        duration: None,
        puts_max: key_count,
    };
    let results = load.run(&client, Interrupts::new()?).await;
    let bytes_after = resident_bytes(&endpoint, &tls, "after");
    // Delete the keys before returning an error of the load or of the measurement.
    clean_up(&client, &args.prefix, &args.after).await?;

    let results = results?;
    let bytes_after = bytes_after?;
    let all_puts_succeeded = results.print_errors()?;
    succeed_or_exit(all_puts_succeeded, 1)?;
    let mebibytes = (bytes_after - bytes_before) / f64::from(1 << 20);
    print_report(format!("PASS: Approximate system memory used : {mebibytes:.2} MB.\n"))
}

/// Reads a server's resident memory from its `/metrics`. `before_or_after` is only for the error
/// message.
fn resident_bytes(endpoint: &str, tls: &ClientTls, before_or_after: &str) -> Result<f64, Failure> {
    let result = http::get(endpoint, tls, "/metrics").map_err(|error| error.to_string());
    let result = result.and_then(|answer| {
        let metrics = String::from_utf8_lossy(&answer.body);
        let number =
            metrics.lines().find_map(|line| line.strip_prefix(MEMORY_METRIC)?.trim().parse().ok());
        number.ok_or_else(|| format!("HTTP status {}, and no such line", answer.status))
    });
    result.or_else(|error| {
        print_report(format!(
            "FAIL: Could not read {MEMORY_METRIC}{before_or_after} the put operations.\n"
        ))?;
        Err(Failure::error(format!("{endpoint}/metrics: {error}")))
    })
}
