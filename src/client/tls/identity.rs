//! Creates the configurations of `rustls` from the files in [`Settings`].

use std::collections::HashSet;
use std::fmt;
use std::mem::discriminant;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use rustls::client::ResolvesClientCert;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::ServerName;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig, SignatureScheme};
use urd_settings::tls::Settings;

use super::certificate::Certificate;
use super::ciphers::{self, crypto_provider};
use super::error::{Error, Flaw, TlsFileCause, TlsFileRole, Warning};
use super::pem;
use super::period::{CertificateTime, ValidityPeriod};
use super::rules::Rules;
use super::verifier::{AcceptedServers, ClientVerifier, ExpectedName, ServerVerifier, Trusted};

/// The local TLS certificate, and the rules for peers' certificates, shared by all shards. When the
/// files change, [`watch`](super::watch()) loads them again for new connections.
pub struct TlsIdentity {
    settings: Settings,
    loaded: ArcSwap<Loaded>,
    /// Whether a reload must not bring a client certificate with a common name.
    is_anonymous: bool,
}

struct Loaded {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    files: Vec<File>,
    revoked_serials: HashSet<Vec<u8>>,
    client_has_common_name: bool,
}

/// A file with certificates that is in use.
struct File {
    role: TlsFileRole,
    path: PathBuf,
    /// The validity period of a chain's first certificate, or of each certificate of a CA file.
    periods: Vec<ValidityPeriod>,
    /// `None` for an empty CA file.
    expiry: Option<CertificateTime>,
    flaw: Option<Flaw>,
}

impl fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl TlsIdentity {
    /// Reads the TLS files that `settings` names, with blocking I/O. Files that cause
    /// [warnings](Self::warnings) are used anyway.
    pub fn load(settings: &Settings) -> Result<Arc<Self>, Error> {
        Self::load_as(settings, /* is_anonymous */ false)
    }

    /// A proxy `is_anonymous`: members would take a common name for the user of all its clients.
    pub(crate) fn load_as(settings: &Settings, is_anonymous: bool) -> Result<Arc<Self>, Error> {
        let loaded = ArcSwap::from_pointee(Loaded::read(settings)?);
        Ok(Arc::new(Self { settings: settings.clone(), loaded, is_anonymous }))
    }

    /// The configuration for incoming connections. ALPN is `h2` and `http/1.1`.
    pub fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.loaded.load().server)
    }

    /// The configuration for outgoing connections, without ALPN. Callers that need ALPN set it in a
    /// copy.
    pub fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.loaded.load().client)
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Whether the current revocation list has one of these serial numbers.
    pub fn revokes(&self, serials: &[Vec<u8>]) -> bool {
        let loaded = self.loaded.load();
        serials.iter().any(|serial| loaded.revoked_serials.contains(serial))
    }

    pub fn warnings(&self) -> Vec<Warning> {
        self.loaded.load().warnings()
    }

    /// Each file with certificates, and when it expires.
    pub(super) fn expiries(&self) -> Vec<(PathBuf, CertificateTime)> {
        let loaded = self.loaded.load();
        loaded.files.iter().filter_map(|file| Some((file.path.clone(), file.expiry?))).collect()
    }

    /// Reads all TLS files again. Fails, and keeps the old ones, if a file is unusable or would
    /// cause a new warning.
    pub fn reload(&self) -> Result<(), Error> {
        let old_warnings = self.warnings();
        let reloaded = Loaded::read(&self.settings)?;
        if self.is_anonymous && reloaded.client_has_common_name {
            return Err(Error::Setup("a proxy's --cert must not have a common name".to_owned()));
        }
        let is_known = |warning: &Warning| {
            let kind = discriminant(&warning.flaw);
            old_warnings
                .iter()
                .any(|old| old.path == warning.path && discriminant(&old.flaw) == kind)
        };
        if let Some(warning) = reloaded.warnings().into_iter().find(|it| !is_known(it)) {
            return Err(warning.into());
        }
        self.loaded.store(Arc::new(reloaded));
        Ok(())
    }
}

impl Loaded {
    fn read(settings: &Settings) -> Result<Self, Error> {
        let provider = Arc::new(crypto_provider(&settings.cipher_suites));
        let mut files = Vec::new();
        let server_certificate =
            load_key_pair(settings.cert_file.as_deref(), settings.key_file.as_deref(), &mut files)?;
        let client_certificate = load_key_pair(
            settings.client_cert_file.as_deref(),
            settings.client_key_file.as_deref(),
            &mut files,
        )?;
        // Without a separate client certificate, outgoing connections present the server's.
        let client_certificate = client_certificate.or_else(|| server_certificate.clone());
        let client_has_common_name = client_certificate.as_ref().is_some_and(|it| {
            parse_chain(&it.cert).first().is_some_and(|leaf| !leaf.common_name.is_empty())
        });
        let ca_file = settings.trusted_ca_file.as_deref();
        let chains: Vec<_> = server_certificate
            .iter()
            .chain(&client_certificate)
            .map(|it| parse_chain(&it.cert))
            .collect();
        let trusted =
            ca_file.map(|path| load_authorities(path, &chains, &mut files)).transpose()?;
        let revoked =
            settings.crl_file.as_deref().map_or(Ok(HashSet::new()), pem::read_revocations)?;
        Ok(Self {
            server: Arc::new(server_config(
                settings,
                server_certificate,
                trusted.clone(),
                revoked.clone(),
                &provider,
            )?),
            client: Arc::new(client_config(settings, client_certificate, trusted, &provider)?),
            files,
            revoked_serials: revoked,
            client_has_common_name,
        })
    }

    /// A file with several CAs is out of date only if none of them is valid now.
    fn warnings(&self) -> Vec<Warning> {
        let now = CertificateTime::now();
        let mut warnings = Vec::new();
        for File { role, path, periods, flaw, .. } in &self.files {
            let has_valid_certificate = periods.iter().any(|period| period.check(now).is_ok());
            let mut warn = |flaw| warnings.push(Warning { role: *role, path: path.clone(), flaw });
            if !has_valid_certificate
                && let Some(last_to_expire) = periods.iter().max_by_key(|period| period.not_after)
                && let Err(cause) = last_to_expire.check(now)
            {
                warn(Flaw::OutOfDate(cause));
            }
            if let Some(flaw) = flaw {
                warn(flaw.clone());
            }
        }
        warnings
    }
}

/// Without `trusted`, the system's CAs are used. `revoked` holds serial numbers.
fn server_config(
    settings: &Settings,
    own_certificate: Option<Arc<CertifiedKey>>,
    trusted: Option<Trusted>,
    revoked: HashSet<Vec<u8>>,
    provider: &Arc<CryptoProvider>,
) -> Result<ServerConfig, Error> {
    let versions = ciphers::versions(settings.min_version, settings.max_version);
    let builder = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&versions)
        .map_err(setup_error)?;
    let builder = if settings.needs_client_certificate() {
        let rules = Rules { revoked_serials: revoked, ..name_rules(settings) };
        builder.with_client_cert_verifier(Arc::new(ClientVerifier::new(trusted, rules)))
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_cert_resolver(Arc::new(OwnCertificate(own_certificate)));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // Each reload of the TLS files gets a new session ticket key, so that clients cannot resume
    // sessions that are now forbidden.
    config.ticketer = aws_lc_rs::Ticketer::new().map_err(setup_error)?;
    Ok(config)
}

fn client_config(
    settings: &Settings,
    own_certificate: Option<Arc<CertifiedKey>>,
    trusted: Option<Trusted>,
    provider: &Arc<CryptoProvider>,
) -> Result<ClientConfig, Error> {
    let versions = ciphers::versions(settings.min_version, settings.max_version);
    let accepted_servers = match trusted {
        _ if settings.skip_server_verification => AcceptedServers::Any,
        Some(trusted) => AcceptedServers::IssuedBy(trusted),
        None => AcceptedServers::IssuedBySystem(OnceLock::new()),
    };
    let verifier = ServerVerifier {
        accepted_servers,
        expected_name: expected_name(settings)?,
        rules: name_rules(settings),
    };
    let config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&versions)
        .map_err(setup_error)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_cert_resolver(Arc::new(OwnCertificate(own_certificate)));
    Ok(config)
}

fn expected_name(settings: &Settings) -> Result<ExpectedName, Error> {
    let Some(domain) = &settings.server_domain else { return Ok(ExpectedName::Host) };
    match ServerName::try_from(domain.name.trim_end_matches('.').to_owned()) {
        Ok(name) if domain.is_required => Ok(ExpectedName::Domain(name)),
        Ok(name) => Ok(ExpectedName::HostOrDomain(name)),
        Err(_) => {
            Err(Error::Setup(format!("{:?} is not a valid name in a certificate", domain.name)))
        }
    }
}

fn name_rules(settings: &Settings) -> Rules {
    Rules {
        revoked_serials: HashSet::new(),
        allowed_common_names: settings.allowed_common_names.clone(),
        allowed_hostnames: settings.allowed_hostnames.clone(),
    }
}

fn setup_error(error: impl fmt::Display) -> Error {
    Error::Setup(error.to_string())
}

/// Reads a CA file, and adds it to `files`.
fn load_authorities(
    path: &Path,
    own_chains: &[Vec<Certificate>],
    files: &mut Vec<File>,
) -> Result<Trusted, Error> {
    let (certificates, flaw) = pem::read_authorities(path)?;
    let periods = certificates.iter().map(|certificate| certificate.period).collect();
    // Appending a new CA does not help the certificates that the old one has issued.
    let in_use = own_chains.iter().filter_map(|chain| issuer_expiry(chain, &certificates)).min();
    let expiry = in_use.or_else(|| certificates.iter().map(|it| it.period.not_after).max());
    files.push(File {
        role: TlsFileRole::Authorities,
        path: path.to_owned(),
        periods,
        expiry,
        flaw,
    });
    Ok(certificates.into())
}

fn parse_chain(chain: &[impl AsRef<[u8]>]) -> Vec<Certificate> {
    chain.iter().filter_map(|der| Certificate::parse(der.as_ref()).ok()).collect()
}

/// When the first certificate of `chain` loses the last of its issuers among `authorities`.
fn issuer_expiry(chain: &[Certificate], authorities: &[Certificate]) -> Option<CertificateTime> {
    let expiry = |child: &Certificate| {
        let is_issuer = |ca: &&Certificate| {
            child.issuer == ca.subject && child.is_signed_by(ca).unwrap_or(false)
        };
        authorities.iter().filter(is_issuer).map(|ca| ca.period.not_after).max()
    };
    chain.iter().filter_map(expiry).min()
}

/// Reads a certificate chain and its key, and adds the chain's file to `files`.
fn load_key_pair(
    certificate_path: Option<&Path>,
    key_path: Option<&Path>,
    files: &mut Vec<File>,
) -> Result<Option<Arc<CertifiedKey>>, Error> {
    let (certificate_path, key_path) = match (certificate_path, key_path) {
        (None, None) => return Ok(None),
        (Some(certificate_path), Some(key_path)) => (certificate_path, key_path),
        (certificate_path, key_path) => {
            return Err(Error::Setup(format!(
                "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                key_path.unwrap_or(Path::new("")).display(),
                certificate_path.unwrap_or(Path::new("")).display()
            )));
        }
    };
    let pem::Chain { leaf, all_der, flaw } = pem::read_chain(certificate_path)?;
    let path = certificate_path.to_owned();
    if !leaf.key.is_supported() {
        let cause = TlsFileCause::UnsupportedKey(leaf.key.kind.to_string());
        return Err(Error::file(TlsFileRole::Certificate, &path, cause));
    }
    let private_key = pem::read_key(key_path)?;
    if private_key
        .public_key()
        .is_some_and(|public| public.as_ref() != leaf.key.public_key_info.as_slice())
    {
        return Err(Error::file(
            TlsFileRole::Key,
            key_path,
            TlsFileCause::OtherKey { certificate: path },
        ));
    }
    // A root in the file does not count, because the other side uses its own copy.
    let mut chain = parse_chain(&all_der);
    chain.retain(|it| it.subject != it.issuer);
    let intermediates = issuer_expiry(&chain, &chain).into_iter();
    files.push(File {
        role: TlsFileRole::Certificate,
        path,
        periods: vec![leaf.period],
        expiry: intermediates.chain([leaf.period.not_after]).min(),
        flaw,
    });
    Ok(Some(Arc::new(CertifiedKey::new(
        all_der.into_iter().map(Into::into).collect(),
        private_key,
    ))))
}

/// Sends the same certificate on all connections. `None`: sends none.
#[derive(Debug)]
struct OwnCertificate(Option<Arc<CertifiedKey>>);

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.clone()
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.clone()
    }

    fn has_certs(&self) -> bool {
        self.0.is_some()
    }
}
