//! Rules of architecture that the compiler does not check.
//!
//! - The files of a crate have no [circular dependencies](circles), so they can be read in order.
//! - The v2 and v3 APIs do not know each other.
//! - `engine` and `store` use no clock, socket, file or hash map of `std`, because all members
//!   must compute the same data.
//! - Only a few files allow `unsafe`, so that they can be reviewed together.
//! - Each coverage mark occurs once, in the crate under which it is listed.
//!
//! Each rule is tested with a sample that it must refuse. Macros are not expanded.

mod circles;
mod outline;
mod places;
mod source;

use std::path::Path;
use std::{fs, thread};

use self::outline::Outline;
use self::source::{Rule, Source};

/// Cargo runs a test in the folder of its package.
const REPOSITORY: &str = "../../..";

const RULES: &[Rule] = &[
    places::api_versions_do_not_meet,
    places::the_state_machine_is_pure,
    places::unsafe_stays_inside,
];

/// All files with this ending below `folder`, except those of cargo and git. Paths are relative to
/// the repository.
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

/// Parses a file, and returns its complaints and its outline. The syntax tree itself cannot leave
/// its thread.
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
    let lists = [places::FILES_WITH_IO, places::UNSAFE_FILES];
    for path in lists.concat() {
        assert!(Path::new(REPOSITORY).join(path).exists(), "{path} is listed, and does not exist");
    }
}
