//! Settings that were given, but do not count: a file or a flag replaces them, or their name is
//! mistyped. Most only cause a warning. One that protects data must agree with the value in effect.

use std::path::{self, Path};
use std::{fs, io};

use urd_settings::values;

use super::failure::{ConfigFailure, invalid};
use super::flag::{Flag, HelpSection, Support};
use super::settings::FlagValues;

/// The flags outside the sections for TLS and authentication that say where data is, who may reach
/// it, or how it is backed up. An entry that ends with a dash stands for all flags that begin so.
const PROTECTING_FLAGS: &str = "
    archive- audit-log ca-file corrupt-check-time data-dir discovery-cacert discovery-insecure-transport
    enable-grpc-gateway enable-v2 host-whitelist migrate-from peer-ca-file require-empty-archive wal-dir";

/// Without these, a first start would create an empty cluster of its own.
const BOOTSTRAP_FLAGS: &str = "
    discovery-endpoints discovery-srv discovery-token initial-cluster initial-cluster-state restore-from
    restore-timeline restore-to";

/// An unknown key with one of these in its name is presumably meant to protect data.
const PROTECTING_WORDS: &str = "
    allowed-cn allowed-host auth ca-file cert cipher crl data-dir key-file security ssl tls trusted wal-dir
    whitelist";

/// The flags that protect data, and whose absence the member would not notice, each for clients and
/// for peers. An unknown variable may be meant as one if it has all words of one of the phrases.
const UNMISSED_FLAGS: [(&str, [&str; 2]); 8] = [
    ("data dir", ["data-dir"; 2]),
    ("whitelist", ["host-whitelist"; 2]),
    ("ca, cacert, cafile, cert auth, trusted", ["trusted-ca-file", "peer-trusted-ca-file"]),
    ("crl", ["client-crl-file", "peer-crl-file"]),
    ("allowed cn", ["client-cert-allowed-cn", "peer-cert-allowed-cn"]),
    ("allowed hostname", ["client-cert-allowed-hostname", "peer-cert-allowed-hostname"]),
    ("cipher, ciphers", ["cipher-suites"; 2]),
    ("min tls", ["tls-min-version"; 2]),
];

fn is_listed(list: &str, flag: &Flag) -> bool {
    let matches = |it: &str| it == flag.name || it.ends_with('-') && flag.name.starts_with(it);
    list.split_whitespace().any(matches)
}

pub(super) fn protects_data(flag: &Flag) -> bool {
    matches!(flag.support, Support::Used { section: HelpSection::Tls | HelpSection::Auth, .. })
        || is_listed(PROTECTING_FLAGS, flag)
}

/// Whether `flag` still exists, and a typo in its name could do harm.
pub(super) fn must_be_spelt_right(flag: &Flag) -> bool {
    matches!(flag.support, Support::Used { .. })
        && (protects_data(flag) || is_listed(BOOTSTRAP_FLAGS, flag))
}

/// `name` is spelt like a flag.
pub(super) fn sounds_protective(name: &str) -> bool {
    PROTECTING_WORDS.split_whitespace().any(|word| name.contains(word))
}

#[derive(Debug, Default)]
pub(super) struct Overridden {
    settings: Vec<Setting>,
}

#[derive(Debug)]
struct Setting {
    /// `None` for an unknown variable.
    flag: Option<&'static Flag>,
    value: String,
    /// The flag, variable or key as the user wrote it.
    source: String,
    /// Why the setting does not count, and what to do about it.
    advice: String,
}

impl Overridden {
    pub(super) fn add(
        &mut self,
        flag: Option<&'static Flag>,
        value: &str,
        source: &str,
        advice: &str,
    ) {
        let normalized = flag.and_then(|flag| flag.kind.check_syntax(value).ok());
        let value = normalized.unwrap_or_else(|| value.to_owned());
        if !value.is_empty() && flag.is_none_or(|flag| flag.default != value) {
            let (source, advice) = (source.to_owned(), advice.to_owned());
            self.settings.push(Setting { flag, value, source, advice });
        }
    }

    /// Fails if a setting that protects data is lost. Returns the error for a first start, if only
    /// that would suffer.
    pub(super) fn check(&self, in_effect: &FlagValues) -> Result<Option<String>, ConfigFailure> {
        let mut first_start_error = None;
        for setting in &self.settings {
            // Without the value, which may be a secret.
            let error = format!("{} would be ignored: {}", setting.source, setting.advice);
            match setting.flag {
                Some(flag) if is_listed(BOOTSTRAP_FLAGS, flag) => {
                    if !in_effect.is_set(flag.name) {
                        first_start_error.get_or_insert(error);
                    }
                }
                Some(flag) if setting.is_dispensable(flag, in_effect) => {}
                Some(_) => return invalid(error),
                None => {
                    if let Some(flag) = setting.missing_flag(in_effect) {
                        return invalid(format!("{error}; set --{flag}, or unset the variable"));
                    }
                }
            }
        }
        Ok(first_start_error)
    }
}

impl Setting {
    /// The flag that this unknown variable seems to stand for, if the member would run without its
    /// protection. Other programs also have `ETCD_` variables, so the name alone is no reason to fail.
    fn missing_flag(&self, in_effect: &FlagValues) -> Option<&'static str> {
        // Units pass variables of their own to flags, as in `--peer-trusted-ca-file=${ETCD_CA}`.
        let is_passed_on = values::boolean(&self.value).is_err()
            && in_effect.names().any(|flag| in_effect.text(flag) == self.value);
        let has = |word: &str| self.source.split('_').any(|it| it.eq_ignore_ascii_case(word));
        let has_tls =
            if has("peer") { in_effect.has_peer_tls() } else { in_effect.has_client_tls() };
        let would_matter = |flag: &str| has_tls || matches!(flag, "data-dir" | "host-whitelist");
        UNMISSED_FLAGS
            .iter()
            .filter(|(phrases, _)| phrases.split(", ").any(|phrase| phrase.split(' ').all(has)))
            .map(|(_, flags)| flags[usize::from(has("peer"))])
            .find(|&flag| {
                !is_passed_on && would_matter(flag) && !in_effect.is_set_and_not_empty(flag)
            })
    }

    fn is_dispensable(&self, flag: &'static Flag, in_effect: &FlagValues) -> bool {
        let absolute = |text: &str| path::absolute(text).ok();
        let is_same = absolute(&self.value) == absolute(in_effect.text(flag.name));
        let is_set = |name| in_effect.is_set_and_not_empty(name);
        match flag.name {
            // The default data directory is named after the member.
            "name" => is_set("name") || is_set("data-dir"),
            // The units of packages set this variable, and users then choose another directory.
            "data-dir" if self.source == flag.variable_name() && is_set("data-dir") => {
                is_same
                    || has_no_other_data(
                        Path::new(&self.value),
                        ["data-dir", "wal-dir"].map(|name| in_effect.text(name)),
                    )
            }
            "ca-file" => !in_effect.lacks_client_ca(),
            "peer-ca-file" => !in_effect.lacks_peer_ca(),
            _ => is_same || !protects_data(flag),
        }
    }
}

/// `directory` may be a mount point, or contain the directories that are `in_effect`.
fn has_no_other_data(directory: &Path, in_effect: [&str; 2]) -> bool {
    let in_effect = in_effect.map(|path| fs::canonicalize(path).ok());
    let is_expected = |entry: fs::DirEntry| {
        entry.file_name() == "lost+found"
            || fs::canonicalize(entry.path())
                .is_ok_and(|entry| in_effect.iter().flatten().any(|path| path.starts_with(&entry)))
    };
    match fs::read_dir(directory) {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(is_expected)),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}
