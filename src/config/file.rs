//! Reads `--config-file`: YAML with the names of flags as keys, and etcd's sections.
//!
//! Each key sets a flag and has the same checks: `peer-transport-security.cert-file` sets
//! `--peer-cert-file`. As in etcd, empty values are ignored, the last of equal keys counts, keys
//! are case-insensitive, a duration can be a number of nanoseconds, and `yes` and `on` are
//! booleans. In addition, a duration can be a text (`5s`), and comma-separated texts can be lists.
//!
//! etcd ignores unknown keys. Here they give a warning, or an error if ignoring the key could be
//! harmful: if it is probably misspelt, or if its name has to do with protecting data.

use std::io;
use std::path::Path;

use urd_base::files::decode_text;
use urd_settings::values::{self, hints};

use super::failure::{ConfigFailure, did_you_mean};
use super::flag::{Flag, FlagKind};
use super::names;
use super::origin::FlagOrigin;
use super::overridden::{Overridden, must_be_spelt_right, sounds_protective};
use super::settings::FlagValues;
use super::yaml::{self, YamlEntry, YamlNode, YamlValue};

/// Keys of the configuration file, with their sections, that differ from the name of the flag that
/// they set: (key, flag).
const KEYS_TO_FLAGS: &[(&str, &str)] = &[
    ("client-transport-security.cert-file", "cert-file"),
    ("client-transport-security.key-file", "key-file"),
    ("client-transport-security.client-cert-file", "client-cert-file"),
    ("client-transport-security.client-key-file", "client-key-file"),
    ("client-transport-security.client-cert-auth", "client-cert-auth"),
    ("client-transport-security.trusted-ca-file", "trusted-ca-file"),
    ("client-transport-security.auto-tls", "auto-tls"),
    ("client-transport-security.ca-file", "ca-file"),
    ("client-transport-security.allowed-cn", "client-cert-allowed-cn"),
    ("client-transport-security.allowed-hostname", "client-cert-allowed-hostname"),
    (
        "client-transport-security.skip-client-san-verification",
        "client-skip-client-san-verification",
    ),
    ("peer-transport-security.ca-file", "peer-ca-file"),
    // The spelling in etcd 3.3's sample configuration file.
    ("peer-transport-security.peer-client-cert-auth", "peer-client-cert-auth"),
    ("peer-transport-security.cert-file", "peer-cert-file"),
    ("peer-transport-security.key-file", "peer-key-file"),
    ("peer-transport-security.client-cert-file", "peer-client-cert-file"),
    ("peer-transport-security.client-key-file", "peer-client-key-file"),
    ("peer-transport-security.client-cert-auth", "peer-client-cert-auth"),
    ("peer-transport-security.trusted-ca-file", "peer-trusted-ca-file"),
    ("peer-transport-security.auto-tls", "peer-auto-tls"),
    ("peer-transport-security.allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security.allowed-hostname", "peer-cert-allowed-hostname"),
    ("peer-transport-security.skip-client-san-verification", "peer-skip-client-san-verification"),
    ("socket-options.reuse-port", "socket-reuse-port"),
    ("socket-options.reuse-address", "socket-reuse-address"),
    ("discovery-config.token", "discovery-token"),
    ("discovery-config.client.endpoints", "discovery-endpoints"),
    ("discovery-config.client.dial-timeout", "discovery-dial-timeout"),
    ("discovery-config.client.request-timeout", "discovery-request-timeout"),
    ("discovery-config.client.keepalive-time", "discovery-keepalive-time"),
    ("discovery-config.client.keepalive-timeout", "discovery-keepalive-timeout"),
    ("discovery-config.client.secure.insecure-transport", "discovery-insecure-transport"),
    (
        "discovery-config.client.secure.insecure-skip-tls-verify",
        "discovery-insecure-skip-tls-verify",
    ),
    ("discovery-config.client.secure.cert", "discovery-cert"),
    ("discovery-config.client.secure.key", "discovery-key"),
    ("discovery-config.client.secure.cacert", "discovery-cacert"),
    ("discovery-config.client.auth.username", "discovery-user"),
    ("discovery-config.client.auth.password", "discovery-password"),
    // etcd 3.5 and 3.6 spell this key with `catch-up`, and its flag with `catchup`.
    ("experimental-snapshot-catch-up-entries", "experimental-snapshot-catchup-entries"),
];

pub(super) fn read(
    path: &Path,
    read_file: impl FnOnce(&Path) -> io::Result<Vec<u8>>,
    overridden: &mut Overridden,
    warnings: &mut Vec<String>,
) -> Result<FlagValues, ConfigFailure> {
    let text = read_file(path)
        .and_then(|bytes| decode_text(&bytes))
        .map_err(|error| ConfigFailure::FileUnreadable { path: path.to_owned(), error })?;
    let mut reader = Reader { path, settings: FlagValues::default(), overridden, warnings };
    let document = yaml::parse(&text)
        .map_err(|error| reader.error_at(error.line, with_advice(error.reason, &text)))?;
    match document.root.value {
        YamlValue::Null => {}
        YamlValue::Map(entries) => reader.read_section("", entries)?,
        YamlValue::Scalar(_) | YamlValue::List(_) => {
            let reason = "the file has no keys; write \"key: value\" on each line, with a space after the \
                          colon";
            return Err(reader.error_at(document.root.line, with_advice(reason.to_owned(), &text)));
        }
    }
    if let Some(line) = document.second_document_line {
        let rest = text.lines().skip(line.saturating_sub(1)).map(names::as_flag);
        let mut keys = rest.filter_map(|line| Some(line.split_once(':')?.0.trim().to_owned()));
        let protects_data = |key: &str| {
            !key.starts_with('#')
                && (sounds_protective(key) || names::find(key).is_some_and(must_be_spelt_right))
        };
        if let Some(key) = keys.find(|key| protects_data(key)) {
            let reason =
                format!("another document begins here, so {key} would be ignored; merge the two");
            return Err(reader.error_at(line, reason));
        }
        reader.warn(line, "another document begins here, which is ignored");
    }
    Ok(reader.settings)
}

/// Adds advice to a YAML syntax error in the configuration file. The cause is often an invisible
/// character: a tab at the start of a line, or a no-break space that was copied from a web page.
fn with_advice(reason: String, text: &str) -> String {
    const ERRORS_OF_SPECIAL_CHARACTERS: [&str; 3] =
        ["unexpected character", "anchor or alias", "mapping values"];
    let invisible_character = text.lines().zip(1..).find_map(|(line, line_number)| {
        let indentation = &line[..line.len() - line.trim_start().len()];
        if line.contains('\u{a0}') {
            Some((line_number, "has a no-break space"))
        } else if indentation.contains('\t') {
            Some((line_number, "begins with a tab"))
        } else {
            None
        }
    });
    match invisible_character {
        Some((line_number, finding)) => {
            format!("{reason}; line {line_number} {finding}: use spaces")
        }
        None if ERRORS_OF_SPECIAL_CHARACTERS.iter().any(|error| reason.contains(error)) => {
            format!("{reason}; put a value with special characters in quotes")
        }
        None => reason,
    }
}

const SET_AGAIN: &str = "a later key replaces it; keep only one of them";

fn note_setting(
    settings: &FlagValues,
    name: &'static str,
    advice: &str,
    overridden: &mut Overridden,
) {
    let source = format!("--{name}{}", settings.origin(name).message_suffix());
    overridden.add(Some(names::known(name)), settings.text(name), &source, advice);
}

struct Reader<'a> {
    path: &'a Path,
    settings: FlagValues,
    overridden: &'a mut Overridden,
    warnings: &'a mut Vec<String>,
}

impl Reader<'_> {
    fn error_at(&self, line: usize, reason: impl Into<String>) -> ConfigFailure {
        ConfigFailure::FileInvalid { path: self.path.to_owned(), line, reason: reason.into() }
    }

    fn warn(&mut self, line: usize, text: impl AsRef<str>) {
        let path = self.path.display();
        self.warnings.push(format!("configuration file {path}, line {line}: {}", text.as_ref()));
    }

    /// Notes what `entries` would set if they counted.
    fn note_overridden(&mut self, prefix: &str, entries: Vec<YamlEntry>, advice: &str) {
        let mut reader = Reader {
            path: self.path,
            settings: FlagValues::default(),
            overridden: &mut *self.overridden,
            warnings: &mut Vec::new(),
        };
        for entry in entries {
            // As in etcd, what does not count need not be valid.
            reader.read_section(prefix, vec![entry]).ok();
        }
        let Reader { settings, .. } = reader;
        for name in settings.names() {
            note_setting(&settings, name, advice, self.overridden);
        }
    }

    /// Reads the top level of the file (with an empty prefix) or a section. A key sets the flag
    /// that `KEYS_TO_FLAGS` names for it, or at the top level the flag with the same name. Any
    /// other key begins a section, or is unknown.
    fn read_section(&mut self, prefix: &str, entries: Vec<YamlEntry>) -> Result<(), ConfigFailure> {
        let keys: Vec<String> =
            entries.iter().map(|entry| entry.key.to_ascii_lowercase()).collect();
        for (index, entry) in entries.into_iter().enumerate() {
            let key = format!("{prefix}{}", keys[index]);
            if keys[index + 1..].contains(&keys[index]) {
                self.warn(
                    entry.line,
                    format!("{key} is set again below, and the last value is used"),
                );
                self.note_overridden(prefix, vec![entry], SET_AGAIN);
                continue;
            }
            let flag_name = match KEYS_TO_FLAGS.iter().find(|(known_key, _)| *known_key == key) {
                Some((_, flag_name)) => Some(*flag_name),
                None if prefix.is_empty() => Some(key.as_str()),
                None => None,
            };
            if let Some(flag) = flag_name.and_then(names::find) {
                self.set_flag(flag, key, entry.line, entry.node)?;
            } else if KEYS_TO_FLAGS.iter().any(|(known_key, _)| is_in_section(known_key, &key)) {
                match entry.node.value {
                    YamlValue::Null => {}
                    YamlValue::Map(entries) => self.read_section(&format!("{key}."), entries)?,
                    YamlValue::Scalar(_) | YamlValue::List(_) => {
                        let reason =
                            format!("{key} is a section; write its keys below it, indented");
                        return Err(self.error_at(entry.line, reason));
                    }
                }
            } else {
                self.report_unknown_key(&key, entry.line, &entry.node)?;
            }
        }
        Ok(())
    }

    /// As in etcd, an empty value is ignored.
    fn set_flag(
        &mut self,
        flag: &'static Flag,
        key: String,
        line: usize,
        node: YamlNode,
    ) -> Result<(), ConfigFailure> {
        if flag.name == "config-file" {
            self.warn(line, "config-file has no effect here: this is the configuration file");
            return Ok(());
        }
        let value = match node.value {
            YamlValue::Null => return Ok(()),
            YamlValue::Scalar(text) => in_flag_syntax(flag.kind, text),
            YamlValue::List(items) => join_with_commas(items).map_err(|line| {
                self.error_at(line, format!("{key} must be a list of plain values"))
            })?,
            YamlValue::Map(_) => {
                return Err(self.error_at(
                    line,
                    format!("{key} is not a section; write its value after the colon"),
                ));
            }
        };
        if value.is_empty() {
            return Ok(());
        }
        if self.settings.is_set(flag.name) {
            note_setting(&self.settings, flag.name, SET_AGAIN, self.overridden);
        }
        self.settings.set(flag, &value, FlagOrigin::File { path: self.path.to_owned(), key, line })
    }

    /// Fails for an unknown key that looks misspelt or concerns security, and warns of any other. A
    /// key whose value is empty or false only gives a warning, because old sample files have many
    /// of those.
    fn report_unknown_key(
        &mut self,
        key: &str,
        line: usize,
        node: &YamlNode,
    ) -> Result<(), ConfigFailure> {
        let similar_key = most_similar_key(key);
        let text = format!("unknown key {key:?}{}", did_you_mean("", similar_key));
        let is_harmful_to_ignore = similar_key.is_some_and(|known| names::is_misspelt(key, known))
            || sounds_protective(&names::as_flag(key));
        if is_effective(&node.value) && is_harmful_to_ignore {
            return Err(self.error_at(line, text));
        }
        match (&node.value, names::misspelt(&names::as_flag(key), must_be_spelt_right)) {
            // `false` can protect data too, as with `enable-v2`.
            (YamlValue::Scalar(value), Some(flag)) => {
                let source = format!("{key} in {}, line {line},", self.path.display());
                let value = in_flag_syntax(flag.kind, value.clone());
                self.overridden.add(
                    Some(flag),
                    &value,
                    &source,
                    &format!("rename it to {}", flag.name),
                );
            }
            (YamlValue::Map(entries), _) => {
                let advice = format!("there is no section {key}; move the key to the top level");
                self.note_overridden("", entries.clone(), &advice);
            }
            _ => {}
        }
        self.warn(line, format!("{text}; it is ignored"));
        Ok(())
    }
}

/// Whether a YAML value would turn on or set anything: it is neither empty nor false, or contains
/// such a value.
fn is_effective(value: &YamlValue) -> bool {
    match value {
        YamlValue::Null => false,
        YamlValue::Scalar(text) => !text.is_empty() && yaml_boolean(text) != Some(false),
        YamlValue::List(items) => items.iter().any(|item| is_effective(&item.value)),
        YamlValue::Map(entries) => entries.iter().any(|entry| is_effective(&entry.node.value)),
    }
}

/// Converts booleans and numbers from YAML, which allows more spellings, to the syntax of flags.
fn in_flag_syntax(kind: FlagKind, text: String) -> String {
    match kind {
        FlagKind::Bool => yaml_boolean(&text).map(|value| value.to_string()),
        FlagKind::Unsigned | FlagKind::Integer | FlagKind::Milliseconds => {
            yaml_integer(&text).map(|number| number.to_string())
        }
        // As in etcd, a plain number in the file means nanoseconds.
        FlagKind::Duration => yaml_integer(&text).map(|number| format!("{number}ns")),
        _ => None,
    }
    .unwrap_or(text)
}

/// Parses a boolean of YAML 1.1, as etcd's parser does.
fn yaml_boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

/// Parses a whole number as for a flag, or in one of YAML's further forms, such as `8e9` or
/// `100.0`.
fn yaml_integer(text: &str) -> Option<i64> {
    values::integer(text).ok().or_else(|| hints::integer_from_float(&text.replace('_', "")))
}

/// The known key that is most similar to an unknown one, for "did you mean". A key with a dot is
/// inside a section.
fn most_similar_key(key: &str) -> Option<&'static str> {
    /// On a scale from 0 to 1, where 1 means equal.
    const SIMILARITY_THRESHOLD: f64 = 0.7;
    if !key.contains('.') {
        return names::most_similar(key);
    }
    KEYS_TO_FLAGS
        .iter()
        .map(|(known_key, _)| (strsim::normalized_damerau_levenshtein(known_key, key), *known_key))
        .filter(|(similarity, _)| *similarity > SIMILARITY_THRESHOLD)
        .max_by(|(one, _), (other, _)| one.total_cmp(other))
        .map(|(_, known_key)| known_key)
}

fn is_in_section(known_key: &str, section: &str) -> bool {
    known_key.strip_prefix(section).is_some_and(|rest| rest.starts_with('.'))
}

/// Joins a list to a comma-separated text. The error is the line of the first item that is not a
/// plain value.
fn join_with_commas(items: Vec<YamlNode>) -> Result<String, usize> {
    let mut words = Vec::with_capacity(items.len());
    for item in items {
        match item.value {
            YamlValue::Null => {}
            YamlValue::Scalar(text) => words.push(text),
            YamlValue::List(_) | YamlValue::Map(_) => return Err(item.line),
        }
    }
    Ok(words.join(","))
}
