//! The command line.

use std::path::PathBuf;

use clap::Parser;

#[derive(Clone, Debug, Parser)]
#[command(
    about = "Injects faults into a cluster under load, and checks all responses and events of its clients"
)]
pub(crate) struct Cli {
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=5))]
    pub(crate) members: u8,
    /// Duration of the faults
    #[arg(long, default_value_t = 5, conflicts_with = "seconds")]
    minutes: u64,
    /// Duration of the faults in seconds
    #[arg(long)]
    seconds: Option<u64>,
    /// Seed of faults and requests [default: random]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// The server [default: urd in the directory of this binary]
    #[arg(long, value_name = "PATH")]
    pub(crate) urd: Option<PathBuf>,
    /// Instead of faults, a rolling upgrade: the members start with this older release. Each is
    /// replaced by --urd, and goes back. Prints what that costs the clients
    #[arg(long, value_name = "PATH", conflicts_with_all = ["minutes", "seconds", "only"])]
    pub(crate) upgrade_from: Option<PathBuf>,
    /// Instead of faults, this many rounds of flipped bits, files that are cut or removed, and
    /// wiped directories
    #[arg(long, value_name = "ROUNDS", conflicts_with_all = ["minutes", "seconds", "only", "upgrade_from"])]
    pub(crate) damage: Option<u32>,
    /// Keep the members' directories and logs
    #[arg(long)]
    pub(crate) keep: bool,
    /// Only these faults, by the first words of their texts, such as "kill" or "wipe"
    #[arg(long, value_name = "FAULT", value_delimiter = ',')]
    pub(crate) only: Vec<String>,
    /// Directory of the inner run
    #[arg(long, hide = true)]
    pub(crate) directory: Option<PathBuf>,
    /// Prefix of the inner run's network namespaces
    #[arg(long, hide = true)]
    pub(crate) network: Option<String>,
}

impl Cli {
    pub(crate) fn duration(&self) -> std::time::Duration {
        std::time::Duration::from_secs(self.seconds.unwrap_or(self.minutes * 60))
    }
}
