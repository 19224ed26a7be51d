//! Turns the command line, the files that it names and the environment into one list of words for
//! clap. As in etcd's tool, any flag may precede the workload, and a switch may have `=true` or
//! `=false`.

use std::ffi::{OsStr, OsString};

use clap::{Arg, ArgAction, Command};
use toml::Value;
use urd_base::files::read_text;

use crate::access::{AGAINST_HEADING, CLUSTER_HEADING};

/// Flags, and others that they override because those say the same in another way.
const ALTERNATIVES: [(&[&str], &[&str]); 5] = [
    (&["password", "password-file"], &["password", "password-file"]),
    (
        &["against-password", "against-password-file"],
        &["against-password", "against-password-file"],
    ),
    (&["stages"], &["rate", "duration", "total"]),
    (&["rate"], &["stages"]),
    (&["ycsb"], &["mix", "key-distribution", "val-size"]),
];

/// `variable` looks up the environment. The command line overrides the files, and they override the
/// environment.
pub(crate) fn expand(
    mut command: Command,
    mut words: Vec<OsString>,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<Vec<OsString>, String> {
    command.build();
    let Some((position, workload)) = find_workload(&command, &words) else { return Ok(words) };
    words[1..=position].rotate_right(1);
    let mut flags = words.split_off(2);
    for file in values_of("file", &flags).into_iter().rev() {
        let in_file = read_file(workload, &file);
        let in_file = in_file.map_err(|error| format!("--file: {}: {error}", file.display()))?;
        add_defaults(&mut flags, in_file);
    }
    let in_environment = workload.get_arguments().filter_map(|flag| {
        let name = flag.get_long()?;
        [CLUSTER_HEADING, AGAINST_HEADING].contains(&flag.get_help_heading()?).then_some(())?;
        let value = variable(&format!("BENCHMARK_{}", name.to_uppercase().replace('-', "_")))?;
        (!value.is_empty()).then(|| (name.to_owned(), value))
    });
    add_defaults(&mut flags, in_environment.collect());
    words.extend(without_switch_values(workload, flags));
    Ok(words)
}

fn flag_named<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|flag| flag.get_long() == Some(name))
}

/// The name and the value of `--name=value` or `--name`.
fn split_flag(word: &OsStr) -> Option<(&str, Option<&str>)> {
    let flag = word.to_str()?.strip_prefix("--")?;
    Some(flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value))))
}

/// The first word that is neither a flag nor its value, if that names a workload.
fn find_workload<'a>(command: &'a Command, words: &[OsString]) -> Option<(usize, &'a Command)> {
    let mut rest = words.iter().enumerate().skip(1).peekable();
    while let Some((position, word)) = rest.next() {
        if !word.as_encoded_bytes().starts_with(b"--") {
            let workload = command.find_subcommand(word).filter(|it| it.get_name() != "help");
            return Some((position, workload?));
        }
        let Some((name, None)) = split_flag(word) else { continue };
        let flag = command.get_subcommands().find_map(|workload| flag_named(workload, name));
        // `None` for `--version`, and for a mistake, which clap then reports.
        let values = flag?.get_num_args()?;
        rest.next_if(|(_, next)| {
            let is_workload = command.find_subcommand(next).is_some();
            let is_flag = next.as_encoded_bytes().starts_with(b"--");
            values.min_values() > 0 || (values.takes_values() && !is_workload && !is_flag)
        });
    }
    None
}

fn values_of(wanted: &str, words: &[OsString]) -> Vec<OsString> {
    let mut rest = words.iter().take_while(|word| *word != "--");
    let mut values = Vec::new();
    while let Some(word) = rest.next() {
        if let Some((_, value)) = split_flag(word).filter(|(name, _)| *name == wanted) {
            values.extend(value.map(OsString::from).or_else(|| rest.next().cloned()));
        }
    }
    values
}

/// Adds those of `defaults` that `words` do not set. Limits add up instead, so that none is lost.
fn add_defaults(words: &mut Vec<OsString>, mut defaults: Vec<(String, OsString)>) {
    const LOGINS: [(&str, &str); 2] = [("user", "password"), ("against-user", "against-password")];
    let mut set = Vec::from_iter(words.iter().filter_map(|word| Some(split_flag(word)?.0)));
    for (user, password) in LOGINS {
        let has_password = |user: &OsString| user.as_encoded_bytes().contains(&b':');
        set.extend(values_of(user, words).iter().any(has_password).then_some(password));
    }
    let overriding =
        ALTERNATIVES.iter().filter(|(flags, _)| flags.iter().any(|it| set.contains(it)));
    set.extend(Vec::from_iter(overriding.flat_map(|(_, overridden)| *overridden)));
    // Beside a password, all of `name:password` would be sent as the name, which servers log.
    for (flag, value) in &mut defaults {
        if LOGINS.iter().any(|(user, password)| flag == user && set.contains(password))
            && let Some((name, _)) = value.to_string_lossy().split_once(':')
        {
            *value = name.to_owned().into();
        }
    }
    let added =
        defaults.into_iter().filter(|(name, _)| name == "fail-if" || !set.contains(&&**name));
    let added =
        added.map(|(name, value)| OsString::from_iter([format!("--{name}=").into(), value]));
    words.splice(..0, Vec::from_iter(added));
}

/// The flags of a TOML file, with their values as the command line has them.
fn read_file(workload: &Command, file: &OsStr) -> Result<Vec<(String, OsString)>, String> {
    let text = read_text(file).map_err(|error| error.to_string())?;
    let table = text.parse::<toml::Table>().map_err(|error| {
        // The error's own text quotes the line, which may have a password.
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.split('\n').count();
        format!("line {line}: {}; write TOML, such as duration = \"10s\"", error.message())
    })?;
    let mut flags = Vec::new();
    for (name, value) in table {
        let flag = flag_named(workload, &name).filter(|_| name != "file");
        let flag = flag.ok_or_else(|| {
            let workload = workload.get_name();
            format!("`{name}` cannot be set for {workload}: see `benchmark {workload} --help`")
        })?;
        let values = match (&value, flag.get_action()) {
            (Value::Array(values), ArgAction::Append) => values.iter().map(flag_text).collect(),
            _ => vec![flag_text(&value)],
        };
        flags.extend(values.into_iter().map(|value| (name.clone(), value.into())));
    }
    Ok(flags)
}

fn flag_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Boolean(is_set) => is_set.to_string(),
        Value::Datetime(time) => time.to_string(),
        Value::Array(values) => Vec::from_iter(values.iter().map(flag_text)).join(","),
        Value::Table(table) => {
            let pairs = table.iter().map(|(name, value)| format!("{name}={}", flag_text(value)));
            Vec::from_iter(pairs).join(",")
        }
    }
}

/// Replaces `--switch=true` by `--switch`, and lets `--switch=false` remove that.
fn without_switch_values(workload: &Command, words: Vec<OsString>) -> Vec<OsString> {
    let is_switch =
        |name| flag_named(workload, name).is_some_and(|flag| !flag.get_action().takes_values());
    let mut plain: Vec<OsString> = Vec::new();
    for word in &words {
        match split_flag(word).filter(|(name, _)| is_switch(name)) {
            Some((name, Some("true" | "True" | "TRUE" | "t" | "T" | "1"))) => {
                plain.push(format!("--{name}").into());
            }
            Some((name, Some("false" | "False" | "FALSE" | "f" | "F" | "0"))) => {
                plain.retain(|earlier| split_flag(earlier) != Some((name, None)));
            }
            _ => plain.push(word.clone()),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    fn expanded(line: &str, environment: &[(&str, &str)]) -> Result<String, String> {
        let words = format!("benchmark {line}").split(' ').map(OsString::from).collect();
        let variable =
            |name: &str| environment.iter().find(|it| it.0 == name).map(|it| it.1.into());
        let words = expand(Cli::command(), words, variable)?;
        Ok(words[1..].join(OsStr::new(" ")).into_string().unwrap())
    }

    #[test]
    fn flags_may_stand_anywhere_and_switches_may_have_values() {
        for (line, expected) in [
            ("--val-size 64 --user put --sample put", "put --val-size 64 --user put --sample"),
            ("--prefix range a", "range --prefix a"),
            (
                "--prefix /a/ --fail-if=x put --fail-if=y",
                "put --prefix /a/ --fail-if=x --fail-if=y",
            ),
            ("--precise put --sequential-keys=true --precise=false", "put --sequential-keys"),
            ("help put", "help put"),
            ("--version", "--version"),
        ] {
            assert_eq!(expanded(line, &[]).unwrap(), expected);
        }
    }

    #[test]
    fn a_flag_overrides_its_alternatives() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "rate = 5\nduration = '1s'\nmix = 'put'").unwrap();
        for login in ["--user a:b", "--user=a --password-file=b"] {
            let line =
                format!("load {login} --stages=1s:1 --ycsb=e --file {}", file.path().display());
            assert_eq!(expanded(&line, &[("BENCHMARK_PASSWORD", "c")]).unwrap(), line);
        }
        let words = expanded("put --password-file=c", &[("BENCHMARK_USER", "a:b")]);
        assert_eq!(words.unwrap(), "put --user=a --password-file=c");
    }

    #[test]
    fn the_command_line_overrides_a_file_and_that_the_environment() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let line = format!("load --endpoints=a --fail-if=x --file {}", file.path().display());
        let text = "\u{feff}endpoints = ['b']\r\nuser = 'b'\r\nfail-if = ['y', 'z']\r\n[mix]\r\nget = 9\r\nput = 1";
        std::fs::write(&file, text).unwrap();
        let environment =
            [("BENCHMARK_USER", "c"), ("BENCHMARK_AGAINST_USER", "d"), ("BENCHMARK_RATE", "5")];
        let expected = "load --against-user=d --fail-if=y --fail-if=z --mix=get=9,put=1 --user=b --endpoints=a ";
        let words = expanded(&line, &environment).unwrap();
        assert!(words.starts_with(expected), "{words}");

        for (text, complaint) in [("rates = 5", "`rates`"), ("\npassword = sesame", "line 2")] {
            std::fs::write(&file, text).unwrap();
            let error = expanded(&line, &[]).unwrap_err();
            assert!(error.contains(complaint) && !error.contains("sesame"), "{error}");
        }
    }
}
