//! A line of text about a run. Without coverage, it is the only information about the code that the
//! run reached.

use std::fmt::{self, Display, Write};
use std::hash::{DefaultHasher, Hash, Hasher};

/// Maximum length of a text in the line.
const TEXT_BYTES_MAX: usize = 80;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FuzzOutcome(String);

impl FuzzOutcome {
    pub fn add_word(&mut self, what: &str) {
        self.0.push_str(what);
        self.0.push(' ');
    }

    /// Adds a word unless the line has it already.
    pub fn once(&mut self, what: &str) {
        if !self.0.split(' ').any(|known| known == what) {
            self.add_word(what);
        }
    }

    /// Adds the outcome of a part of the run unless the line has it already.
    pub fn part(&mut self, part: &FuzzOutcome) {
        self.once(&part.0.trim_end().replace(' ', "_"));
    }

    /// Adds a number. Large ones are rounded up to a power of two, so that not every length is a
    /// new outcome.
    pub fn count(&mut self, what: &str, count: usize) {
        let shown =
            if count < 4 { count } else { count.checked_next_power_of_two().unwrap_or(usize::MAX) };
        self.write(format_args!("{what}={shown} "));
    }

    /// Adds the text of an error without its numbers and names.
    pub fn text(&mut self, text: &impl Display) {
        let text = kind(&text.to_string());
        self.write(format_args!("[{text}] "));
    }

    /// Adds whether `result` is a success, or the text of its error.
    pub fn result<T, E: Display>(&mut self, what: &str, result: &Result<T, E>) {
        self.add_word(what);
        match result {
            Ok(_) => self.add_word("ok"),
            Err(error) => self.text(error),
        }
    }

    pub fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.0.hash(&mut hasher);
        hasher.finish()
    }

    fn write(&mut self, what: fmt::Arguments<'_>) {
        self.0.write_fmt(what).expect("invariant: a String grows");
    }
}

impl Display for FuzzOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.trim_end().fmt(f)
    }
}

/// Removes numbers and quoted parts from a text, so that all errors of one kind have the same text.
pub fn kind(text: &str) -> String {
    let mut kind = String::new();
    let mut quote = None;
    let mut in_number = false;
    for character in text.chars() {
        if let Some(end) = quote {
            if character == end {
                quote = None;
            }
            continue;
        }
        let continues = in_number && character.is_ascii_hexdigit();
        in_number = character.is_ascii_digit() || continues;
        match character {
            _ if continues => {}
            _ if in_number => kind.push('#'),
            '"' | '`' => {
                quote = Some(character);
                kind.push('"');
            }
            _ if character.is_ascii_graphic() || character == ' ' => kind.push(character),
            _ => kind.push('?'),
        }
        if kind.len() >= TEXT_BYTES_MAX {
            break;
        }
    }
    kind
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_one_kind_are_equal() {
        assert_eq!(kind("page 12: expected 0a3f, found 7"), "page #: expected #, found #");
        assert_eq!(kind("unknown key \"ab\u{e9}\" here"), "unknown key \" here");
        let mut first = FuzzOutcome::default();
        first.text(&"entry 7 of 9");
        first.count("frames", 100);
        let mut second = FuzzOutcome::default();
        second.text(&"entry 8 of 10");
        second.count("frames", 127);
        assert_eq!(first, second);
        assert_eq!(first.hash(), second.hash());
        second.add_word("more");
        assert_ne!(first.hash(), second.hash());
    }
}
