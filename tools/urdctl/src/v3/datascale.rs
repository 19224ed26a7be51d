//! `check datascale`: the memory that a server needs for a number of pairs.

use clap::Args;
use urd_tools::http;
use urd_tools::tls::{ClientTls, HTTP_1};

use super::client::Client;
use super::global::Global;
use super::interrupts::Interrupts;
use super::load::{CleanupArgs, PutLoad, clean_up, expect_empty, size_of};
use crate::failure::Failure;
use crate::output::report;

const METRIC: &str = "process_resident_memory_bytes ";
/// Size of each key-value pair that `check datascale` puts: half key, half value.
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
    let sizes = [(10_000, 50), (100_000, 200), (1_000_000, 500), (3_000_000, 1000)];
    let (count, clients) = size_of(&args.load, sizes)?;
    let client = Client::new(global)?;
    expect_empty(&client, &args.prefix).await?;
    let endpoint = client.endpoints().first().cloned().unwrap_or_default();
    let tls = global.tls(HTTP_1)?;
    let before = resident_bytes(&endpoint, &tls, "before")?;
    report(format!(
        "Start data scale check for work load [{count} key-value pairs, {PAIR_BYTES} bytes per key-value, {clients} \
         concurrent clients].\n"
    ))?;
    let load = PutLoad {
        clients,
        prefix: args.prefix.clone(),
        key_bytes: PAIR_BYTES / 2,
        value_bytes: PAIR_BYTES / 2,
        rate: None,
        duration: None,
        count,
    };
    let outcome = load.run(global, Interrupts::new()?).await;
    let after = resident_bytes(&endpoint, &tls, "after");
    clean_up(&client, &args.prefix, &args.after).await?;

    let outcome = outcome?;
    let after = after?;
    if !outcome.print_errors()? {
        return Err(Failure::silent(1));
    }
    let mebibytes = (after - before) / f64::from(1 << 20);
    report(format!("PASS: Approximate system memory used : {mebibytes:.2} MB.\n"))
}

fn resident_bytes(endpoint: &str, tls: &ClientTls, when: &str) -> Result<f64, Failure> {
    let read = http::get(endpoint, tls, "/metrics").map_err(|error| error.to_string());
    let read = read.and_then(|answer| {
        let page = String::from_utf8_lossy(&answer.body);
        let number = page.lines().find_map(|line| line.strip_prefix(METRIC)?.trim().parse().ok());
        number.ok_or_else(|| format!("HTTP status {}, and no such line", answer.status))
    });
    read.or_else(|error| {
        report(format!("FAIL: Could not read {METRIC}{when} the put operations.\n"))?;
        Err(Failure::error(format!("{endpoint}/metrics: {error}")))
    })
}
