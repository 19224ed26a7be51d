//! `localcluster logs`: prints a member's log.

use crate::cluster::Cluster;
use crate::failure::Failure;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use urd_tools::server::log_end;

/// Print a member's log
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name of the member whose log is printed
    name: String,
    /// Print only the last N lines, from the log's last 64 KiB at most
    #[arg(short = 'n', long, value_name = "N")]
    lines: Option<usize>,
    /// Print only the log's path
    #[arg(long)]
    path: bool,
}

pub(crate) fn run(dir: &Path, args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let log = {
        // Release the lock before printing, so that other commands can run meanwhile.
        let cluster = Cluster::open(dir)?;
        cluster.log(cluster.find(&args.name)?)
    };
    match args.lines {
        _ if args.path => writeln!(out, "{}", log.display())?,
        Some(lines) => {
            writeln!(out, "{}", log_end(&log, lines).map_err(Failure::at(&log))?)?;
        }
        None => {
            let mut file = File::open(&log).map_err(Failure::at(&log))?;
            io::copy(&mut file, out)?;
        }
    }
    Ok(())
}
