//! `move-leader`: transfers the leadership to another member.

use clap::Args;
use urd_proto::etcdserverpb as pb;

use super::arguments::one_argument;
use super::client::Client;
use super::global::Global;
use super::methods::{MOVE_LEADER, STATUS};
use crate::failure::Failure;
use crate::go;

/// Transfer the leadership to another member. --endpoints must include the leader
#[derive(Debug, Args)]
#[command(override_usage = "urdctl move-leader <transferee-member-id>")]
pub(crate) struct MoveLeaderArgs {
    /// The new leader's member ID, in hexadecimal
    #[arg(value_name = "MEMBER")]
    words: Vec<String>,
}

pub(crate) async fn run(global: &Global, args: MoveLeaderArgs) -> Result<(), Failure> {
    let target = one_argument(&args.words, "move-leader command needs 1 argument")?;
    let target_id = go::parse_u64(target, 16).map_err(Failure::bad_arguments)?;
    let printer = global.printer()?;
    let client = Client::new(global)?;
    // Skips members that do not respond. Their error is shown only if no leader is found.
    let mut last_failure = None;
    for endpoint in client.endpoints() {
        let client = client.for_endpoint(endpoint)?;
        let status = match client.call(&STATUS, &pb::StatusRequest {}).await {
            Ok(status) => status,
            Err(error) => {
                last_failure = Some(error);
                continue;
            }
        };
        let leader_id = status.leader;
        if status.header.unwrap_or_default().member_id != leader_id {
            continue;
        }
        let response = client.call(&MOVE_LEADER, &pb::MoveLeaderRequest { target_id }).await?;
        let text = format!("Leadership transferred from {leader_id:x} to {target_id:x}\n");
        return printer.print_response(&response, text, None);
    }
    Err(last_failure.unwrap_or_else(|| {
        let endpoints = client.endpoints().join(" ");
        Failure::bad_arguments(format!("no leader endpoint given at [{endpoints}]"))
    }))
}
