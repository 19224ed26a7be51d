//! How a run was made: the command line and the machine.

use chrono::DateTime;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;
use std::thread;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RunSetup {
    /// The command line without passwords.
    pub(crate) command: String,
    /// Version of the load generator.
    pub(crate) version: String,
    /// The machine of the load generator.
    pub(crate) machine: String,
    /// The start time of the run in UTC, formatted for the report.
    pub(crate) started: String,
}

impl RunSetup {
    pub(crate) fn new(started_unix_seconds: u64) -> RunSetup {
        let started = i64::try_from(started_unix_seconds).unwrap_or_default();
        let started = DateTime::from_timestamp(started, 0).unwrap_or_default();
        RunSetup {
            command: command_line_without_secrets(
                std::env::args_os().map(|word| word.to_string_lossy().into_owned()),
            ),
            version: format!("benchmark {}", env!("CARGO_PKG_VERSION")),
            machine: describe_machine(),
            started: started.format("%-d %B %Y, %H:%M UTC").to_string(),
        }
    }

    /// A baseline's file has only the start time.
    pub(crate) fn mark_as_baseline(&mut self) {
        for text in [&mut self.command, &mut self.version, &mut self.machine] {
            *text = "not recorded".into();
        }
    }
}

fn command_line_without_secrets(words: impl Iterator<Item = String>) -> String {
    let mut line = Vec::new();
    let mut previous_word = String::new();
    for (nth, word) in words.enumerate() {
        let shown = match word.split_once('=') {
            _ if nth == 0 => {
                Path::new(&word).file_name().unwrap_or_default().to_string_lossy().into()
            }
            Some((flag, value)) if flag.starts_with("--") => {
                format!("{flag}={}", without_secret(flag, value))
            }
            // In `--password secret`, the flag is the previous word.
            _ => without_secret(&previous_word, &word),
        };
        line.push(shell_quoted(&shown));
        previous_word = word;
    }
    line.join(" ")
}

/// The value of `flag`, with any password replaced by `***`.
fn without_secret(flag: &str, value: &str) -> String {
    match value.split_once(':') {
        _ if ["--password", "--against-password"].contains(&flag) => "***".into(),
        Some((name, _)) if ["--user", "--against-user"].contains(&flag) => format!("{name}:***"),
        _ => value.into(),
    }
}

fn shell_quoted(word: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "-_=./:,@%+*[]".contains(letter);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.into()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// CPUs, memory and kernel, as far as `/proc` has them.
fn describe_machine() -> String {
    let read_field = |file: &str, name: &str| {
        let text = fs::read_to_string(file).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        line.trim_start_matches([' ', '\t', ':']).trim().to_owned()
    };
    let cores = thread::available_parallelism().map_or(0, usize::from);
    let model = read_field("/proc/cpuinfo", "model name");
    let model = if model.is_empty() { std::env::consts::ARCH.to_owned() } else { model };
    let memory_kib =
        read_field("/proc/meminfo", "MemTotal:").trim_end_matches(" kB").parse::<f64>();
    let memory_gib = memory_kib.unwrap_or_default() / f64::from(1 << 20);
    let kernel = read_field("/proc/sys/kernel/osrelease", "");
    format!("{cores} × {model}, {memory_gib:.0} GiB of memory, Linux {kernel}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(words: &[&str]) -> String {
        command_line_without_secrets(words.iter().map(|&word| word.to_owned()))
    }

    #[test]
    fn command_lines_have_no_passwords() {
        let words = ["/a/benchmark", "--user=root:secret", "--password=secret", "put"];
        assert_eq!(shown(&words), "benchmark --user=root:*** --password=*** put");
        let words = ["benchmark", "--against-user=a:secret", "--against-password", "secret"];
        assert_eq!(shown(&words), "benchmark --against-user=a:*** --against-password ***");
        let words = ["benchmark", "--user", "root:secret", "--password", "secret", "range", "a b"];
        assert_eq!(shown(&words), "benchmark --user root:*** --password *** range 'a b'");
    }

    #[test]
    fn machine_is_described() {
        assert!(describe_machine().contains("memory, Linux "), "{}", describe_machine());
    }
}
