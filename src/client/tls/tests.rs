//! Tests with connections in memory and new certificates.

mod files;
mod handshakes;
mod pipe;

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use super::authority::{Authority, CertificateRequest, Issued};
use super::{Settings, TlsIdentity};

/// An authority, and a directory for the files of a test.
struct Files {
    authority: Authority,
    directory: tempfile::TempDir,
}

impl Files {
    fn new() -> Self {
        Self {
            authority: Authority::new("test CA").unwrap(),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    fn file(&self, name: &str, text: impl AsRef<[u8]>) -> PathBuf {
        let path = self.directory.path().join(name);
        fs::write(&path, text).unwrap();
        path
    }

    /// A certificate with the common name `name`, for `localhost` and 127.0.0.1.
    fn issue(&self, name: &str) -> Issued {
        self.authority.issue(&CertificateRequest::new(name, &["localhost", "127.0.0.1"])).unwrap()
    }

    /// Writes a certificate and its key. Returns settings with them and the authority.
    fn settings(&self, name: &str, issued: &Issued) -> Settings {
        Settings {
            cert_file: Some(self.file(&format!("{name}.pem"), &issued.certificate)),
            key_file: Some(self.file(&format!("{name}.key"), &issued.key)),
            trusted_ca_file: Some(self.file("ca.pem", self.authority.certificate())),
            ..Settings::default()
        }
    }

    fn identity(&self, name: &str) -> Arc<TlsIdentity> {
        TlsIdentity::load(&self.settings(name, &self.issue(name))).unwrap()
    }
}
