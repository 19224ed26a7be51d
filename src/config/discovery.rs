//! The flags for finding the other members at the first start, instead of `--initial-cluster`.

use std::time::Duration;

use urd_base::credentials::ClientCredentials;
use urd_base::source::{SourceCluster, Timing};
use urd_base::url::Url;
use urd_base::values;

use super::client_tls;
use super::failure::ConfigFailure;
use super::settings::FlagValues;

const SRV: &str = "discovery-srv";
const SRV_NAME: &str = "discovery-srv-name";
const TOKEN: &str = "discovery-token";
const ENDPOINTS: &str = "discovery-endpoints";
const USER: &str = "discovery-user";
const PASSWORD: &str = "discovery-password";
const CA: &str = "discovery-cacert";
const CERT: &str = "discovery-cert";
const KEY: &str = "discovery-key";
const INSECURE: &str = "discovery-insecure-transport";
const SKIP_VERIFY: &str = "discovery-insecure-skip-tls-verify";
const DIAL_TIMEOUT: &str = "discovery-dial-timeout";
const REQUEST_TIMEOUT: &str = "discovery-request-timeout";
const KEEPALIVE_TIME: &str = "discovery-keepalive-time";
const KEEPALIVE_TIMEOUT: &str = "discovery-keepalive-timeout";

/// Minimum of `--discovery-keepalive-time`, as in gRPC for Go. Servers disconnect clients that ping more often than every 5 s.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// Where a new cluster finds its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// The members find each other through a domain's SRV records (`--discovery-srv`).
    Dns(Domain),
    /// The members register at another running cluster, the discovery cluster.
    Registry(Box<Registry>),
}

/// Settings for finding the initial members through SRV records in DNS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domain {
    /// `--discovery-srv`: the domain whose SRV records name the members.
    pub name: String,
    /// `--discovery-srv-name`. If empty, the records have etcd's standard service names.
    pub service: String,
}

/// Settings for the discovery cluster: a running cluster at which new members register and find each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registry {
    /// `--discovery-token`, which identifies the new cluster.
    pub token: String,
    /// `--discovery-endpoints` and the settings for connecting to them.
    pub cluster: SourceCluster,
    /// Dial and keepalive timeouts of the connection to the discovery cluster.
    pub timing: Timing,
    pub request_timeout: Duration,
}

/// Reads how a first start finds the other members: by SRV records in DNS, or at a running cluster where they register. `None` if
/// neither is configured.
pub(super) fn build(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<Option<Discovery>, ConfigFailure> {
    let given = |name: &'static str| settings.is_set(name) && !text(settings, name).is_empty();
    let invalid = |reason: &str| Err(ConfigFailure::Invalid(reason.to_owned()));
    if !given(SRV) {
        settings.warn_without(SRV_NAME, SRV, warnings);
    }
    let endpoints = values::list(settings.text(ENDPOINTS));
    if given(TOKEN) == endpoints.is_empty() {
        return invalid("both --discovery-token and --discovery-endpoints must be set");
    }
    if ["initial-cluster", SRV, ENDPOINTS].into_iter().filter(|&name| given(name)).count() > 1 {
        return invalid(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
             \"discovery-endpoints\" or \"discovery-srv\"",
        );
    }
    if given(SRV) {
        let name = text(settings, SRV);
        let service = text(settings, SRV_NAME);
        return Ok(Some(Discovery::Dns(Domain { name, service })));
    }
    if given(TOKEN) {
        return Ok(Some(Discovery::Registry(Box::new(registry(settings, &endpoints)?))));
    }
    let details = [USER, PASSWORD, CA, CERT, KEY, INSECURE, SKIP_VERIFY, DIAL_TIMEOUT];
    let details = details.into_iter().chain([REQUEST_TIMEOUT, KEEPALIVE_TIME, KEEPALIVE_TIMEOUT]);
    details.for_each(|name| settings.warn_without(name, ENDPOINTS, warnings));
    Ok(None)
}

/// An error if the only flag for finding the members is unusable: `--discovery`, which etcd has removed, or
/// `--discovery-srv-name` without `--discovery-srv`. If the flag were ignored, each member would create a separate cluster.
pub(super) fn first_start_error(settings: &FlagValues) -> Option<String> {
    let given = |name: &'static str| !text(settings, name).is_empty();
    if ["initial-cluster", SRV, ENDPOINTS].into_iter().any(given) {
        None
    } else if given("discovery") {
        Some(format!(
            "--discovery{} cannot be used: etcd has removed discovery by URL; use --discovery-token and \
             --discovery-endpoints, or name all members with --initial-cluster",
            settings.origin("discovery").suffix()
        ))
    } else if given(SRV_NAME) {
        let error =
            "--discovery-srv-name needs --discovery-srv: set it to the domain of the SRV records";
        Some(error.to_owned())
    } else {
        None
    }
}

fn text(settings: &FlagValues, name: &'static str) -> String {
    settings.text(name).trim().to_owned()
}

/// Reads the settings for the discovery cluster, a running cluster at which new members register and find each other. An endpoint
/// without a scheme gets TLS if a TLS flag is set, or with `--discovery-insecure-transport=false`.
fn registry(settings: &FlagValues, endpoints: &[String]) -> Result<Registry, ConfigFailure> {
    let mut tls = client_tls::read(settings, [CERT, KEY, CA])?;
    tls.skip_server_verification = settings.read(SKIP_VERIFY, values::boolean)?;
    let is_encrypted = tls != Default::default() || !settings.read(INSECURE, values::boolean)?;
    let endpoints = endpoints.iter().map(|endpoint| {
        let scheme = match endpoint.starts_with("unix") || endpoint.contains("://") {
            true => "",
            false if is_encrypted => "https://",
            false => "http://",
        };
        Url::parse(&format!("{scheme}{}", endpoint.trim_end_matches('/')))
            .map_err(|reason| ConfigFailure::Invalid(format!("--{ENDPOINTS}: {reason}")))
    });
    let duration = |name| settings.read(name, values::duration);
    Ok(Registry {
        token: text(settings, TOKEN),
        cluster: SourceCluster {
            endpoints: endpoints.collect::<Result<_, _>>()?,
            tls,
            login: login(settings)?,
            ca_flag: "--discovery-cacert",
        },
        timing: Timing {
            dial_timeout: duration(DIAL_TIMEOUT)?,
            keepalive_interval: duration(KEEPALIVE_TIME)?.max(KEEPALIVE_TIME_MIN),
            keepalive_timeout: duration(KEEPALIVE_TIMEOUT)?,
        },
        request_timeout: duration(REQUEST_TIMEOUT)?,
    })
}

/// Reads the login for the discovery cluster. As in etcd, `--discovery-user` may contain the password after a colon.
fn login(settings: &FlagValues) -> Result<ClientCredentials, ConfigFailure> {
    let user = settings.text(USER);
    let password = settings.text(PASSWORD);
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
        _ => Err(ConfigFailure::Invalid(format!(
            "--{USER} and --{PASSWORD} must both be present or both absent; set the password with the \
             variable ETCD_DISCOVERY_PASSWORD to keep it out of the list of processes"
        ))),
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
