//! `export`: prints keys in the format of [`urd_tools::export`].

use clap::Args;
use urd_tools::export::{Boundary, write_line};

use super::source::{SOURCES_HELP, Source, SourceArgs, next_row};
use crate::failure::Failure;
use crate::output::BufferedOutput;
use crate::v3::client::Client;
use crate::v3::global::Global;

/// Print the keys of one revision as lines of JSON, for `import` and `diff`
#[derive(Debug, Args)]
#[command(after_help = SOURCES_HELP)]
pub(crate) struct ExportArgs {
    /// Where the keys come from
    #[arg(default_value = "now")]
    source: Source,
    #[command(flatten)]
    sources: SourceArgs,
}

pub(crate) async fn run(global: &Global, args: ExportArgs) -> Result<(), Failure> {
    // Both formats give the same lines.
    global.wants_json()?;
    let (client, mut out) = (Client::new(global)?, BufferedOutput::default());
    Boundary::Begin.write(out.buffer()?)?;
    let written = write_keys(&args, &client, &mut out).await;
    // Also after a failure, so that the file does not look like an export without keys.
    out.finish()?;
    written.map_err(|failure| failure.context("the export is incomplete"))
}

async fn write_keys(
    args: &ExportArgs,
    client: &Client,
    out: &mut BufferedOutput,
) -> Result<(), Failure> {
    let mut sources = [args.sources.open(&args.source, client)?];
    while let Some((_, [Some(pair)])) = next_row(&mut sources).await? {
        write_line(&pair, out.buffer()?)?;
    }
    Ok(Boundary::End.write(out.buffer()?)?)
}
