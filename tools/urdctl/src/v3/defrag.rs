//! `defrag`: frees unused space in the members' files, one endpoint after the other.

use std::time::Instant;

use clap::Args;
use urd_proto::etcdserverpb as pb;

use super::client::Client;
use super::endpoint::endpoints;
use super::global::Global;
use super::methods::DEFRAGMENT;
use crate::failure::Failure;
use crate::go;
use crate::output::report;

/// Give the space of a member's compacted data back to the file system
///
/// The member merges the files of its index, and rewrites each file of its history that has compacted changes. Reads and
/// writes go on meanwhile. Members free most of this space by themselves after a compaction, so the command is rarely needed.
#[derive(Debug, Args)]
pub(crate) struct DefragArgs {
    /// Include all members of the cluster, not only --endpoints
    #[arg(long)]
    cluster: bool,
    #[arg(hide = true)]
    words: Vec<String>,
}

pub(crate) async fn run(global: &Global, args: DefragArgs) -> Result<(), Failure> {
    global.printer()?;
    let client = Client::new(global)?;
    let mut has_failed = false;
    for endpoint in endpoints(&client, args.cluster).await? {
        let begin = Instant::now();
        let request = pb::DefragmentRequest {};
        let done = client.only(&endpoint)?.call(&DEFRAGMENT, &request).await;
        let took = go::GoDuration(begin.elapsed());
        match done {
            Ok(_) => {
                report(format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n"))?
            }
            Err(failure) => {
                has_failed = true;
                eprintln!("Failed to defragment etcd member[{endpoint}]. took {took}. ({failure})");
            }
        }
    }
    if has_failed { Err(Failure::silent(1)) } else { Ok(()) }
}
