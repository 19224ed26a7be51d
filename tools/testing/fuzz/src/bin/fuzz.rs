//! `fuzz`: runs parts of the server with random inputs. See [`urd_fuzz`].
//!
//! Exit codes: 0, no findings; 1, findings; 2, the command line is invalid, or a file cannot be
//! read.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use urd_fuzz::FuzzTarget;
use urd_fuzz::run::{self, FuzzBounds};

/// Runs a part of the server with changed inputs, and prints findings: panics, wrong results and
/// runs that do not end.
///
/// Inputs with a new outcome are changed further, or in a build for coverage those that reach new
/// code. A finding is printed with a shortened input in hexadecimal. --file runs it again, with a
/// backtrace. The same seed and number of executions give the same result, except with coverage.
///
/// A release build ends with the first panic. This profile continues, and finds arithmetic
/// overflows too: `cargo run --profile fuzz --features rigs --bin fuzz -- TARGET`.
///
/// With coverage: add `--target host-tuple --target-dir target/coverage` after `run`, and set the
/// variable `RUSTFLAGS="--cfg urd_coverage -Cpasses=sancov-module
/// -Cllvm-args=-sanitizer-coverage-level=3 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters"`.
///
/// Exit codes: 0, no findings; 1, findings; 2, the command line is invalid, or a file cannot be
/// read.
#[derive(Debug, Parser)]
#[command(name = "fuzz", version)]
struct Cli {
    /// The part to run (see --list), or `all` to run each of them
    #[arg(required_unless_present = "list")]
    target: Option<String>,
    /// Stop after this time; the default is 60 without --executions
    #[arg(long, value_name = "N")]
    seconds: Option<u64>,
    /// Stop after this number of runs
    #[arg(long, value_name = "N")]
    executions: Option<u64>,
    /// Seed of the random numbers; random by default
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
    /// Print the targets
    #[arg(long)]
    list: bool,
    /// Run only the input in this file, as bytes or in hexadecimal
    #[arg(long, value_name = "PATH")]
    file: Option<PathBuf>,
    /// Start with the inputs in this directory, and add new ones; it has a directory for each
    /// target
    #[arg(long, value_name = "PATH")]
    corpus: Option<PathBuf>,
    /// Print each new outcome
    #[arg(long)]
    outcomes: bool,
    /// Only run the initial inputs, and print their outcomes
    #[arg(long)]
    seeds: bool,
}

const SECONDS_DEFAULT: u64 = 60;

fn main() -> ExitCode {
    let cli = urd_tools::flags::parse::<Cli>();
    match run(&cli) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            // If this fails too, the exit code still reports the error.
            writeln!(io::stderr(), "fuzz: {error}").ok();
            ExitCode::from(2)
        }
    }
}

/// Returns false if there are findings.
fn run(cli: &Cli) -> Result<bool, Box<dyn std::error::Error>> {
    let mut out = urd_tools::output::UntilClosed(io::stdout().lock());
    if cli.list {
        for target in urd_fuzz::targets() {
            writeln!(out, "{:12} {}", target.name(), target.about())?;
        }
        return Ok(true);
    }
    let name = cli.target.as_deref().unwrap_or_default();
    let targets: Vec<Box<dyn FuzzTarget>> = match name {
        "all" => urd_fuzz::targets(),
        name => {
            vec![urd_fuzz::target(name).ok_or(format!("there is no target {name:?}, see --list"))?]
        }
    };
    let seed = cli.seed.unwrap_or_else(|| fastrand::u64(1..1_000_000));
    let mut is_clean = true;
    for target in targets {
        match &cli.file {
            Some(path) => replay(&*target, &fs::read(path)?, &mut out)?,
            None if cli.seeds => {
                for input in target.seeds() {
                    replay(&*target, &input, &mut out)?;
                }
            }
            None => {
                let seconds = match (cli.seconds, cli.executions) {
                    (None, None) => Some(SECONDS_DEFAULT),
                    (seconds, _) => seconds,
                };
                let time = seconds.map(Duration::from_secs);
                let bounds =
                    FuzzBounds { time, executions: cli.executions, prints_outcomes: cli.outcomes };
                let folder = cli.corpus.as_ref().map(|path| path.join(target.name()));
                let earlier = folder.as_deref().map_or(Ok(Vec::new()), kept)?;
                let report = run::run(&*target, seed, bounds, earlier);
                writeln!(out, "{report}")?;
                folder.map_or(Ok(()), |folder| keep(&folder, &report.corpus))?;
                is_clean &= report.findings.is_empty();
            }
        }
    }
    Ok(is_clean)
}

/// Reads the inputs in `folder`, sorted by name.
fn kept(folder: &Path) -> io::Result<Vec<Vec<u8>>> {
    fs::create_dir_all(folder)?;
    let entries = fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.path()));
    let mut paths = entries.collect::<io::Result<Vec<_>>>()?;
    paths.sort_unstable();
    paths.iter().map(fs::read).collect()
}

/// Writes new inputs. Their names are hashes of their contents.
fn keep(folder: &Path, corpus: &[Vec<u8>]) -> io::Result<()> {
    for input in corpus {
        let name = format!("{:08x}-{}", crc32fast::hash(input), input.len());
        let path = folder.join(name);
        if !path.exists() {
            fs::write(path, input)?;
        }
    }
    Ok(())
}

/// Runs one input and prints its outcome.
fn replay(target: &dyn FuzzTarget, bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
    let decoded = str::from_utf8(bytes).ok().and_then(run::from_hex);
    let input = decoded.as_deref().filter(|input| !input.is_empty()).unwrap_or(bytes);
    // Without the panic hook of the loop, a panic prints a backtrace and ends the process.
    writeln!(out, "{}: {}", target.name(), target.run(input))?;
    out.flush()
}
