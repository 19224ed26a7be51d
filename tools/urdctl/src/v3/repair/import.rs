//! `import`: writes the keys of an export or a backup into the cluster.

use clap::Args;

use super::plan::{Plan, PlanArgs};
use super::simple_printer;
use super::source::{SOURCES_HELP, Source, SourceArgs, next_row};
use crate::failure::Failure;
use crate::v3::client::Client;
use crate::v3::global::Global;

/// Write the keys of an export, a snapshot or an archive into the cluster
///
/// The command prints the planned changes and asks for confirmation. It deletes nothing, and it lists
/// and skips the keys that exist with another value or lease. The exit code is 1 if it skips any key.
#[derive(Debug, Args)]
#[command(after_help = SOURCES_HELP)]
pub(crate) struct ImportArgs {
    /// Where the keys come from
    source: Source,
    #[command(flatten)]
    sources: SourceArgs,
    /// Also replace the keys that exist with another value or lease
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    plan: PlanArgs,
}

pub(crate) async fn run(global: &Global, args: ImportArgs) -> Result<(), Failure> {
    if args.source == Source::Export("-".into()) && !args.plan.yes {
        return Err(Failure::bad_arguments(
            "standard input has the keys, so it cannot confirm: add --yes",
        ));
    }
    let (printer, client) = (simple_printer(global)?, Client::new(global)?);
    let open = |source| args.sources.open(source, &client);
    let mut sources = [open(&args.source)?, open(&Source::Cluster(0))?];
    let (mut plan, mut has_keys) = (Plan::new(&client, printer, args.plan), false);
    while let Some((key, [wanted, current])) = next_row(&mut sources).await? {
        if wanted.is_some() {
            let conflict = current.as_ref().filter(|_| !args.overwrite);
            let conflict =
                conflict.map(|it| format!("it differs, since revision {}", it.mod_revision));
            plan.add(&key, wanted, current, conflict.as_deref()).await?;
            has_keys = true;
        }
    }
    if !has_keys {
        return Err(Failure::error("the source has no such keys: check --prefix and its revision"));
    }
    plan.confirm("Import", "").await?;
    plan.carry_out("Imported", "", |_| false).await
}
