//! The flags for finding the other members at the first start, instead of `--initial-cluster`.

use std::time::Duration;

use urd_base::url::{Url, has_scheme};
use urd_settings::credentials::ClientCredentials;
use urd_settings::source::{SourceCluster, Timing};
use urd_settings::values;

use super::client_tls;
use super::failure::{ConfigFailure, invalid};
use super::settings::FlagValues;

const SRV_FLAG: &str = "discovery-srv";
const SRV_NAME_FLAG: &str = "discovery-srv-name";
const TOKEN_FLAG: &str = "discovery-token";
const ENDPOINTS_FLAG: &str = "discovery-endpoints";
const USER_FLAG: &str = "discovery-user";
const PASSWORD_FLAG: &str = "discovery-password";
const CA_FLAG: &str = "discovery-cacert";
const CERT_FLAG: &str = "discovery-cert";
const KEY_FLAG: &str = "discovery-key";
const INSECURE_TRANSPORT_FLAG: &str = "discovery-insecure-transport";
const SKIP_VERIFY_FLAG: &str = "discovery-insecure-skip-tls-verify";
const DIAL_TIMEOUT_FLAG: &str = "discovery-dial-timeout";
const REQUEST_TIMEOUT_FLAG: &str = "discovery-request-timeout";
const KEEPALIVE_TIME_FLAG: &str = "discovery-keepalive-time";
const KEEPALIVE_TIMEOUT_FLAG: &str = "discovery-keepalive-timeout";

/// The flags by which a first start finds the other members. They exclude each other.
const BOOTSTRAP_FLAGS: [&str; 3] = ["initial-cluster", SRV_FLAG, ENDPOINTS_FLAG];

/// Minimum of `--discovery-keepalive-time`, as in gRPC for Go. Servers disconnect clients that ping
/// more often than every 5 s.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// Where a new cluster finds its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// The members find each other through a domain's SRV records (`--discovery-srv`).
    Dns(Domain),
    /// The members register at another running cluster, the discovery cluster.
    Registry(Box<Registry>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domain {
    /// `--discovery-srv`: the domain whose SRV records name the members.
    pub name: String,
    /// `--discovery-srv-name`. If empty, the records have etcd's standard service names.
    pub service: String,
}

/// How to reach the discovery cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registry {
    /// `--discovery-token`, which identifies the new cluster.
    pub token: String,
    /// `--discovery-endpoints` and the settings for connecting to them.
    pub cluster: SourceCluster,
    pub timing: Timing,
    pub request_timeout: Duration,
}

pub(super) fn build(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<Option<Discovery>, ConfigFailure> {
    let is_given = |name: &'static str| !trimmed_value(settings, name).is_empty();
    if !is_given(SRV_FLAG) {
        settings.warn_no_effect_without(&[SRV_NAME_FLAG], SRV_FLAG, warnings);
    }
    let endpoints = values::list(settings.text(ENDPOINTS_FLAG));
    if is_given(TOKEN_FLAG) == endpoints.is_empty() {
        return invalid("both --discovery-token and --discovery-endpoints must be set");
    }
    if BOOTSTRAP_FLAGS.into_iter().filter(|&name| is_given(name)).count() > 1 {
        return invalid(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
             \"discovery-endpoints\" or \"discovery-srv\"",
        );
    }
    if is_given(SRV_FLAG) {
        let name = trimmed_value(settings, SRV_FLAG);
        let service = trimmed_value(settings, SRV_NAME_FLAG);
        return Ok(Some(Discovery::Dns(Domain { name, service })));
    }
    if is_given(TOKEN_FLAG) {
        return Ok(Some(Discovery::Registry(Box::new(read_registry(settings, &endpoints)?))));
    }
    let discovery_cluster_flags = [
        USER_FLAG,
        PASSWORD_FLAG,
        CA_FLAG,
        CERT_FLAG,
        KEY_FLAG,
        INSECURE_TRANSPORT_FLAG,
        SKIP_VERIFY_FLAG,
        DIAL_TIMEOUT_FLAG,
        REQUEST_TIMEOUT_FLAG,
        KEEPALIVE_TIME_FLAG,
        KEEPALIVE_TIMEOUT_FLAG,
    ];
    settings.warn_no_effect_without(&discovery_cluster_flags, ENDPOINTS_FLAG, warnings);
    Ok(None)
}

/// An error if the only flag for finding the members is unusable: `--discovery`, which etcd has
/// removed, or `--discovery-srv-name` without `--discovery-srv`. If the flag were ignored, each
/// member would create a separate cluster.
pub(super) fn first_start_error(settings: &FlagValues) -> Option<String> {
    let is_given = |name: &'static str| !trimmed_value(settings, name).is_empty();
    if BOOTSTRAP_FLAGS.into_iter().any(is_given) {
        None
    } else if is_given("discovery") {
        Some(format!(
            "--discovery{} cannot be used: etcd has removed discovery by URL; use --discovery-token and \
             --discovery-endpoints, or name all members with --initial-cluster",
            settings.origin("discovery").message_suffix()
        ))
    } else if is_given(SRV_NAME_FLAG) {
        let error =
            "--discovery-srv-name needs --discovery-srv: set it to the domain of the SRV records";
        Some(error.to_owned())
    } else {
        None
    }
}

fn trimmed_value(settings: &FlagValues, name: &'static str) -> String {
    settings.text(name).trim().to_owned()
}

/// An endpoint without a scheme uses TLS if any TLS flag is set, or with
/// `--discovery-insecure-transport=false`.
fn read_registry(settings: &FlagValues, endpoints: &[String]) -> Result<Registry, ConfigFailure> {
    let mut tls = client_tls::read(settings, [CERT_FLAG, KEY_FLAG, CA_FLAG])?;
    tls.skip_server_verification = settings.read(SKIP_VERIFY_FLAG, values::boolean)?;
    let is_encrypted =
        tls != Default::default() || !settings.read(INSECURE_TRANSPORT_FLAG, values::boolean)?;
    let endpoints = endpoints.iter().map(|endpoint| {
        let added_scheme = if has_scheme(endpoint) {
            ""
        } else if is_encrypted {
            "https://"
        } else {
            "http://"
        };
        Url::parse(&format!("{added_scheme}{}", endpoint.trim_end_matches('/')))
            .map_err(|reason| ConfigFailure::Invalid(format!("--{ENDPOINTS_FLAG}: {reason}")))
    });
    let read_duration = |name| settings.read(name, values::duration);
    Ok(Registry {
        token: trimmed_value(settings, TOKEN_FLAG),
        cluster: SourceCluster {
            endpoints: endpoints.collect::<Result<_, _>>()?,
            tls,
            login: read_login(settings)?,
            ca_flag: "--discovery-cacert",
        },
        timing: Timing {
            dial_timeout: read_duration(DIAL_TIMEOUT_FLAG)?,
            keepalive_interval: read_duration(KEEPALIVE_TIME_FLAG)?.max(KEEPALIVE_TIME_MIN),
            keepalive_timeout: read_duration(KEEPALIVE_TIMEOUT_FLAG)?,
        },
        request_timeout: read_duration(REQUEST_TIMEOUT_FLAG)?,
    })
}

/// As in etcd, `--discovery-user` may contain the password after a colon.
fn read_login(settings: &FlagValues) -> Result<ClientCredentials, ConfigFailure> {
    let user = settings.text(USER_FLAG);
    let password = settings.text(PASSWORD_FLAG);
    let (user, password) = match password {
        "" => user.split_once(':').unwrap_or((user, "")),
        password => (user, password),
    };
    match (user.is_empty(), password.is_empty()) {
        (true, true) => Ok(ClientCredentials::None),
        (false, false) => Ok(ClientCredentials::Password {
            user: user.to_owned(),
            password: password.to_owned().into(),
        }),
        _ => invalid(format!(
            "--{USER_FLAG} and --{PASSWORD_FLAG} must both be present or both absent; set the \
             password with the variable ETCD_DISCOVERY_PASSWORD to keep it out of the process \
             list"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, LoadedCommand};

    fn read(flags: &str) -> Result<(Option<Discovery>, Vec<String>), String> {
        match Config::load(flags.split_whitespace().map(Into::into), []) {
            Ok(LoadedCommand::Run { config, warnings }) => Ok((config.discovery, warnings)),
            Ok(other) => panic!("{other:?}"),
            Err(failure) => Err(failure.to_string()),
        }
    }

    fn registry(flags: &str) -> Registry {
        let flags = format!("--discovery-token=t {flags}");
        match read(&flags) {
            Ok((Some(Discovery::Registry(registry)), warnings)) if warnings.is_empty() => *registry,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn endpoints_without_a_scheme_get_it_from_the_tls_flags() {
        let urls = |flags: &str| {
            let endpoints = registry(flags).cluster.endpoints;
            endpoints.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(urls("--discovery-endpoints=b:1,http://a:1/"), ["http://b:1", "http://a:1"]);
        let tls = "--discovery-endpoints=b:1,http://a:1 --discovery-insecure-transport=false";
        assert_eq!(urls(tls), ["https://b:1", "http://a:1"]);
        assert_eq!(urls("--discovery-endpoints=b:1 --discovery-cacert=c"), ["https://b:1"]);
        assert_eq!(urls("--discovery-endpoints=unix01:1"), ["http://unix01:1"]);
    }

    #[test]
    fn timeouts_and_logins_are_read_as_in_etcd() {
        let plain = registry("--discovery-endpoints=a:1");
        assert_eq!(plain.timing.dial_timeout, Duration::from_secs(2));
        assert_eq!(plain.request_timeout, Duration::from_secs(5));
        assert_eq!(plain.cluster.login, ClientCredentials::None);
        let login =
            |flags: &str| registry(&format!("--discovery-endpoints=a:1 {flags}")).cluster.login;
        let password = "a:b".to_owned().into();
        let expected = ClientCredentials::Password { user: "root".to_owned(), password };
        assert_eq!(login("--discovery-user=root:a:b"), expected);
        assert_eq!(login("--discovery-user=root --discovery-password=a:b"), expected);
    }

    #[test]
    fn errors_say_what_is_wrong() {
        let error = |flags: &str| read(flags).unwrap_err();
        assert!(error("--discovery-token=t").starts_with("both --discovery-token and"));
        assert!(error("--discovery-endpoints=a:1").starts_with("both --discovery-token and"));
        let both = "--discovery-srv=x --initial-cluster=default=http://localhost:2380";
        assert!(error(both).starts_with("multiple discovery or bootstrap flags are set"));
        let registry = "--discovery-token=t --discovery-endpoints";
        assert!(error(&format!("{registry}=ftp://a:1")).contains("URL scheme must be http"));
        assert!(error(&format!("{registry}=a:1 --discovery-user=x")).contains("both be present"));
        let (discovery, warnings) = read("--discovery-dial-timeout=1s").unwrap();
        assert_eq!(discovery, None);
        assert_eq!(
            warnings,
            ["--discovery-dial-timeout has no effect without --discovery-endpoints"]
        );
    }
}
