//! The flags of a carrier, a member that runs etcd as a child process until the takeover, and the
//! arguments that it passes on to etcd.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use urd_base::etcd_release::EtcdRelease;
use urd_settings::credentials::ClientCredentials;
use urd_settings::values;

use super::failure::ConfigFailure;
use super::flag::Flag;
use super::settings::FlagValues;
use super::table::URD_ONLY_FLAGS;
use super::{client_tls, login, names, parse};

/// The flags that a carrier needs to find etcd's data and report to its cluster. `is_essential`
/// adds the TLS and takeover flags.
const ESSENTIAL_FLAGS: [&str; 12] = [
    "name",
    "data-dir",
    "wal-dir",
    "carried-etcd",
    "initial-cluster",
    "initial-advertise-peer-urls",
    "listen-peer-urls",
    "listen-client-urls",
    "advertise-client-urls",
    "max-learners",
    "auto-tls",
    "peer-auto-tls",
];
/// Urd's own flags that restrict access. We pass them on, so that etcd fails rather than admitting
/// more clients.
const ACCESS_RESTRICTING_FLAGS: [&str; 1] = ["client-cert-allowed-cn"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Takeover {
    /// `--carried-etcd`. `None` means the file `carried-etcd` beside this binary, if there is one.
    pub etcd: Option<PathBuf>,
    /// `--from-etcd-version`. A carrier replaces it by the version of its etcd.
    pub etcd_release: Option<EtcdRelease>,
    /// `--takeover-after`: how long all members must be ready before they switch by themselves.
    /// `None` means never.
    pub after: Option<Duration>,
    /// For the carrier's connections to the cluster's client URLs.
    pub tls: urd_settings::tls::Settings,
    pub login: ClientCredentials,
}

pub(super) fn build(settings: &FlagValues) -> Result<Takeover, ConfigFailure> {
    let login_flags = login::LoginFlagNames {
        user: "takeover-user",
        password: "takeover-password",
        password_file: "takeover-password-file",
    };
    Ok(Takeover {
        etcd: settings.path("carried-etcd"),
        etcd_release: settings.read_optional("from-etcd-version", str::parse)?,
        after: settings.read_optional("takeover-after", values::duration)?,
        tls: client_tls::read(settings, ["takeover-cert", "takeover-key", "takeover-cacert"])?,
        login: login_flags.read(settings)?,
    })
}

pub(super) fn is_essential(flag_name: &str) -> bool {
    let is_tls_file = ["cert-file", "key-file", "trusted-ca-file"]
        .iter()
        .any(|ending| flag_name.ends_with(ending));
    ESSENTIAL_FLAGS.contains(&flag_name) || flag_name.starts_with("takeover-") || is_tls_file
}

/// The names of the variables that set Urd's own flags. etcd would log their values.
pub fn own_variables() -> impl Iterator<Item = String> {
    URD_ONLY_FLAGS.split_whitespace().filter_map(names::find).map(Flag::variable_name)
}

/// Removes Urd's own flags from a valid command line, except for `ACCESS_RESTRICTING_FLAGS`.
pub fn arguments_of_etcd(arguments: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut arguments = arguments.into_iter();
    let mut kept = Vec::new();
    while let Some(argument) = arguments.next() {
        let name_and_value =
            argument.to_str().and_then(|text| parse::split_flag(text).ok().flatten());
        let flag = name_and_value.and_then(|(name, _)| names::find(name));
        let has_inline_value = name_and_value.is_some_and(|(_, value)| value.is_some());
        let is_value_in_next_argument =
            !has_inline_value && flag.is_some_and(|flag| !flag.kind.needs_equals_sign());
        let value = if is_value_in_next_argument { arguments.next() } else { None };
        let is_removed = flag.is_some_and(|flag| {
            URD_ONLY_FLAGS.split_whitespace().any(|name| name == flag.name)
                && !ACCESS_RESTRICTING_FLAGS.contains(&flag.name)
        });
        if !is_removed {
            kept.push(argument);
            kept.extend(value);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(Into::into).collect()
    }

    #[test]
    fn etcd_gets_all_flags_but_those_of_urd() {
        let given = "--name --shards --shards 2 -takeover-after=5m --arbiter --pre-vote --data-dir=d --client-cert-allowed-cn a";
        let expected = "--name --shards --pre-vote --data-dir=d --client-cert-allowed-cn a";
        assert_eq!(arguments_of_etcd(words(given)), words(expected));
        assert!(own_variables().any(|name| name == "ETCD_TAKEOVER_PASSWORD"));
    }

    #[test]
    fn a_refused_flag_leaves_the_essential_ones() {
        let given = words("--data-dir=d --proxy=on --takeover-after=5m --cert-file=c --key-file=k");
        assert!(Config::load(given.clone(), []).is_err());
        let config = Config::load_essential(given, []).expect("valid without --proxy");
        assert_eq!(config.data_dir, PathBuf::from("d"));
        assert_eq!(config.takeover.after, Some(Duration::from_secs(300)));
        assert_eq!(config.tls.client.cert_file, Some("c".into()));
    }
}
