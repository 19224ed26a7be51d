//! The system's trusted CAs, from the files and directories where Go finds them on Linux.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{env, fs};

use super::certificate::Certificate;
use super::pem;

/// The bundles of Linux distributions. The first one that can be read counts. `SSL_CERT_FILE` replaces the list.
const BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// All files in these directories count, too. `SSL_CERT_DIR` replaces the list.
const DIRECTORIES: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];

/// Reads the CAs, and skips what cannot be read. There may be none. Blocks.
pub(super) fn authorities() -> Vec<Certificate> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    let bundle = match variable("SSL_CERT_FILE") {
        Some(path) => fs::read(path).ok(),
        None => BUNDLES.iter().find_map(|path| fs::read(path).ok()),
    };
    let directories: Vec<PathBuf> = match variable("SSL_CERT_DIR") {
        Some(list) => env::split_paths(&list).collect(),
        None => DIRECTORIES.iter().map(PathBuf::from).collect(),
    };
    let entries = directories.iter().filter_map(|path| fs::read_dir(path).ok()).flatten().flatten();
    // Most files have further names, which are links.
    let paths: BTreeSet<PathBuf> = entries.filter_map(|it| it.path().canonicalize().ok()).collect();
    let files = paths.iter().filter(|path| path.is_file()).filter_map(|path| fs::read(path).ok());
    let texts = bundle.into_iter().chain(files);
    let found: BTreeSet<Vec<u8>> = texts.flat_map(|text| pem::plain_certificates(&text)).collect();
    found.iter().filter_map(|der| Certificate::parse(der).ok()).collect()
}

/// The system's CAs in DER, for a client that verifies certificates itself.
pub fn system_authorities() -> Vec<Vec<u8>> {
    authorities().into_iter().map(|certificate| certificate.der).collect()
}
