//! `defrag`: frees unused space in the members' files, one endpoint after the other.

use std::time::Instant;

use clap::Args;
use urd_proto::etcdserverpb as pb;

use super::client::Client;
use super::endpoint::select_endpoints;
use super::global::Global;
use super::methods::DEFRAGMENT;
use crate::failure::{Failure, succeed_or_exit};
use crate::go;
use crate::output::print_report;

/// Return the space used by a member's compacted data to the file system
///
/// The member merges its index files and rewrites each history file that contains compacted
/// changes. Reads and writes continue in the meantime. You rarely need this command, because
/// members free most of this space automatically after a compaction.
#[derive(Debug, Args)]
pub(crate) struct DefragArgs {
    /// Include all members of the cluster, not only --endpoints
    #[arg(long)]
    cluster: bool,
    #[arg(hide = true)]
    words: Vec<String>,
}

pub(crate) async fn run(global: &Global, args: DefragArgs) -> Result<(), Failure> {
    let client = Client::new(global)?;
    let mut has_failed = false;
    for endpoint in select_endpoints(&client, args.cluster).await? {
        let started_at = Instant::now();
        let request = pb::DefragmentRequest {};
        let result = client.for_endpoint(&endpoint)?.call(&DEFRAGMENT, &request).await;
        let took = go::GoDuration(started_at.elapsed());
        match result {
            Ok(_) => print_report(format!(
                "Finished defragmenting etcd member[{endpoint}]. took {took}\n"
            ))?,
            Err(failure) => {
                has_failed = true;
                eprintln!("Failed to defragment etcd member[{endpoint}]. took {took}. ({failure})");
            }
        }
    }
    succeed_or_exit(!has_failed, 1)
}
