//! Rules that the compiler does not check, read from the source files.
//!
//! | rule | reason |
//! |---|---|
//! | no [`circles`] between the files of a crate | the files can be read in an order |
//! | the APIs v2 and v3 do not know each other | each can be read alone |
//! | `engine` and `store` name no clock, socket, file or hash map of `std` | all members must have the same data |
//! | only a few files allow `unsafe` | these files can be reviewed again |
//! | each coverage mark stands in the crate under which it is listed | the simulator counts the path that is meant |
//! | no tests in programs with `test = false` | they would not run |
//! | files and functions are short, and structs have few fields | large ones do several things |
//! | statements are plain | a reader need not count positions, or look for a hidden condition |
//! | every file begins with `//!` | a reader learns its purpose first |
//! | every `TODO` has an issue | temporary code is removed |
//! | comments and pages use plain words and short lines | they are understood at the first reading |
//!
//! Each rule is a function from a source to complaints, with a sample that it must refuse. Macros are not expanded.
//! Clippy refuses `bool::then` and `then_some` (`clippy.toml`).

mod circles;
mod outline;
mod places;
mod prose;
mod sizes;
mod source;
mod statements;

use std::path::Path;
use std::{fs, thread};

use self::outline::Outline;
use self::source::{Rule, Source};

/// Cargo runs a test in the folder of its package.
const REPOSITORY: &str = "../..";

const RULES: &[Rule] = &[
    places::api_versions_do_not_meet,
    places::the_state_machine_is_pure,
    places::unsafe_stays_inside,
    places::tests_run,
    sizes::files_are_short,
    sizes::functions_and_structs_are_small,
    statements::statements_are_plain,
    prose::files_say_what_they_are,
    prose::todos_have_owners,
    prose::comments_are_plain,
];

/// All files with this ending below `folder`, except those of cargo and git. Paths are relative to the repository.
fn files_below(folder: &Path, ending: &str) -> Vec<String> {
    let mut files = Vec::new();
    for entry in fs::read_dir(Path::new(REPOSITORY).join(folder)).expect("read a folder") {
        let entry = entry.expect("read a folder's entry");
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.path().is_dir() && name != "target" && !name.starts_with('.') {
            files.extend(files_below(&folder.join(name), ending));
        } else if name.ends_with(ending) && entry.path().is_file() {
            files.push(folder.join(name).display().to_string());
        }
    }
    files.sort();
    files
}

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(REPOSITORY).join(path))
        .unwrap_or_else(|error| panic!("read {path}: {error}"))
}

/// Parses a file, and returns its complaints and its outline. The syntax tree itself cannot leave its thread.
fn examine(path: &str) -> (Vec<String>, Outline) {
    let text = read(path);
    let source = Source::parse(path, &text);
    (RULES.iter().flat_map(|rule| rule(&source)).collect(), Outline::of(&source))
}

#[test]
fn the_sources_are_tidy() {
    let files = files_below(Path::new(""), ".rs");
    assert!(files.len() > 20, "only {} files found", files.len());
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let (complaints, outlines): (Vec<_>, Vec<_>) = thread::scope(|scope| {
        let shares = (0..cores).map(|core| files.iter().skip(core).step_by(cores));
        let threads: Vec<_> = shares
            .map(|share| scope.spawn(|| share.map(|path| examine(path)).collect::<Vec<_>>()))
            .collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("all files parse")).unzip()
    });
    let mut complaints = complaints.concat();
    complaints.sort();
    complaints.extend(circles::circles(&outlines));
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

#[test]
fn pages_are_plain() {
    let mut complaints = Vec::new();
    for path in files_below(Path::new(""), ".md") {
        for (line, text) in (1..).zip(read(&path).lines()) {
            let unclear = prose::unclear_words(text);
            complaints.extend(unclear.iter().map(|what| format!("{path}:{line}: {what}")));
        }
    }
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

#[test]
fn each_coverage_mark_stands_once_in_its_crate() {
    let mut sources = Vec::new();
    for path in
        [files_below(Path::new("src"), ".rs"), files_below(Path::new("wal"), ".rs")].concat()
    {
        let text = read(&path);
        if text.contains("RarePath::") {
            let lines = Source::parse(&path, &text).product_lines();
            sources.push((path, text.lines().take(lines).map(str::trim).collect::<String>()));
        }
    }
    let list = read("src/base/coverage.rs");
    let (_, list) = list.split_once("\nrare_paths! {\n").expect("the list begins");
    let mut folder = "";
    let mut marks = 0;
    for line in list.lines().take_while(|line| *line != "}").map(str::trim) {
        if let Some((name, _)) = line.split_once(": ") {
            let call = format!("RarePath::{name}.mark");
            let places =
                sources.iter().flat_map(|(path, text)| text.matches(&call).map(move |_| path));
            let places: Vec<&String> = places.collect();
            let is_right = matches!(places[..], [path] if Path::new(path).starts_with(folder));
            assert!(is_right, "{name} must stand once in {folder}, and stands in {places:?}");
            marks += 1;
        } else {
            folder = line.trim_matches(['"', ' ', '{']);
        }
    }
    assert!(marks > 20, "only {marks} marks found");
}

#[test]
fn listed_paths_exist() {
    let lists = [places::FILES_WITH_IO, places::UNSAFE_FILES, places::PROGRAMS_WITHOUT_TESTS];
    for path in lists.concat() {
        assert!(Path::new(REPOSITORY).join(path).exists(), "{path} is listed, and does not exist");
    }
    for (path, name) in sizes::WIDE_STRUCTS {
        assert!(read(path).contains(&format!("struct {name}")), "{path} has no struct {name}");
    }
}
