//! Rules that the compiler does not check, read from the source files.
//!
//! | rule | reason |
//! |---|---|
//! | modules import in one direction ([`DIRECTIONS`]) | a part can be understood, tested and simulated without those above it |
//! | no circles between the files of a crate ([`circles`]) | the files can be read in an order |
//! | `engine`, `store` and `tree` name no clock, socket, randomness or hash map ([`FORBIDDEN_IN_THE_STATE_MACHINE`]) | all members must have the same data |
//! | glommio only in `runtime` ([`GLOMMIO_FILES`]) | everything else also runs on epoll |
//! | `unsafe` only in [`UNSAFE_FILES`] | these files can be reviewed again |
//! | every file begins with `//!` | a reader learns its purpose first |
//! | every `TODO` has an issue | temporary code is removed |
//! | no tests in [`PROGRAMS_WITHOUT_TESTS`] | they would not run |
//! | files and functions are short ([`FILE_LINES_MAX`], [`FUNCTION_LINES_MAX`]) | long ones do several things |
//! | structs have few fields ([`FIELDS_MAX`]) | one with many has several jobs |
//! | comments and pages use plain words ([`UNCLEAR`]) and short lines ([`COMMENT_WIDTH_MAX`]) | they are understood at the first reading |
//!
//! Each rule is a function from sources to complaints, with a test in which it must complain.
//!
//! A small lexer separates comments and strings from code ([`Source::parse`]). It does not expand macros: a module that only a
//! macro's tokens name counts as named.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// What each module of the root crate may name: its other modules, and the [`UPPER_CRATES`]. Cargo keeps the other crates apart.
const DIRECTIONS: &[(&str, &str)] = &[
    ("proxy", "api logging metrics net rpc system urd_client urd_runtime"),
    (
        "server",
        "api audit auth fair logging metrics migrate net peer rpc system traces urd_client urd_member urd_runtime urd_wal",
    ),
    ("metrics", "api audit fair rpc traces urd_client urd_member urd_runtime"),
    ("api", "auth fair migrate profile rpc urd_client urd_member"),
    ("net", "fair rpc urd_client urd_runtime"),
    ("system", "urd_client urd_runtime urd_wal"),
    ("audit", "api logging rpc"),
    ("traces", "rpc urd_client"),
    ("rpc", "auth fair"),
    ("peer", "urd_client urd_member urd_runtime"),
    ("auth", ""),
    ("fair", ""),
    ("logging", ""),
    ("migrate", "urd_client"),
    ("profile", ""),
];

const UPPER_CRATES: &[&str] = &["urd_client", "urd_member", "urd_runtime", "urd_wal"];

/// Words whose use could make the data of two members differ, or bind the state machine to an operating system.
const FORBIDDEN_IN_THE_STATE_MACHINE: &[&str] = &[
    "glommio",
    "tokio",
    "http",
    "h2",
    "hyper",
    "grpc",
    "tonic",
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "Instant",
    "SystemTime",
    "sleep",
    "fastrand",
    "rand",
    "getrandom",
    "HashMap",
    "HashSet",
    "RandomState",
    "File",
    "fs",
    "env",
];

/// Beginnings of the paths that may name glommio.
const GLOMMIO_FILES: &[&str] = &["src/runtime/"];

/// Programs with `test = false`, which spares building them twice.
const PROGRAMS_WITHOUT_TESTS: [&str; 3] =
    ["src/main.rs", "benches/src/bin/", "tools/verify/src/bin/"];

/// Files that may have `unsafe` code, and why.
const UNSAFE_FILES: &[&str] = &[
    "wal/src/disk/map.rs",               // mapped log segments, read at recovery
    "src/engine/map.rs",                 // the mapped files of the store; prefetch instructions
    "src/server/repair/restart.rs",      // the handler of SIGBUS
    "wal/src/disk/ring.rs",              // writes and reads of the engine's files on a ring
    "src/store/tree/map.rs",             // the mapped checkpoint of an earlier release
    "src/runtime/allocator.rs",          // an option of mimalloc that its crate does not offer
    "src/runtime/polled.rs",             // descriptors registered with tokio
    "src/runtime/ring/buffers.rs",       // memory that is shared with the kernel
    "src/runtime/ring/driver.rs",        // the read of an eventfd
    "src/runtime/ring/inbound.rs",       // receives on the ring
    "src/runtime/ring/once.rs",          // polls and writes on the ring
    "src/runtime/ring/outbound.rs",      // sends on the ring
    "src/runtime/ring/queue.rs",         // requests that name memory for the kernel
    "src/runtime/usage.rs",              // getrusage, which rustix lacks
    "tools/verify/src/fuzz/counters.rs", // the compiler's counters of edges, in a build for coverage only
];

const FILE_LINES_MAX: usize = 800;
const FUNCTION_LINES_MAX: usize = 70;

const FIELDS_MAX: usize = 15;

/// Structs that may have more fields, and why. Those with the flags of a program may, too.
const WIDE_STRUCTS: &[(&str, &str)] = &[
    ("src/config/lib.rs: Config", "a field for each flag"),
    ("src/formats/etcd/import/request.rs: Internal", "a message of etcd"),
    ("src/api/member_report.rs: MemberReport", "a message between members"),
    ("src/server/shard/shared.rs: Shared", "everything that the shards of a member share"),
    ("src/base/tls.rs: Settings", "a field for each flag"),
    ("tools/common/src/report.rs: Report", "a document of results"),
    ("tools/verify/src/simulator/cluster.rs: Cluster", "everything in a simulated cluster"),
    ("tools/verify/src/simulator/member.rs: Member", "a field for each fault of a member"),
    ("tools/verify/src/simulator/settings.rs: Faults", "a flag for each fault"),
    ("tools/verify/src/simulator/settings.rs: Settings", "everything that a seed draws"),
];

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

/// A source file, and two copies with the same lines: code without comments and strings, and comments alone.
struct Source {
    /// Relative to the repository.
    path: String,
    text: String,
    code: String,
    comments: String,
}

impl Source {
    fn parse(path: &str, text: &str) -> Source {
        let mut lexer = Lexer { rest: text, code: String::new(), comments: String::new() };
        while !lexer.rest.is_empty() {
            lexer.step();
        }
        let Lexer { code, comments, .. } = lexer;
        Source { path: path.to_owned(), text: text.to_owned(), code, comments }
    }

    /// Whether it has tests only. Rules about imports and lengths do not apply to those.
    fn is_test(&self) -> bool {
        self.path.split('/').any(|part| part == "tests" || part == "tests.rs")
    }

    /// The code before an inline `#[cfg(test)]` module.
    fn product_code(&self) -> &str {
        match self.code.find("#[cfg(test)]\nmod tests {") {
            Some(end) => self.code.get(..end).unwrap_or_default(),
            None => &self.code,
        }
    }
}

/// Copies each token to `code` or `comments`, and as many spaces to the other, so that the lines agree.
struct Lexer<'a> {
    rest: &'a str,
    code: String,
    comments: String,
}

impl Lexer<'_> {
    fn step(&mut self) {
        let rest = self.rest;
        if rest.starts_with("//") {
            self.comment(rest.find('\n').unwrap_or(rest.len()));
        } else if rest.starts_with("/*") {
            self.comment(block_comment_length(rest));
        } else if let Some(hashes) = raw_string_hashes(rest) {
            let end = format!("\"{}", "#".repeat(hashes));
            let begin = rest.find('"').map_or(rest.len(), |at| at + 1);
            let length =
                rest.get(begin..).and_then(|body| body.find(&end)).map(|at| begin + at + end.len());
            self.string(length.unwrap_or(rest.len()));
        } else if rest.starts_with('"') {
            self.string(string_length(rest));
        } else if let Some(length) = character_length(rest) {
            self.string(length);
        } else {
            // A whole word, so that an `r` at its end does not look like the start of a raw string.
            let word = rest.find(|character: char| !is_of_word(character)).unwrap_or(rest.len());
            let first = rest.chars().next().map_or(0, char::len_utf8);
            let (token, _) = rest.split_at(word.max(first));
            self.code.push_str(token);
            self.comments.push_str(&blank(token));
            self.skip(token.len());
        }
    }

    fn comment(&mut self, length: usize) {
        let (token, _) = self.rest.split_at(length);
        self.comments.push_str(token);
        self.code.push_str(&blank(token));
        self.skip(length);
    }

    fn string(&mut self, length: usize) {
        let (token, _) = self.rest.split_at(length);
        let blanked = blank(token);
        self.code.push_str(&blanked);
        self.comments.push_str(&blanked);
        self.skip(length);
    }

    fn skip(&mut self, length: usize) {
        self.rest = self.rest.get(length..).unwrap_or_default();
    }
}

fn is_of_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

fn blank(text: &str) -> String {
    text.chars().map(|character| if character == '\n' { '\n' } else { ' ' }).collect()
}

fn block_comment_length(rest: &str) -> usize {
    let mut depth = 0_usize;
    let mut at = 0;
    while let Some(here) = rest.get(at..).filter(|here| !here.is_empty()) {
        if here.starts_with("/*") {
            depth += 1;
            at += 2;
        } else if here.starts_with("*/") {
            depth -= 1;
            at += 2;
            if depth == 0 {
                return at;
            }
        } else {
            at += here.chars().next().map_or(1, char::len_utf8);
        }
    }
    rest.len()
}

/// The number of `#` if a raw string begins here.
fn raw_string_hashes(rest: &str) -> Option<usize> {
    let after = ["br", "cr", "r"].iter().find_map(|prefix| rest.strip_prefix(prefix))?;
    let hashes = after.chars().take_while(|character| *character == '#').count();
    after.get(hashes..)?.starts_with('"').then_some(hashes)
}

fn string_length(rest: &str) -> usize {
    let mut escaped = false;
    for (at, character) in rest.char_indices().skip(1) {
        match character {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => return at + 1,
            _ => {}
        }
    }
    rest.len()
}

/// The length of a character literal; `None` for a lifetime.
fn character_length(rest: &str) -> Option<usize> {
    let body = rest.strip_prefix('\'')?;
    if body.starts_with('\\') {
        let end = body.char_indices().skip(2).find(|(_, character)| *character == '\'')?;
        return Some(1 + end.0 + 1);
    }
    let character = body.chars().next()?;
    body.get(character.len_utf8()..)?.starts_with('\'').then_some(character.len_utf8() + 2)
}

/// Every word of `code` with the number of its line, from 1.
fn words(code: &str) -> impl Iterator<Item = (usize, &str)> {
    let numbered = code.lines().enumerate();
    numbered.flat_map(|(number, line)| {
        line.split(|character| !is_of_word(character))
            .filter(|word| !word.is_empty())
            .map(move |word| (number + 1, word))
    })
}

/// The number of the line in which `at` stands, from 1.
fn line_of(text: &str, at: usize) -> usize {
    text.get(..at).unwrap_or(text).matches('\n').count() + 1
}

/// Modules of the crate that the file names by `crate::`, `urd::` or enough `super::`, with their lines.
fn modules_named(source: &Source) -> Vec<(usize, String)> {
    let mut named = Vec::new();
    let root_by_super = "super::".repeat(depth_below_root(&source.path));
    let roots = ["crate::", "urd::", &root_by_super];
    for root in roots.into_iter().filter(|root| !root.is_empty()) {
        for (at, _) in source.code.match_indices(root) {
            let before = source.code.get(..at).unwrap_or_default();
            let joined = before.ends_with(is_of_word)
                || before.ends_with("super::")
                || before.ends_with("$");
            let after = source.code.get(at + root.len()..).unwrap_or_default();
            if !joined && !after.starts_with("super::") {
                named.extend(
                    first_names(after).into_iter().map(|name| (line_of(&source.code, at), name)),
                );
            }
        }
    }
    named
}

/// How many `super` lead from a file under `src` to the crate's root; 0 for files outside or at the root.
fn depth_below_root(path: &str) -> usize {
    let Some((_, inner)) = path.split_once("src/") else { return 0 };
    let depth = inner.matches('/').count();
    let is_root = ["lib.rs", "main.rs"].contains(&inner);
    if inner.ends_with("/mod.rs") || is_root { depth } else { depth + 1 }
}

/// The first name of a path, or of each path in `{...}`.
fn first_names(path: &str) -> Vec<String> {
    let Some(group) = path.strip_prefix('{') else {
        let end = path.find(|character| !is_of_word(character)).unwrap_or(path.len());
        return path
            .get(..end)
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .into_iter()
            .collect();
    };
    let mut names = Vec::new();
    let mut depth = 1_usize;
    let mut name = Some(String::new());
    for character in group.chars() {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        match &mut name {
            Some(text) if is_of_word(character) => text.push(character),
            Some(text) if character.is_whitespace() && text.is_empty() => {}
            Some(_) => names.extend(name.take().filter(|text| !text.is_empty())),
            None => {}
        }
        if depth == 0 {
            break;
        }
        if depth == 1 && character == ',' {
            name = Some(String::new());
        }
    }
    names
}

fn imports_point_down(source: &Source) -> Vec<String> {
    let is_home = |(name, _): &&(&str, &str)| source.path.starts_with(&format!("src/{name}/"));
    let Some((home, allowed)) = DIRECTIONS.iter().find(is_home).filter(|_| !source.is_test())
    else {
        return Vec::new();
    };
    let code = Source { code: source.product_code().to_owned(), ..Source::parse(&source.path, "") };
    // The root also exports names that are not modules, such as macros.
    let is_module = |name: &String| DIRECTIONS.iter().any(|(module, _)| module == name);
    let modules = modules_named(&code).into_iter().filter(|(_, name)| is_module(name));
    let crates = words(&code.code).filter(|(_, word)| UPPER_CRATES.contains(word));
    modules
        .chain(crates.map(|(line, word)| (line, word.to_owned())))
        .filter(|(_, name)| name != home && !allowed.split(' ').any(|it| it == name))
        .map(|(line, name)| format!("{}:{line}: {home} may not know {name}", source.path))
        .collect()
}

/// The names of a path, such as `["crate", "net", "serve"]`. A module's own path begins with the directory of its crate.
type Names<'a> = Vec<&'a str>;

/// The imports of a file, and the paths that its code names.
#[derive(Default)]
struct Module<'a> {
    /// The paths of its `use` declarations, by the names that they declare.
    imports: BTreeMap<&'a str, Names<'a>>,
    /// The paths that it needs. Re-exports are left out, and so are the types to which it adds methods.
    needs: Vec<Names<'a>>,
}

impl<'a> Module<'a> {
    fn parse(code: &'a str) -> Self {
        let mut module = Self::default();
        let mut rest = code;
        let mut before = "";
        while let Some(at) = rest.find(is_of_word) {
            let is_public = rest[..at].contains(')') || before == "pub";
            rest = &rest[at..];
            let paths = take_paths(&mut rest, Vec::new());
            let word = paths.first().map_or("", |(name, _)| *name);
            if ["use", "pub use"].contains(&before) {
                module.imports.extend(paths.iter().cloned());
            }
            if before != "pub use" {
                module.needs.extend(paths.into_iter().map(|(_, path)| path));
            }
            before = if word == "use" && is_public { "pub use" } else { word };
        }
        let extended: Vec<&str> = code.split("\nimpl").skip(1).filter_map(extended_type).collect();
        module.needs.retain(|path| path.last().is_some_and(|name| !extended.contains(name)));
        module
    }
}

/// The type to which a block adds methods, from the text after its `impl`. `None` if it implements a trait.
fn extended_type(block: &str) -> Option<&str> {
    let header = block.split_once('{')?.0;
    let named = if header.starts_with('<') { header.split_once("> ")?.1 } else { header };
    (!header.contains(" for ")).then(|| split_word(named.trim_start()).0)
}

/// Takes a path or a group of paths from `rest`. Returns each path with its last name or its alias.
fn take_paths<'a>(rest: &mut &'a str, mut path: Names<'a>) -> Vec<(&'a str, Names<'a>)> {
    if let Some(group) = rest.strip_prefix('{') {
        let (mut group, after) = group.split_at(closing_brace(rest) - 1);
        let mut paths = Vec::new();
        while let Some(at) = group.find(is_of_word) {
            group = &group[at..];
            paths.extend(take_paths(&mut group, path.clone()));
        }
        *rest = after;
        return paths;
    }
    let (name, after) = split_word(rest);
    if name != "self" || path.is_empty() {
        path.push(name);
    }
    *rest = after.strip_prefix("::").unwrap_or(after);
    if rest.len() < after.len() {
        return take_paths(rest, path);
    }
    let mut declared = path[path.len() - 1];
    if let Some(alias) = rest.strip_prefix(" as ") {
        (declared, *rest) = split_word(alias);
    }
    vec![(declared, path)]
}

fn split_word(text: &str) -> (&str, &str) {
    text.split_at(text.find(|character| !is_of_word(character)).unwrap_or(text.len()))
}

/// The module that defines the item `path`, which the module `from` names. `None` for modules and for items of other crates.
fn definer<'a>(
    modules: &BTreeMap<Names<'a>, Module<'a>>,
    from: &[&'a str],
    path: &[&'a str],
) -> Option<Names<'a>> {
    let mut at = from.to_vec();
    for (number, name) in path.iter().enumerate() {
        let child = [&at[..], &[*name]].concat();
        match (*name, modules.get(&at)?.imports.get(name)) {
            ("crate", _) => at.truncate(1),
            ("super", _) => drop(at.pop()),
            ("self", _) => {}
            _ if modules.contains_key(&child) => at = child,
            (_, Some(import)) if import[0] != *name => {
                return definer(modules, &at, &[import, &path[number + 1..]].concat());
            }
            _ => return (number > 0).then_some(at),
        }
    }
    None
}

/// Complaints about the files of a crate that need each other.
fn circles(sources: &[Source]) -> Vec<String> {
    let roots = sources.iter().filter_map(|source| {
        source.path.strip_suffix("/lib.rs").or(source.path.strip_suffix("/main.rs"))
    });
    let roots: BTreeSet<&str> = roots.collect();
    let mut modules = BTreeMap::new();
    for source in sources.iter().filter(|source| !source.is_test()) {
        // Crates are nested, and the innermost one is last.
        let inner = |root| Some((root, source.path.strip_prefix(root)?.strip_prefix('/')?));
        let Some((root, file)) = roots.iter().copied().rev().find_map(inner) else { continue };
        let names = file.trim_end_matches(".rs").split('/');
        let names = names.filter(|name| !["lib", "main", "mod"].contains(name));
        let path: Names<'_> = [root].into_iter().chain(names).collect();
        // The sources are sorted: beside a `lib.rs`, which comes first, `main.rs` is another crate.
        modules.entry(path).or_insert_with(|| Module::parse(source.product_code()));
    }
    let mut needs = BTreeSet::new();
    for (from, module) in &modules {
        let needed = module.needs.iter().filter_map(|path| definer(&modules, from, path));
        needs.extend(needed.filter(|to| to != from).map(|to| (from.join("/"), to.join("/"))));
    }
    // A file that needs no other, or that no other needs, is in no circle.
    loop {
        let (from, to): (BTreeSet<_>, BTreeSet<_>) = needs.iter().cloned().unzip();
        let count = needs.len();
        needs.retain(|(first, second)| to.contains(first) && from.contains(second));
        if needs.len() == count {
            return needs.iter().map(|(from, to)| format!("circle: {from} needs {to}")).collect();
        }
    }
}

fn api_versions_do_not_meet(source: &Source) -> Vec<String> {
    let other = match source.path.as_str() {
        path if path.starts_with("src/api/v2/") => "v3",
        path if path.starts_with("src/api/v3/") => "v2",
        _ => return Vec::new(),
    };
    words(&source.code)
        .filter(|(_, word)| *word == other)
        .map(|(line, _)| {
            format!("{}:{line}: api/v2 and api/v3 do not know each other", source.path)
        })
        .collect()
}

fn the_state_machine_is_pure(source: &Source) -> Vec<String> {
    let is_inside =
        ["src/engine/", "src/store/"].iter().any(|prefix| source.path.starts_with(prefix));
    // Checkpoints are written through the disk's seam, and mapped.
    let does_io = [
        "src/engine/direct.rs",
        "src/engine/directory.rs",
        "src/engine/map.rs",
        "src/engine/transfer.rs",
        "src/store/tree/downgrade.rs",
        "src/store/tree/import.rs",
        "src/store/tree/map.rs",
    ]
    .contains(&&source.path[..]);
    if !is_inside || source.is_test() || does_io {
        return Vec::new();
    }
    words(source.product_code())
        .filter(|(_, word)| FORBIDDEN_IN_THE_STATE_MACHINE.contains(word))
        .map(|(line, word)| {
            format!("{}:{line}: the state machine may not name {word}", source.path)
        })
        .collect()
}

fn glommio_stays_outside(source: &Source) -> Vec<String> {
    if GLOMMIO_FILES.iter().any(|prefix| source.path.starts_with(prefix)) {
        return Vec::new();
    }
    words(&source.code)
        .filter(|(_, word)| *word == "glommio")
        .map(|(line, _)| {
            format!("{}:{line}: glommio is named outside {GLOMMIO_FILES:?}", source.path)
        })
        .collect()
}

fn unsafe_stays_inside(source: &Source) -> Vec<String> {
    if UNSAFE_FILES.contains(&&source.path[..]) {
        return Vec::new();
    }
    words(&source.code)
        .filter(|(_, word)| ["unsafe", "unsafe_code"].contains(word))
        .map(|(line, _)| format!("{}:{line}: unsafe outside {UNSAFE_FILES:?}", source.path))
        .collect()
}

fn files_say_what_they_are(source: &Source) -> Vec<String> {
    let first = source.text.lines().find(|line| !line.trim().is_empty());
    if first.is_some_and(|line| line.starts_with("//! ")) {
        return Vec::new();
    }
    vec![format!("{}:1: the file does not begin with `//!` and what it is", source.path)]
}

fn todos_have_owners(source: &Source) -> Vec<String> {
    let mut complaints = Vec::new();
    for (number, line) in source.comments.lines().enumerate() {
        for mark in ["TODO", "FIXME", "XXX", "HACK"] {
            let Some((before, after)) = line.split_once(mark) else { continue };
            let is_word = !before.ends_with(is_of_word) && !after.starts_with(is_of_word);
            // A mark in backticks is only mentioned.
            if is_word && !before.ends_with('`') && !after.starts_with("(#") {
                complaints.push(format!(
                    "{}:{}: {mark} without an issue, as {mark}(#12)",
                    source.path,
                    number + 1
                ));
            }
        }
    }
    complaints
}

fn tests_run(source: &Source) -> Vec<String> {
    let is_program = PROGRAMS_WITHOUT_TESTS.iter().any(|path| source.path.starts_with(path));
    if !is_program || !source.code.contains("#[test]") {
        return Vec::new();
    }
    vec![format!("{}: its program has `test = false`: move the tests to the library", source.path)]
}

fn comments_are_plain(source: &Source) -> Vec<String> {
    let mut complaints = unclear_words(&source.path, &source.comments);
    let lines = source.text.lines().zip(source.comments.lines()).enumerate();
    for (number, (line, comment)) in lines {
        let comment = comment.trim();
        let is_table = comment.trim_start_matches(['/', '!']).trim_start().starts_with('|');
        if !comment.is_empty() && !is_table && line.chars().count() > COMMENT_WIDTH_MAX {
            let at = number + 1;
            complaints.push(format!("{}:{at}: wider than {COMMENT_WIDTH_MAX}", source.path));
        }
    }
    complaints
}

/// Complaints about the words of [`UNCLEAR`] in a text, outside of backticks.
fn unclear_words(path: &str, text: &str) -> Vec<String> {
    let mut complaints = Vec::new();
    for (number, line) in text.lines().enumerate() {
        if line.trim_start_matches(['/', '!', ' ']).starts_with("Who ") {
            complaints.push(format!("{path}:{}: \"Who\": begin with the noun", number + 1));
        }
        let prose: String = line.to_lowercase().split('`').step_by(2).collect::<Vec<_>>().join("`");
        for (unclear, instead) in UNCLEAR {
            let is_there = prose.match_indices(unclear).any(|(at, _)| {
                let before = &prose[..at];
                let after = &prose[at + unclear.len()..];
                !before.ends_with(is_of_word) && !after.starts_with(is_of_word)
            });
            if is_there {
                complaints.push(format!("{path}:{}: \"{unclear}\": write {instead}", number + 1));
            }
        }
    }
    complaints
}

fn files_are_short(source: &Source) -> Vec<String> {
    let lines = source.product_code().lines().count();
    if source.is_test() || lines <= FILE_LINES_MAX {
        return Vec::new();
    }
    vec![format!("{}: {lines} lines without tests, at most {FILE_LINES_MAX}", source.path)]
}

/// Every function of the product's code: name, line, number of lines from its `fn` to its closing brace.
fn functions(source: &Source) -> Vec<(String, usize, usize)> {
    let code = source.product_code();
    let mut functions = Vec::new();
    for (at, _) in code.match_indices("fn ") {
        let before = code.get(..at).unwrap_or_default();
        let after = code.get(at + 3..).unwrap_or_default();
        let name: String = after.chars().take_while(|character| is_of_word(*character)).collect();
        if before.ends_with(is_of_word) || name.is_empty() {
            continue;
        }
        let Some(open) = body_begin(after) else { continue };
        let body = after.get(open..).unwrap_or_default();
        let end = open + closing_brace(body);
        let lines = after.get(..end).unwrap_or(after).matches('\n').count() + 1;
        functions.push((name, line_of(code, at), lines));
    }
    functions
}

/// Where the body begins after a function's name; `None` for a declaration in a trait.
fn body_begin(signature: &str) -> Option<usize> {
    let mut depth = 0_usize;
    for (at, byte) in signature.bytes().enumerate() {
        match byte {
            b'(' | b'[' => depth += 1,
            b')' | b']' => depth = depth.saturating_sub(1),
            b'{' if depth == 0 => return Some(at),
            b';' if depth == 0 => return None,
            _ => {}
        }
    }
    None
}

/// Where the brace that `body` begins with is closed.
fn closing_brace(body: &str) -> usize {
    let mut depth = 0_usize;
    for (at, byte) in body.bytes().enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return at;
        }
    }
    body.len()
}

fn functions_are_short(source: &Source) -> Vec<String> {
    if source.is_test() {
        return Vec::new();
    }
    let long = functions(source).into_iter().filter(|(_, _, lines)| *lines > FUNCTION_LINES_MAX);
    long.map(|(name, line, lines)| {
        format!("{}:{line}: fn {name} has {lines} lines, at most {FUNCTION_LINES_MAX}", source.path)
    })
    .collect()
}

fn structs_are_small(source: &Source) -> Vec<String> {
    if source.is_test() {
        return Vec::new();
    }
    let code = source.product_code();
    let mut complaints = Vec::new();
    for (at, _) in code.match_indices("struct ") {
        let after = code.get(at + "struct ".len()..).unwrap_or_default();
        let name: String = after.chars().take_while(|character| is_of_word(*character)).collect();
        let attributes = code.get(..at).unwrap_or_default().rsplit(['}', ';']).next();
        let has_flags = attributes
            .is_some_and(|text| words(text).any(|(_, word)| ["Args", "Parser"].contains(&word)));
        let Some(open) = body_begin(after).filter(|_| !has_flags) else { continue };
        let body = after.get(open..).unwrap_or_default();
        let fields = fields(body.get(..closing_brace(body)).unwrap_or(body));
        let path = format!("{}: {name}", source.path);
        if fields > FIELDS_MAX && !WIDE_STRUCTS.iter().any(|(known, _)| *known == path) {
            complaints.push(format!("{path} has {fields} fields, at most {FIELDS_MAX}"));
        }
    }
    complaints
}

/// The number of fields between a struct's braces.
fn fields(body: &str) -> usize {
    let mut depth = 0_usize;
    let mut colons = 0;
    let mut before = ' ';
    for character in body.chars() {
        match character {
            '{' | '(' | '[' | '<' => depth += 1,
            '}' | ')' | ']' => depth = depth.saturating_sub(1),
            '>' if before != '-' => depth = depth.saturating_sub(1),
            ':' if depth == 1 && before != ':' => colons += 1,
            // A path has two colons.
            ':' if depth == 1 => colons -= 1,
            _ => {}
        }
        before = character;
    }
    colons
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// All files with this ending below `directory`, except those of cargo and git.
fn files_below(directory: &Path, ending: &str, files: &mut Vec<PathBuf>) {
    let entries = fs::read_dir(directory)
        .unwrap_or_else(|error| panic!("read {}: {error}", directory.display()));
    for entry in entries {
        let path = entry.expect("read a directory's entry").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            files_below(&path, ending, files);
        } else if name.ends_with(ending) && path.is_file() {
            files.push(path);
        }
    }
    files.sort();
}

const RULES: &[fn(&Source) -> Vec<String>] = &[
    imports_point_down,
    api_versions_do_not_meet,
    the_state_machine_is_pure,
    glommio_stays_outside,
    unsafe_stays_inside,
    files_say_what_they_are,
    todos_have_owners,
    tests_run,
    comments_are_plain,
    files_are_short,
    functions_are_short,
    structs_are_small,
];

#[test]
fn the_sources_are_tidy() {
    let repository = repository();
    let mut files = Vec::new();
    files_below(&repository, ".rs", &mut files);
    assert!(files.len() > 20, "only {} files found in {}", files.len(), repository.display());
    let mut complaints = Vec::new();
    let mut sources = Vec::new();
    for file in files {
        let text = fs::read_to_string(&file)
            .unwrap_or_else(|error| panic!("read {}: {error}", file.display()));
        let path = file.strip_prefix(&repository).unwrap_or(&file).to_string_lossy().into_owned();
        let source = Source::parse(&path, &text);
        complaints.extend(RULES.iter().flat_map(|rule| rule(&source)));
        sources.push(source);
    }
    complaints.extend(circles(&sources));
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

#[test]
fn pages_are_plain() {
    let repository = repository();
    let mut pages = Vec::new();
    files_below(&repository, ".md", &mut pages);
    let complaints: Vec<String> = pages
        .iter()
        .flat_map(|page| {
            let text = fs::read_to_string(page).expect("read a page");
            let path = page.strip_prefix(&repository).unwrap_or(page).to_string_lossy();
            unclear_words(&path, &text)
        })
        .collect();
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

/// A rule must accept `good` and refuse `bad`.
fn check(rule: impl Fn(&Source) -> Vec<String>, path: &str, good: &str, bad: &str) {
    assert_eq!(rule(&Source::parse(path, good)), Vec::<String>::new(), "the good sample");
    assert_ne!(rule(&Source::parse(path, bad)), Vec::<String>::new(), "the bad sample: {bad}");
}

#[test]
fn wrong_directions_are_seen() {
    let rule = imports_point_down;
    check(rule, "src/api/node.rs", "// see crate::server", "fn f() { crate::server::run() }");
    check(rule, "src/audit/mod.rs", "use super::rpc;", "use super::net;");
    check(rule, "src/auth/jwt.rs", "use super::api;", "use super::super::api::Call;");
    check(rule, "src/api/node.rs", "use urd_store::View;", "use urd_runtime::Timer;");
    check(
        rule,
        "src/net/grpc.rs",
        "use crate::rpc::Call;",
        "use crate::{\n rpc::{Call},\n api,\n};",
    );
    check(
        rule,
        "src/api/v3/kv.rs",
        "#[cfg(test)]\nmod tests {\n use crate::net;\n}",
        "use crate::net;",
    );
    check(
        api_versions_do_not_meet,
        "src/api/v2/keys.rs",
        "use crate::api::request;",
        "use crate::api::v3::kv;",
    );
}

#[test]
fn circles_are_seen() {
    let has_circle = |parent: &str, child: &str| {
        let files = [
            ("a/lib.rs", ""),
            ("a/b/lib.rs", ""),
            ("a/b/net/mod.rs", parent),
            ("a/b/net/a.rs", child),
        ];
        !circles(&files.map(|(path, text)| Source::parse(path, text))).is_empty()
    };
    assert!(has_circle("fn f() { a::g() }", "use super::{self, f};"));
    assert!(has_circle("use self::a::G;", "use crate::net; fn g() { net::f() }"));
    assert!(!has_circle("pub use self::a::G;", "use super::f;"));
    assert!(!has_circle("pub(crate) use self::a::G;", "use super::f;"));
    assert!(!has_circle("use self::a::G;", "use super::F;\nimpl F { }"));
    assert!(!has_circle("use self::a::G;", "use super::F;\nimpl<T: U> F<T> { }"));
    assert!(has_circle("use self::a::G;", "use super::F;\nimpl<T: U> F<T> for G { }"));
}

#[test]
fn impurity_is_seen() {
    let rule = the_state_machine_is_pure;
    check(
        rule,
        "src/store/lease.rs",
        "use std::collections::BTreeMap;",
        "use std::collections::HashMap;",
    );
    check(
        rule,
        "src/store/tree/page.rs",
        "// an Instant would be wrong here",
        "let now = std::time::Instant::now();",
    );
    check(rule, "src/store/mvcc.rs", "let text = \"HashMap\";", "let pick = fastrand::u8(..);");
    check(
        glommio_stays_outside,
        "src/api/mod.rs",
        "//! glommio is not known here",
        "use glommio::Task;",
    );
    check(unsafe_stays_inside, "src/api/mod.rs", "let x = \"unsafe\";", "unsafe { read(p) }");
    check(unsafe_stays_inside, "src/api/mod.rs", "#![deny(warnings)]", "#![allow(unsafe_code)]");
}

#[test]
fn silence_and_loose_ends_are_seen() {
    check(
        files_say_what_they_are,
        "src/a.rs",
        "\n//! A file.\nfn f() {}",
        "// A file.\n//! late\n",
    );
    check(
        todos_have_owners,
        "src/a.rs",
        "// TODO(#12): later\nlet todo = \"TODO\";",
        "// TODO: later",
    );
    check(todos_have_owners, "src/a.rs", "// a TODOs", "fn f() {} /* FIXME */");
    check(tests_run, "src/main.rs", "// no #[test]", "#[test]\nfn f() {}");
}

#[test]
fn unclear_comments_are_seen() {
    let rule = comments_are_plain;
    check(rule, "a.rs", "/// Untold; `said` is a name.\nlet told = 1;", "/// The peer is told.");
    check(rule, "a.rs", "/// The caller.", "let caller; // Who waits.");
    check(rule, "a.rs", "/// | a table |", &format!("// {}", "x ".repeat(COMMENT_WIDTH_MAX / 2)));
}

#[test]
fn lengths_are_seen() {
    let lines = |count: usize| "let x = 1;\n".repeat(count);
    let rule = files_are_short;
    check(rule, "src/a.rs", &lines(FILE_LINES_MAX), &lines(FILE_LINES_MAX + 1));
    let with_tests = format!("#[cfg(test)]\nmod tests {{\n{}}}", lines(1000));
    check(rule, "src/a.rs", &with_tests, &lines(1000));
    let rule = functions_are_short;
    let body = |count: usize| format!("fn f(x: u8) {{\n{}}}\n", lines(count - 2));
    check(rule, "src/a.rs", &body(70), &body(71));
    check(rule, "src/a.rs", "trait T { fn f(&self); }", &body(71).replace("u8", "[u8; 4]"));
    let rule = structs_are_small;
    let with = |fields: usize| format!("struct S {{\n{}}}", "a: b::C<D, E>,\n".repeat(fields));
    check(rule, "src/a.rs", &with(FIELDS_MAX), &with(FIELDS_MAX + 1));
}

#[test]
fn the_lexer_tells_code_from_words() {
    let text = "let a = \"x // y\"; // z\nlet b = r#\"\"unsafe\"#; /* /* in */ out */ let c = '\"'; let d: &'a str;";
    let source = Source::parse("a.rs", text);
    let seen: Vec<&str> = words(&source.code).map(|(_, word)| word).collect();
    assert_eq!(seen, ["let", "a", "let", "b", "let", "c", "let", "d", "a", "str"]);
    assert_eq!(
        words(&source.comments).map(|(_, word)| word).collect::<Vec<_>>(),
        ["z", "in", "out"]
    );
    assert_eq!(source.code.lines().count(), 2);
}
