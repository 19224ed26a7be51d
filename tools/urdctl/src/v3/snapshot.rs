//! `snapshot save`: writes a member's data to one file.
//!
//! The data goes to `FILE.part`, in a separate [thread](mod@file). The file gets its final name
//! when it is complete, its hash is correct, and it is synced. After an error it is removed.

mod checker;
mod file;
mod freshness;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use urd_base::progress::{OperationPhase, Tracker};
use urd_cli::command_line::is_invoked_as;
use urd_tools::progress::ProgressLine;

use self::file::SnapshotFileWriter;
use self::freshness::{Consistency, Download};
use super::client::Client;
use super::global::Global;
use super::interrupts::Interrupts;
use super::kv::is_serializable;
use crate::failure::Failure;
use crate::output::print;

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Save a snapshot of the single member given by --endpoints
    ///
    /// The snapshot has every write that was acknowledged before the command began. There is no
    /// time limit unless --command-timeout sets one. The file is named FILE.part until it is
    /// complete.
    #[command(override_usage = "urdctl snapshot save <filename>")]
    Save {
        #[arg(value_name = "FILE")]
        words: Vec<PathBuf>,
        /// Linearizable (l), or serializable (s), which accepts stale data from a member that
        /// cannot catch up [default: l; under the name etcdctl, s if the member has no leader]
        #[arg(long)]
        consistency: Option<String>,
    },
}

pub(crate) async fn run(global: &Global, command: SnapshotCommand) -> Result<(), Failure> {
    let SnapshotCommand::Save { words, consistency } = command;
    let [path] = &words[..] else {
        return Err(Failure::bad_arguments("snapshot save expects one argument <filename>"));
    };
    let consistency = match consistency {
        Some(text) if is_serializable(&text)? => Consistency::Serializable,
        None if is_invoked_as("etcdctl") => Consistency::AsEtcdctl,
        _ => Consistency::Linearizable,
    };
    let client = Client::new(global)?;
    if client.endpoints().len() != 1 {
        return Err(Failure::interrupted(format!(
            "snapshot must be requested to one selected node, not multiple [{}]",
            client.endpoints().join(" ")
        )));
    }
    let mut partial_path = path.clone().into_os_string();
    partial_path.push(".part");
    let partial_path = PathBuf::from(partial_path);
    let mut interrupts = Interrupts::new()?;
    // As in etcdctl, the default timeout does not apply: a snapshot takes longer than other
    // commands.
    let timeout = global.command_timeout.unwrap_or(Duration::MAX);
    let download = tokio::time::timeout(timeout, save(&client, consistency, &partial_path, path));
    let saved = match interrupts.run_until_signal(download).await {
        Some(Ok(saved)) => saved,
        Some(Err(_elapsed)) => Err(Failure::error("context deadline exceeded")),
        None => Err(Failure::error("interrupted")),
    };
    // Remove the partial file of a failed download. After a success it is already renamed, so the
    // error is ignored.
    fs::remove_file(&partial_path).ok();
    let version = saved.map_err(|failure| failure.set_exit_code(5))?;
    print(format!("Snapshot saved at {}\n", path.display()))?;
    if version.is_empty() { Ok(()) } else { print(format!("Server version {version}\n")) }
}

/// Returns the server's etcd version, which is empty if it sends none.
async fn save(
    client: &Client,
    consistency: Consistency,
    partial_path: &Path,
    path: &Path,
) -> Result<String, Failure> {
    let mut file = SnapshotFileWriter::create(partial_path)?;
    let tracker = Tracker::default();
    let bar = ProgressLine::of_bytes(tracker.clone());
    let mut download = Download::start(client, consistency).await?;
    let mut version = String::new();
    while let Some(chunk) = download.next().await? {
        if !chunk.version.is_empty() {
            version = chunk.version;
        }
        let bytes = chunk.blob.len() as u64;
        if tracker.progress().phase == OperationPhase::Preparing {
            tracker.start(chunk.remaining_bytes.saturating_add(bytes));
        }
        tracker.advance(bytes);
        file.write(chunk.blob).await?;
    }
    let downloaded = tracker.progress();
    tracker.begin_verifying();
    file.finish().await?;
    bar.finish(downloaded);
    fs::rename(partial_path, path).map_err(|error| {
        Failure::error(format!(
            "could not rename {} to {} ({error})",
            partial_path.display(),
            path.display()
        ))
    })?;
    file::sync_directory(path)?;
    Ok(version)
}
