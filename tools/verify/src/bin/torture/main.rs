//! `torture`: a cluster of real processes under load and faults. Checkers verify all responses and events of its
//! clients.
//!
//! | module | content |
//! |---|---|
//! | [`setup`] | prepares what needs root (network namespaces, small disks), runs this program again with it, and cleans up |
//! | [`run`] | the inner run. Its members are in its process group and end with it |
//! | [`cluster`] | the members |
//! | [`load`], [`leases`], [`watchers`], [`bulk`] | clients, each over a [`line`](mod@line) |
//! | [`record`] | requests, responses and events |
//! | [`faults`] | injects faults one after the other |
//! | [`upgrade`] | replaces the program of one member after the other instead |
//! | [`damage`] | damages the files of one member after the other instead |
//! | [`verdict`] | waits until the cluster has recovered, and runs the checkers |
//!
//! Exit codes: 0, no error; 1, a guarantee was broken, or the cluster did not recover; 2, the command line is wrong; 3,
//! the preparation failed. Without root the members share the loopback network, and there are no faults of links and
//! disks.
//!
//! The seed determines the faults and the requests, but not their timing, so a run cannot be repeated exactly.

mod bulk;
mod cluster;
mod damage;
mod faults;
mod leases;
mod line;
mod load;
mod record;
mod run;
mod setup;
mod upgrade;
mod verdict;
mod watchers;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

#[derive(Clone, Debug, Parser)]
#[command(
    about = "Injects faults into a cluster under load, and checks all responses and events of its clients"
)]
struct Cli {
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=5))]
    members: u8,
    /// Duration of the faults
    #[arg(long, default_value_t = 5, conflicts_with = "seconds")]
    minutes: u64,
    /// Duration of the faults in seconds
    #[arg(long)]
    seconds: Option<u64>,
    /// Seed of faults and requests [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// The server [default: urd in the directory of this program]
    #[arg(long, value_name = "PATH")]
    urd: Option<PathBuf>,
    /// Instead of faults, a rolling upgrade: the members start with this older release. Each is replaced by --urd, and goes
    /// back. Prints what that costs the clients
    #[arg(long, value_name = "PATH", conflicts_with_all = ["minutes", "seconds", "only"])]
    upgrade_from: Option<PathBuf>,
    /// Instead of faults, this many rounds of flipped bits, files that are cut or removed, and wiped directories
    #[arg(long, value_name = "ROUNDS", conflicts_with_all = ["minutes", "seconds", "only", "upgrade_from"])]
    damage: Option<u32>,
    /// Keep the members' directories and logs
    #[arg(long)]
    keep: bool,
    /// Only these faults, by the first words of their texts, such as "kill" or "wipe"
    #[arg(long, value_name = "FAULT", value_delimiter = ',')]
    only: Vec<String>,
    /// Directory of the inner run
    #[arg(long, hide = true)]
    directory: Option<PathBuf>,
    /// Prefix of the inner run's network namespaces
    #[arg(long, hide = true)]
    network: Option<String>,
}

fn main() -> ExitCode {
    let mut cli = urd_tools::flags::parse::<Cli>();
    let seed = *cli.seed.get_or_insert_with(|| fastrand::u64(..1_000_000));
    match cli.directory.clone() {
        None => setup::run(&cli, seed),
        Some(directory) => run::run(&cli, seed, &directory),
    }
}

impl Cli {
    fn duration(&self) -> std::time::Duration {
        std::time::Duration::from_secs(self.seconds.unwrap_or(self.minutes * 60))
    }
}
