//! The flags of both proxies.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args};
use urd_base::url::{Url, has_scheme, join_host_port};
use urd_client::dns;
use urd_client::tls::{self, CertificateNames, CipherSuite, TlsVersion};
use urd_client::{SourceCluster, connect};
use urd_memory::{MemoryPlan, Pool};
use urd_net as net;
use urd_rpc::Scope;
use urd_rpc::cors::Origins;
use urd_settings::url_credentials;
use urd_settings::values;
use urd_system::memory_limit;

use super::addresses::{advertised_address, listen_address};
use super::grpc::{
    GrpcProxy, ProxyListener, ProxySettings, RegistrationSettings, SelfSignedCertificate,
};
use super::tcp::{Endpoint, Gateway};

/// With the alias, clap leaves the `Option` to [`optional_path`].
type OptionalPath = Option<PathBuf>;

/// As in etcd, an empty name means no file.
fn optional_path(text: &str) -> Result<OptionalPath, Infallible> {
    Ok((!text.is_empty()).then(|| text.into()))
}

/// Flags of `gateway start`.
#[derive(Args)]
pub struct GatewayOptions {
    /// Address on which the gateway listens for clients.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:23790")]
    listen_addr: String,
    /// Client addresses of the cluster's members, separated by commas.
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// How long to skip an unreachable endpoint.
    #[arg(long, value_name = "DURATION", value_parser = values::duration, default_value = "1m0s")]
    retry_delay: Duration,
    /// Origins whose host names a local browser may use for the gateway, separated by commas.
    #[arg(long, value_name = "LIST", default_value = "")]
    cors: String,
    #[command(flatten)]
    discovery: DiscoveryOptions,
    /// Trusted CAs for the certificates of members found by DNS.
    #[arg(long, value_name = "FILE", value_parser = optional_path, default_value = "", hide_default_value = true, help_heading = "Finding members by DNS")]
    trusted_ca_file: OptionalPath,
}

impl GatewayOptions {
    /// Validates the flags, and finds the members. Of those found by DNS, only members with a valid
    /// certificate are used, unless `--insecure-discovery` is set.
    pub fn check(&self) -> Result<Gateway, String> {
        let listen = listen_address("--listen-addr", &self.listen_addr)?;
        let mut found = self.discovery.endpoints(&self.endpoints)?;
        if !self.discovery.discovery_srv.is_empty() && !self.discovery.insecure_discovery {
            found = connect::verified(found, self.trusted_ca_file.as_deref())?;
        } else if self.trusted_ca_file.is_some() {
            tracing::warn!(
                "--trusted-ca-file has no effect: it only verifies the members that --discovery-srv finds, unless --insecure-discovery is set"
            );
        }
        let endpoints: Vec<Endpoint> =
            found.iter().map(|endpoint| Endpoint::parse(endpoint)).collect::<Result<_, _>>()?;
        if endpoints.is_empty() {
            return Err("no endpoints found: name members of the cluster with --endpoints".into());
        }
        Ok(Gateway {
            listen,
            endpoints,
            retry_delay: self.retry_delay,
            origins: origins(&self.cors)?,
        })
    }
}

fn origins(list: &str) -> Result<Origins, String> {
    values::origins(list).map(Origins::new).map_err(|error| format!("--cors: {error}"))
}

/// Finding members by DNS.
#[derive(Args)]
#[command(next_help_heading = "DNS discovery")]
struct DiscoveryOptions {
    /// Domain with SRV records of the members, instead of --endpoints.
    #[arg(long, value_name = "DOMAIN", default_value = "")]
    discovery_srv: String,
    /// Suffix of the SRV records' names, if the domain of --discovery-srv has several clusters.
    #[arg(long, value_name = "NAME", default_value = "")]
    discovery_srv_name: String,
    /// Also use members found by --discovery-srv that have no TLS.
    #[arg(long, value_parser = values::boolean, default_missing_value = "true", num_args = 0..=1,
          require_equals = true, default_value = "false", action = ArgAction::Set)]
    insecure_discovery: bool,
}

impl DiscoveryOptions {
    fn endpoints(&self, endpoints: &[String]) -> Result<Vec<String>, String> {
        if url_credentials::are_in_endpoints(&endpoints.join(",")) {
            return Err(format!("--endpoints: {}", url_credentials::REFUSAL));
        }
        let domain = &self.discovery_srv;
        if domain.is_empty() {
            return Ok(endpoints.iter().filter(|endpoint| !endpoint.is_empty()).cloned().collect());
        }
        let found = dns::find("etcd-client", &self.discovery_srv_name, domain);
        let is_accepted = |server: &&dns::SrvTarget| server.is_encrypted || self.insecure_discovery;
        let accepted: Vec<String> =
            found.servers.iter().filter(is_accepted).map(ToString::to_string).collect();
        if !accepted.is_empty() {
            tracing::info!(domain, endpoints = ?accepted, "discovered cluster from SRV");
            return Ok(accepted);
        }
        Err(if found.servers.is_empty() {
            format!("--discovery-srv {domain}: {}", found.reasons())
        } else {
            format!(
                "--discovery-srv {domain}: no member there uses TLS; --insecure-discovery accepts them"
            )
        })
    }
}

/// Flags of `grpc-proxy start`.
#[derive(Args)]
pub struct GrpcOptions {
    /// Address on which the proxy listens for clients.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:23790")]
    listen_addr: String,
    /// Additional URL for metrics and health.
    #[arg(long, value_name = "URL", default_value = "")]
    metrics_addr: String,
    /// Address of the proxy that MemberList returns to clients. If empty, MemberList returns the
    /// cluster's members. Defaults to --listen-addr, or for 0.0.0.0 to the address that the client uses.
    #[arg(long, value_name = "HOST:PORT")]
    advertise_client_url: Option<String>,
    /// Other origins whose web pages may send requests, separated by commas (*: any origin).
    #[arg(long, value_name = "LIST", default_value = "")]
    cors: String,
    /// Prefix that the proxy adds to all keys of clients.
    #[arg(long, value_name = "PREFIX", default_value = "")]
    namespace: String,
    /// Serializable reads never return an older revision than earlier responses.
    #[arg(long, value_parser = values::boolean, default_missing_value = "true", num_args = 0..=1,
          require_equals = true, default_value = "false", action = ArgAction::Set)]
    experimental_serializable_ordering: bool,
    /// Key prefix under which proxies register their addresses in the cluster.
    #[arg(long, value_name = "PREFIX", default_value = "")]
    resolver_prefix: String,
    /// Seconds until the key of a stopped proxy under --resolver-prefix expires.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    resolver_ttl: u32,
    /// Log debug messages.
    #[arg(long, value_parser = values::boolean, default_missing_value = "true", num_args = 0..=1,
          require_equals = true, default_value = "false", action = ArgAction::Set)]
    pub(super) debug: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    tls: TlsOptions,
    #[command(flatten)]
    connections: ConnectionOptions,
    #[command(flatten)]
    pub(super) ignored: IgnoredOptions,
}

/// How the proxy connects to the cluster.
#[derive(Args)]
#[command(next_help_heading = "Connections to the cluster")]
struct ClusterOptions {
    /// Client addresses of the cluster's members, separated by commas.
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// How often to add the members' client URLs to the endpoints (0 disables this).
    #[arg(long, value_name = "DURATION", value_parser = values::duration, default_value = "0s")]
    endpoints_auto_sync_interval: Duration,
    #[command(flatten)]
    discovery: DiscoveryOptions,
    /// Certificate that the proxy presents to the members. It must not have a common name.
    #[arg(long, value_name = "FILE", value_parser = optional_path, default_value = "", hide_default_value = true)]
    cert: OptionalPath,
    /// Private key for --cert.
    #[arg(long, value_name = "FILE", value_parser = optional_path, default_value = "", hide_default_value = true)]
    key: OptionalPath,
    /// Trusted CAs for the members' certificates.
    #[arg(long, value_name = "FILE", value_parser = optional_path, default_value = "", hide_default_value = true)]
    cacert: OptionalPath,
    /// Do not verify the members' certificates. Only for tests.
    #[arg(long, value_parser = values::boolean, default_missing_value = "true", num_args = 0..=1,
          require_equals = true, default_value = "false", action = ArgAction::Set)]
    insecure_skip_tls_verify: bool,
    /// Size of the largest request that the proxy forwards to the cluster.
    #[arg(long, value_name = "BYTES", default_value_t = 1_572_864)]
    max_send_bytes: usize,
    /// Size of the largest response that the proxy accepts from the cluster.
    #[arg(long, value_name = "BYTES", default_value_t = 2_147_483_647)]
    max_recv_bytes: usize,
}

/// TLS between clients and the proxy.
#[derive(Args)]
#[command(next_help_heading = "TLS for clients")]
struct TlsOptions {
    /// Certificate that the proxy presents to clients.
    #[arg(long, value_name = "FILE", value_parser = optional_path, default_value = "", hide_default_value = true)]
    cert_file: OptionalPath,
    /// Private key for --cert-file.
    #[arg(long, value_name = "FILE", value_parser = optional_path, default_value = "", hide_default_value = true)]
    key_file: OptionalPath,
    /// Trusted CAs for clients' certificates.
    #[arg(long, value_name = "FILE", value_parser = optional_path, default_value = "", hide_default_value = true)]
    trusted_ca_file: OptionalPath,
    /// Revocation list for client certificates.
    #[arg(long, value_name = "FILE", value_parser = optional_path, default_value = "", hide_default_value = true)]
    client_crl_file: OptionalPath,
    /// Cipher suites of TLS 1.2 that clients may use, separated by commas.
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    listen_cipher_suites: Vec<String>,
    /// Minimum TLS version that clients may use: TLS1.2 or TLS1.3.
    #[arg(long, value_name = "VERSION", value_parser = TlsVersion::parse, default_value = "TLS1.2")]
    tls_min_version: TlsVersion,
    /// Maximum TLS version that clients may use. Defaults to TLS1.3.
    #[arg(long, value_name = "VERSION", default_value = "")]
    tls_max_version: String,
    /// Serve clients with a self-signed certificate if there is no --cert-file.
    #[arg(long, value_parser = values::boolean, default_missing_value = "true", num_args = 0..=1,
          require_equals = true, default_value = "false", action = ArgAction::Set)]
    auto_tls: bool,
    /// Validity of the certificate that --auto-tls creates, in years.
    #[arg(long, value_name = "YEARS", default_value_t = 1)]
    self_signed_cert_validity: u32,
    /// Directory for the certificate that --auto-tls creates.
    #[arg(long, value_name = "DIRECTORY", default_value = "default.proxy")]
    data_dir: PathBuf,
}

/// Limits of clients' connections.
#[derive(Args)]
#[command(next_help_heading = "Client connections")]
struct ConnectionOptions {
    /// Minimum interval between client pings. Clients that ping more often are disconnected.
    #[arg(long, value_name = "DURATION", value_parser = values::duration, default_value = "5s")]
    grpc_keepalive_min_time: Duration,
    /// Idle time after which the proxy pings a client (0: never).
    #[arg(long, value_name = "DURATION", value_parser = values::duration, default_value = "2h0m0s")]
    grpc_keepalive_interval: Duration,
    /// How long the proxy waits for a client's response to a ping (0: no limit).
    #[arg(long, value_name = "DURATION", value_parser = values::duration, default_value = "20s")]
    grpc_keepalive_timeout: Duration,
    /// Maximum number of concurrent streams per connection, up to 262144.
    #[arg(long, value_name = "NUMBER", default_value_t = u32::MAX)]
    max_concurrent_streams: u32,
}

/// Flags of etcd that have no effect.
#[derive(Args)]
#[command(next_help_heading = "etcd flags that have no effect (the proxy logs a warning)")]
pub(super) struct IgnoredOptions {
    /// Ignored: the proxy pings the cluster after 6 s of silence.
    #[arg(long, value_name = "DURATION")]
    dial_keepalive_time: Option<String>,
    /// Ignored: the proxy always waits 3 s for the cluster's response to a ping.
    #[arg(long, value_name = "DURATION")]
    dial_keepalive_timeout: Option<String>,
    /// Ignored: the proxy pings the cluster after 6 s of silence.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    permit_without_stream: Option<String>,
    /// Ignored: only members serve profiles.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    enable_pprof: Option<String>,
    /// Ignored: the proxy forwards all linearizable reads to the cluster.
    #[arg(long, value_name = "PREFIX")]
    experimental_leasing_prefix: Option<String>,
    /// Ignored: the proxy does not log requests.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    experimental_enable_grpc_logging: Option<String>,
}

impl IgnoredOptions {
    /// A warning for each flag that this proxy ignores, if its value would have an effect in etcd's
    /// proxy.
    pub(super) fn warnings(&self) -> Vec<String> {
        let flags = [
            ("dial-keepalive-time", &self.dial_keepalive_time),
            ("dial-keepalive-timeout", &self.dial_keepalive_timeout),
            ("permit-without-stream", &self.permit_without_stream),
            ("enable-pprof", &self.enable_pprof),
            ("experimental-leasing-prefix", &self.experimental_leasing_prefix),
            ("experimental-enable-grpc-logging", &self.experimental_enable_grpc_logging),
        ];
        let is_off = |value: &String| ["", "0", "0s", "false"].contains(&&**value);
        let is_on = |value: &Option<String>| value.as_ref().is_some_and(|value| !is_off(value));
        let flags = flags.into_iter().filter(|(_, value)| is_on(value));
        flags
            .map(|(name, _)| format!("--{name} has no effect: see `urd grpc-proxy start --help`"))
            .collect()
    }
}

impl GrpcOptions {
    /// Validates the flags, and turns them into the proxy's configuration.
    pub fn check(&self) -> Result<GrpcProxy, String> {
        let tls = self.tls.check()?;
        let is_encrypted = tls.has_certificate() || self.tls.auto_tls;
        let address = listen_address("--listen-addr", &self.listen_addr)?;
        let advertised_address = self
            .advertise_client_url
            .clone()
            .unwrap_or_else(|| advertised_address(&self.listen_addr, address));
        let mut listeners = vec![ProxyListener { scope: Scope::Clients, address, is_encrypted }];
        if !self.metrics_addr.is_empty() {
            let url = Url::parse(&self.metrics_addr).map_err(|error| {
                format!("--metrics-addr: {error}: write it like http://127.0.0.1:23791")
            })?;
            if url.is_encrypted() && !is_encrypted {
                return Err(format!("--metrics-addr: {url} needs --cert-file and --key-file"));
            }
            let address = join_host_port(url.host(), url.port());
            listeners.push(ProxyListener {
                scope: Scope::Metrics,
                address: listen_address("--metrics-addr", &address)?,
                is_encrypted: url.is_encrypted(),
            });
        }
        let self_signed =
            (self.tls.auto_tls && !tls.has_certificate()).then(|| SelfSignedCertificate {
                directory: self.tls.data_dir.join("fixtures").join("proxy"),
                validity_years: self.tls.self_signed_cert_validity,
            });
        Ok(GrpcProxy {
            listeners,
            tls,
            self_signed,
            cluster: self.cluster.cluster_settings()?,
            sync_interval: self.cluster.endpoints_auto_sync_interval,
            settings: ProxySettings {
                sent_bytes_max: self.cluster.max_send_bytes,
                received_bytes_max: self.cluster.max_recv_bytes,
                advertised_address,
                port_on_all_addresses: (self.advertise_client_url.is_none()
                    && address.ip().is_unspecified())
                .then_some(address.port()),
                namespace: self.namespace.clone().into(),
                resolver: self.resolver()?,
                is_read_order_enforced: self.experimental_serializable_ordering,
            },
            connections: net::Options {
                // Accept at least 4 MiB from clients. A request over `--max-send-bytes` then fails
                // when it is forwarded, not when it is received, and so gets the same error text as
                // in etcd's proxy.
                message_bytes_max: self.cluster.max_send_bytes.max(4 << 20),
                keepalive_min_time: self.connections.grpc_keepalive_min_time,
                keepalive_interval: self.connections.grpc_keepalive_interval,
                keepalive_timeout: self.connections.grpc_keepalive_timeout,
                streams_max: self.connections.max_concurrent_streams,
                memory: Pool::new(MemoryPlan::of(memory_limit::of(None)).pool),
                origins: origins(&self.cors)?,
                ..net::Options::default()
            },
        })
    }

    /// How this proxy registers in the cluster's keys, so that proxies list each other in
    /// `MemberList`. `None`: it does not.
    fn resolver(&self) -> Result<Option<RegistrationSettings>, String> {
        match (self.resolver_prefix.as_str(), self.resolver_ttl) {
            ("", 0) => Ok(None),
            ("", _) => Err("--resolver-ttl needs a --resolver-prefix".into()),
            (_, 0) => Err("--resolver-prefix needs a --resolver-ttl of 1 or more".into()),
            _ if self.advertise_client_url.as_deref() == Some("") => {
                Err("--resolver-prefix needs an --advertise-client-url".into())
            }
            (prefix, ttl) => Ok(Some(RegistrationSettings { prefix: prefix.to_owned(), ttl })),
        }
    }
}

impl ClusterOptions {
    /// The endpoints and TLS settings of the cluster that the proxy forwards to. An endpoint
    /// without a scheme uses TLS if a TLS flag is set.
    fn cluster_settings(&self) -> Result<SourceCluster, String> {
        if self.cert.is_some() != self.key.is_some() {
            return Err("--cert and --key must both be present or both absent".into());
        }
        if let Some(path) = &self.cert {
            let names = CertificateNames::read(path).map_err(|error| format!("--cert: {error}"))?;
            if !names.common_name.is_empty() {
                return Err(format!(
                    "--cert: cert has non empty Common Name ({}): {}: members would treat clients without a token as this \
                     user; issue a certificate without a common name",
                    names.common_name,
                    path.display()
                ));
            }
        }
        let is_encrypted =
            self.cert.is_some() || self.cacert.is_some() || self.insecure_skip_tls_verify;
        let scheme = if is_encrypted { "https" } else { "http" };
        let endpoints = self.discovery.endpoints(&self.endpoints)?;
        let endpoints: Vec<Url> = endpoints
            .iter()
            .map(|endpoint| {
                let url = if has_scheme(endpoint) {
                    endpoint.clone()
                } else {
                    format!("{scheme}://{endpoint}")
                };
                Url::parse(&url).map_err(|error| format!("--endpoints: {error}"))
            })
            .collect::<Result<_, _>>()?;
        if endpoints.is_empty() {
            return Err("--endpoints is empty".into());
        }
        if (self.cert.is_some() || self.cacert.is_some())
            && !endpoints.iter().any(Url::is_encrypted)
        {
            return Err("--cert and --cacert need an https:// URL in --endpoints".into());
        }
        let tls = tls::Settings {
            client_cert_file: self.cert.clone(),
            client_key_file: self.key.clone(),
            trusted_ca_file: self.cacert.clone(),
            skip_server_verification: self.insecure_skip_tls_verify,
            ..tls::Settings::default()
        };
        Ok(SourceCluster { endpoints, tls, login: Default::default(), ca_flag: "--cacert" })
    }
}

impl TlsOptions {
    fn check(&self) -> Result<tls::Settings, String> {
        if self.cert_file.is_some() != self.key_file.is_some() {
            return Err("--cert-file and --key-file must both be present or both absent".into());
        }
        if self.cert_file.is_none() && self.trusted_ca_file.is_some() {
            return Err("--trusted-ca-file needs --cert-file and --key-file".into());
        }
        // Without a CA, clients are not asked for the certificates that the list would refuse.
        if self.trusted_ca_file.is_none() && self.client_crl_file.is_some() {
            return Err("--client-crl-file needs --trusted-ca-file".into());
        }
        if self.auto_tls && self.self_signed_cert_validity == 0 {
            return Err("--self-signed-cert-validity must be 1 or more".into());
        }
        let max_version = match &*self.tls_max_version {
            "" => TlsVersion::Tls13,
            text => {
                TlsVersion::parse(text).map_err(|error| format!("--tls-max-version: {error}"))?
            }
        };
        if self.tls_min_version > max_version {
            let min_version = self.tls_min_version;
            return Err(format!(
                "min version ({min_version}) is greater than max version ({max_version}): raise --tls-max-version or lower \
                 --tls-min-version"
            ));
        }
        let suites = self.listen_cipher_suites.iter().filter(|name| !name.is_empty());
        let cipher_suites: Vec<CipherSuite> = suites
            .map(|name| {
                let suite = CipherSuite::parse(name)?;
                if suite.is_supported() {
                    Ok(suite)
                } else {
                    Err(format!("Urd does not support {name}"))
                }
            })
            .collect::<Result<_, _>>()
            .map_err(|error| format!("--listen-cipher-suites: {error}"))?;
        if self.tls_min_version == TlsVersion::Tls13 && !cipher_suites.is_empty() {
            return Err("cipher suites cannot be configured when only TLS1.3 is enabled".into());
        }
        Ok(tls::Settings {
            cert_file: self.cert_file.clone(),
            key_file: self.key_file.clone(),
            trusted_ca_file: self.trusted_ca_file.clone(),
            crl_file: self.client_crl_file.clone(),
            cipher_suites,
            min_version: self.tls_min_version,
            max_version,
            ..tls::Settings::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};
    use urd_client::tls::authority::{Authority, CertificateRequest};

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: GrpcOptions,
    }

    fn read(flags: &[&str]) -> Result<GrpcProxy, String> {
        let line = Line::try_parse_from([&["x"], flags].concat());
        line.map_err(|error| error.to_string())?.options.check()
    }

    #[test]
    fn endpoints_without_a_scheme_use_tls_if_a_flag_requires_it() {
        Line::command().debug_assert();
        let urls = |flags: &[&str]| {
            let proxy = read(flags).unwrap();
            proxy.cluster.endpoints.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(urls(&[]), ["http://127.0.0.1:2379"]);
        let list = "--endpoints=a:1,http://b:2,[::1]:3";
        assert_eq!(urls(&[list]), ["http://a:1", "http://b:2", "http://[::1]:3"]);
        assert_eq!(urls(&[list, "--cacert", "x"])[0], "https://a:1");
        assert_eq!(urls(&[list, "--cacert=", "--cert=", "--trusted-ca-file="])[0], "http://a:1");
        assert_eq!(urls(&[list, "--insecure-skip-tls-verify"])[0], "https://a:1");
    }

    #[test]
    fn a_proxy_advertises_its_own_address_by_default() {
        let advertised = |flags: &[&str]| read(flags).unwrap().settings.advertised_address;
        assert_eq!(advertised(&[]), "127.0.0.1:23790");
        assert_eq!(advertised(&["--listen-addr=localhost:7"]), "127.0.0.1:7");
        assert_eq!(advertised(&["--listen-addr=10.0.0.1:7"]), "10.0.0.1:7");
        assert_eq!(
            advertised(&["--listen-addr=:7"]),
            format!("{}:7", crate::addresses::host_name())
        );
        assert_eq!(advertised(&["--advertise-client-url="]), "");
    }

    #[test]
    fn errors_name_the_invalid_flag() {
        let error = |flags: &[&str]| read(flags).err().unwrap();
        assert!(error(&["--listen-addr=nonsense"]).contains("--listen-addr nonsense"));
        assert!(error(&["--client-crl-file=x"]).contains("needs --trusted-ca-file"));
        assert!(error(&["--cacert=x", "--endpoints=http://a:1"]).contains("need an https:// URL"));
        assert!(error(&["--cert=x"]).contains("--cert and --key"));
        assert!(error(&["--cert-file=x"]).contains("--cert-file and --key-file"));
        assert!(error(&["--metrics-addr=https://127.0.0.1:1"]).contains("needs --cert-file"));
        assert!(
            error(&["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"]).contains("greater")
        );
        assert!(error(&["--grpc-keepalive-interval=soon"]).contains("soon"));
    }

    #[test]
    fn a_certificate_with_a_common_name_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::new("test").unwrap();
        for (name, is_accepted) in [("root", false), ("", true)] {
            let issued = authority.issue(&CertificateRequest::new(name, &["localhost"])).unwrap();
            let path = directory.path().join("proxy.pem");
            std::fs::write(&path, issued.certificate).unwrap();
            let read = read(&[&format!("--cert={}", path.display()), "--key=x"]);
            assert_eq!(read.is_ok(), is_accepted);
            if let Err(error) = read {
                assert!(error.contains("non empty Common Name (root)"), "{error}");
            }
        }
    }
}
