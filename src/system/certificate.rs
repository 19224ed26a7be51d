//! Self-signed certificates, for `--auto-tls`.

use std::io;
use std::path::Path;
use std::sync::Arc;

use urd_base::files;
use urd_client::tls::authority::self_signed;
use urd_client::tls::{self, Flaw, OutOfDate, TlsFileCause, TlsIdentity, Warning};
use urd_wal::disk::make_directory;

use super::error::{FileError, SystemError};

/// Loads this server's self-signed certificate for `hosts`, and its key, from `directory`.
/// Generates them, valid for `years`, if they are missing or expired. `purpose`, such as "client",
/// is only for the log.
pub fn own_certificate(
    directory: &Path,
    purpose: &str,
    settings: &tls::Settings,
    hosts: &[&str],
    years: u32,
) -> Result<Arc<TlsIdentity>, SystemError> {
    let certificate = directory.join("cert.pem");
    let key = directory.join("key.pem");
    let settings = tls::Settings {
        cert_file: Some(certificate.clone()),
        key_file: Some(key.clone()),
        // Do not verify the other members' certificates, which are self-signed like this one.
        skip_server_verification: true,
        ..settings.clone()
    };
    let is_expired = |warning: &Warning| {
        warning.path == certificate
            && matches!(warning.flaw, Flaw::OutOfDate(OutOfDate::Expired(_)))
    };
    if certificate.exists() && key.exists() {
        match TlsIdentity::load(&settings) {
            // Generate both files again if the key does not match the certificate, as after a kill
            // between their writes.
            Err(tls::Error::File { cause: TlsFileCause::OtherKey { .. }, .. }) => {}
            Ok(identity) if identity.warnings().iter().any(is_expired) => {}
            loaded => return Ok(loaded?),
        }
    }
    let generated =
        self_signed(hosts, years).map_err(|error| tls::Error::Setup(error.to_string()))?;
    make_directory(directory)
        .map_err(|source| FileError::new("create the directory", directory, source))?;
    let write = |path: &Path, text: &str| {
        write_private(path, text).map_err(|source| FileError::new("write", path, source))
    };
    write(&key, &generated.key)?;
    write(&certificate, &generated.certificate)?;
    tracing::warn!(purpose, certificate = %certificate.display(), years, "automatically generate certificates");
    Ok(TlsIdentity::load(&settings)?)
}

/// Replaces a file by one that only its owner can read.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    files::remove_if_present(path)?;
    files::write_and_sync(files::create_new_private(path)?, text.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::fs;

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
