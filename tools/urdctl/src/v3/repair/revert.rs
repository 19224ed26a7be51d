//! `revert`: gives keys the values of an earlier revision.

use std::ffi::OsString;

use clap::Args;

use super::plan::{Plan, PlanArgs};
use super::simple_printer;
use super::source::{Keys, next_row};
use crate::failure::Failure;
use crate::v3::client::Client;
use crate::v3::global::Global;
use crate::v3::kv::Span;

/// Revert a key, or all keys with a prefix, to the values of an earlier revision
///
/// The command prints the planned changes and asks for confirmation. It discards all later changes
/// to these keys, whereas `undo` keeps them. It skips any key that another client changes in the
/// meantime. The exit code is 1 if any key is not reverted.
#[derive(Debug, Args)]
pub(crate) struct RevertArgs {
    /// The key to revert, or with --prefix a key prefix
    #[arg(value_name = "KEY")]
    word: OsString,
    /// Revert all keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// The revision whose values to restore; `history` lists the revisions of a key
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: i64,
    #[command(flatten)]
    plan: PlanArgs,
}

pub(crate) async fn run(global: &Global, args: RevertArgs) -> Result<(), Failure> {
    let (printer, span) = (simple_printer(global)?, Span::of_key(args.word, args.prefix)?);
    let client = Client::new(global)?;
    let mut plan = Plan::new(&client, printer, args.plan);
    let mut sources = [args.to_revision, 0].map(|it| Keys::of_cluster(&client, span.range(), it));
    while let Some((key, [wanted, current])) = next_row(&mut sources).await? {
        plan.add(&key, wanted, current, None).await?;
    }
    let goal = format!(" to revision {}", args.to_revision);
    plan.confirm("Revert", &goal).await?;
    plan.carry_out("Reverted", &goal, |_| false).await
}
