//! A parsed source file.

use proc_macro2::{Ident, Span, TokenStream, TokenTree};
use syn::{Attribute, Item};

/// Returns the complaints about a file.
pub type Rule = fn(&Source<'_>) -> Vec<String>;

pub struct Source<'a> {
    /// Relative to the repository.
    pub path: &'a str,
    pub text: &'a str,
    pub tokens: TokenStream,
    pub syntax: syn::File,
    /// The lines of all comments, with their numbers from 1.
    pub comments: Vec<(usize, &'a str)>,
}

impl<'a> Source<'a> {
    pub fn parse(path: &'a str, text: &'a str) -> Self {
        let tokens: TokenStream = text.parse().unwrap_or_else(|error| panic!("{path}: {error}"));
        let syntax = syn::parse2(tokens.clone()).unwrap_or_else(|error| panic!("{path}: {error}"));
        Source { path, text, tokens, syntax, comments: comments(text) }
    }

    /// The items that are not tests. Only these have limits of size, and count for circles.
    pub fn product(&self) -> impl Iterator<Item = &Item> {
        let has_tests_only = self.path.split('/').any(|part| part == "tests" || part == "tests.rs");
        let items = if has_tests_only { &[] } else { &self.syntax.items[..] };
        items.iter().filter(|item| test_module(item).is_none())
    }

    /// The number of lines before the tests.
    pub fn product_lines(&self) -> usize {
        if self.product().next().is_none() {
            return 0;
        }
        match self.syntax.items.iter().find_map(test_module) {
            Some(attribute) => line(attribute.pound_token.span) - 1,
            None => self.text.lines().count(),
        }
    }

    /// Where the code has one of these identifiers or keywords, also in macros and attributes.
    pub fn find(&self, words: &[&str]) -> Vec<Ident> {
        let mut found = Vec::new();
        // This search is much faster than that of the tokens.
        if words.iter().any(|word| self.text.contains(word)) {
            find_words(self.tokens.clone(), words, &mut found);
        }
        found
    }

    /// The complaint `what` for each place where the code has the identifier `word`.
    pub fn refuse(&self, word: &str, what: &str) -> Vec<String> {
        self.find(&[word]).iter().map(|found| self.complaint(line(found.span()), what)).collect()
    }

    pub fn complaint(&self, line: usize, what: &str) -> String {
        format!("{}:{line}: {what}", self.path)
    }
}

pub fn line(span: Span) -> usize {
    span.start().line
}

/// The attribute of an item `#[cfg(test)] mod NAME { .. }`.
fn test_module(item: &Item) -> Option<&Attribute> {
    let Item::Mod(syn::ItemMod { attrs, content: Some(_), .. }) = item else { return None };
    attrs.iter().find(|attribute| {
        let list = attribute.meta.require_list();
        list.is_ok_and(|list| list.path.is_ident("cfg") && list.tokens.to_string() == "test")
    })
}

fn find_words(tokens: TokenStream, words: &[&str], found: &mut Vec<Ident>) {
    for token in tokens {
        match token {
            TokenTree::Group(group) => find_words(group.stream(), words, found),
            TokenTree::Ident(word) if words.contains(&&*word.to_string()) => found.push(word),
            _ => {}
        }
    }
}

/// Finds the comments of valid code, which `syn` drops. A block comment ends at the first `*/`, even if it is nested.
fn comments(text: &str) -> Vec<(usize, &str)> {
    let mut comments = Vec::new();
    let mut line = 1;
    let mut rest = text;
    while let Some(at) = rest.bytes().position(|byte| matches!(byte, b'/' | b'"' | b'\n')) {
        let (before, from) = rest.split_at(at);
        let length = match from.as_bytes() {
            [b'/', b'/', ..] => from.find('\n').unwrap_or(from.len()),
            [b'/', b'*', ..] => from.find("*/").expect("a comment ends") + 2,
            [b'"', b'\'', ..] if before.ends_with(['\'', '\\']) => 2,
            [b'"', ..] => string_length(before, from),
            _ => 1,
        };
        let (token, after) = from.split_at(length);
        if token.starts_with("//") || token.starts_with("/*") {
            comments.extend((line..).zip(token.lines()));
        }
        line += token.bytes().filter(|byte| *byte == b'\n').count();
        rest = after;
    }
    comments
}

/// The length of the string at the start of `from`. `before` ends with its prefix, such as `r#`.
fn string_length(before: &str, from: &str) -> usize {
    let prefix = before.trim_end_matches('#');
    if prefix.ends_with('r') {
        let end = format!("\"{}", &before[prefix.len()..]);
        return 1 + from[1..].find(&end).expect("a string ends") + end.len();
    }
    let mut at = 1;
    loop {
        match from.as_bytes()[at] {
            b'"' => return at + 1,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// Asserts that a rule accepts `good` and refuses `bad` as the text of the file `path`.
#[track_caller]
pub fn check(rule: Rule, path: &str, good: &str, bad: &str) {
    assert_eq!(rule(&Source::parse(path, good)), Vec::<String>::new(), "the good sample: {good}");
    assert_ne!(rule(&Source::parse(path, bad)), Vec::<String>::new(), "the bad sample: {bad}");
}

#[test]
fn strings_are_not_comments() {
    let text = r##"f("\" // x", '"', '\"', 4 / 2); // a
        f(r#"" // x
        \"#, r"\"); /* b
        c */"##;
    assert_eq!(comments(text), [(1, "// a"), (3, "/* b"), (4, "        c */")]);
}
