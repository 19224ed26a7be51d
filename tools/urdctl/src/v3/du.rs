//! `du`: what takes the space.

use clap::Args;
use urd_base::error::Rejected;
use urd_tools::usage::{self, UsageArgs};

use super::client::Client;
use super::global::Global;
use super::methods::USAGE;
use crate::failure::Failure;
use crate::output::print;

/// Show which prefixes and keys take the space (Urd only)
///
/// LIVE is the size of the current versions. HISTORY is that of older versions and deleted keys,
/// which a compaction would free. Both are measured after compression, as the quota is. You need
/// permission to read the whole prefix.
#[derive(Debug, Args)]
pub(crate) struct DuArgs {
    #[command(flatten)]
    usage: UsageArgs,
}

pub(crate) async fn run(global: &Global, args: DuArgs) -> Result<(), Failure> {
    let is_json = global.wants_json()?;
    let client = Client::new(global)?;
    let measured = client.call_within(global.command_timeout, &USAGE, &args.usage.request()).await;
    let measured = measured.map_err(|failure| {
        failure
            .advise_on(
                Rejected::PermissionDenied.text(),
                "name a prefix that you may read, or log in as root",
            )
            .advise_on("Unimplemented", "for etcd, run `urdutl du` on a snapshot")
    })?;
    print(if is_json { format!("{}\n", usage::json(&measured)) } else { usage::text(&measured) })
}
