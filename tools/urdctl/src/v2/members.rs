//! `cluster-health`, and `member list`, `add`, `remove` and `update`.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use urd_tools::columns::printable;
use urd_tools::http::{self, HttpRequest};

use super::client::{Client, ListedMember, json_request, parse_json};
use super::global::{Global, print_error_after, print_plain_error};
use crate::failure::{Failure, succeed_or_exit};
use crate::go;
use crate::options::NoArguments;
use crate::output::print;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(crate) struct HealthArgs {
    /// Repeat the health check every 10 seconds until interrupted
    #[arg(short, long)]
    forever: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List all members
    List(NoArguments),
    /// Add a member, and print the settings needed to start it
    #[command(override_usage = "urdctl member add <name> <peerURL>")]
    Add {
        #[arg(value_name = "NAME PEER_URL")]
        words: Vec<String>,
    },
    /// Remove a member
    #[command(override_usage = "urdctl member remove <memberID>")]
    Remove {
        #[arg(value_name = "MEMBER")]
        words: Vec<String>,
    },
    /// Change a member's peer URLs
    #[command(override_usage = "urdctl member update <memberID> <peerURLs>")]
    Update {
        #[arg(value_name = "MEMBER PEER_URLS")]
        words: Vec<String>,
    },
}

pub(crate) fn run(global: &Global, command: &MemberCommand) -> Result<(), Failure> {
    match command {
        MemberCommand::List(no_arguments) => {
            no_arguments.ensure_empty(|| print_plain_error("No arguments accepted"))?;
            list(global)
        }
        MemberCommand::Add { words } => match &words[..] {
            [name, url] => add(global, name, url),
            _ => Err(print_plain_error("Provide a name and a single member peerURL")),
        },
        MemberCommand::Remove { words } => match &words[..] {
            [id] => remove(global, id),
            _ => Err(print_plain_error("Provide a single member ID")),
        },
        MemberCommand::Update { words } => match &words[..] {
            [id, urls] => update(global, id, urls),
            _ => Err(print_plain_error(
                "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)",
            )),
        },
    }
}

/// A member has no name until it has started.
fn list(global: &Global) -> Result<(), Failure> {
    let client = Client::for_all_members(global)?;
    let members = client.members().map_err(print_error_after(""))?;
    let leader_id =
        fetch_leader_id(&client).map_err(print_error_after("Failed to get leader:  "))?;
    for member in members {
        let id = &member.id;
        let peer_urls = member.peer_urls.join(",");
        if member.name.is_empty() {
            print(format!("{id}[unstarted]: peerURLs={peer_urls}\n"))?;
        } else {
            print(format!(
                "{id}: name={} peerURLs={peer_urls} clientURLs={} isLeader={}\n",
                printable(&member.name),
                member.client_urls.join(","),
                leader_id == *id
            ))?;
        }
    }
    Ok(())
}

fn fetch_leader_id(client: &Client) -> Result<String, Failure> {
    let response = client.call(&HttpRequest::new("GET", "/v2/members/leader"), &[200])?;
    Ok(ListedMember::from_json(&parse_json(&response)?).id)
}

fn add(global: &Global, name: &str, peer_url: &str) -> Result<(), Failure> {
    let client = Client::for_all_members(global)?;
    let request = json_request("POST", "/v2/members", &json!({ "peerURLs": [peer_url] }));
    let added = client.call(&request, &[201]).and_then(|response| parse_json(&response));
    let id = ListedMember::from_json(&added.map_err(print_error_after(""))?).id;
    print(format!("Added member named {name} with ID {id} to cluster\n"))?;
    let members = client.members().map_err(print_error_after(""))?;
    let initial_cluster = members.iter().flat_map(|member| {
        // The cluster does not know the new member's name until that member starts.
        let name = if member.id == id { name } else { &member.name };
        member.peer_urls.iter().map(move |peer_url| format!("{name}={peer_url}"))
    });
    let initial_cluster = initial_cluster.collect::<Vec<_>>().join(",");
    print(format!(
        "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        go::quote(name.as_bytes()),
        go::quote(initial_cluster.as_bytes())
    ))
}

fn remove(global: &Global, id: &str) -> Result<(), Failure> {
    let client = Client::for_all_members(global)?;
    let members = client
        .members()
        .map_err(print_error_after("Error while verifying ID against known members: "))?;
    for member in members.iter().filter(|member| member.name == id) {
        eprintln!(
            "Found a member named {}; if this is correct, please use its ID, eg:\n\turdctl member remove {}\n",
            member.name, member.id
        );
    }
    if !members.iter().any(|member| member.id == id) {
        return Err(print_plain_error(format!(
            "Couldn't find a member in the cluster with an ID of {id}."
        )));
    }
    let request = HttpRequest::new("DELETE", &format!("/v2/members/{id}"));
    // 410 Gone means that the member is removed already.
    let removed = client.call(&request, &[204, 410]);
    removed
        .map_err(print_error_after(&format!("Received an error trying to remove member {id}: ")))?;
    print(format!("Removed member {id} from cluster\n"))
}

fn update(global: &Global, id: &str, peer_urls: &str) -> Result<(), Failure> {
    let peer_urls: Vec<&str> = peer_urls.split(',').collect();
    let path = format!("/v2/members/{}", http::escape_path(id));
    let request = json_request("PUT", &path, &json!({ "peerURLs": peer_urls }));
    Client::for_all_members(global)?.call(&request, &[204]).map_err(print_error_after(""))?;
    print(format!("Updated member with ID {id} in cluster\n"))
}

pub(crate) fn health(global: &Global, args: &HealthArgs) -> Result<(), Failure> {
    let client = Client::new(global)?;
    let members = match client.members() {
        Ok(members) => members,
        Err(failure) => {
            print("cluster may be unhealthy: failed to list members\n")?;
            return Err(failure);
        }
    };
    loop {
        let mut healthy_count = 0;
        for member in &members {
            if check_member_health(&client, member)? {
                healthy_count += 1;
            }
        }
        let verdict = match healthy_count {
            count if count == members.len() => "cluster is healthy\n",
            0 => "cluster is unavailable\n",
            _ => "cluster is degraded\n",
        };
        print(verdict)?;
        if !args.forever {
            return succeed_or_exit(healthy_count == members.len(), 5);
        }
        print("\nnext check after 10 second...\n\n")?;
        std::thread::sleep(CHECK_INTERVAL);
    }
}

/// Requests a member's health at each of its URLs until one responds, and prints it. An unreachable
/// member is not healthy.
fn check_member_health(client: &Client, member: &ListedMember) -> Result<bool, Failure> {
    let id = &member.id;
    if member.client_urls.is_empty() {
        print(format!("member {id} is unreachable: no available published client urls\n"))?;
        return Ok(false);
    }
    for url in &member.client_urls {
        let document = match client.get_json_at(url, "/health") {
            Ok(document) => document,
            Err(error) => {
                print(format!("failed to check the health of member {id} on {url}: {error}\n"))?;
                continue;
            }
        };
        let is_healthy = document["health"] == "true" || document["health"] == true;
        let verdict = if is_healthy { "healthy" } else { "unhealthy" };
        print(format!("member {id} is {verdict}: got {verdict} result from {url}\n"))?;
        return Ok(is_healthy);
    }
    let urls = member.client_urls.join(" ");
    print(format!("member {id} is unreachable: [{urls}] are all unreachable\n"))?;
    Ok(false)
}
