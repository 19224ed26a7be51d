//! The TLS flags for clients and peers, and their checks against each other and the URLs.

use std::net::IpAddr;

use urd_settings::tls::{self, CipherSuite, TlsVersion};
use urd_settings::values;

use super::failure::{ConfigFailure, invalid};
use super::origin::FlagOrigin;
use super::settings::FlagValues;
use super::{Config, ListenUrl, features, gates};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    /// TLS settings for client and metrics URLs with `https://`.
    pub client: tls::Settings,
    /// TLS settings for peer URLs with `https://`, and for connections to other members.
    pub peer: tls::Settings,
    /// `--auto-tls`: this member generates a self-signed certificate for its client port.
    pub client_auto: bool,
    /// `--peer-auto-tls`: this member generates a self-signed certificate for its peer port.
    pub peer_auto: bool,
    /// Validity of a generated certificate in years.
    pub self_signed_years: u32,
}

/// The names of one set of TLS flags: those for clients (`cert-file`, ...) or those for peers
/// (`peer-cert-file`, ...).
pub(super) struct TlsFlagNames {
    pub(super) cert_file: &'static str,
    pub(super) key_file: &'static str,
    client_cert_file: &'static str,
    client_key_file: &'static str,
    pub(super) trusted_ca_file: &'static str,
    pub(super) client_cert_auth: &'static str,
    crl_file: &'static str,
    allowed_common_names: &'static str,
    allowed_hostnames: &'static str,
    skip_client_san_verification: &'static str,
    pub(super) auto_tls: &'static str,
}

pub(super) const CLIENT_FLAGS: TlsFlagNames = TlsFlagNames {
    cert_file: "cert-file",
    key_file: "key-file",
    client_cert_file: "client-cert-file",
    client_key_file: "client-key-file",
    trusted_ca_file: "trusted-ca-file",
    client_cert_auth: "client-cert-auth",
    crl_file: "client-crl-file",
    allowed_common_names: "client-cert-allowed-cn",
    allowed_hostnames: "client-cert-allowed-hostname",
    skip_client_san_verification: "client-skip-client-san-verification",
    auto_tls: "auto-tls",
};

pub(super) const PEER_FLAGS: TlsFlagNames = TlsFlagNames {
    cert_file: "peer-cert-file",
    key_file: "peer-key-file",
    client_cert_file: "peer-client-cert-file",
    client_key_file: "peer-client-key-file",
    trusted_ca_file: "peer-trusted-ca-file",
    client_cert_auth: "peer-client-cert-auth",
    crl_file: "peer-crl-file",
    allowed_common_names: "peer-cert-allowed-cn",
    allowed_hostnames: "peer-cert-allowed-hostname",
    skip_client_san_verification: "peer-skip-client-san-verification",
    auto_tls: "peer-auto-tls",
};

pub(super) fn build(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<Tls, ConfigFailure> {
    let common = versions_and_cipher_suites(settings, warnings)?;
    let client = CLIENT_FLAGS.read(settings, &common)?;
    let peer = PEER_FLAGS.read(settings, &common)?;
    Ok(Tls {
        client,
        peer: tls::Settings { local_address: local_address(settings, warnings)?, ..peer },
        client_auto: settings.read(CLIENT_FLAGS.auto_tls, values::boolean)?,
        peer_auto: settings.read(PEER_FLAGS.auto_tls, values::boolean)?,
        self_signed_years: self_signed_years(settings)?,
    })
}

/// As in etcd, zero in the configuration file means one year.
fn self_signed_years(settings: &FlagValues) -> Result<u32, ConfigFailure> {
    const NAME: &str = "self-signed-cert-validity";
    let is_in_file = matches!(settings.origin(NAME), FlagOrigin::File { .. });
    settings.read(NAME, |text| match values::unsigned(text)? {
        0 if is_in_file => Ok(1),
        years => u32::try_from(years).map_err(|_| "value out of range".to_owned()),
    })
}

/// The source address of peer connections: as in etcd, the first advertised peer IP address that is
/// neither loopback nor unspecified. `None` without such an address, or without the feature gate
/// `SetMemberLocalAddr`.
fn local_address(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<Option<IpAddr>, ConfigFailure> {
    if !features::is_on(settings, gates::LOCAL_ADDRESS)? {
        return Ok(None);
    }
    let urls = settings.read("initial-advertise-peer-urls", values::urls)?;
    let mut addresses = urls.iter().filter_map(|url| url.host().parse::<IpAddr>().ok());
    let address = addresses.find(|address| !address.is_loopback() && !address.is_unspecified());
    // Warn only if the gate is set by its name, and not through `AllAlpha`.
    if address.is_none() && settings.text("feature-gates").contains(gates::LOCAL_ADDRESS) {
        let text = "SetMemberLocalAddr has no effect: --initial-advertise-peer-urls has only names or loopback addresses";
        warnings.push(text.to_owned());
    }
    Ok(address)
}

/// The settings that clients and peers share.
fn versions_and_cipher_suites(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<tls::Settings, ConfigFailure> {
    let default = tls::Settings::default();
    let mut min_version = settings
        .read_optional("tls-min-version", TlsVersion::parse)?
        .unwrap_or(default.min_version);
    let max_version = settings
        .read_optional("tls-max-version", TlsVersion::parse)?
        .unwrap_or(default.max_version);
    if min_version > max_version {
        return invalid(format!(
            "min version ({min_version}) is greater than max version ({max_version}): raise \
             --tls-max-version or lower --tls-min-version"
        ));
    }
    let listed_suites: Vec<CipherSuite> = settings.read("cipher-suites", |text| {
        values::list(text).iter().map(|name| CipherSuite::parse(name)).collect::<Result<_, _>>()
    })?;
    if min_version == TlsVersion::Tls13 && !listed_suites.is_empty() {
        return invalid(
            "cipher suites cannot be configured when only TLS1.3 is enabled: remove \
             --cipher-suites",
        );
    }
    let (supported, unsupported): (Vec<_>, Vec<_>) =
        listed_suites.into_iter().partition(|suite| suite.is_supported());
    if !unsupported.is_empty() {
        let names: Vec<&str> = unsupported.iter().map(|suite| suite.name()).collect();
        let names = names.join(",");
        if supported.is_empty() && max_version == TlsVersion::Tls13 {
            // No listed cipher suite is supported, so turn TLS 1.2 off: an empty list of suites
            // would allow all of them.
            min_version = TlsVersion::Tls13;
            warnings
                .push("--cipher-suites has no supported suite: only TLS 1.3 is used".to_owned());
        } else if supported.is_empty() {
            return invalid(format!(
                "--cipher-suites has only unsupported suites: {names}; use suites with ECDHE and GCM \
                 or CHACHA20, or remove the flag"
            ));
        }
        warnings
            .push(format!("--cipher-suites has unsupported suites, which are ignored: {names}"));
    }
    Ok(tls::Settings { cipher_suites: supported, min_version, max_version, ..default })
}

impl TlsFlagNames {
    /// The flags whose only purpose is to keep the wrong clients or peers out.
    pub(super) fn restricting(&self) -> [&'static str; 4] {
        [self.client_cert_auth, self.crl_file, self.allowed_common_names, self.allowed_hostnames]
    }

    /// Reads this set of flags on top of the `common` versions and cipher suites. As in etcd,
    /// certificate files take precedence over auto TLS.
    fn read(
        &self,
        settings: &FlagValues,
        common: &tls::Settings,
    ) -> Result<tls::Settings, ConfigFailure> {
        let file = |name| settings.path(name);
        let list = |name| values::list(settings.text(name));
        let is_auto = settings.read(self.auto_tls, values::boolean)?;
        let given = tls::Settings {
            cert_file: file(self.cert_file),
            key_file: file(self.key_file),
            client_cert_file: file(self.client_cert_file),
            client_key_file: file(self.client_key_file),
            trusted_ca_file: file(self.trusted_ca_file),
            client_cert_auth: settings.read(self.client_cert_auth, values::boolean)?,
            crl_file: file(self.crl_file),
            allowed_common_names: list(self.allowed_common_names),
            allowed_hostnames: list(self.allowed_hostnames),
            skip_client_san_verification: settings
                .read(self.skip_client_san_verification, values::boolean)?,
            ..common.clone()
        };
        Ok(if is_auto && !given.has_certificate() { common.clone() } else { given })
    }

    fn validate(&self, settings: &tls::Settings) -> Result<(), String> {
        let TlsFlagNames { client_cert_file, client_key_file, .. } = self;
        if settings.client_cert_file.is_some() != settings.client_key_file.is_some() {
            return Err(format!(
                "--{client_cert_file} and --{client_key_file} must both be present or both absent"
            ));
        }
        if !settings.allowed_common_names.is_empty() && !settings.allowed_hostnames.is_empty() {
            return Err(format!(
                "--{} and --{} are mutually exclusive",
                self.allowed_common_names, self.allowed_hostnames
            ));
        }
        Ok(())
    }

    /// Warns, as etcd does, of the URLs without TLS that are served beside those with it.
    fn warn_of_unencrypted_urls(
        &self,
        urls: &[ListenUrl],
        settings: &tls::Settings,
        warnings: &mut Vec<String>,
    ) {
        for url in urls.iter().filter(|url| !url.is_encrypted()) {
            if settings.has_certificate() {
                warnings.push(format!(
                    "scheme is http or unix while key and cert files are present; ignoring key and \
                     cert files for {url}"
                ));
            }
            if settings.client_cert_auth {
                warnings.push(format!(
                    "scheme is http or unix while --{} is enabled; ignoring client cert auth for {url}",
                    self.client_cert_auth
                ));
            }
        }
    }
}

impl Config {
    /// Whether a URL for clients or metrics uses TLS.
    pub fn has_encrypted_clients(&self) -> bool {
        let urls =
            [&self.listen_client_urls, &self.listen_client_http_urls, &self.listen_metrics_urls];
        urls.into_iter().flatten().any(ListenUrl::is_encrypted)
    }

    pub(super) fn validate_tls(&self) -> Result<(), ConfigFailure> {
        let Tls { client, peer, client_auto, peer_auto, self_signed_years } = &self.tls;
        // Contradictory client flags are an error only if a URL uses them.
        if self.has_encrypted_clients() {
            CLIENT_FLAGS.validate(client).map_err(ConfigFailure::Invalid)?;
        }
        PEER_FLAGS.validate(peer).map_err(ConfigFailure::Invalid)?;
        if *self_signed_years == 0 && (*client_auto || *peer_auto) {
            return invalid(
                "selfSignedCertValidity is invalid,it should be greater than 0: set \
                 --self-signed-cert-validity to a number of years",
            );
        }
        self.require_certificates()
    }

    /// Fails if a listen URL uses TLS, and the member has no certificate for it. The error texts
    /// are etcd's.
    fn require_certificates(&self) -> Result<(), ConfigFailure> {
        let has_client_certificate = self.tls.client.has_certificate() || self.tls.client_auto;
        let has_peer_certificate = self.tls.peer.has_certificate() || self.tls.peer_auto;
        let first_tls_url =
            |urls: &[ListenUrl]| urls.iter().find(|url| url.is_encrypted()).cloned();
        let error = if !has_client_certificate
            && let Some(url) = first_tls_url(&self.listen_client_urls)
                .or_else(|| first_tls_url(&self.listen_client_http_urls))
        {
            format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with \
                 HTTPS scheme"
            )
        } else if !has_client_certificate
            && let Some(url) = first_tls_url(&self.listen_metrics_urls)
        {
            format!(
                "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure \
                 url {url}"
            )
        } else if !has_peer_certificate && let Some(url) = first_tls_url(&self.listen_peer_urls) {
            format!(
                "cannot listen on TLS for {url}: KeyFile and CertFile are not presented; set \
                 --peer-cert-file and --peer-key-file"
            )
        } else {
            return Ok(());
        };
        invalid(error)
    }

    /// Warns of TLS flags without effect.
    pub(super) fn warn_of_tls(&self, warnings: &mut Vec<String>) {
        let Tls { client, peer, client_auto, peer_auto, .. } = &self.tls;
        let client_urls = [&self.listen_client_urls[..], &self.listen_client_http_urls].concat();
        CLIENT_FLAGS.warn_of_unencrypted_urls(&client_urls, client, warnings);
        PEER_FLAGS.warn_of_unencrypted_urls(&self.listen_peer_urls, peer, warnings);
        for (side, settings, is_auto) in
            [("client", client, client_auto), ("peer", peer, peer_auto)]
        {
            if *is_auto && settings.has_certificate() {
                warnings.push(format!("ignoring {side} auto TLS since certs given"));
            }
        }
    }
}
