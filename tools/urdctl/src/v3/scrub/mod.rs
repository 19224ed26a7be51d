//! `scrub`: has the members read all their files, one after the other. With `--cluster`, also
//! compares them.

mod agreement;

use std::time::{Duration, Instant};

use clap::Args;
use urd_proto::etcdserverpb::{Member, StatusRequest};
use urd_proto::urdpb::{ScrubRequest, ScrubResponse};

use self::agreement::Scrubbed;
use super::client::Client;
use super::endpoint::list_members;
use super::global::Global;
use super::methods::{SCRUB, STATUS};
use crate::failure::{Failure, succeed_or_exit};
use crate::go;
use crate::output::print_report;

/// Verify all files of a member now, and wait for the result. A member repairs the damage that it
/// finds
#[derive(Debug, Args)]
pub(crate) struct ScrubArgs {
    /// Scrub and compare all members, including learners. Fails if any member is unreachable, is
    /// damaged, or has different data
    #[arg(long)]
    cluster: bool,
}

pub(crate) async fn run(global: &Global, args: ScrubArgs) -> Result<(), Failure> {
    let client = Client::new(global)?;
    let all_sound = if args.cluster {
        scrub_cluster(global, &client).await?
    } else {
        scrub_endpoints(&client).await?
    };
    succeed_or_exit(all_sound, 1)
}

/// Returns whether all endpoints are sound.
async fn scrub_endpoints(client: &Client) -> Result<bool, Failure> {
    let command_started_at = Instant::now();
    let mut all_sound = true;
    for endpoint in client.endpoints() {
        let client = client.for_endpoint(endpoint)?;
        // Check with a status request that the member responds, because the scrub request has no
        // timeout.
        all_sound &= match client.call(&STATUS, &StatusRequest {}).await {
            Ok(_) => scrub_member(&client, endpoint, command_started_at).await?.is_some(),
            Err(failure) => {
                eprintln!("cannot scrub {endpoint}: {failure}");
                false
            }
        };
    }
    Ok(all_sound)
}

/// Returns whether every member was reached, is sound, and agrees with the others.
async fn scrub_cluster(global: &Global, cluster: &Client) -> Result<bool, Failure> {
    let command_started_at = Instant::now();
    let member_list = list_members(cluster).await?;
    let cluster_id = member_list.header.unwrap_or_default().cluster_id;
    let mut sound_members = Vec::new();
    for member in &member_list.members {
        let Some(client) = connect_to_member(cluster, cluster_id, member).await else { continue };
        let endpoint = client.endpoint();
        if let Some(response) = scrub_member(&client, &endpoint, command_started_at).await? {
            sound_members.push(Scrubbed { endpoint, is_learner: member.is_learner, response });
        }
    }
    let all_agree =
        agreement::compare_members(cluster, &sound_members, global.short_timeout()).await?;
    let failed_count = member_list.members.len() - sound_members.len();
    if failed_count > 0 {
        eprintln!(
            "{failed_count} of {} members are damaged or were not scrubbed",
            member_list.members.len()
        );
    }
    Ok(all_agree && failed_count == 0)
}

/// Connects to the first client URL at which `member` itself responds. Reports each URL that fails.
async fn connect_to_member(cluster: &Client, cluster_id: u64, member: &Member) -> Option<Client> {
    if member.client_urls.is_empty() {
        let urls = member.peer_urls.join(",");
        eprintln!(
            "cannot scrub member {:x} ({urls}): it has never started; start it, or remove it",
            member.id
        );
    }
    for endpoint in &member.client_urls {
        match connect_and_verify(cluster, cluster_id, member, endpoint).await {
            Ok(client) => return Some(client),
            Err(failure) => eprintln!("cannot scrub {endpoint}: {failure}"),
        }
    }
    None
}

/// Connects to `endpoint`. Fails unless the server there is `member` of the cluster `cluster_id`.
async fn connect_and_verify(
    cluster: &Client,
    cluster_id: u64,
    member: &Member,
    endpoint: &str,
) -> Result<Client, Failure> {
    let client = agreement::client_of(cluster, endpoint, member.is_learner).await?;
    let header = client.call(&STATUS, &StatusRequest {}).await?.header.unwrap_or_default();
    if header.member_id != member.id || header.cluster_id != cluster_id {
        return Err(Failure::error(format!(
            "member {:x} of cluster {:x} responds there, not member {:x} of cluster {cluster_id:x}; check \
             --advertise-client-urls",
            header.member_id, header.cluster_id, member.id
        )));
    }
    Ok(client)
}

/// Prints the result, and returns the response if the member has been sound since
/// `command_started_at`.
///
/// A scrub makes the other members hash their keys, so a member can find and repair its damage
/// before its own turn.
async fn scrub_member(
    client: &Client,
    endpoint: &str,
    command_started_at: Instant,
) -> Result<Option<ScrubResponse>, Failure> {
    let scrub_started_at = Instant::now();
    let response = match client.call_within(None, &SCRUB, &ScrubRequest {}).await {
        Ok(response) => response,
        Err(failure) => {
            eprintln!("cannot scrub {endpoint}: {failure}");
            eprintln!(
                "if the member has closed the connection, it may be under repair; see its log"
            );
            return Ok(None);
        }
    };
    let since_repair = Duration::from_millis(response.milliseconds_since_repair);
    if !response.damage.is_empty() {
        print_report(format!("{endpoint} is damaged: {}\n", response.damage))?;
    } else if !response.conflicts.is_empty() {
        print_report(format!(
            "{endpoint} refuses other members: {}\n",
            response.conflicts.join("\n")
        ))?;
    } else if since_repair < command_started_at.elapsed() {
        print_report(format!(
            "{endpoint} was damaged, and has just repaired its files; see its log\n"
        ))?;
    } else {
        let took = go::GoDuration(scrub_started_at.elapsed());
        print_report(format!(
            "{endpoint} has no damage: read {} bytes in {took}\n",
            response.bytes
        ))?;
        return Ok(Some(response));
    }
    Ok(None)
}
