//! The global flags of the v3 commands.

use std::path::PathBuf;
use std::time::Duration;

use crate::discovery::Discovery;
use clap::{ArgAction, Args};
use urd_client::tls;
use urd_tools::login::{ClientCredentials, Secret};
use urd_tools::tls::ClientTls;

use super::print::{Format, Printer};
use crate::failure::{Failure, without_credentials};
use crate::{go, prompt};

/// etcdctl's global flags. Each may also be given as `ETCDCTL_` and its name in capitals.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options (each also as ETCDCTL_NAME in the environment)")]
pub(crate) struct Global {
    /// gRPC endpoints, separated by commas. The first reachable one is used
    #[arg(long, global = true, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub endpoints: Vec<String>,
    /// Print debug messages on standard error
    #[arg(long, global = true)]
    pub debug: bool,
    /// Output format: fields, json, protobuf, simple, table
    #[arg(short, long, global = true, default_value = "simple", value_name = "FORMAT")]
    pub write_out: String,
    /// Print byte strings as hex encoded strings
    #[arg(long, global = true)]
    pub hex: bool,
    /// Timeout for connecting to an endpoint; 0 means that of --command-timeout
    #[arg(long, global = true, default_value = "2s", value_parser = go::duration, value_name = "TIME")]
    pub dial_timeout: Duration,
    /// Timeout for a short-running command such as get or put, excluding the time to connect
    /// [default: 5s]
    #[arg(long, global = true, value_parser = go::duration, value_name = "TIME")]
    pub command_timeout: Option<Duration>,
    /// Interval between keepalive pings on an idle connection; at least 10s
    #[arg(long, global = true, default_value = "2s", value_parser = go::duration, value_name = "TIME")]
    pub keepalive_time: Duration,
    /// Timeout for a keepalive ping
    #[arg(long, global = true, default_value = "6s", value_parser = go::duration, value_name = "TIME")]
    pub keepalive_timeout: Duration,
    /// Maximum size of a request in bytes; 0 means 2 MiB
    #[arg(long, global = true, default_value = "0", value_name = "BYTES")]
    pub max_request_bytes: usize,
    /// Maximum size of a response in bytes; 0 means 2 GiB
    #[arg(long, global = true, default_value = "0", value_name = "BYTES")]
    pub max_recv_bytes: usize,
    /// Connect without TLS to endpoints that have no scheme; set to false to use TLS
    #[arg(long, global = true, action = ArgAction::Set, default_value = "true", value_parser = go::flag_bool, num_args = 0..=1,
        require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub insecure_transport: bool,
    /// Accept any server certificate (insecure; use only for testing)
    #[arg(long, global = true)]
    pub insecure_skip_tls_verify: bool,
    /// TLS client certificate to present to the endpoints, in PEM format
    #[arg(long, global = true, value_name = "FILE")]
    pub cert: Option<String>,
    /// Private key for --cert, in PEM format
    #[arg(long, global = true, value_name = "FILE")]
    pub key: Option<String>,
    /// Trusted CA certificates in PEM format. Defaults to the system's CAs
    #[arg(long, global = true, value_name = "FILE")]
    pub cacert: Option<String>,
    /// An existing token, instead of --user and --password
    #[arg(long, global = true, value_name = "TOKEN")]
    pub auth_jwt_token: Option<Secret>,
    /// `NAME[:PASSWORD]` to authenticate with. Prompts for the password if it is omitted
    #[arg(long, global = true, value_name = "NAME")]
    pub user: Option<Secret>,
    /// Password for --user. If this is set, --user is taken as the name only
    #[arg(long, global = true)]
    pub password: Option<Secret>,
    /// Domain whose SRV records name the endpoints, instead of --endpoints
    #[arg(short, long, global = true, value_name = "DOMAIN")]
    pub discovery_srv: Option<String>,
    /// Suffix of the service names in the SRV records of --discovery-srv, for several clusters in
    /// one domain
    #[arg(long, global = true, value_name = "NAME")]
    pub discovery_srv_name: Option<String>,
    /// Accept endpoints without TLS from --discovery-srv; false requires TLS, and certificates that
    /// name that flag's domain
    #[arg(long, global = true, action = ArgAction::Set, default_value = "true", value_parser = go::flag_bool, num_args = 0..=1,
        require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub insecure_discovery: bool,
    /// API version: 3 (gRPC) or 2 (HTTP); can also be set with ETCDCTL_API
    #[arg(long = "api", global = true, default_value = "3", value_name = "VERSION")]
    pub _api: String,
}

impl Global {
    /// The timeout of a short-running command: `--command-timeout`, or etcdctl's default.
    pub(crate) fn short_timeout(&self) -> Duration {
        self.command_timeout.unwrap_or(Duration::from_secs(5))
    }

    fn discovery(&self) -> Option<Discovery> {
        let domain = self.discovery_srv.clone().filter(|domain| !domain.is_empty())?;
        let name = self.discovery_srv_name.clone().unwrap_or_default();
        Some(Discovery { domain, name, is_insecure: self.insecure_discovery })
    }

    pub(crate) fn endpoints(&self) -> Result<Vec<String>, Failure> {
        match self.discovery() {
            Some(discovery) => discovery.endpoints().map_err(Failure::error),
            // etcdctl reads the list as CSV, in which a field may have quotes.
            None => without_credentials(Vec::from_iter(
                self.endpoints.iter().map(|endpoint| endpoint.trim().trim_matches('"').to_owned()),
            )),
        }
    }

    /// `protocol` is the ALPN name to offer.
    pub(crate) fn tls(&self, protocol: &'static [u8]) -> Result<ClientTls, Failure> {
        let settings = tls::Settings {
            trusted_ca_file: path_flag("cacert", self.cacert.as_deref())?,
            client_cert_file: path_flag("cert", self.cert.as_deref())?,
            client_key_file: path_flag("key", self.key.as_deref())?,
            skip_server_verification: self.insecure_skip_tls_verify,
            server_domain: self.discovery().and_then(|discovery| discovery.server_domain()),
            ..tls::Settings::default()
        };
        load_tls(&settings, self.insecure_transport, protocol)
    }

    /// Prompts for the password if no flag has it.
    pub(crate) fn credentials(&self) -> Result<ClientCredentials, Failure> {
        if let Some(token) = self.auth_jwt_token.as_ref().filter(|token| !token.is_empty()) {
            return Ok(ClientCredentials::Token(token.clone()));
        }
        password_credentials(self.user.as_ref(), self.password.as_ref(), "Password: ")
    }

    /// For commands that print either JSON or a report for people.
    pub(crate) fn wants_json(&self) -> Result<bool, Failure> {
        match self.printer()?.format {
            _ if self.hex => {
                Err(Failure::bad_flag_value("this command does not support --hex; use -w json"))
            }
            Format::Json => Ok(true),
            Format::Simple | Format::Table => Ok(false),
            Format::Fields | Format::Protobuf => Err(Failure::bad_flag_value(
                "this command supports the formats simple, table and json",
            )),
        }
    }

    pub(crate) fn printer(&self) -> Result<Printer, Failure> {
        let format = match &self.write_out[..] {
            "simple" => Format::Simple,
            "fields" => Format::Fields,
            "json" => Format::Json,
            "protobuf" => Format::Protobuf,
            "table" => Format::Table,
            other => {
                return Err(Failure::bad_flag_value(format!(
                    "unsupported output format {}; use one of fields, json, protobuf, simple and table",
                    go::quote(other.as_bytes())
                )));
            }
        };
        Ok(Printer { format, hex: self.hex, value_only: false })
    }
}

/// With `insecure_transport`, endpoints without a scheme need no TLS.
pub(crate) fn load_tls(
    settings: &tls::Settings,
    insecure_transport: bool,
    protocol: &'static [u8],
) -> Result<ClientTls, Failure> {
    let loaded = if insecure_transport {
        ClientTls::load(settings, protocol)
    } else {
        ClientTls::load_secure(settings, protocol)
    };
    loaded.map_err(Failure::bad_arguments)
}

pub(crate) fn path_flag(flag: &str, value: Option<&str>) -> Result<Option<PathBuf>, Failure> {
    match value {
        Some("") => {
            Err(Failure::bad_arguments(format!("empty string is passed to --{flag} option")))
        }
        value => Ok(value.map(PathBuf::from)),
    }
}

/// The credentials from the flags for a user and a password. `user` may contain the password after
/// a colon. Without a password, prompts with `question`. An empty name or password means no login.
pub(crate) fn password_credentials(
    user: Option<&Secret>,
    password: Option<&Secret>,
    question: &str,
) -> Result<ClientCredentials, Failure> {
    let user = user.cloned().unwrap_or_default();
    let password = password.cloned();
    let ask_password = || prompt::password(question);
    Ok(ClientCredentials::of_user(&user, &password.unwrap_or_default(), ask_password)?
        .if_complete())
}
