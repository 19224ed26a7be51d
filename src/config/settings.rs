//! The values that were set, each with its origin.
//!
//! The syntax of each value is checked when it is added, also for flags without effect. So errors
//! can name the origin.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use urd_settings::url_credentials;

use super::failure::{ConfigFailure, invalid};
use super::flag::{Flag, FlagKind, Support};
use super::origin::FlagOrigin;
use super::table::FLAGS;
use super::{gates, names};

/// Values by the name of their flag.
#[derive(Debug, Default)]
pub(super) struct FlagValues {
    values: BTreeMap<&'static str, Setting>,
}

#[derive(Debug)]
struct Setting {
    value: String,
    origin: FlagOrigin,
}

impl FlagValues {
    /// Checks the syntax of a value and sets it. Replaces an earlier value.
    pub(super) fn set(
        &mut self,
        flag: &'static Flag,
        value: &str,
        origin: FlagOrigin,
    ) -> Result<(), ConfigFailure> {
        // This comes first, because other errors repeat the value.
        if has_url_credentials(flag, value) {
            return Err(ConfigFailure::UrlCredentials { name: flag.name, origin });
        }
        let value = match flag.kind.check_syntax(value) {
            Ok(value) => value,
            // As in etcd, an invalid value of a removed flag is an error only on the command line,
            // not in a variable or a file.
            Err(_) if flag.is_removed_from_etcd() && origin != FlagOrigin::CommandLine => {
                value.to_owned()
            }
            Err(reason) => return Err(invalid_value_error(flag, value, origin, reason)),
        };
        self.values.insert(flag.name, Setting { value, origin });
        Ok(())
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    pub(super) fn is_set_and_not_empty(&self, name: &'static str) -> bool {
        self.is_set(name) && !self.text(name).is_empty()
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.values.retain(|name, _| is_kept(name));
    }

    /// The names of all flags that were set.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.values.keys().copied()
    }

    /// The value of flag `name`, or its default if it is not set. As in etcd, an empty list of URLs
    /// means the default too: systemd units may contain a variable that is not set.
    pub(super) fn text(&self, name: &'static str) -> &str {
        let flag = names::known(name);
        match self.values.get(name) {
            Some(setting) if flag.kind != FlagKind::Urls || !setting.value.is_empty() => {
                &setting.value
            }
            _ => flag.default,
        }
    }

    /// `None` if the value is empty.
    pub(super) fn path(&self, name: &'static str) -> Option<PathBuf> {
        Some(self.text(name)).filter(|path| !path.is_empty()).map(PathBuf::from)
    }

    pub(super) fn origin(&self, name: &'static str) -> FlagOrigin {
        self.values.get(name).map_or(FlagOrigin::Default, |setting| setting.origin.clone())
    }

    /// Parses the value of flag `name` with `parse`. An error names the flag, the value and where
    /// it was set.
    pub(super) fn read<T, E: fmt::Display>(
        &self,
        name: &'static str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<T, ConfigFailure> {
        let value = self.text(name);
        parse(value).map_err(|reason| {
            invalid_value_error(names::known(name), value, self.origin(name), reason.to_string())
        })
    }

    /// As in etcd, zero selects the flag's default.
    pub(super) fn read_zero_as_default<T: Default + PartialEq>(
        &self,
        name: &'static str,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<T, ConfigFailure> {
        let value = self.read(name, parse)?;
        if value == T::default() { FlagValues::default().read(name, parse) } else { Ok(value) }
    }

    /// `None` if the value is empty.
    pub(super) fn read_optional<T>(
        &self,
        name: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigFailure> {
        self.read(name, |text| if text.is_empty() { Ok(None) } else { parse(text).map(Some) })
    }

    pub(super) fn warn(&self, name: &'static str, text: &str, warnings: &mut Vec<String>) {
        warnings.push(format!("--{name}{} {text}", self.origin(name).message_suffix()));
    }

    pub(super) fn warn_of_value(&self, name: &'static str, text: &str, warnings: &mut Vec<String>) {
        warnings.push(format!(
            "--{name}={}{} {text}",
            self.text(name),
            self.origin(name).message_suffix()
        ));
    }

    /// Warns about each of `names` that is set. Call it only if `other` is not set.
    pub(super) fn warn_no_effect_without(
        &self,
        names: &[&'static str],
        other: &str,
        warnings: &mut Vec<String>,
    ) {
        for name in names {
            if self.is_set_and_not_empty(name) {
                self.warn(name, &format!("has no effect without --{other}"), warnings);
            }
        }
    }

    /// Moves the values of flags with old names to the flags and feature gates that replace them,
    /// as etcd 3.6 does.
    pub(super) fn apply_renames(
        &mut self,
        warnings: &mut Vec<String>,
    ) -> Result<(), ConfigFailure> {
        for flag in FLAGS {
            match flag.support {
                Support::Renamed { to } => self.move_to_flag(flag, to, warnings)?,
                Support::ReplacedByGate { gate } => self.move_to_gate(flag, gate, warnings)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Fails if `old` is on the command line and `to` is set as well.
    fn move_to_flag(
        &mut self,
        old: &Flag,
        to: &'static str,
        warnings: &mut Vec<String>,
    ) -> Result<(), ConfigFailure> {
        let Some(setting) = self.take_value_of_old_flag(old, self.is_set(to), warnings) else {
            return Ok(());
        };
        let name = old.name;
        if self.is_set(to) {
            return invalid(format!(
                "cannot set --{name} and --{to} at the same time, please use --{to} only"
            ));
        }
        warnings.push(format!("--{name}{} is now called --{to}", setting.origin.message_suffix()));
        self.values.insert(to, setting);
        Ok(())
    }

    /// Fails if `old` is on the command line and `--feature-gates` already lists `gate`.
    fn move_to_gate(
        &mut self,
        old: &Flag,
        gate: &str,
        warnings: &mut Vec<String>,
    ) -> Result<(), ConfigFailure> {
        let Some(Setting { value, origin }) =
            self.take_value_of_old_flag(old, self.is_gate_listed(gate), warnings)
        else {
            return Ok(());
        };
        let name = old.name;
        let gates = self.text("feature-gates");
        let gate_setting = format!("{gate}={value}");
        if self.is_gate_listed(gate) {
            return invalid(format!(
                "cannot specify both flags: --{name} and --feature-gates={gates} at the same time, please just use \
                 --feature-gates={gate_setting}"
            ));
        }
        warnings.push(format!(
            "--{name}{} is now called --feature-gates={gate_setting}",
            origin.message_suffix()
        ));
        let value = [gates, &gate_setting].join(",");
        self.values.insert("feature-gates", Setting { value, origin });
        Ok(())
    }

    /// Removes and returns the value of the flag `old`. A value from a variable or a file is
    /// dropped with a warning if it is invalid or the new name is set: etcd 3.7 ignores old names
    /// there altogether.
    fn take_value_of_old_flag(
        &mut self,
        old: &Flag,
        is_new_name_set: bool,
        warnings: &mut Vec<String>,
    ) -> Option<Setting> {
        let setting = self.values.remove(old.name)?;
        let why = match old.kind.check_syntax(&setting.value) {
            _ if setting.origin == FlagOrigin::CommandLine => return Some(setting),
            Err(reason) => reason,
            Ok(_) if is_new_name_set => "its new name is set too".to_owned(),
            Ok(_) => return Some(setting),
        };
        warnings.push(format!(
            "--{}{} is ignored: {why}",
            old.name,
            setting.origin.message_suffix()
        ));
        None
    }

    /// Whether `--feature-gates` sets `gate`, to true or to false.
    fn is_gate_listed(&self, gate: &str) -> bool {
        gates::parse(self.text("feature-gates")).is_ok_and(|gates| gates.contains_key(gate))
    }

    /// Why ignoring the refused flag `name` does not reduce security, so that a warning is enough.
    /// `None` if it might. Only etcd's removed `--ca-file` and `--peer-ca-file` can have such a
    /// reason.
    fn why_safe_to_ignore(&self, name: &str) -> Option<String> {
        let (trusted_ca_file, cert_file, lacks_ca) = match name {
            "ca-file" => ("trusted-ca-file", "cert-file", self.lacks_client_ca()),
            "peer-ca-file" => ("peer-trusted-ca-file", "peer-cert-file", self.lacks_peer_ca()),
            _ => return None,
        };
        if self.path(trusted_ca_file).is_some() {
            return Some(format!("--{trusted_ca_file} replaces it"));
        }
        // A shell may have the variable for a client, which does not explain the flag.
        let is_flag = self.values.get(name)?.origin == FlagOrigin::CommandLine;
        (!is_flag && !lacks_ca).then(|| format!("there is no TLS without --{cert_file}"))
    }

    pub(super) fn has_client_tls(&self) -> bool {
        self.path("cert-file").is_some() || self.text("auto-tls") == "true"
    }

    pub(super) fn has_peer_tls(&self) -> bool {
        self.path("peer-cert-file").is_some() || self.text("peer-auto-tls") == "true"
    }

    pub(super) fn lacks_client_ca(&self) -> bool {
        self.has_client_tls() && self.path("trusted-ca-file").is_none()
    }

    pub(super) fn lacks_peer_ca(&self) -> bool {
        self.has_peer_tls() && self.path("peer-trusted-ca-file").is_none()
    }

    /// Appends to the text of `failure` where each flag that it names was set, such as in an
    /// environment variable.
    pub(super) fn with_origins(&self, failure: ConfigFailure) -> ConfigFailure {
        let ConfigFailure::Invalid(text) = failure else { return failure };
        let flags_in_text = self.values.iter().filter(|(name, _)| mentions_flag(&text, name));
        let origins: String =
            flags_in_text.map(|(_, setting)| setting.origin.message_suffix()).collect();
        ConfigFailure::Invalid(text + &origins)
    }

    /// The flags that are set, except to a value that describes what Urd does anyway, such as
    /// `--unsafe-no-fsync=false`.
    fn flags_without_harmless_value(&self) -> impl Iterator<Item = &'static Flag> {
        let flags = self.names().map(names::known);
        flags.filter(|flag| {
            !flag.values_without_warning.contains(&self.values[flag.name].value.as_str())
        })
    }

    pub(super) fn check_support(&self) -> Result<(), ConfigFailure> {
        let mut first_reason = None;
        let mut flags = Vec::new();
        for flag in self.flags_without_harmless_value() {
            // The error has one reason, so it lists only the flags that share the first one.
            if let Support::Refused { why } = flag.support
                && self.why_safe_to_ignore(flag.name).is_none()
                && first_reason.is_none_or(|first| first == why)
            {
                first_reason = Some(why);
                flags.push((flag.name, self.origin(flag.name)));
            }
        }
        first_reason.map_or(Ok(()), |why| Err(ConfigFailure::Refused { flags, why }))
    }

    pub(super) fn warn_of_ignored_flags(&self, warnings: &mut Vec<String>) {
        for flag in self.flags_without_harmless_value() {
            let text = match (flag.support, self.why_safe_to_ignore(flag.name).as_deref()) {
                (Support::NoEffect { why }, _) => format!("has no effect: {why}"),
                (Support::Removed { why }, _) | (Support::Refused { .. }, Some(why)) => {
                    format!("was removed from etcd and has no effect: {why}")
                }
                _ => continue,
            };
            self.warn(flag.name, &text, warnings);
        }
    }
}

/// Whether `text` has `--NAME` as a whole word: `--discovery-srv` does not mention `discovery`.
fn mentions_flag(text: &str, name: &str) -> bool {
    let mut after_name = text.split("--").skip(1).filter_map(|rest| rest.strip_prefix(name));
    after_name.any(|rest| !rest.starts_with(|next: char| next == '-' || next.is_alphanumeric()))
}

/// Checks every flag, so that a new one cannot be forgotten.
fn has_url_credentials(flag: &Flag, value: &str) -> bool {
    let name = flag.name;
    // A password may be any text. An unused value, such as `--discovery-proxy`, is never shown.
    if name.ends_with("-password")
        || name == "discovery-user"
        || matches!(flag.support, Support::Removed { .. } | Support::NoEffect { .. })
    {
        false
    } else if flag.kind == FlagKind::Urls
        || name.ends_with("-endpoints")
        || name.ends_with("-address")
    {
        url_credentials::are_in_endpoints(value)
    } else {
        url_credentials::are_in(value)
    }
}

/// An invalid value may have a secret in the query of a URL, or be a private key where a public
/// one belongs.
fn without_secrets(value: &str) -> String {
    match value.split_once('?') {
        _ if value.contains("AGE-SECRET-KEY-") => "***".to_owned(),
        Some((url, _)) if url.contains("://") => format!("{url}?***"),
        _ => value.to_owned(),
    }
}

fn invalid_value_error(
    flag: &Flag,
    value: &str,
    origin: FlagOrigin,
    reason: String,
) -> ConfigFailure {
    ConfigFailure::InvalidValue {
        name: flag.name,
        is_boolean: flag.kind == FlagKind::Bool,
        value: without_secrets(value),
        origin,
        reason,
    }
}
