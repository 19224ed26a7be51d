//! `member list`, `add`, `remove`, `update` and `promote`.

use clap::Subcommand;
use prost::Message;
use urd_proto::etcdserverpb as pb;

use super::arguments::one_argument;
use super::client::Client;
use super::global::Global;
use super::kv::is_serializable;
use super::methods::{
    MEMBER_ADD, MEMBER_LIST, MEMBER_PROMOTE, MEMBER_REMOVE, MEMBER_UPDATE, Method,
};
use super::print::{Format, NamedResponse};
use super::scale;
use crate::failure::Failure;
use crate::go;
use crate::output::print;

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Add a member, and print the settings needed to start it
    #[command(override_usage = "urdctl member add <memberName> [options]")]
    Add {
        #[arg(value_name = "NAME")]
        words: Vec<String>,
        /// The new member's peer URLs, separated by commas
        #[arg(long, default_value = "", hide_default_value = true, value_name = "URLS")]
        peer_urls: String,
        /// Add the member as a non-voting learner
        #[arg(long)]
        learner: bool,
        /// Promote the learner automatically once it has caught up
        #[arg(long, requires = "learner")]
        auto_promote: bool,
    },
    /// Remove a member
    #[command(override_usage = "urdctl member remove <memberID>")]
    Remove {
        /// The member's id, in hexadecimal
        #[arg(value_name = "MEMBER")]
        words: Vec<String>,
    },
    /// Change a member's peer URLs
    #[command(override_usage = "urdctl member update <memberID> [options]")]
    Update {
        /// The member's id, in hexadecimal
        #[arg(value_name = "MEMBER")]
        words: Vec<String>,
        /// New peer URLs, separated by commas
        #[arg(long, default_value = "", hide_default_value = true, value_name = "URLS")]
        peer_urls: String,
    },
    /// List all members
    ///
    /// Simple output has these comma-separated fields: id, status, name, peer URLs, client URLs,
    /// and whether it is a learner.
    List {
        /// Linearizable (l) or serializable (s) read of the member list
        #[arg(long, default_value = "l")]
        consistency: String,
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Promote a learner to a voting member
    #[command(override_usage = "urdctl member promote <memberID>")]
    Promote {
        /// The learner's id, in hexadecimal
        #[arg(value_name = "MEMBER")]
        words: Vec<String>,
    },
    /// Add and remove members, one at a time, until the membership matches a list
    ///
    /// Each new member joins as a learner, and must be started. If a step is not possible yet, the
    /// command prints the reason and waits.
    Scale(scale::Args),
}

pub(crate) async fn run(global: &Global, command: MemberCommand) -> Result<(), Failure> {
    match command {
        MemberCommand::Add { words, peer_urls, learner, auto_promote } => {
            add(global, &words, &peer_urls, learner, auto_promote).await
        }
        MemberCommand::Remove { words } => remove(global, &words).await,
        MemberCommand::Update { words, peer_urls } => update(global, &words, &peer_urls).await,
        MemberCommand::List { consistency, .. } => {
            let printer = global.printer()?;
            let linearizable = !is_serializable(&consistency)?;
            let request = pb::MemberListRequest { linearizable };
            printer.print_member_list(&Client::new(global)?.call(&MEMBER_LIST, &request).await?)
        }
        MemberCommand::Promote { words } => promote(global, &words).await,
        MemberCommand::Scale(args) => scale::run(global, &args).await,
    }
}

fn parse_member_id(arguments: &[String]) -> Result<u64, Failure> {
    let member = one_argument(arguments, "member ID is not provided")?;
    go::parse_u64(member, 16).map_err(|error| {
        Failure::bad_arguments(format!("bad member ID arg ({error}), expecting ID in Hex"))
    })
}

fn parse_peer_urls(urls: &str) -> Result<Vec<String>, Failure> {
    if urls.is_empty() {
        return Err(Failure::bad_arguments("member peer urls not provided"));
    }
    Ok(urls.split(',').map(str::to_owned).collect())
}

async fn add(
    global: &Global,
    arguments: &[String],
    peer_urls: &str,
    is_learner: bool,
    urd_auto_promote: bool,
) -> Result<(), Failure> {
    let name = match arguments {
        [] => return Err(Failure::bad_arguments("member name not provided")),
        [name] => name,
        many => {
            let urls = many.iter().filter(|word| word.to_lowercase().starts_with("http"));
            let hints = urls.map(|url| format!(", did you mean --peer-urls={url}"));
            let hints = hints.collect::<String>();
            return Err(Failure::bad_arguments(format!("too many arguments{hints}")));
        }
    };
    let urls = parse_peer_urls(peer_urls)?;
    let printer = global.printer()?;
    let request = pb::MemberAddRequest { peer_urls: urls, is_learner, urd_auto_promote };
    let response = Client::new(global)?.call(&MEMBER_ADD, &request).await?;
    let added = response.member.clone().unwrap_or_default();
    if urd_auto_promote && !added.urd_auto_promote {
        eprintln!(
            "the server does not support --auto-promote: promote the learner with `member promote`"
        );
    }
    let as_learner = if added.is_learner { " as learner " } else { " " };
    let cluster_id = response.header.unwrap_or_default().cluster_id;
    let text = format!("Member {:16x} added{as_learner}to cluster {cluster_id:16x}\n", added.id);
    printer.print_member_change(text, &response, response.member.as_ref(), &response.members)?;
    if printer.format != Format::Simple {
        return Ok(());
    }
    let initial_cluster = response.members.iter().flat_map(|listed| {
        // The cluster does not know the new member's name until that member starts.
        let name = if listed.id == added.id { name } else { &listed.name };
        listed.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    print(format!(
        "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        go::quote(name.as_bytes()),
        go::quote(initial_cluster.collect::<Vec<_>>().join(",").as_bytes()),
        go::quote(peer_urls.as_bytes())
    ))
}

async fn remove(global: &Global, arguments: &[String]) -> Result<(), Failure> {
    let id = parse_member_id(arguments)?;
    let request = pb::MemberRemoveRequest { id };
    change_and_print(global, &MEMBER_REMOVE, &request, id, "removed from", |response| {
        &response.members
    })
    .await
}

async fn update(global: &Global, arguments: &[String], peer_urls: &str) -> Result<(), Failure> {
    let id = parse_member_id(arguments)?;
    let request = pb::MemberUpdateRequest { id, peer_urls: parse_peer_urls(peer_urls)? };
    change_and_print(global, &MEMBER_UPDATE, &request, id, "updated in", |response| {
        &response.members
    })
    .await
}

async fn promote(global: &Global, arguments: &[String]) -> Result<(), Failure> {
    let id = parse_member_id(arguments)?;
    let request = pb::MemberPromoteRequest { id };
    change_and_print(global, &MEMBER_PROMOTE, &request, id, "promoted in", |response| {
        &response.members
    })
    .await
}

/// Calls a method that changes the member `id`, and prints the response.
async fn change_and_print<Q, A>(
    global: &Global,
    method: &Method<Q, A>,
    request: &Q,
    id: u64,
    verb: &str,
    members_of: fn(&A) -> &[pb::Member],
) -> Result<(), Failure>
where
    Q: Message + Clone + Default + 'static,
    A: NamedResponse + Default + 'static,
{
    let printer = global.printer()?;
    let response = Client::new(global)?.call(method, request).await?;
    let text = format!(
        "Member {id:16x} {verb} cluster {:16x}\n",
        response.header().unwrap_or_default().cluster_id
    );
    printer.print_member_change(text, &response, None, members_of(&response))
}
