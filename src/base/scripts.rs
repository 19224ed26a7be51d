//! Replays the scripts of tests. A script is a file of commands after `>`, each followed by its
//! output. A command may
//! continue in lines that begin with `>   `. Empty lines and those that begin with `#` are not output.
//!
//! With `URD_UPDATE_SCRIPTS=1` the current output is written to the files, for a review of the
//! difference.

use std::path::Path;
use std::{env, fs};

/// Runs the commands of one script.
pub trait Runner {
    /// Returns the output of a command, given by its lines.
    fn run(&mut self, command: &[&str]) -> String;

    /// Runs the final assertions, after the test script's last command.
    fn finish(self);
}

/// Runs each script in `folder`, a path in the repository, with a new runner. Panics if the output
/// differs from the script's.
pub fn replay<R: Runner>(folder: &str, new_runner: impl Fn() -> R) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(folder);
    let scripts = fs::read_dir(&folder).expect("the folder exists");
    let mut paths: Vec<_> = scripts.map(|entry| entry.expect("readable").path()).collect();
    paths.sort();
    assert!(!paths.is_empty());
    for path in paths {
        let script = fs::read_to_string(&path).expect("readable");
        let replayed = replay_one(&script, new_runner());
        if env::var_os("URD_UPDATE_SCRIPTS").is_some() {
            fs::write(&path, replayed).expect("writable");
        } else {
            assert_eq!(replayed, script, "{} differs (left: the current output)", path.display());
        }
    }
}

/// Returns the script with the current output of its commands in place of the recorded one.
fn replay_one<R: Runner>(script: &str, mut runner: R) -> String {
    let mut replayed = String::new();
    let mut lines = script.lines().peekable();
    while let Some(line) = lines.next() {
        if let Some(command) = line.strip_prefix("> ") {
            let mut command = vec![command];
            while let Some(continuation) = lines.next_if(|line| line.starts_with(">   ")) {
                command.push(&continuation[2..]);
            }
            for line in &command {
                replayed += &format!("> {line}\n");
            }
            replayed += &runner.run(&command);
        } else if line.is_empty() || line.starts_with('#') {
            replayed += &format!("{line}\n");
        }
    }
    runner.finish();
    replayed
}
