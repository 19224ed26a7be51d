//! `torture`: a cluster of real processes under load and faults. Checkers verify all responses and
//! events of its clients.
//!
//! - [`setup`]: prepares what needs root (network namespaces, small disks), runs this program again
//!   with it, and cleans up.
//! - [`run`]: the inner run. Its members are in its process group and end with it.
//! - [`cluster`]: the members.
//! - [`load`], [`leases`], [`watchers`], [`bulk`]: clients, each over a [`connection`].
//! - [`record`]: requests, responses and events.
//! - [`faults`]: injects faults one after the other.
//! - [`upgrade`]: replaces the program of one member after the other instead.
//! - [`damage`]: damages the files of one member after the other instead.
//! - [`verdict`]: waits until the cluster has recovered, and runs the checkers.
//!
//! Exit codes: 0, no error; 1, a guarantee was broken, or the cluster did not recover; 2, the
//! command line is wrong; 3, the preparation failed. Without root the members share the loopback
//! network, and there are no faults of links and disks.
//!
//! The seed determines the faults and the requests, but not their timing, so a run cannot be
//! repeated exactly.

#[macro_use]
extern crate urd_tools;

mod bulk;
mod cli;
mod cluster;
mod connection;
mod damage;
mod faults;
mod large_values;
mod leases;
mod load;
mod record;
mod run;
mod setup;
mod upgrade;
mod verdict;
mod watchers;

use std::process::ExitCode;

use self::cli::Cli;

fn main() -> ExitCode {
    let mut cli = urd_tools::flags::parse::<Cli>();
    let seed = *cli.seed.get_or_insert_with(|| fastrand::u64(..1_000_000));
    match cli.directory.clone() {
        None => setup::run(&cli, seed),
        Some(directory) => run::run(&cli, seed, &directory),
    }
}
