//! `endpoint health`, `status` and `hashkv`: requests to each endpoint.

use std::time::Instant;

use clap::{Args, Subcommand};
use urd_base::error::Rejected;
use urd_proto::etcdserverpb as pb;

use super::alarm::list_alarms;
use super::client::Client;
use super::global::Global;
use super::methods::{HASH_KV, MEMBER_LIST, RANGE, STATUS};
use super::print::endpoints::{EndpointHash, EndpointStatus, Health};
use crate::failure::{Failure, succeed_or_exit};
use crate::go;

#[derive(Debug, Args)]
pub(crate) struct EndpointArgs {
    /// Include all members of the cluster, not only --endpoints
    #[arg(long, global = true)]
    cluster: bool,
    #[command(subcommand)]
    command: EndpointCommand,
}

#[derive(Debug, Subcommand)]
enum EndpointCommand {
    /// Check that each endpoint responds to a linearizable read and has no alarm
    Health,
    /// Print the status of each endpoint
    ///
    /// Simple output has these comma-separated fields: endpoint, member id, version, storage
    /// version, size, size in use, share of unused space, quota, leader, learner, raft term, raft
    /// index, applied index, errors, downgrade target version, and whether a downgrade is in
    /// progress.
    Status {
        /// Also print the origin and the timeline of the data
        #[arg(long)]
        history: bool,
    },
    /// Print a hash of each endpoint's keys with their history
    Hashkv {
        /// Highest revision to include; 0 means the newest
        #[arg(long, default_value = "0", value_parser = go::flag_number)]
        rev: i64,
    },
}

pub(crate) async fn run(global: &Global, args: EndpointArgs) -> Result<(), Failure> {
    let client = Client::new(global)?;
    let endpoints = select_endpoints(&client, args.cluster).await?;
    match args.command {
        EndpointCommand::Health => health(global, client, endpoints).await,
        EndpointCommand::Status { history } => status(global, &client, endpoints, history).await,
        EndpointCommand::Hashkv { rev } => hash(global, &client, endpoints, rev).await,
    }
}

/// The endpoints of `client`, or with `is_whole_cluster` the client URLs of all members.
pub(crate) async fn select_endpoints(
    client: &Client,
    is_whole_cluster: bool,
) -> Result<Vec<String>, Failure> {
    if !is_whole_cluster {
        return Ok(client.endpoints().to_vec());
    }
    Ok(list_members(client)
        .await?
        .members
        .into_iter()
        .flat_map(|member| member.client_urls)
        .collect())
}

pub(crate) async fn list_members(client: &Client) -> Result<pb::MemberListResponse, Failure> {
    let members = client.call(&MEMBER_LIST, &pb::MemberListRequest { linearizable: true }).await;
    members.map_err(|failure| {
        failure.context("failed to fetch endpoints from etcd cluster member list")
    })
}

async fn health(global: &Global, client: Client, endpoints: Vec<String>) -> Result<(), Failure> {
    // Check all endpoints at the same time, as each may take its whole timeout.
    let mut tasks = Vec::new();
    for endpoint in endpoints {
        let client = client.for_endpoint(&endpoint)?;
        tasks.push(tokio::task::spawn_local(async move { check_health(&client, endpoint).await }));
    }
    let mut healths = Vec::new();
    for task in tasks {
        healths.push(task.await.map_err(Failure::error)?);
    }
    global.printer()?.print_health(&healths)?;
    if healths.iter().any(|health| health.error.is_some()) {
        return Err(Failure::error("unhealthy cluster"));
    }
    Ok(())
}

async fn check_health(client: &Client, endpoint: String) -> Health {
    let started_at = Instant::now();
    let request = pb::RangeRequest { key: "health".into(), ..Default::default() };
    let read = client.call(&RANGE, &request).await;
    let took = go::GoDuration(started_at.elapsed()).to_string();
    let error = match read {
        // "Permission denied" counts as healthy, because the server reports it only after a quorum
        // has confirmed the read.
        Err(failure) if !failure.is(Rejected::PermissionDenied) => Some(failure.to_string()),
        _ => alarm_error(client).await,
    };
    Health { endpoint, took, error }
}

async fn alarm_error(client: &Client) -> Option<String> {
    match list_alarms(client).await {
        Err(_) => Some("Unable to fetch the alarm list".to_owned()),
        Ok(response) if response.alarms.is_empty() => None,
        Ok(response) => {
            let name = |alarm: &pb::AlarmMember| match alarm.alarm() {
                pb::AlarmType::None => "UNKNOWN ".to_owned(),
                kind => format!("{} ", kind.as_str_name()),
            };
            let names = response.alarms.iter().map(name).collect::<String>();
            Some(format!("Active Alarm(s): {names}"))
        }
    }
}

async fn status(
    global: &Global,
    client: &Client,
    endpoints: Vec<String>,
    shows_history: bool,
) -> Result<(), Failure> {
    let mut statuses = Vec::new();
    for endpoint in &endpoints {
        match client.for_endpoint(endpoint)?.call(&STATUS, &pb::StatusRequest {}).await {
            Ok(status) => {
                statuses.push(EndpointStatus::new(endpoint.clone(), status, shows_history))
            }
            Err(failure) => {
                eprintln!("Failed to get the status of endpoint {endpoint} ({failure})")
            }
        }
    }
    global.printer()?.print_statuses(&statuses)?;
    succeed_or_exit(statuses.len() == endpoints.len(), 1)
}

async fn hash(
    global: &Global,
    client: &Client,
    endpoints: Vec<String>,
    revision: i64,
) -> Result<(), Failure> {
    let mut hashes = Vec::new();
    let mut last_failure = None;
    for endpoint in endpoints {
        match client.for_endpoint(&endpoint)?.call(&HASH_KV, &pb::HashKvRequest { revision }).await
        {
            Ok(hash) => hashes.push(EndpointHash { endpoint, hash }),
            Err(failure) => {
                eprintln!("Failed to get the hash of endpoint {endpoint} ({failure})");
                last_failure = Some(failure);
            }
        }
    }
    global.printer()?.print_hashes(&hashes)?;
    last_failure.map_or(Ok(()), Err)
}
