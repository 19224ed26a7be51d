//! The texts of violations, with the operations concerned.

use crate::Violation;
use crate::history::ClientOperation;

/// Length of a response in a text.
const SHOWN_CHARACTERS: usize = 600;

pub(super) fn accuse(operations: &[ClientOperation], concerned: &[usize], what: &str) -> Violation {
    let mut text = what.to_owned();
    for nth in concerned {
        text.push_str(&format!("\n  operation {nth}: {}", operations[*nth]));
    }
    Violation { text, operations: concerned.to_vec() }
}

pub(super) fn cut(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARACTERS) {
        Some((end, _)) => format!("{}...", text.get(..end).unwrap_or_default()),
        None => text.to_owned(),
    }
}
