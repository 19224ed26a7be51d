//! The flags that say where a cluster is, and how to get in. The environment can set each of them.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use urd_base::files::read_text;
use urd_client::tls;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::login::{ClientCredentials, Secret, ask_password};
use urd_tools::tls::{ClientTls, HTTP_2};

pub(crate) const CLUSTER_HEADING: &str = "Cluster (also as BENCHMARK_ENDPOINTS and so on)";
pub(crate) const AGAINST_HEADING: &str = "Base cluster (also as BENCHMARK_AGAINST and so on)";

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = CLUSTER_HEADING)]
pub(crate) struct Access {
    /// Servers, separated by commas. Requests take turns over them
    #[arg(long, global = true, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub(crate) endpoints: Vec<String>,
    /// `NAME[:PASSWORD]` to authenticate with. Prompts for the password if it is omitted
    #[arg(long, global = true, value_name = "NAME")]
    user: Option<Secret>,
    /// Password for --user. If this is set, --user is taken as the name only
    #[arg(long, global = true)]
    password: Option<Secret>,
    /// File with the password for --user
    #[arg(long, global = true, value_name = "FILE", conflicts_with = "password")]
    password_file: Option<PathBuf>,
    /// TLS client certificate to present to the endpoints, in PEM format
    #[arg(long, global = true, value_name = "FILE")]
    cert: Option<OsString>,
    /// Private key for --cert, in PEM format
    #[arg(long, global = true, value_name = "FILE")]
    key: Option<OsString>,
    /// Trusted CA certificates in PEM format. Defaults to the system's CAs
    #[arg(long, global = true, value_name = "FILE")]
    cacert: Option<OsString>,
    /// Accept any server certificate
    #[arg(long, global = true)]
    insecure_skip_tls_verify: bool,
    /// Whether these are the flags of `--against`.
    #[arg(skip)]
    is_base: bool,
}

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = AGAINST_HEADING)]
pub(crate) struct AgainstArgs {
    /// Alternate the rounds with this other cluster, and exit with 3 if --endpoints is worse
    #[arg(long, global = true, value_name = "ENDPOINTS", value_delimiter = ',')]
    pub(crate) against: Vec<String>,
    /// Its user, if that is not --user. An empty name means no login
    #[arg(long, global = true, value_name = "NAME")]
    against_user: Option<Secret>,
    /// Its password
    #[arg(long, global = true, value_name = "PASSWORD")]
    against_password: Option<Secret>,
    /// File with its password
    #[arg(long, global = true, value_name = "FILE", conflicts_with = "against_password")]
    against_password_file: Option<PathBuf>,
    /// Its client certificate, if that is not --cert
    #[arg(long, global = true, value_name = "FILE")]
    against_cert: Option<OsString>,
    /// Private key for --against-cert
    #[arg(long, global = true, value_name = "FILE")]
    against_key: Option<OsString>,
    /// Its CA certificates, if those are not --cacert
    #[arg(long, global = true, value_name = "FILE")]
    against_cacert: Option<OsString>,
}

impl AgainstArgs {
    pub(crate) fn has_own_login(&self) -> bool {
        self.against_user.is_some()
            || self.against_password.is_some()
            || self.against_password_file.is_some()
    }

    /// The base cluster, with the flags of `own` where it has none. `None` without `--against`.
    pub(crate) fn access(&self, own: &Access) -> Option<Access> {
        let mut base = Access { endpoints: self.against.clone(), is_base: true, ..own.clone() };
        if self.has_own_login() {
            let own_name = own.user.as_ref().and_then(|user| user.reveal().split(':').next());
            base.user = self.against_user.clone().or(own_name.map(|it| it.to_owned().into()));
            base.password = self.against_password.clone();
            base.password_file = self.against_password_file.clone();
        }
        if self.against_cert.is_some() || self.against_key.is_some() {
            (base.cert, base.key) = (self.against_cert.clone(), self.against_key.clone());
        }
        base.cacert = self.against_cacert.clone().or(base.cacert);
        (!self.against.is_empty()).then_some(base)
    }
}

impl Access {
    /// Says which cluster `text` is about, if it is the base.
    pub(crate) fn labelled(&self, text: String) -> String {
        if self.is_base { format!("--against: {text}") } else { text }
    }

    /// Loads the certificates that the TLS flags name. `alpn_protocol` is the HTTP version to offer
    /// in the handshake.
    pub(crate) fn tls(&self, alpn_protocol: &'static [u8]) -> Result<ClientTls, String> {
        // As in etcd's tool, an empty name means no file.
        let file =
            |name: &Option<OsString>| name.clone().filter(|it| !it.is_empty()).map(Into::into);
        let settings = tls::Settings {
            trusted_ca_file: file(&self.cacert),
            client_cert_file: file(&self.cert),
            client_key_file: file(&self.key),
            skip_server_verification: self.insecure_skip_tls_verify,
            ..tls::Settings::default()
        };
        ClientTls::load(&settings, alpn_protocol).map_err(|error| self.labelled(error.to_string()))
    }

    pub(crate) fn parse_endpoints(&self) -> Result<Vec<Endpoint>, String> {
        let tls = self.tls(HTTP_2)?;
        let flag = if self.is_base { "--against" } else { "--endpoints" };
        let endpoint =
            |text: &String| Endpoint::new(text, &tls).map_err(|error| format!("{flag}: {error}"));
        self.endpoints.iter().map(endpoint).collect()
    }

    /// Prompts for the password if only a name is given.
    pub(crate) fn credentials(&self) -> Result<ClientCredentials, String> {
        let password = match &self.password_file {
            None => self.password.clone().unwrap_or_default(),
            Some(file) => read_text(file)
                .map(|text| text.trim_end_matches(['\n', '\r']).to_owned().into())
                .map_err(|error| self.labelled(format!("{}: {error}", file.display())))?,
        };
        let user = self.user.clone().unwrap_or_default();
        if self.user.is_none() && !password.reveal().is_empty() {
            return Err(self.labelled("a password needs --user".into()));
        }
        let ask = || ask_password(&self.labelled("Password: ".into()));
        let credentials = ClientCredentials::of_user(&user, &password, ask);
        // An empty name or password means no login, as in etcd's client.
        Ok(credentials.map_err(|error| self.labelled(format!("--user: {error}")))?.if_complete())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parsed;

    #[test]
    fn an_empty_name_means_no_file() {
        assert!(parsed("put --cert= --key= --cacert=").common.access.parse_endpoints().is_ok());
    }

    #[test]
    fn the_base_inherits_what_it_does_not_set() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "c\r\n").unwrap();
        let login = |user: &str, password: &str| ClientCredentials::Password {
            user: user.into(),
            password: password.to_owned().into(),
        };
        for (flags, expected) in [
            (String::new(), login("a", "b")),
            ("--against-user=".into(), ClientCredentials::None),
            ("--against-user=c:d".into(), login("c", "d")),
            (format!("--against-password-file={}", file.path().display()), login("a", "c")),
        ] {
            let common = parsed(&format!("put --user=a:b --cacert=e --against=f {flags}")).common;
            let base = common.against.access(&common.access).unwrap();
            assert_eq!((base.credentials().unwrap(), base.cacert), (expected, Some("e".into())));
        }
    }
}
