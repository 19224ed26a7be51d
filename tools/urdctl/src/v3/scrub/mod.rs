//! `scrub`: has the members read all their files, one after the other. With `--cluster`, also compares them.

mod agreement;

use std::time::{Duration, Instant};

use clap::Args;
use urd_proto::etcdserverpb::{Member, StatusRequest};
use urd_proto::urdpb::{ScrubRequest, ScrubResponse};

use self::agreement::Scrubbed;
use super::client::Client;
use super::endpoint::members;
use super::global::Global;
use super::methods::{SCRUB, STATUS};
use crate::failure::Failure;
use crate::go;
use crate::output::report;

/// Verify all files of a member now, and wait for the result. A member repairs the damage that it finds
#[derive(Debug, Args)]
pub(crate) struct ScrubArgs {
    /// Scrub and compare all members, learners too. Fail unless each is reached, is sound, and agrees
    #[arg(long)]
    cluster: bool,
}

pub(crate) async fn run(global: &Global, args: ScrubArgs) -> Result<(), Failure> {
    global.printer()?;
    let client = Client::new(global)?;
    let is_well = match args.cluster {
        true => scrub_cluster(global, &client).await?,
        false => scrub_endpoints(&client).await?,
    };
    if is_well { Ok(()) } else { Err(Failure::silent(1)) }
}

/// Returns whether all of `--endpoints` are sound.
async fn scrub_endpoints(client: &Client) -> Result<bool, Failure> {
    let started = Instant::now();
    let mut is_well = true;
    for endpoint in client.endpoints() {
        let client = client.only(endpoint)?;
        // Check with a status request that the member responds, because the scrub request has no timeout.
        is_well &= match client.call(&STATUS, &StatusRequest {}).await {
            Ok(_) => scrub(&client, endpoint, started).await?.is_some(),
            Err(failure) => {
                eprintln!("cannot scrub {endpoint}: {failure}");
                false
            }
        };
    }
    Ok(is_well)
}

/// Returns whether every member was reached, is sound, and agrees with the others.
async fn scrub_cluster(global: &Global, cluster: &Client) -> Result<bool, Failure> {
    let started = Instant::now();
    let list = members(cluster).await?;
    let cluster_id = list.header.unwrap_or_default().cluster_id;
    let mut sound = Vec::new();
    for member in &list.members {
        let Some(client) = reach(cluster, cluster_id, member).await else { continue };
        let endpoint = client.endpoint();
        if let Some(response) = scrub(&client, &endpoint, started).await? {
            sound.push(Scrubbed { endpoint, is_learner: member.is_learner, response });
        }
    }
    let agree = agreement::check(cluster, &sound, global.short_timeout()).await?;
    let missing = list.members.len() - sound.len();
    if missing > 0 {
        eprintln!("{missing} of {} members are damaged or were not scrubbed", list.members.len());
    }
    Ok(agree && missing == 0)
}

/// Connects to the first client URL at which `member` itself responds. Reports each URL that fails.
async fn reach(cluster: &Client, cluster_id: u64, member: &Member) -> Option<Client> {
    if member.client_ur_ls.is_empty() {
        let urls = member.peer_ur_ls.join(",");
        eprintln!(
            "cannot scrub member {:x} ({urls}): it has never started; start it, or remove it",
            member.id
        );
    }
    for endpoint in &member.client_ur_ls {
        match connect(cluster, cluster_id, member, endpoint).await {
            Ok(client) => return Some(client),
            Err(failure) => eprintln!("cannot scrub {endpoint}: {failure}"),
        }
    }
    None
}

async fn connect(
    cluster: &Client,
    cluster_id: u64,
    member: &Member,
    endpoint: &str,
) -> Result<Client, Failure> {
    let client = agreement::client_of(cluster, endpoint, member.is_learner).await?;
    let found = client.call(&STATUS, &StatusRequest {}).await?.header.unwrap_or_default();
    if found.member_id != member.id || found.cluster_id != cluster_id {
        return Err(Failure::error(format!(
            "member {:x} of cluster {:x} responds there, not member {:x} of cluster {cluster_id:x}; check \
             --advertise-client-urls",
            found.member_id, found.cluster_id, member.id
        )));
    }
    Ok(client)
}

/// Scrubs one member, and prints the result. Returns its response if it has been sound since the command `started`.
///
/// A scrub has the other members hash their keys. So a member can meet its damage, and repair it, before its own turn.
async fn scrub(
    client: &Client,
    endpoint: &str,
    started: Instant,
) -> Result<Option<ScrubResponse>, Failure> {
    let begin = Instant::now();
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
        report(format!("{endpoint} is damaged: {}\n", response.damage))?;
    } else if !response.conflicts.is_empty() {
        report(format!("{endpoint} refuses other members: {}\n", response.conflicts.join("\n")))?;
    } else if !since_repair.is_zero() && since_repair < started.elapsed() {
        report(format!("{endpoint} was damaged, and has just repaired its files; see its log\n"))?;
    } else {
        let took = go::GoDuration(begin.elapsed());
        report(format!("{endpoint} has no damage: read {} bytes in {took}\n", response.bytes))?;
        return Ok(Some(response));
    }
    Ok(None)
}
