//! `downgrade validate`, `enable` and `cancel`.

use clap::Subcommand;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::downgrade_request::DowngradeAction;

use super::client::Client;
use super::global::Global;
use super::methods::DOWNGRADE;
use crate::failure::Failure;

#[derive(Debug, Subcommand)]
pub(crate) enum DowngradeCommand {
    /// Check whether the cluster can be downgraded to a version
    Validate {
        #[arg(value_name = "TARGET_VERSION")]
        words: Vec<String>,
    },
    /// Prepare the cluster for members of an older version
    Enable {
        #[arg(value_name = "TARGET_VERSION")]
        words: Vec<String>,
    },
    /// Cancel a downgrade
    Cancel,
}

pub(crate) async fn run(global: &Global, command: DowngradeCommand) -> Result<(), Failure> {
    let (action, verb, version) = match &command {
        DowngradeCommand::Validate { words } => {
            (DowngradeAction::Validate, "validate", target_version_argument(words)?)
        }
        DowngradeCommand::Enable { words } => {
            (DowngradeAction::Enable, "enable", target_version_argument(words)?)
        }
        DowngradeCommand::Cancel => (DowngradeAction::Cancel, "cancel", String::new()),
    };
    let printer = global.printer()?;
    let request = pb::DowngradeRequest { action: action.into(), version };
    let response = Client::new(global)?.call(&DOWNGRADE, &request).await?;
    let text = format!("Downgrade {verb} success, cluster version {}\n", response.version);
    printer.print_response(&response, text, None)
}

fn target_version_argument(arguments: &[String]) -> Result<String, Failure> {
    match arguments {
        [] => Err(Failure::bad_arguments("TARGET_VERSION not provided")),
        [version] if version.is_empty() => {
            Err(Failure::bad_arguments("target version not provided"))
        }
        [version] => Ok(version.clone()),
        _ => Err(Failure::bad_arguments("too many arguments")),
    }
}
