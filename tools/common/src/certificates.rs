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
//! Certificates are valid for a year, CAs for ten. Keys are on the curve P-256. Only their owner
//! may read them.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use urd_base::files;
use urd_client::tls::Settings;
use urd_client::tls::authority::{Authority, CertificateRequest, Issued};

use crate::tls::{ClientTls, HTTP_2, TlsError};

const HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
const CLIENT_FILE_STEM: &str = "client";
/// The common name in the client certificate. With authentication enabled, it makes the client the
/// user `root`.
const CLIENT_COMMON_NAME: &str = "root";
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

    /// Creates the CAs, a client certificate, and certificates for each named member, all with
    /// their keys.
    pub fn create<'a>(
        directory: &Path,
        members: impl Iterator<Item = &'a str>,
    ) -> io::Result<Certificates> {
        fs::create_dir_all(directory)?;
        let certificates = Certificates::at(directory);
        let client_ca = Authority::new("clients of a local cluster").map_err(io::Error::other)?;
        let peer_ca = Authority::new("peers of a local cluster").map_err(io::Error::other)?;
        certificates.write(CLIENT_CA, &client_ca.certificate(), &client_ca.key())?;
        certificates.write(PEER_CA, &peer_ca.certificate(), &peer_ca.key())?;
        certificates.issue(
            &client_ca,
            CLIENT_FILE_STEM,
            &CertificateRequest::new(CLIENT_COMMON_NAME, &[]),
        )?;
        for name in members {
            certificates.issue(&client_ca, name, &CertificateRequest::new(name, &HOSTS))?;
            certificates.issue(
                &peer_ca,
                &peer_file_stem(name),
                &CertificateRequest::new(name, &HOSTS),
            )?;
        }
        Ok(certificates)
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
        fs::write(self.certificate_path(name), certificate)?;
        files::create_private(&self.key_path(name))?.write_all(key.as_bytes())
    }

    fn certificate_path(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.crt"))
    }

    fn key_path(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.key"))
    }

    /// Flags of etcd and Urd for member `name`. With them a member requires certificates from
    /// clients and peers.
    pub fn member_flags(&self, name: &str) -> Vec<String> {
        let peer_stem = peer_file_stem(name);
        vec![
            format!("--cert-file={}", self.certificate_path(name).display()),
            format!("--key-file={}", self.key_path(name).display()),
            format!("--trusted-ca-file={}", self.certificate_path(CLIENT_CA).display()),
            "--client-cert-auth".into(),
            format!("--peer-cert-file={}", self.certificate_path(&peer_stem).display()),
            format!("--peer-key-file={}", self.key_path(&peer_stem).display()),
            format!("--peer-trusted-ca-file={}", self.certificate_path(PEER_CA).display()),
            "--peer-client-cert-auth".into(),
        ]
    }

    /// The paths that a client passes to `--cacert`, `--cert` and `--key`, each with the flag's
    /// name.
    pub fn client_files(&self) -> [(&'static str, PathBuf); 3] {
        [
            ("cacert", self.certificate_path(CLIENT_CA)),
            ("cert", self.certificate_path(CLIENT_FILE_STEM)),
            ("key", self.key_path(CLIENT_FILE_STEM)),
        ]
    }

    /// Loads the client certificate for this crate's gRPC clients.
    pub fn client_tls(&self) -> Result<ClientTls, TlsError> {
        let settings = Settings {
            trusted_ca_file: Some(self.certificate_path(CLIENT_CA)),
            client_cert_file: Some(self.certificate_path(CLIENT_FILE_STEM)),
            client_key_file: Some(self.key_path(CLIENT_FILE_STEM)),
            ..Settings::default()
        };
        ClientTls::load(&settings, HTTP_2)
    }
}

fn peer_file_stem(name: &str) -> String {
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
