//! Runs the scripts in `src/store/v2/scripts`. Each shows one behaviour: commands after `>`, and
//! the store's responses below them, which are those of etcd 3.4. The whole file is compared.
//!
//! `URD_UPDATE_SCRIPTS=1` writes the actual responses. Review the difference.
//!
//! ```text
//! set|create|in-order|update|swap PATH [VALUE] [dir] [refresh] [ttl=N] [value=V] [index=N]
//! delete|compare-delete PATH [dir] [recursive] [value=V] [index=N]
//! get PATH [recursive]
//! wait PATH INDEX [recursive] [hidden]
//! after N        so many seconds pass
//! expire [N]     what is over by then goes, up to so many nodes
//! history N      so many events are kept from here on
//! statistics
//! ```

use std::fmt::Write as _;

use urd_base::scripts;

use super::{Feed, SECOND, first_event};
use crate::v2::{EventNode, Interest, V2Error, V2Event, V2Path, V2Request, WriteAction};

#[test]
fn scripts_match() {
    scripts::replay("src/store/v2/scripts", Feed::new);
}

impl scripts::Runner for Feed {
    fn run(&mut self, command: &[&str]) -> String {
        answer(self, command[0])
    }

    fn finish(self) {
        Feed::finish(self);
    }
}

fn answer(feed: &mut Feed, command: &str) -> String {
    let words: Vec<&str> = command.split_whitespace().collect();
    let number = |at: usize| words.get(at).map(|word| word.parse::<u64>().expect("a number"));
    let has = |word: &str| words.contains(&word);
    let path = words.get(1).copied().unwrap_or_default();
    match words[0] {
        "after" => feed.now += number(1).expect("seconds") as i64 * SECOND,
        "history" => feed.history = number(1).expect("events"),
        "expire" => return format!("{} expired\n", feed.expire(number(1).unwrap_or(u64::MAX))),
        "get" => {
            let now = feed.now;
            let view = feed.view();
            return match view.v2_get(&V2Path::new(path), has("recursive"), now).unwrap() {
                Ok(event) => show_tree(&event.node, 0),
                Err(error) => show_error(&error),
            };
        }
        "wait" => {
            let recursive = has("recursive");
            let hidden = has("hidden");
            let interest = Interest { path: V2Path::new(path), recursive, hidden };
            let view = feed.view();
            return match first_event(&view, &interest, number(2).expect("an index")) {
                Ok(Some(event)) => show(&event),
                Ok(None) => "not yet\n".to_owned(),
                Err(error) => show_error(&error),
            };
        }
        "statistics" => return format!("{:#?}\n", feed.view().v2_statistics()),
        _ => {
            let request = parse(&words, feed.now);
            return match feed.apply(request) {
                Ok(event) => show(&event),
                Err(error) => show_error(&error),
            };
        }
    }
    String::new()
}

fn parse(words: &[&str], now: i64) -> V2Request {
    let action = match words[0] {
        "set" => WriteAction::Set,
        "create" => WriteAction::Create,
        "in-order" => WriteAction::CreateInOrder,
        "update" => WriteAction::Update,
        "swap" => WriteAction::CompareAndSwap,
        "delete" => WriteAction::Delete,
        "compare-delete" => WriteAction::CompareAndDelete,
        other => panic!("no such command: {other}"),
    };
    let mut request =
        V2Request { action: action.into(), path: words[1].to_owned(), ..V2Request::default() };
    for word in &words[2..] {
        match word.split_once('=') {
            Some(("ttl", ttl)) => {
                let ttl: i64 = ttl.parse().expect("seconds");
                request.expiration = Some(now + ttl * SECOND);
            }
            Some(("value", value)) => request.prev_value = value.to_owned().into(),
            Some(("index", index)) => request.prev_index = index.parse().expect("an index"),
            _ if *word == "dir" => request.dir = true,
            _ if *word == "recursive" => request.recursive = true,
            _ if *word == "refresh" => request.refresh = true,
            _ => request.value = (*word).to_owned().into(),
        }
    }
    request
}

fn show(event: &V2Event) -> String {
    let mut line =
        format!("{} at {}: {}", event.action.name(), event.index, show_node(&event.node));
    if let Some(before) = &event.prev_node {
        write!(line, ", was {}", show_node(before)).expect("a String grows");
    }
    if event.is_created() {
        line += ", new";
    }
    line + "\n"
}

fn show_node(node: &EventNode) -> String {
    let mut text = node.key.clone();
    if node.dir {
        text += "/";
    }
    if let Some(value) = &node.value {
        write!(text, " \"{}\"", value.escape_ascii()).expect("a String grows");
    }
    write!(text, " {}..{}", node.created_index, node.modified_index).expect("a String grows");
    if node.expiration.is_some() {
        write!(text, " ttl {}", node.ttl).expect("a String grows");
    }
    text
}

fn show_tree(node: &EventNode, depth: usize) -> String {
    let mut text = format!("{}{}\n", "  ".repeat(depth), show_node(node));
    node.nodes.iter().for_each(|child| text += &show_tree(child, depth + 1));
    text
}

fn show_error(error: &V2Error) -> String {
    let code = error.code;
    let cause = &error.cause;
    format!("error {} {} ({cause}) at {}\n", code.number(), code.message(), error.index)
}
