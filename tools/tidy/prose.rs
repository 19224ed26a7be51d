//! Rules for comments and pages.

use crate::source::{Source, check};

/// Words that made comments hard to read, and what to write. Whole words, in any case; names in backticks do not count.
const UNCLEAR: &[(&str, &str)] = &[
    ("told", "notified, reported, sent"),
    ("said", "reported, sent, declared"),
    ("hears", "receives, is notified"),
    ("heard", "received, was notified"),
    ("whom", "the noun: the caller, the follower"),
    ("whoever", "the noun: the caller, the follower"),
    ("whomever", "the noun: the caller, the follower"),
    ("is none that", "is not a, is an invalid"),
    ("are none that", "are not, are invalid"),
    ("is none of", "is not one of"),
    ("of its own", "its own X, a separate X"),
    ("stands for", "means, represents; of a candidate: campaigns for"),
    ("the medium", "the disk"),
    ("vouch", "prove, write a sync marker"),
    ("vouches", "proves, writes a sync marker"),
    ("stranger", "unknown member, unknown client"),
    ("likewise", "the fact itself"),
    ("as it were", "nothing"),
];

/// Longest line of a comment, in characters. Tables may be wider.
const COMMENT_WIDTH_MAX: usize = 130;

/// The text after each place where `text` has `word` as a whole word, outside of backticks.
fn after_word<'a>(text: &'a str, word: &'a str) -> impl Iterator<Item = &'a str> {
    let is_of_word = |character: char| character.is_alphanumeric() || character == '_';
    text.match_indices(word).filter_map(move |(at, _)| {
        let before = &text[..at];
        let after = &text[at + word.len()..];
        let is_whole = !before.ends_with(is_of_word) && !after.starts_with(is_of_word);
        let is_quoted = before.matches('`').count() % 2 == 1;
        if is_whole && !is_quoted { Some(after) } else { None }
    })
}

/// What is unclear in a line of a comment or of a page.
pub fn unclear_words(line: &str) -> Vec<String> {
    let mut complaints = Vec::new();
    if line.trim_start_matches(['/', '!', ' ']).starts_with("Who ") {
        complaints.push("\"Who\": begin with the noun".to_owned());
    }
    let line = line.to_lowercase();
    for (unclear, instead) in UNCLEAR {
        if after_word(&line, unclear).next().is_some() {
            complaints.push(format!("\"{unclear}\": write {instead}"));
        }
    }
    complaints
}

pub fn comments_are_plain(source: &Source<'_>) -> Vec<String> {
    let lines: Vec<&str> = source.text.lines().collect();
    let mut complaints = Vec::new();
    for &(line, comment) in &source.comments {
        complaints.extend(unclear_words(comment).iter().map(|what| source.complaint(line, what)));
        let is_table = comment.trim_start_matches(['/', '!', ' ']).starts_with('|');
        if !is_table && lines[line - 1].chars().count() > COMMENT_WIDTH_MAX {
            complaints.push(source.complaint(line, &format!("wider than {COMMENT_WIDTH_MAX}")));
        }
    }
    complaints
}

pub fn files_say_what_they_are(source: &Source<'_>) -> Vec<String> {
    if source.text.trim_start().starts_with("//! ") {
        return Vec::new();
    }
    vec![source.complaint(1, "the file does not begin with `//!` and what it is")]
}

pub fn todos_have_owners(source: &Source<'_>) -> Vec<String> {
    let mut complaints = Vec::new();
    for &(line, comment) in &source.comments {
        for mark in ["TODO", "FIXME", "XXX", "HACK"] {
            if after_word(comment, mark).any(|after| !after.starts_with("(#")) {
                let what = format!("{mark} without an issue, as {mark}(#12)");
                complaints.push(source.complaint(line, &what));
            }
        }
    }
    complaints
}

#[test]
fn silence_and_loose_ends_are_seen() {
    check(files_say_what_they_are, "a.rs", "\n//! A file.\nfn f() {}", "// A file.\n//! late\n");
    check(todos_have_owners, "a.rs", "// TODO(#12): later\nf!(\"TODO\");", "// TODO: later");
    check(todos_have_owners, "a.rs", "// TODOs, a `TODO`", "fn f() {} /* FIXME */");
}

#[test]
fn unclear_comments_are_seen() {
    let rule = comments_are_plain;
    check(rule, "a.rs", "/// Untold; `said` is a name.\nfn told() {}", "//! The peer is told.");
    check(rule, "a.rs", "//! The caller.", "use caller; // Who waits.");
    let long = "x".repeat(COMMENT_WIDTH_MAX);
    check(rule, "a.rs", &format!("//! | {long} |"), &format!("// {long}"));
}
