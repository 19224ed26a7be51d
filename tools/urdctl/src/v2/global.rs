//! The flags that all v2 commands share, and the forms of their errors.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use urd_client::tls;
use urd_tools::login::{ClientCredentials, Secret};
use urd_tools::tls::{ClientTls, HTTP_1};

use crate::discovery::Discovery;
use crate::failure::{Failure, without_credentials};
use crate::{go, prompt};

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// URLs of members, separated by commas; can also be set with ETCDCTL_ENDPOINTS (by default
    /// `http://127.0.0.1:2379,http://127.0.0.1:4001`)
    #[arg(long, global = true, default_value = "", hide_default_value = true)]
    pub(super) endpoints: String,
    /// An older name of --endpoints; can also be set with ETCDCTL_ENDPOINT
    #[arg(long, global = true, default_value = "", hide_default_value = true)]
    endpoint: String,
    /// The oldest name of --endpoints; can also be set with ETCDCTL_PEERS
    #[arg(short = 'C', long, global = true, default_value = "", hide_default_value = true)]
    peers: String,
    /// Print requests on standard error
    #[arg(long, global = true)]
    pub(super) debug: bool,
    /// Use only the given endpoints, not all that the members advertise
    #[arg(long, global = true)]
    pub(super) no_sync: bool,
    /// Output format: simple, extended or json
    #[arg(short, long, global = true, default_value = "simple", value_name = "FORMAT")]
    pub(super) output: String,
    /// `NAME[:PASSWORD]` to authenticate with; can also be set with ETCDCTL_USERNAME
    #[arg(
        short,
        long,
        global = true,
        default_value = "",
        hide_default_value = true,
        value_name = "NAME"
    )]
    username: Secret,
    /// Timeout for connecting to a member, and for its response to a read that another member can
    /// answer
    #[arg(long, global = true, default_value = "2s", value_parser = go::duration, value_name = "TIME")]
    pub(super) timeout: Duration,
    /// Command timeout; does not apply to watches
    #[arg(long, global = true, default_value = "5s", value_parser = go::duration, value_name = "TIME")]
    pub(super) total_timeout: Duration,
    /// Client certificate to present to the members, in PEM format; can also be set with
    /// ETCDCTL_CERT_FILE
    #[arg(long, global = true, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// Private key for --cert-file, in PEM format; can also be set with ETCDCTL_KEY_FILE
    #[arg(long, global = true, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Certificates of the CAs to trust, in PEM format; can also be set with ETCDCTL_CA_FILE
    #[arg(long, global = true, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Domain whose SRV records name the members, instead of --endpoints; can also be set with
    /// ETCDCTL_DISCOVERY_SRV
    #[arg(short = 'D', long, global = true, value_name = "DOMAIN")]
    discovery_srv: Option<String>,
    /// Accept members without TLS, and certificates that do not name the domain of --discovery-srv
    #[arg(long, global = true)]
    insecure_discovery: bool,
    /// Print the version of urdctl
    #[arg(short, long)]
    version: bool,
    /// API version: 3 (gRPC) or 2 (HTTP); can also be set with ETCDCTL_API
    #[arg(long = "api", global = true, default_value = "2", value_name = "VERSION")]
    _api: String,
}

impl Global {
    fn discovery(&self) -> Option<Discovery> {
        let from_environment = || std::env::var("ETCDCTL_DISCOVERY_SRV").ok();
        let domain = self
            .discovery_srv
            .clone()
            .or_else(from_environment)
            .filter(|domain| !domain.is_empty())?;
        Some(Discovery { domain, name: String::new(), is_insecure: self.insecure_discovery })
    }

    pub(super) fn endpoints(&self) -> Result<Vec<String>, Failure> {
        match self.discovery() {
            Some(discovery) => discovery.endpoints().map_err(Failure::error),
            None => without_credentials(self.given_endpoints()),
        }
    }

    fn given_endpoints(&self) -> Vec<String> {
        let variable = |name: &str| std::env::var(name).unwrap_or_default();
        let given = [
            self.endpoints.clone(),
            variable("ETCDCTL_ENDPOINTS"),
            self.endpoint.clone(),
            variable("ETCDCTL_ENDPOINT"),
            self.peers.clone(),
            variable("ETCDCTL_PEERS"),
        ];
        let given = given.into_iter().find(|endpoints| !endpoints.is_empty());
        let given =
            given.unwrap_or_else(|| "http://127.0.0.1:2379,http://127.0.0.1:4001".to_owned());
        given.split(',').map(|endpoint| endpoint.trim().to_owned()).collect()
    }

    pub(super) fn tls(&self) -> Result<ClientTls, Failure> {
        let path_from = |flag: &Option<PathBuf>, variable_name: &str| {
            let from_environment = std::env::var_os(variable_name).map(PathBuf::from);
            flag.clone().or(from_environment).filter(|path| !path.as_os_str().is_empty())
        };
        let settings = tls::Settings {
            trusted_ca_file: path_from(&self.ca_file, "ETCDCTL_CA_FILE"),
            client_cert_file: path_from(&self.cert_file, "ETCDCTL_CERT_FILE"),
            client_key_file: path_from(&self.key_file, "ETCDCTL_KEY_FILE"),
            server_domain: self.discovery().and_then(|discovery| discovery.server_domain()),
            ..tls::Settings::default()
        };
        ClientTls::load(&settings, HTTP_1).map_err(Failure::error)
    }

    /// Prompts for the password if the user name comes without one.
    pub(super) fn credentials(&self) -> Result<ClientCredentials, Failure> {
        let from_environment = || std::env::var("ETCDCTL_USERNAME").unwrap_or_default().into();
        let user =
            if self.username.is_empty() { from_environment() } else { self.username.clone() };
        let ask_password = || prompt::password("Password: ");
        ClientCredentials::of_user(&user, &Secret::default(), ask_password)
    }
}

/// Prints `text` on stderr without `Error:`, as etcdctl 3.4 does for some errors. Returns a silent
/// failure with exit code 1.
pub(super) fn print_plain_error(text: impl std::fmt::Display) -> Failure {
    eprintln!("{text}");
    Failure::silent_exit(1)
}

/// [`print_plain_error`] with a prefix, for `map_err`. etcdctl 3.4 prints errors about members,
/// users and roles this way.
pub(super) fn print_error_after(prefix: &str) -> impl Fn(Failure) -> Failure {
    move |failure| print_plain_error(format!("{prefix}{}", failure.to_string().trim_start()))
}

pub(super) fn usage_failure(text: &str) -> Failure {
    // Begin the text with a space, since etcdctl prints two after `Error:`.
    Failure::error(format!(" {text}"))
}
