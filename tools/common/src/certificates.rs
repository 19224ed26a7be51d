//! Certificates for a cluster on this machine, for trials, benches and tests.
//!
//! | file | content |
//! |---|---|
//! | `ca.crt`, `ca.key` | CA of clients and of the members' client ports |
//! | `peer-ca.crt`, `peer-ca.key` | CA of peers. No client's certificate is valid on a peer port |
//! | `NAME.crt`, `NAME.key` | a member's certificate for clients |
//! | `NAME-peer.crt`, `NAME-peer.key` | a member's certificate for peers |
//! | `client.crt`, `client.key` | a client's certificate with the common name `root` |
//!
//! Certificates are valid for a year, CAs for ten. Keys are on the curve P-256. Only their owner may read them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use urd_client::tls::Settings;
use urd_client::tls::authority::{Authority, CertificateRequest, Issued};

use crate::tls::{ClientTls, HTTP_2, TlsError};

const HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
const CLIENT: &str = "client";
/// The common name in the client certificate. With authentication enabled, it makes the client the user `root`.
const CLIENT_NAME: &str = "root";
const CLIENT_CA: &str = "ca";
const PEER_CA: &str = "peer-ca";

/// A directory with the certificates and keys of a cluster and its clients.
#[derive(Clone, Debug)]
pub struct Certificates {
    directory: PathBuf,
}

impl Certificates {
    /// Uses the existing certificates in `directory`.
    pub fn at(directory: &Path) -> Certificates {
        Certificates { directory: directory.to_owned() }
    }

    /// Creates the CAs, a client certificate, and certificates for each named member, all with their keys.
    pub fn create<'a>(
        directory: &Path,
        members: impl Iterator<Item = &'a str>,
    ) -> io::Result<Certificates> {
        fs::create_dir_all(directory)?;
        let all = Certificates::at(directory);
        let clients = Authority::new("clients of a local cluster").map_err(io::Error::other)?;
        let peers = Authority::new("peers of a local cluster").map_err(io::Error::other)?;
        all.write(CLIENT_CA, &clients.certificate(), &clients.key())?;
        all.write(PEER_CA, &peers.certificate(), &peers.key())?;
        all.issue(&clients, CLIENT, &CertificateRequest::new(CLIENT_NAME, &[]))?;
        for name in members {
            all.issue(&clients, name, &CertificateRequest::new(name, &HOSTS))?;
            all.issue(&peers, &peer(name), &CertificateRequest::new(name, &HOSTS))?;
        }
        Ok(all)
    }

    fn issue(
        &self,
        authority: &Authority,
        name: &str,
        request: &CertificateRequest,
    ) -> io::Result<()> {
        let Issued { certificate, key, .. } = authority.issue(request).map_err(io::Error::other)?;
        self.write(name, &certificate, &key)
    }

    fn write(&self, name: &str, certificate: &str, key: &str) -> io::Result<()> {
        fs::write(self.certificate(name), certificate)?;
        let mut file = File::options();
        file.write(true).create(true).truncate(true).mode(0o600);
        file.open(self.key(name))?.write_all(key.as_bytes())
    }

    fn certificate(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.crt"))
    }

    fn key(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.key"))
    }

    /// Flags of etcd and Urd for member `name`. With them a member requires certificates from clients and peers.
    pub fn member_flags(&self, name: &str) -> Vec<String> {
        let peer = peer(name);
        vec![
            format!("--cert-file={}", self.certificate(name).display()),
            format!("--key-file={}", self.key(name).display()),
            format!("--trusted-ca-file={}", self.certificate(CLIENT_CA).display()),
            "--client-cert-auth".into(),
            format!("--peer-cert-file={}", self.certificate(&peer).display()),
            format!("--peer-key-file={}", self.key(&peer).display()),
            format!("--peer-trusted-ca-file={}", self.certificate(PEER_CA).display()),
            "--peer-client-cert-auth".into(),
        ]
    }

    /// The paths that a client passes to `--cacert`, `--cert` and `--key`, each with the flag's name.
    pub fn client_files(&self) -> [(&'static str, PathBuf); 3] {
        [
            ("cacert", self.certificate(CLIENT_CA)),
            ("cert", self.certificate(CLIENT)),
            ("key", self.key(CLIENT)),
        ]
    }

    /// Loads the client certificate for this crate's gRPC clients.
    pub fn client_tls(&self) -> Result<ClientTls, TlsError> {
        let settings = Settings {
            trusted_ca_file: Some(self.certificate(CLIENT_CA)),
            client_cert_file: Some(self.certificate(CLIENT)),
            client_key_file: Some(self.key(CLIENT)),
            ..Settings::default()
        };
        ClientTls::load(&settings, HTTP_2)
    }
}

fn peer(name: &str) -> String {
    format!("{name}-peer")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn created_files_can_be_loaded() {
        let root = tempfile::tempdir().unwrap();
        let made = Certificates::create(root.path(), ["a", "b"].into_iter()).unwrap();
        made.client_tls().unwrap();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 2 * 2 + 2 + 2 * 4);
        let key = fs::metadata(root.path().join("a-peer.key")).unwrap();
        assert_eq!(key.permissions().mode() & 0o777, 0o600);
        for flag in made.member_flags("b").iter().filter_map(|flag| flag.split_once('=')) {
            assert!(Path::new(flag.1).is_file(), "{flag:?}");
        }
    }
}
