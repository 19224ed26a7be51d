//! `localcluster restart`: stops running members and starts them with the same settings.

use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::stop::Args;
use std::io::Write;
use std::path::Path;

pub(crate) fn run(dir: &Path, args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let mut cluster = Cluster::open(dir)?;
    for nth in cluster.select(args.name.as_deref())? {
        cluster.stop(&[nth], args.timeout)?;
        cluster.check_ports(nth)?;
        cluster.launch(nth)?;
        cluster.wait_until_ready(&[nth], args.timeout)?;
        writeln!(out, "{} runs", cluster.settings.members[nth].name)?;
    }
    Ok(())
}
