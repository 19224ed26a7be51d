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
}

impl<'a> Source<'a> {
    pub fn parse(path: &'a str, text: &'a str) -> Self {
        let tokens: TokenStream = text.parse().unwrap_or_else(|error| panic!("{path}: {error}"));
        let syntax = syn::parse2(tokens.clone()).unwrap_or_else(|error| panic!("{path}: {error}"));
        Source { path, text, tokens, syntax }
    }

    /// The items that are not tests. Only these count for circles.
    pub fn product(&self) -> impl Iterator<Item = &Item> {
        let has_tests_only =
            self.path.split('/').any(|part| matches!(part, "tests" | "tests.rs" | "suite"));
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

/// Asserts that a rule accepts `good` and refuses `bad` as the text of the file `path`.
#[track_caller]
pub fn check(rule: Rule, path: &str, good: &str, bad: &str) {
    assert_eq!(rule(&Source::parse(path, good)), Vec::<String>::new(), "the good sample: {good}");
    assert_ne!(rule(&Source::parse(path, bad)), Vec::<String>::new(), "the bad sample: {bad}");
}
