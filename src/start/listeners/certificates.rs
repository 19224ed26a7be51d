//! The member's certificates: loads them, and reloads them when their files change.

use std::sync::Arc;

use urd_client::tls::{self, ServerDomain, TlsIdentity};
use urd_config::{Config, Discovery, ListenAddress, ListenUrl};
use urd_system::certificate::own_certificate;

use crate::error::RunError;

/// The subdirectory of the data directory for self-signed certificates. etcd uses the same name.
pub const SELF_SIGNED_DIR: &str = "fixtures";

pub struct Certificates {
    /// `None` if no client address uses TLS.
    pub client: Option<Arc<TlsIdentity>>,
    /// The TLS settings for connections with peers. Needed even if this member's peer URLs use no
    /// TLS, since a peer's may.
    pub peer: Arc<TlsIdentity>,
}

impl Certificates {
    /// With auto TLS and no configured certificate, uses a self-signed one in the data directory.
    pub fn load(config: &Config, is_first_start: bool) -> Result<Self, RunError> {
        let tls_flags = &config.tls;
        let load_identity = |purpose, settings: &tls::Settings, is_auto, urls: &[&[ListenUrl]]| {
            let identity = if is_auto && !settings.has_certificate() {
                let directory = config.data_dir.join(SELF_SIGNED_DIR).join(purpose);
                let hosts = hosts(urls);
                own_certificate(&directory, purpose, settings, &hosts, tls_flags.self_signed_years)?
            } else {
                TlsIdentity::load(settings)?
            };
            if let Some(certificate) = &identity.settings().cert_file {
                let client_cert_auth = settings.needs_client_certificate();
                tracing::info!(purpose, certificate = %certificate.display(), client_cert_auth, "TLS is set up");
            }
            tls::watch(&identity, purpose);
            Ok::<_, RunError>(identity)
        };
        let client = config.has_encrypted_clients().then(|| {
            let urls = [&config.listen_client_urls[..], &config.listen_client_http_urls[..]];
            load_identity("client", &tls_flags.client, tls_flags.client_auto, &urls)
        });
        let server_domain = match &config.discovery {
            // As in etcd, peers' certificates must name the `--discovery-srv` domain at the
            // member's first start. At later starts they may name the peer's host instead.
            Some(Discovery::Dns(domain)) if tls_flags.peer.trusted_ca_file.is_none() => {
                Some(ServerDomain { name: domain.name.clone(), is_required: is_first_start })
            }
            _ => None,
        };
        let peer_settings = tls::Settings { server_domain, ..tls_flags.peer.clone() };
        let peer = load_identity(
            "peer",
            &peer_settings,
            tls_flags.peer_auto,
            &[&config.listen_peer_urls],
        )?;
        Ok(Self { client: client.transpose()?, peer })
    }

    /// Checks that the files of the flags can be loaded. Creates no certificate, and watches none.
    pub fn check(config: &Config) -> Result<(), tls::Error> {
        if config.has_encrypted_clients() {
            TlsIdentity::load(&config.tls.client)?;
        }
        TlsIdentity::load(&config.tls.peer).map(drop)
    }
}

/// The hosts in URLs. Unix sockets have none.
fn hosts<'a>(urls: &[&'a [ListenUrl]]) -> Vec<&'a str> {
    let addresses = urls.iter().copied().flatten();
    let addresses = addresses.filter(|url| matches!(url.address(), ListenAddress::Tcp(_)));
    addresses.map(|url| url.url().host()).collect()
}
