//! `member scale`: adds and removes members, one at a time, until the cluster has those of a list.
//!
//! Each step is chosen from the cluster's current members. So the command may be interrupted and repeated at any moment.

use std::time::Duration;

use urd_base::url::Url;
use urd_proto::etcdserverpb as pb;

use super::client::Client;
use super::global::Global;
use super::methods::{MEMBER_ADD, MEMBER_LIST, MEMBER_PROMOTE, MEMBER_REMOVE};
use super::turn::{self, Turn};
use crate::failure::Failure;
use crate::output::print;

/// Pause after a step that has to wait.
const PAUSE: Duration = Duration::from_millis(500);
/// The exit code if a later run has taken over.
const SUPERSEDED: u8 = 6;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The voters that the cluster shall have, as in --initial-cluster
    #[arg(value_name = "NAME=PEER_URL,...", value_delimiter = ',', required = true, value_parser = Wanted::parse)]
    wanted: Vec<Wanted>,
    /// Only remove members
    #[arg(long)]
    only_remove: bool,
    /// Keep members whose peer URLs do not contain this text
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    among: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Wanted {
    name: String,
    url: String,
}

impl Wanted {
    fn parse(text: &str) -> Result<Self, String> {
        let (name, url) = text.split_once('=').unwrap_or_default();
        if name.is_empty() {
            return Err("write NAME=PEER_URL".to_owned());
        }
        Ok(Self { name: name.to_owned(), url: Url::parse(url)?.to_string() })
    }

    fn is(&self, member: &pb::Member) -> bool {
        member.peer_ur_ls.contains(&self.url)
    }
}

#[derive(Debug, PartialEq)]
enum Step<'a> {
    Remove(&'a pb::Member),
    Promote(&'a pb::Member),
    Add(&'a Wanted),
    Done,
}

impl Args {
    /// Members are added before voters are removed, so that an exchange never lowers the redundancy. The member at the
    /// `endpoint` of this command leaves last.
    fn next_step<'a>(&'a self, members: &'a [pb::Member], endpoint: u64) -> Step<'a> {
        let is_wanted = |member: &pb::Member| self.wanted.iter().any(|wanted| wanted.is(member));
        let is_among =
            |member: &pb::Member| member.peer_ur_ls.iter().any(|url| url.contains(&self.among));
        let surplus = members.iter().filter(|member| !is_wanted(member) && is_among(member));
        let last = surplus
            .max_by_key(|member| (member.id != endpoint, member.is_learner, &member.peer_ur_ls));
        let learner = members.iter().find(|member| member.is_learner && is_wanted(member));
        let missing =
            self.wanted.iter().find(|wanted| !members.iter().any(|member| wanted.is(member)));
        match (last, learner, missing) {
            (Some(member), ..)
                if member.is_learner && member.id != endpoint || self.only_remove =>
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

    fn check_list(&self) -> Result<(), Failure> {
        for (nth, wanted) in self.wanted.iter().enumerate() {
            for earlier in &self.wanted[..nth] {
                if earlier.name == wanted.name {
                    return Err(Failure::bad_arguments(format!(
                        "{} is in the list twice: give one URL for each member",
                        wanted.name
                    )));
                }
                if earlier.url == wanted.url {
                    return Err(Failure::bad_arguments(format!(
                        "{} and {} have the same URL",
                        earlier.name, wanted.name
                    )));
                }
            }
        }
        Ok(())
    }

    fn check_members(&self, members: &[pb::Member]) -> Result<(), Failure> {
        if members.iter().any(|member| self.wanted.iter().any(|wanted| wanted.is(member))) {
            return Ok(());
        }
        Err(Failure::bad_arguments(
            "the list has the peer URL of no current member: compare it with `member list`",
        ))
    }
}

/// The result of one look at the cluster.
enum Progress {
    Changed,
    Waits(Failure),
    /// The cluster has the wanted members, and so many in all.
    Done(usize),
}

pub(crate) async fn run(global: &Global, args: &Args) -> Result<(), Failure> {
    args.check_list()?;
    let client = Client::new(global)?;
    let mut turn = None;
    let mut printed = String::new();
    loop {
        let reason = match advance(&client, args, &mut turn).await {
            Ok(Progress::Done(members)) => {
                return print(format!("Members of the cluster: {members}\n"));
            }
            Ok(Progress::Changed) => continue,
            Ok(Progress::Waits(reason)) => reason,
            Err(failure) if failure.is_transient() => {
                client.disconnect();
                failure.context("the cluster does not respond")
            }
            Err(failure) => return Err(failure),
        };
        if reason.to_string() != printed {
            printed = reason.to_string();
            eprintln!("waiting: {printed}");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Lists the members, and tries the next step. The first call takes the turn instead.
async fn advance(
    client: &Client,
    args: &Args,
    turn: &mut Option<Turn>,
) -> Result<Progress, Failure> {
    let list = client.call(&MEMBER_LIST, &pb::MemberListRequest { linearizable: true }).await?;
    args.check_members(&list.members)?;
    let Some(turn) = turn else {
        *turn = Some(Turn::take(client).await?);
        // An earlier run may be in the middle of a step.
        tokio::time::sleep(PAUSE).await;
        return Ok(Progress::Changed);
    };
    if turn.is_lost(client).await? {
        return Err(Failure::with_code(SUPERSEDED, "a later `member scale` has taken over"));
    }
    let endpoint = list.header.unwrap_or_default().member_id;
    let step = args.next_step(&list.members, endpoint);
    if step == Step::Done {
        turn::revoke(client).await;
        return Ok(Progress::Done(list.members.len()));
    }
    match carry_out(client, &step).await {
        Ok(done) => print(done + "\n")?,
        Err(failure) if failure.to_string().contains("permission denied") => return Err(failure),
        Err(failure) => return Ok(Progress::Waits(failure)),
    }
    Ok(match step {
        // That was the last step, and the endpoint responds no more.
        Step::Remove(member) if member.id == endpoint => Progress::Done(list.members.len() - 1),
        _ => Progress::Changed,
    })
}

/// Returns what has changed. The leader refuses a step that would endanger the majority.
async fn carry_out(client: &Client, step: &Step<'_>) -> Result<String, Failure> {
    match step {
        Step::Remove(member) => {
            let removed =
                client.call(&MEMBER_REMOVE, &pb::MemberRemoveRequest { id: member.id }).await;
            removed.map_err(|failure| {
                failure.context(&format!("{} cannot leave yet", label(member)))
            })?;
            Ok(format!("Removed {}", label(member)))
        }
        Step::Promote(member) if member.name.is_empty() => {
            Err(Failure::error(format!("{} has not started", label(member))))
        }
        Step::Promote(member) => {
            let promoted =
                client.call(&MEMBER_PROMOTE, &pb::MemberPromoteRequest { id: member.id }).await;
            promoted.map_err(|failure| {
                failure.context(&format!("{} cannot vote yet", label(member)))
            })?;
            Ok(format!("Promoted {}", label(member)))
        }
        Step::Add(wanted) => {
            let request = pb::MemberAddRequest {
                peer_ur_ls: vec![wanted.url.clone()],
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

fn label(member: &pb::Member) -> String {
    if member.name.is_empty() { member.peer_ur_ls.join(",") } else { member.name.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next step. Members are letters, and learners are capitals.
    fn step(wanted: &str, members: &str, only_remove: bool) -> String {
        let url = |letter: char| format!("http://{}.here:1", letter.to_ascii_lowercase());
        let wanted = wanted.chars().map(|it| Wanted { name: it.into(), url: url(it) }).collect();
        let member = |it: char| pb::Member {
            id: it.into(),
            name: it.into(),
            peer_ur_ls: vec![url(it)],
            is_learner: it.is_uppercase(),
            ..Default::default()
        };
        let foreign =
            pb::Member { peer_ur_ls: vec!["http://far:1".to_owned()], ..Default::default() };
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
