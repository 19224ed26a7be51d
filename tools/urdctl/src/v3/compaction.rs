//! `compaction`: removes the history before a revision.

use clap::Args;
use urd_proto::etcdserverpb as pb;

use super::arguments::one_argument;
use super::client::Client;
use super::global::Global;
use super::methods::COMPACT;
use crate::failure::Failure;
use crate::go;
use crate::output::print;

/// Remove the history before a revision
#[derive(Debug, Args)]
#[command(override_usage = "urdctl compaction [options] <revision>")]
pub(crate) struct CompactionArgs {
    #[arg(value_name = "REVISION")]
    words: Vec<String>,
    /// Wait until the compacted history is removed from disk
    #[arg(long)]
    physical: bool,
}

pub(crate) async fn run(global: &Global, args: CompactionArgs) -> Result<(), Failure> {
    let revision = one_argument(&args.words, "compaction command needs 1 argument")?;
    let revision = go::parse_i64(revision, 10).map_err(Failure::error)?;
    let request = pb::CompactionRequest { revision, physical: args.physical };
    Client::new(global)?.call(&COMPACT, &request).await?;
    print(format!("compacted revision {revision}\n"))
}
