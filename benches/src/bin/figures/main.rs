//! `benches/figures`: measures all tables of `docs/reference/performance.md` and of the README in one run,
//! and writes them there.

#[macro_use]
extern crate urd_tools;

mod headlines;
mod operations;
mod reads;
mod requests;
mod setup;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use std::{env, fs, io};

use clap::Parser;
use clap::builder::PossibleValuesParser;
use urd_benches::cluster::Program;
use urd_benches::{cargo, file_system, page};

use self::setup::FiguresSetup;

/// Measures the tables of docs/reference/performance.md and of the README, and writes them there.
///
/// It takes several hours, and needs root for faults and cgroups. Nothing else should run on the
/// machine meanwhile.
#[derive(Debug, Parser)]
#[command(name = "figures")]
struct Cli {
    /// The etcd to compare with: a path, or a name on the search path
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// The Go program of benches/clientv3, built. Without it, two faults are left out
    #[arg(long)]
    clientv3: Option<PathBuf>,
    /// Directory for data, on the file system to measure
    #[arg(long)]
    data_root: Option<PathBuf>,
    /// Directory in memory, for the tail latencies without a disk
    #[arg(long, default_value = "/dev/shm")]
    memory_root: PathBuf,
    /// Rounds of each measurement. It gets two more if noise dominates a figure
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(3..=100))]
    rounds: u32,
    /// Seconds of each load of puts or gets
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Also write the tables of --only into the pages
    #[arg(long, requires = "only")]
    write: bool,
    /// Print only these tables, and change no page
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(table_names()))]
    only: Vec<String>,
}

type Measure = fn(&FiguresSetup) -> io::Result<String>;

const PAGE: &str = "docs/reference/performance.md";
/// The one table that also has a chart.
const CURVE: &str = "curve";

/// The tables of the page, by the names in their markers.
const TABLES: [(&str, Measure); 17] = [
    ("machine", FiguresSetup::describe),
    ("first-command", requests::first_command),
    ("one-member", requests::one_member),
    ("three-members", requests::three_members),
    ("tls", requests::tls),
    ("gateway", requests::gateway),
    ("operations", operations::costs),
    ("lasting", operations::lasting),
    ("memory", operations::beyond_memory),
    ("faults", operations::faults),
    ("faults-under-load", operations::faults_under_load),
    ("fairness", reads::fairness),
    ("watches", reads::watches),
    ("watchers", reads::watchers),
    ("objects", reads::objects),
    ("snapshots", operations::snapshots),
    ("repair", operations::repair),
];

fn main() -> ExitCode {
    match run(&Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("figures: {error}");
            ExitCode::FAILURE
        }
    }
}

fn table_names() -> impl Iterator<Item = &'static str> {
    TABLES.iter().map(|(name, _)| *name).chain([CURVE])
}

fn run(cli: &Cli) -> io::Result<()> {
    if cli.only.is_empty() && !rustix::process::geteuid().is_root() {
        return Err(io::Error::other("faults and cgroups need root; --only prints other tables"));
    }
    let setup = setup(cli)?;
    let mut tables = BTreeMap::new();
    let mut chart = None;
    let mut failures = Vec::new();
    for name in
        table_names().filter(|name| cli.only.is_empty() || cli.only.iter().any(|it| it == name))
    {
        let measured = match TABLES.iter().find(|table| table.0 == name) {
            Some((_, measure)) => measure(&setup),
            None => requests::curve(&setup).map(|(table, svg)| {
                chart = Some(svg);
                table
            }),
        };
        match measured {
            Ok(table) => {
                println!("<!-- figures: {name} -->\n{table}");
                tables.insert(name, table);
            }
            Err(error) => {
                eprintln!("figures: {name}: {error}");
                failures.push(name);
            }
        }
    }
    if !failures.is_empty() {
        let failed = failures.join(", ");
        return Err(io::Error::other(format!(
            "these tables failed, so no page is changed: {failed}"
        )));
    }
    if !cli.only.is_empty() && !cli.write {
        return Ok(());
    }
    chart.map_or(Ok(()), |svg| fs::write(cargo::repository().join("docs/latency.svg"), svg))?;
    write(PAGE, &tables)?;
    let page = fs::read_to_string(cargo::repository().join(PAGE))?;
    let headlines = headlines::table(&setup.etcd.name, &page)?;
    write("README.md", &BTreeMap::from([("headlines", headlines)]))
}

fn setup(cli: &Cli) -> io::Result<FiguresSetup> {
    let root = cli.data_root.clone().unwrap_or_else(|| cargo::target_directory().join("figures"));
    fs::create_dir_all(&root)?;
    if file_system::of(&root)? == file_system::WITHOUT_JOURNAL {
        let advice = "choose another with --data-root, or run `benches/journaled figures`";
        return Err(io::Error::other(format!("the file system has no journal: {advice}")));
    }
    let built = env::current_exe()?.with_file_name("");
    Ok(FiguresSetup {
        etcd: cargo::etcd(&cli.etcd)?,
        urd: Program::new("Urd", built.join("urd")),
        clientv3: cli.clientv3.clone(),
        root,
        memory_root: cli.memory_root.clone(),
        rounds: cli.rounds,
        load_time: Duration::from_secs(cli.seconds),
        built,
    })
}

fn write(name: &str, tables: &BTreeMap<&str, String>) -> io::Result<()> {
    let path = cargo::repository().join(name);
    let mut text = fs::read_to_string(&path)?;
    for (marker, table) in tables {
        let missing = || io::Error::other(format!("{name} has no line <!-- figures: {marker} -->"));
        text = page::with_table(&text, marker, table).ok_or_else(missing)?;
    }
    fs::write(path, text)
}
