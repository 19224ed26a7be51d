//! The flags that define a workload, as opposed to where it runs and how it is reported.
//!
//! A flag with its default value is left out, so that a baseline stays usable when a later release
//! adds a flag.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

use clap::Command;
use urd_base::go::GoDuration;
use urd_tools::flags::duration;

/// The global flags that change the load.
const GLOBAL: [&str; 8] = [
    "conns",
    "clients",
    "threads",
    "duration",
    "stages",
    "prefix",
    "target-leader",
    "survive-failover",
];
/// The flags of workloads that do not.
const INCIDENTAL: [&str; 3] = ["server-pid", "event-timeout", "check-hashkv"];

pub(crate) type Settings = BTreeMap<String, String>;

/// The settings of a valid command line.
pub(crate) fn of_arguments(mut command: Command, arguments: Vec<OsString>) -> Settings {
    command.build();
    let matches = command.try_get_matches_from_mut(arguments).unwrap_or_default();
    let Some((name, matches)) = matches.subcommand() else { return Settings::new() };
    let flags = command.find_subcommand(name).into_iter().flat_map(|it| it.get_arguments());
    let setting = |flag: &clap::Arg| {
        let name = flag.get_long().unwrap_or(flag.get_id().as_str());
        let counts =
            if flag.is_global_set() { GLOBAL.contains(&name) } else { !INCIDENTAL.contains(&name) };
        let value = canonical(matches.try_get_raw(flag.get_id().as_str()).ok()??);
        let default = canonical(flag.get_default_values().iter().map(AsRef::as_ref));
        (counts && value != default).then(|| (name.to_owned(), value))
    };
    flags.filter_map(setting).collect()
}

/// Spells equal durations alike, such as `60s` and `1m`.
fn canonical<'a>(values: impl Iterator<Item = &'a OsStr>) -> String {
    let spell = |value: &OsStr| {
        let text = value.to_string_lossy();
        match duration(&text) {
            Ok(time) if time.is_zero() => "0".to_owned(),
            Ok(time) => GoDuration(time).to_string(),
            Err(_) => text.into_owned(),
        }
    };
    values.map(spell).collect::<Vec<_>>().join(",")
}

/// Describes each flag in which `own` differs from `base`.
pub(crate) fn differences(base: &Settings, own: &Settings) -> Vec<String> {
    let names = base.keys().chain(own.keys().filter(|name| !base.contains_key(*name)));
    let describe = |name: &String| {
        let [base, own] = [base, own].map(|it| it.get(name).map_or("its default", String::as_str));
        (base != own).then(|| format!("--{name} was {base}, and is {own}"))
    };
    names.filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    fn settings(line: &str) -> Settings {
        of_arguments(
            Cli::command(),
            format!("benchmark {line}").split(' ').map(OsString::from).collect(),
        )
    }

    #[test]
    fn only_the_load_counts() {
        let plain = settings("--clients=5 --duration=1m put --sequential-keys");
        let same = "--user=a:b --endpoints=c:1 --rounds=9 put --duration 60s --clients 5 --sequential-keys \
                    --val-size=8 --compact-interval=0s --check-hashkv";
        assert_eq!(settings(same), plain);
        assert_eq!(Vec::from_iter(plain.keys()), ["clients", "duration", "sequential-keys"]);
        let other = settings("--clients=6 --duration=1m put --sequential-keys --rate=7");
        assert_eq!(
            differences(&plain, &other),
            ["--clients was 5, and is 6", "--rate was its default, and is 7"]
        );
        assert_ne!(settings("range a"), settings("range b"));
    }
}
