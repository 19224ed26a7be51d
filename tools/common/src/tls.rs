//! TLS of the tools, with etcdctl's flags and rules.
//!
//! The flags fill the same [`Settings`] as those of the server, and [`urd_client::tls`] reads the
//! files. The system's certificate authorities are trusted unless `--cacert` names others.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig};
use urd_client::call::causes;
pub use urd_client::connect::Encryption;
use urd_client::tls::{ALERT_RECEIVED, Error, Flaw, Settings, TlsFailure, TlsIdentity};

use crate::target::{EndpointTarget, TlsUse};

/// The loaded TLS configuration with which a command-line tool connects to its endpoints.
#[derive(Clone, Debug)]
pub struct ClientTls {
    /// The configuration from the TLS flags. `None` if no flag is set.
    config_from_flags: Option<Arc<ClientConfig>>,
    /// The default configuration, for endpoints that require TLS although no flag configures it.
    /// Loaded at the first use.
    default_config: Arc<OnceLock<Arc<ClientConfig>>>,
    alpn_protocol: &'static [u8],
    /// Whether the flags name a CA or a client certificate.
    has_certificates: bool,
}

/// Why TLS cannot be used for a connection.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(transparent)]
    Files(#[from] Error),
    #[error("{0:?} cannot be the name in a certificate")]
    Name(String),
    #[error(
        "certificates are given, but the connection to {0} would not be encrypted; use an https:// \
         endpoint, or remove the TLS flags and their ETCDCTL_ variables"
    )]
    Unencrypted(String),
}

/// ALPN name of HTTP/2. gRPC servers require it.
pub const HTTP_2: &[u8] = b"h2";
/// ALPN name of HTTP/1.1.
pub const HTTP_1: &[u8] = b"http/1.1";

fn load_config(settings: &Settings, alpn_protocol: &[u8]) -> Result<Arc<ClientConfig>, TlsError> {
    let identity = TlsIdentity::load(settings)?;
    // Fail early for a CA file without certificates: every handshake would fail, with an error that
    // does not name the file.
    let empty_ca_file =
        identity.warnings().into_iter().find(|it| matches!(it.flaw, Flaw::Empty(_)));
    if let Some(warning) = empty_ca_file
        && !settings.skip_server_verification
    {
        return Err(Error::from(warning).into());
    }
    let mut config = (*identity.client()).clone();
    config.alpn_protocols = vec![alpn_protocol.to_vec()];
    Ok(Arc::new(config))
}

impl ClientTls {
    /// Reads the files of `settings`. Endpoints without a scheme use TLS if any setting differs
    /// from its default.
    pub fn load(settings: &Settings, alpn_protocol: &'static [u8]) -> Result<ClientTls, TlsError> {
        if *settings == Settings::default() {
            return Ok(ClientTls::none(alpn_protocol));
        }
        ClientTls::load_secure(settings, alpn_protocol)
    }

    /// Reads the files of `settings`. Endpoints without a scheme use TLS, as with
    /// `--insecure-transport=false`.
    pub fn load_secure(
        settings: &Settings,
        alpn_protocol: &'static [u8],
    ) -> Result<ClientTls, TlsError> {
        let config_from_flags = Some(load_config(settings, alpn_protocol)?);
        let has_certificates =
            settings.trusted_ca_file.is_some() || settings.client_cert_file.is_some();
        Ok(ClientTls { config_from_flags, has_certificates, ..ClientTls::none(alpn_protocol) })
    }

    /// Settings without any TLS flags: only endpoints that require TLS use it.
    pub fn none(alpn_protocol: &'static [u8]) -> ClientTls {
        ClientTls {
            config_from_flags: None,
            default_config: Arc::default(),
            alpn_protocol,
            has_certificates: false,
        }
    }

    /// The TLS settings for connections to `target`, or `None` for plain text. Like etcdctl, a
    /// client that uses TLS for its `first` endpoint uses it for all, whatever their schemes are.
    ///
    /// Whereas etcdctl ignores certificates for `http://`, they forbid plain text here. They are
    /// often exported for all commands, so the local machine is exempt.
    pub fn encryption(
        &self,
        target: &EndpointTarget,
        first: &EndpointTarget,
    ) -> Result<Option<Encryption>, TlsError> {
        let config = match self.config_for(target.tls_use)? {
            Some(config) => Some(config),
            None => self.config_for(first.tls_use)?,
        };
        let name = target.server_name();
        let Some(config) = config else {
            let is_forbidden = self.has_certificates && !is_local(&name);
            return if is_forbidden { Err(TlsError::Unencrypted(name)) } else { Ok(None) };
        };
        let name = ServerName::try_from(name.clone()).map_err(|_| TlsError::Name(name))?;
        Ok(Some(Encryption { config, name }))
    }

    /// `None` for plain text.
    fn config_for(&self, tls_use: TlsUse) -> Result<Option<Arc<ClientConfig>>, TlsError> {
        match (tls_use, &self.config_from_flags) {
            (TlsUse::Never, _) | (TlsUse::IfConfigured, None) => Ok(None),
            (_, Some(config)) => Ok(Some(config.clone())),
            (TlsUse::Always, None) => {
                if let Some(config) = self.default_config.get() {
                    return Ok(Some(config.clone()));
                }
                let config = load_config(&Settings::default(), self.alpn_protocol)?;
                Ok(Some(self.default_config.get_or_init(|| config).clone()))
            }
        }
    }
}

fn is_local(host: &str) -> bool {
    host == "localhost"
        || host.parse().is_ok_and(|it: IpAddr| it.is_loopback() || it.is_unspecified())
}

/// The root cause of an error, for use in a sentence: `connection refused` instead of
/// `transport error`. A TLS error comes with advice on how to fix it.
pub fn first_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let without_advice = || as_sentence_part(&causes(error).last().unwrap_or(error).to_string());
    causes(error).find_map(explain).unwrap_or_else(without_advice)
}

/// An error of the system without its number, for use in a sentence: `connection refused`.
fn as_sentence_part(error: &str) -> String {
    let text = error.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    match (letters.next(), letters.next()) {
        // Lower the first letter, unless the text begins with an abbreviation such as `TLS`.
        (Some(first), Some(second)) if !second.is_uppercase() => {
            let rest = text.get(first.len_utf8()..).unwrap_or_default();
            format!("{}{rest}", first.to_lowercase())
        }
        _ => text.to_owned(),
    }
}

/// The text of a TLS error, with advice on how to fix it. `None` for other errors.
pub(crate) fn explain(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let Some(failure) = TlsFailure::of(error) else {
        // The h2 crate keeps only the text of an error, so look for a TLS alert in the text.
        return explain_alert(&error.to_string());
    };
    Some(match &failure.0 {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "the server's certificate is from a CA that is not trusted; pass the CA's certificate with --cacert".into()
        }
        rustls::Error::InvalidCertificate(_) => {
            format!("the server's certificate is not accepted: {failure}")
        }
        rustls::Error::InvalidMessage(_) => NO_TLS.into(),
        _ => explain_alert(&failure.to_string()).unwrap_or_else(|| format!("TLS: {failure}")),
    })
}

const NO_TLS: &str = "the server does not speak TLS at this address";

/// Explains why a server has refused the TLS handshake. `None` unless the error `text` reports a
/// received TLS alert.
fn explain_alert(text: &str) -> Option<String> {
    let (_, alert) = text.split_once(ALERT_RECEIVED)?;
    Some(if alert.contains("certificate") && !alert.ends_with("is revoked") {
        format!(
            "the server requires a client certificate that it trusts; pass --cert and --key ({alert})"
        )
    } else {
        format!("the server aborted the TLS handshake ({alert})")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_encrypted(tls: &ClientTls, endpoint: &str, first: &str) -> bool {
        let target = endpoint.parse().unwrap();
        let first = first.parse().unwrap();
        tls.encryption(&target, &first).unwrap().is_some()
    }

    #[test]
    fn schemes_and_flags_decide_together() {
        let none = ClientTls::none(HTTP_2);
        let skip = Settings { skip_server_verification: true, ..Settings::default() };
        let set = ClientTls::load(&skip, HTTP_2).unwrap();
        for (endpoint, without_flags, with_flags) in [
            ("a:1", false, true),
            ("http://a:1", false, false),
            ("https://a:1", true, true),
            ("unix://a", false, true),
            ("unixs://a", true, true),
        ] {
            assert_eq!(is_encrypted(&none, endpoint, endpoint), without_flags, "{endpoint}");
            assert_eq!(is_encrypted(&set, endpoint, endpoint), with_flags, "{endpoint}");
        }
    }

    #[test]
    fn first_endpoint_decides_for_those_without_tls() {
        let none = ClientTls::none(HTTP_2);
        assert!(is_encrypted(&none, "b:1", "https://a:1"));
        assert!(is_encrypted(&none, "http://b:1", "https://a:1"));
        assert!(is_encrypted(&none, "https://b:1", "http://a:1"));
        assert!(!is_encrypted(&none, "b:1", "http://a:1"));
    }

    #[test]
    fn errors_of_the_system_fit_into_sentences() {
        let refused = std::io::Error::from_raw_os_error(111).to_string();
        assert_eq!(as_sentence_part(&refused), "connection refused");
        assert_eq!(as_sentence_part("TLS: the CA is unknown"), "TLS: the CA is unknown");
        assert_eq!(as_sentence_part(""), "");
    }

    #[test]
    fn wrong_files_are_named() {
        let settings = Settings { trusted_ca_file: Some("/no/such".into()), ..Settings::default() };
        let error = ClientTls::load(&settings, HTTP_2).unwrap_err().to_string();
        assert!(error.contains("/no/such"), "{error}");
        let settings =
            Settings { client_cert_file: Some("/no/such".into()), ..Settings::default() };
        let error = ClientTls::load(&settings, HTTP_2).unwrap_err().to_string();
        assert_eq!(
            error,
            "cannot set up TLS: KeyFile and CertFile must both be present[key: , cert: /no/such]"
        );
    }
}
