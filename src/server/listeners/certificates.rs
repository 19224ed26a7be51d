//! The member's certificates: loads them, makes self-signed ones, and reloads them when their files change.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use urd_client::tls::authority::self_signed;
use urd_client::tls::{self, Cause, Flaw, Identity, OutOfDate, ServerDomain, Warning};

use crate::config::{Config, Discovery, ListenAddress, ListenUrl};
use crate::server::data_dir::{io_error, make_private};
use crate::server::error::RunError;

/// The directory of self-signed certificates, as in etcd.
pub const DIRECTORY: &str = "fixtures";

pub struct Certificates {
    /// The identity towards clients. `None` if no address for clients uses TLS.
    pub client: Option<Arc<Identity>>,
    /// The identity towards other members. Needed even if this member's own peer URLs do not use TLS, since those of others may.
    pub peer: Arc<Identity>,
}

impl Certificates {
    pub fn load(config: &Config, is_first_start: bool) -> Result<Self, RunError> {
        let flags = &config.tls;
        let load = |purpose, settings: &tls::Settings, is_auto, urls: &[&[ListenUrl]]| {
            let identity = if is_auto && !settings.has_certificate() {
                let directory = config.data_dir.join(DIRECTORY).join(purpose);
                let hosts = hosts(urls);
                own_certificate(&directory, purpose, settings, &hosts, flags.self_signed_years)?
            } else {
                Identity::load(settings)?
            };
            if let Some(certificate) = &identity.settings().cert_file {
                let client_cert_auth = settings.needs_client_certificate();
                tracing::info!(purpose, ?certificate, client_cert_auth, "TLS is set up");
            }
            tls::watch(&identity, purpose);
            Ok::<_, RunError>(identity)
        };
        let client = config.has_encrypted_clients().then(|| {
            let urls = [&config.listen_client_urls[..], &config.listen_client_http_urls[..]];
            load("client", &flags.client, flags.client_auto, &urls)
        });
        let server_domain = match &config.discovery {
            // As in etcd. The same certificates have to do at later starts, for which etcd wants the hosts' names in them.
            Some(Discovery::Dns(domain)) if flags.peer.trusted_ca_file.is_none() => {
                Some(ServerDomain { name: domain.name.clone(), is_required: is_first_start })
            }
            _ => None,
        };
        let peer = tls::Settings { server_domain, ..flags.peer.clone() };
        let peer = load("peer", &peer, flags.peer_auto, &[&config.listen_peer_urls])?;
        Ok(Self { client: client.transpose()?, peer })
    }
}

/// The hosts in URLs. Unix sockets have none.
fn hosts<'a>(urls: &[&'a [ListenUrl]]) -> Vec<&'a str> {
    let addresses = urls.iter().copied().flatten();
    let addresses = addresses.filter(|url| matches!(url.address(), ListenAddress::Tcp(_)));
    addresses.map(|url| url.url().host()).collect()
}

/// A self-signed certificate for `hosts`, and its key, in `directory`. The first start that needs one makes it, and a later start
/// replaces an expired one.
pub(crate) fn own_certificate(
    directory: &Path,
    purpose: &str,
    settings: &tls::Settings,
    hosts: &[&str],
    years: u32,
) -> Result<Arc<Identity>, RunError> {
    let (certificate, key) = (directory.join("cert.pem"), directory.join("key.pem"));
    let settings = tls::Settings {
        cert_file: Some(certificate.clone()),
        key_file: Some(key.clone()),
        // The other members' certificates are self-signed as well.
        skip_server_verification: true,
        ..settings.clone()
    };
    let is_expired = |warning: &Warning| {
        warning.path == certificate
            && matches!(warning.flaw, Flaw::OutOfDate(OutOfDate::Expired(_)))
    };
    if certificate.exists() && key.exists() {
        match Identity::load(&settings) {
            // A process that was killed between the two writes below leaves files that do not match.
            Err(tls::Error::File { cause: Cause::OtherKey { .. }, .. }) => {}
            Ok(identity) if identity.warnings().iter().any(is_expired) => {}
            loaded => return Ok(loaded?),
        }
    }
    let made = self_signed(hosts, years).map_err(|error| tls::Error::Setup(error.to_string()))?;
    make_private(directory)?;
    let write = |path: &Path, text: &str| {
        write_private(path, text).map_err(|source| io_error("write", path, source))
    };
    write(&key, &made.key)?;
    write(&certificate, &made.certificate)?;
    tracing::warn!(purpose, ?certificate, years, "automatically generate certificates");
    Ok(Identity::load(&settings)?)
}

/// Replaces a file by one that only its owner can read.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_with_another_key_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let settings = tls::Settings::default();
        let load = || {
            let identity = own_certificate(directory.path(), "client", &settings, &["::1"], 1);
            fs::read(identity.unwrap().settings().cert_file.as_ref().unwrap()).unwrap()
        };
        let first = load();
        assert_eq!(load(), first);
        let other = self_signed(&["localhost"], 1).unwrap();
        fs::write(directory.path().join("key.pem"), other.key).unwrap();
        assert_ne!(load(), first);
    }
}
