//! `progress`: lists the long operations that run in the cluster.

use clap::Args;
use urd_proto::urdpb::ProgressRequest;

use super::client::Client;
use super::global::Global;
use super::methods::PROGRESS;
use crate::failure::Failure;

/// Print the progress of snapshot transfers, scrubs and backups on all members (Urd only)
///
/// One endpoint reports for the whole cluster, including members that admit no clients yet. Simple
/// output has these comma-separated fields: member, operation, peer, phase, bytes done, bytes left,
/// rate, and remaining time. It is empty if no operation is running.
#[derive(Debug, Args)]
pub(crate) struct ProgressArgs {}

pub(crate) async fn run(global: &Global) -> Result<(), Failure> {
    let response = Client::new(global)?.call(&PROGRESS, &ProgressRequest {}).await?;
    for member in response.members.iter().filter(|member| !member.error.is_empty()) {
        eprintln!("Failed to get the progress of member {:x} ({})", member.id, member.error);
    }
    global.printer()?.print_progress(&response.members)
}
