//! `benches/figures`: measures all tables of `docs/reference/performance.md` and of the README in one run,
//! and writes them there.

#[macro_use]
extern crate urd_tools;

mod operations;
mod reads;
mod requests;
mod setup;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::{fs, io};

use clap::Parser;
use clap::builder::PossibleValuesParser;
use urd_benches::table::Table;
use urd_benches::{cargo, page};

use self::setup::FiguresSetup;

/// Measures the tables of docs/reference/performance.md and of the README, and writes them there.
///
/// It takes about an hour, and needs root for faults and cgroups. Nothing else should run on the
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
    /// Print only these tables, and change no page
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(TABLES.map(|it| it.0)))]
    only: Vec<String>,
}

type Measure = fn(&FiguresSetup) -> io::Result<String>;

/// The one figure that is a file of its own.
const CURVE: &str = "curve";

/// The tables of the page, by the names in their markers.
const TABLES: [(&str, Measure); 17] = [
    ("machine", FiguresSetup::describe),
    ("first-command", requests::first_command),
    (CURVE, requests::curve),
    ("one-member", requests::one_member),
    ("three-members", requests::three_members),
    ("tls", requests::tls),
    ("gateway", requests::gateway),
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

fn run(cli: &Cli) -> io::Result<()> {
    if cli.only.is_empty() && !rustix::process::geteuid().is_root() {
        return Err(io::Error::other("faults and cgroups need root; --only prints other tables"));
    }
    let root = cli.data_root.clone().unwrap_or_else(|| cargo::target_directory().join("figures"));
    let setup = FiguresSetup::new(&cli.etcd, cli.clientv3.clone(), root)?;
    let mut tables = BTreeMap::new();
    let mut failures = Vec::new();
    for (name, measure) in TABLES {
        if !cli.only.is_empty() && !cli.only.iter().any(|only| only == name) {
            continue;
        }
        match measure(&setup) {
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
    if !cli.only.is_empty() {
        return Ok(());
    }
    let curve = tables.remove(CURVE).expect("invariant: all figures are measured");
    fs::write(cargo::repository().join("docs/latency.svg"), curve)?;
    write("docs/reference/performance.md", &tables)?;
    let headlines = headlines(&setup.etcd.name, &tables)?;
    write("README.md", &BTreeMap::from([("headlines", headlines)]))
}

/// The table of the README, whose cells come from `tables`.
fn headlines(etcd: &str, tables: &BTreeMap<&str, String>) -> io::Result<String> {
    let cell = |table: &str, row: &str, column: &str| {
        let missing = || io::Error::other(format!("the table {table} has no {column} for {row}"));
        page::cell(&tables[table], row, column).ok_or_else(missing)
    };
    let rate = |label: &str, table, load| -> io::Result<[String; 3]> {
        Ok([label, cell(table, load, etcd)?, cell(table, load, "Urd")?].map(String::from))
    };
    let pause = |program: &str| -> io::Result<String> {
        let pauses = cell("faults", "the leader is killed", &format!("{program}: puts"))?;
        let median = pauses.split(' ').next().unwrap_or_default();
        Ok(format!("{median} ms"))
    };
    let mut table = Table::new(["", etcd, "Urd"]);
    table.row(rate(
        "at best: small puts per second, from 1000 clients on 100 connections to one member",
        "one-member",
        "put, 100 connections, 1000 clients",
    )?);
    table.row(rate(
        "as usual: Kubernetes' calls per second, with objects of 2 KB, from 100 clients to three members",
        "three-members",
        "Kubernetes, objects of 2 KB, 100 clients",
    )?);
    let label = "after a crash: writes stop when the leader of three members is killed";
    table.row([label.into(), pause(etcd)?, pause("Urd")?]);
    Ok(table.to_string())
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
