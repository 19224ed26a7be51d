//! Simulates a power cut after each step that real programs take in a directory.
//!
//! The simulated disk lies below the system calls, so it covers all code that touches files: startup,
//! the offline tools and a carried etcd. `trace` records one run, `journal` knows which of its
//! changes a cut can lose, and `tree` puts each possible result back for a check.

mod journal;
mod trace;
mod tree;

use std::error::Error;
use std::fs;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::Parser;

use self::tree::{RealFiles, Tree};

/// Runs STEPS once under strace, and then runs CHECK on each state in which a power cut could have
/// left the directory.
#[derive(Parser)]
#[command(name = "power-cuts", version)]
struct Arguments {
    /// The directory whose disk loses power. Its contents are replaced for each check
    directory: PathBuf,
    /// A bash command. It must stop its servers in an orderly way
    steps: String,
    /// A bash command that fails if the state is wrong
    check: String,
    /// Check only so many states, spread evenly over the run
    #[arg(long)]
    sample: Option<NonZeroUsize>,
    /// Chooses which unsynced changes survive
    #[arg(long, default_value_t = 0)]
    seed: u64,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("power-cuts: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<(), Box<dyn Error>> {
    let root = fs::canonicalize(&arguments.directory)?;
    let journal = trace::record(&root, &arguments.steps)?;
    if let Some(path) = journal.current().first_difference(&Tree::read(&root)?) {
        return Err(format!("the trace has missed a change of {}", path.display()).into());
    }
    let files = RealFiles::keep(&root, journal.current())?;
    let cuts = journal.cuts(&mut fastrand::Rng::with_seed(arguments.seed));
    if cuts.len() < 2 {
        return Err("the steps have changed nothing".into());
    }
    let count = arguments.sample.map_or(cuts.len(), |sample| cuts.len().min(sample.get()));
    for cut in (1..=count).map(|nth| &cuts[nth * cuts.len() / count - 1]) {
        let tree = journal.after(cut);
        files.replace_with(&tree)?;
        if !Command::new("bash").args(["-c", &arguments.check]).status()?.success() {
            files.replace_with(&tree)?;
            return Err(
                format!("the check fails after this cut:\n{}", journal.describe(cut)).into()
            );
        }
    }
    println!("checked {count} of {} states", cuts.len());
    Ok(())
}
