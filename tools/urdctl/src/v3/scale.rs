//! `member scale`: adds and removes members, one at a time, until the cluster has those of a list.
//!
//! Each step is chosen from the cluster's current members. So the command may be interrupted and
//! repeated at any moment.

use std::time::Duration;

use urd_base::error::Rejected;
use urd_base::url::Url;
use urd_proto::etcdserverpb as pb;
use urd_tools::columns::printable;

use super::client::Client;
use super::global::Global;
use super::methods::{MEMBER_ADD, MEMBER_LIST, MEMBER_PROMOTE, MEMBER_REMOVE};
use super::scale_lock::{self, ScaleLock};
use crate::failure::Failure;
use crate::output::print;

/// Pause after a step that has to wait.
const PAUSE: Duration = Duration::from_millis(500);
/// The exit code if a later run has taken over.
const SUPERSEDED_EXIT_CODE: u8 = 6;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The desired voting members, in the format of --initial-cluster
    #[arg(value_name = "NAME=PEER_URL,...", value_delimiter = ',', required = true, value_parser = WantedMember::parse)]
    wanted: Vec<WantedMember>,
    /// Only remove members
    #[arg(long)]
    only_remove: bool,
    /// Keep members whose peer URLs do not contain this text
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    among: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct WantedMember {
    name: String,
    peer_url: String,
}

impl WantedMember {
    fn parse(text: &str) -> Result<Self, String> {
        let (name, url) = text.split_once('=').unwrap_or_default();
        if name.is_empty() {
            return Err("write NAME=PEER_URL".to_owned());
        }
        Ok(Self { name: name.to_owned(), peer_url: Url::parse(url)?.to_string() })
    }

    fn matches(&self, member: &pb::Member) -> bool {
        member.peer_urls.contains(&self.peer_url)
    }
}

#[derive(Debug, PartialEq)]
enum Step<'a> {
    Remove(&'a pb::Member),
    Promote(&'a pb::Member),
    Add(&'a WantedMember),
    Done,
}

impl Args {
    /// Chooses the next membership change toward the `wanted` list. Members are added and promoted
    /// before voters are removed, so that an exchange never lowers the redundancy. The member that
    /// this command is connected to leaves last.
    fn next_step<'a>(&'a self, members: &'a [pb::Member], connected_member_id: u64) -> Step<'a> {
        let is_wanted =
            |member: &pb::Member| self.wanted.iter().any(|wanted| wanted.matches(member));
        let may_be_removed =
            |member: &pb::Member| member.peer_urls.iter().any(|url| url.contains(&self.among));
        let surplus = members.iter().filter(|member| !is_wanted(member) && may_be_removed(member));
        // Order of removal: the connected member last, learners before voters, and then the highest
        // peer URL first.
        let next_to_remove = surplus.max_by_key(|member| {
            (member.id != connected_member_id, member.is_learner, &member.peer_urls)
        });
        let to_promote = members.iter().find(|member| member.is_learner && is_wanted(member));
        let to_add =
            self.wanted.iter().find(|wanted| !members.iter().any(|member| wanted.matches(member)));
        // A surplus learner has no vote, so it can go at once. A surplus voter goes last, unless
        // `--only-remove` is set.
        match (next_to_remove, to_promote, to_add) {
            (Some(member), ..)
                if member.is_learner && member.id != connected_member_id || self.only_remove =>
            {
                Step::Remove(member)
            }
            _ if self.only_remove => Step::Done,
            (_, Some(member), _) => Step::Promote(member),
            (_, _, Some(wanted)) => Step::Add(wanted),
            (Some(member), ..) => Step::Remove(member),
            (None, None, None) => Step::Done,
        }
    }

    fn check_no_duplicates(&self) -> Result<(), Failure> {
        for (index, wanted) in self.wanted.iter().enumerate() {
            for earlier in &self.wanted[..index] {
                if earlier.name == wanted.name {
                    return Err(Failure::bad_arguments(format!(
                        "{} is in the list twice: give one URL for each member",
                        wanted.name
                    )));
                }
                if earlier.peer_url == wanted.peer_url {
                    return Err(Failure::bad_arguments(format!(
                        "{} and {} have the same URL",
                        earlier.name, wanted.name
                    )));
                }
            }
        }
        Ok(())
    }

    fn check_overlap(&self, members: &[pb::Member]) -> Result<(), Failure> {
        if members.iter().any(|member| self.wanted.iter().any(|wanted| wanted.matches(member))) {
            return Ok(());
        }
        Err(Failure::bad_arguments(
            "the list has the peer URL of no current member: compare it with `member list`",
        ))
    }
}

/// The result of one attempt to change the members.
enum StepOutcome {
    Changed,
    MustWait(Failure),
    /// The cluster has the wanted members. Holds the total member count.
    Done(usize),
}

pub(crate) async fn run(global: &Global, args: &Args) -> Result<(), Failure> {
    args.check_no_duplicates()?;
    let client = Client::new(global)?;
    let mut lock = None;
    let mut printed_reason = String::new();
    loop {
        let wait_reason = match try_next_step(&client, args, &mut lock).await {
            Ok(StepOutcome::Done(member_count)) => {
                return print(format!("Members of the cluster: {member_count}\n"));
            }
            Ok(StepOutcome::Changed) => continue,
            Ok(StepOutcome::MustWait(wait_reason)) => wait_reason,
            Err(failure) if failure.is_transient() => {
                client.switch_endpoint();
                failure.context("the cluster does not respond")
            }
            Err(failure) => return Err(failure),
        };
        if wait_reason.to_string() != printed_reason {
            printed_reason = wait_reason.to_string();
            eprintln!("waiting: {}", printable(&printed_reason));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The first call only takes `lock`.
async fn try_next_step(
    client: &Client,
    args: &Args,
    lock: &mut Option<ScaleLock>,
) -> Result<StepOutcome, Failure> {
    let member_list =
        client.call(&MEMBER_LIST, &pb::MemberListRequest { linearizable: true }).await?;
    args.check_overlap(&member_list.members)?;
    let connected_member_id = member_list.header.unwrap_or_default().member_id;
    let step = args.next_step(&member_list.members, connected_member_id);
    let Some(lock) = lock else {
        match ScaleLock::take(client).await {
            Ok(taken) => *lock = Some(taken),
            // The chart runs this command at each upgrade, also at one that raises a full quota.
            Err(failure) if step == Step::Done && !failure.is_transient() => {
                return Ok(StepOutcome::Done(member_list.members.len()));
            }
            Err(failure) => return Err(failure),
        }
        // An earlier run may be in the middle of a step.
        tokio::time::sleep(PAUSE).await;
        return Ok(StepOutcome::Changed);
    };
    if lock.is_lost(client).await? {
        return Err(Failure::with_exit_code(
            SUPERSEDED_EXIT_CODE,
            "a later `member scale` has taken over",
        ));
    }
    if step == Step::Done {
        scale_lock::release(client).await;
        return Ok(StepOutcome::Done(member_list.members.len()));
    }
    match carry_out(client, &step).await {
        Ok(description) => print(printable(&description) + "\n")?,
        Err(failure) if failure.is(Rejected::PermissionDenied) => return Err(failure),
        Err(failure) => return Ok(StepOutcome::MustWait(failure)),
    }
    Ok(match step {
        // The connected member is removed last, and responds no more.
        Step::Remove(member) if member.id == connected_member_id => {
            StepOutcome::Done(member_list.members.len() - 1)
        }
        _ => StepOutcome::Changed,
    })
}

/// Requests one membership change, and returns its description. The leader refuses a step that
/// would endanger the majority.
async fn carry_out(client: &Client, step: &Step<'_>) -> Result<String, Failure> {
    match step {
        Step::Remove(member) => {
            let removed =
                client.call(&MEMBER_REMOVE, &pb::MemberRemoveRequest { id: member.id }).await;
            removed.map_err(|failure| {
                failure.context(&format!("{} cannot leave yet", name_or_urls(member)))
            })?;
            Ok(format!("Removed {}", name_or_urls(member)))
        }
        // A member has no name until it has started.
        Step::Promote(member) if member.name.is_empty() => {
            Err(Failure::error(format!("{} has not started", name_or_urls(member))))
        }
        Step::Promote(member) => {
            let promoted =
                client.call(&MEMBER_PROMOTE, &pb::MemberPromoteRequest { id: member.id }).await;
            promoted.map_err(|failure| {
                failure.context(&format!("{} cannot vote yet", name_or_urls(member)))
            })?;
            Ok(format!("Promoted {}", name_or_urls(member)))
        }
        Step::Add(wanted) => {
            let request = pb::MemberAddRequest {
                peer_urls: vec![wanted.peer_url.clone()],
                is_learner: true,
                urd_auto_promote: true,
            };
            let added = client.call(&MEMBER_ADD, &request).await;
            added
                .map_err(|failure| failure.context(&format!("{} cannot join yet", wanted.name)))?;
            Ok(format!("Added {} as a learner", wanted.name))
        }
        Step::Done => unreachable!("invariant: the caller ends then"),
    }
}

fn name_or_urls(member: &pb::Member) -> String {
    if member.name.is_empty() { member.peer_urls.join(",") } else { member.name.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next step. Members are letters, and learners are capitals.
    fn step(wanted: &str, members: &str, only_remove: bool) -> String {
        let url = |letter: char| format!("http://{}.here:1", letter.to_ascii_lowercase());
        let wanted =
            wanted.chars().map(|it| WantedMember { name: it.into(), peer_url: url(it) }).collect();
        let member = |it: char| pb::Member {
            id: it.into(),
            name: it.into(),
            peer_urls: vec![url(it)],
            is_learner: it.is_uppercase(),
            ..Default::default()
        };
        let foreign =
            pb::Member { peer_urls: vec!["http://far:1".to_owned()], ..Default::default() };
        let members: Vec<pb::Member> = members.chars().map(member).chain([foreign]).collect();
        match (Args { wanted, only_remove, among: ".here".to_owned() })
            .next_step(&members, 'x'.into())
        {
            Step::Remove(member) => format!("remove {}", member.name),
            Step::Promote(member) => format!("promote {}", member.name),
            Step::Add(wanted) => format!("add {}", wanted.name),
            Step::Done => "done".to_owned(),
        }
    }

    #[test]
    fn members_come_and_go_one_at_a_time() {
        assert_eq!(step("abc", "a", false), "add b");
        assert_eq!(step("abc", "aB", false), "promote B");
        assert_eq!(step("abc", "abc", false), "done");
        assert_eq!(step("a", "acb", false), "remove c");
        assert_eq!(step("abd", "aBc", true), "remove c");
        assert_eq!(step("abd", "abc", false), "add d");
        assert_eq!(step("abd", "abCe", false), "remove C");
        assert_eq!(step("a", "abx", false), "remove b", "x is the endpoint");
        assert_eq!(step("abc", "aB", true), "done");
    }
}
