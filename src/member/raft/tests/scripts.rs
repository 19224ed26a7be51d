//! Runs the scripts in `src/member/raft/scripts`. Each shows one behavior: commands after `>`, and
//! below them what happens.
//!
//! The test compares the whole file. `URD_UPDATE_SCRIPTS=1` writes the new output instead, for
//! review as a diff.
//!
//! ```text
//! group N [ENTRIES]             a new cluster of members 1 to N, the first command;
//!                               applied entries to keep in memory
//! tick ID [TIMES]
//! deliver [FROM TO [COUNT]]     delivers messages, and those that they cause; 0 is any member
//! network                       lists the messages in flight
//! cut FROM TO, heal [FROM TO]   a cut link loses its messages
//! drop [FROM TO]                loses messages in flight
//! copy FROM TO, paste           sends messages in flight a second time
//! hold ID, release ID           keeps the writes of a member's log in flight, completes them
//! put ID KEY VALUE, read ID NAME
//! add ID NEW, add-learner ID NEW, promote ID OTHER, remove ID OTHER, replace ID OTHER NEW
//! join NEW, start ID, crash ID
//! transfer ID OTHER             transfers leadership
//! identify ID                   gives the log an id
//! checkpoint ID
//! shrink ID                     removes applied entries from memory
//! delay-reports, report         delays the reports about snapshots, delivers them
//! settle                        ticks and delivers until all members are equal
//! state                         shows each member
//! ```

use std::fmt::Write;

use raft::eraftpb::{Message, MessageType};
use urd_base::ids::MemberId;
use urd_base::scripts;
use urd_proto::etcdserverpb::{MemberPromoteRequest, MemberRemoveRequest};
use urd_store::command::Command;

use super::group::Group;

#[test]
fn scripts_match() {
    scripts::replay("src/member/raft/scripts", || Runner {
        group: Group::new(0),
        copies: Vec::new(),
    });
}

struct Runner {
    group: Group,
    copies: Vec<Message>,
}

impl scripts::Runner for Runner {
    fn run(&mut self, command: &[&str]) -> String {
        self.execute(command[0]);
        std::mem::take(&mut self.group.output)
    }

    fn finish(self) {}
}

impl Runner {
    fn execute(&mut self, command: &str) {
        let words: Vec<&str> = command.split_whitespace().collect();
        let number = |at: usize| words.get(at).map_or(0, |word| word.parse().expect("a number"));
        let word = |at: usize| *words.get(at).expect("a word");
        let group = &mut self.group;
        match word(0) {
            "group" if number(2) == 0 => *group = Group::new(number(1)),
            "group" => {
                let window_entries = usize::try_from(number(2)).expect("small");
                *group = Group::with_window(number(1), window_entries);
            }
            "tick" => (0..number(2).max(1)).for_each(|_| group.tick(number(1))),
            "deliver" => {
                let count = if number(3) == 0 { 10_000 } else { number(3) };
                group.deliver(number(1), number(2), usize::try_from(count).expect("small"));
            }
            "network" => {
                for message in &group.network {
                    writeln!(group.output, "{}", show(message)).expect("a String grows");
                }
            }
            "cut" => {
                group.cuts.insert((number(1), number(2)));
            }
            "heal" if words.len() == 1 => group.cuts.clear(),
            "heal" => {
                group.cuts.remove(&(number(1), number(2)));
            }
            "drop" => group.network.retain(|message| !matches(message, number(1), number(2))),
            "copy" => {
                let matching =
                    group.network.iter().filter(|message| matches(message, number(1), number(2)));
                self.copies.extend(matching.cloned());
            }
            "paste" => group.network.extend(self.copies.drain(..)),
            "hold" => group.node(number(1)).holds_writes = true,
            "release" => {
                group.node(number(1)).holds_writes = false;
                group.work(number(1));
            }
            "put" => group.put(number(1), word(2), word(3)),
            "read" => group.read(number(1), word(2)),
            "add" => group.add_member(number(1), number(2), false),
            "add-learner" => group.add_member(number(1), number(2), true),
            "replace" => group.replace_member(number(1), number(2), number(3)),
            "promote" => {
                let promote = Command::MemberPromote(MemberPromoteRequest { id: number(2) });
                group.change(number(1), &command.replace(&format!(" {}", number(1)), ""), &promote);
            }
            "remove" => {
                let remove = Command::MemberRemove(MemberRemoveRequest { id: number(2) });
                group.change(number(1), &format!("remove {}", number(2)), &remove);
            }
            "join" => group.add(number(1)),
            "start" => group.start(number(1)),
            "crash" => group.crash(number(1)),
            "transfer" => {
                group.driver(number(1)).transfer_leader(MemberId(number(2)));
                group.work(number(1));
            }
            "identify" => group.identify_log(number(1)),
            "checkpoint" => group.checkpoint(number(1)),
            "shrink" => group.shrink_window(number(1)),
            "delay-reports" => group.delays_reports = true,
            "report" => group.report_snapshots(),
            "settle" => {
                group.settle();
                let applied = group.check_equal();
                writeln!(group.output, "all members are equal at {applied}")
                    .expect("a String grows");
            }
            "state" => {
                let state = group.describe();
                group.output.push_str(&state);
            }
            other => panic!("no such command: {other}"),
        }
    }
}

fn matches(message: &Message, from: u64, to: u64) -> bool {
    (from == 0 || message.from == from) && (to == 0 || message.to == to)
}

fn show(message: &Message) -> String {
    let kind = match message.get_msg_type() {
        MessageType::MsgAppend => "append",
        MessageType::MsgAppendResponse if message.reject => "append rejected",
        MessageType::MsgAppendResponse => "append response",
        MessageType::MsgHeartbeat => "heartbeat",
        MessageType::MsgHeartbeatResponse => "heartbeat response",
        MessageType::MsgRequestPreVote => "pre-vote request",
        MessageType::MsgRequestPreVoteResponse if message.reject => "pre-vote rejected",
        MessageType::MsgRequestPreVoteResponse => "pre-vote granted",
        MessageType::MsgRequestVote => "vote request",
        MessageType::MsgRequestVoteResponse if message.reject => "vote rejected",
        MessageType::MsgRequestVoteResponse => "vote granted",
        MessageType::MsgPropose => "proposal",
        MessageType::MsgReadIndex => "read index request",
        MessageType::MsgReadIndexResp => "read index response",
        MessageType::MsgSnapshot => "snapshot",
        MessageType::MsgTimeoutNow => "timeout now",
        _ => "other",
    };
    let mut line = format!("{} -> {}: {kind}, term {}", message.from, message.to, message.term);
    if message.index > 0 {
        write!(line, ", index {}", message.index).expect("a String grows");
    }
    if message.commit > 0 {
        write!(line, ", commit {}", message.commit).expect("a String grows");
    }
    if let (Some(first), Some(last)) = (message.entries.first(), message.entries.last())
        && first.index > 0
    {
        write!(line, ", entries {} to {}", first.index, last.index).expect("a String grows");
    }
    line
}
