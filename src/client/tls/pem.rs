//! Reads certificates, keys and revocation lists from PEM files, as Go and etcd do.
//!
//! Text around the blocks, damaged blocks and blocks of other kinds are skipped, so a key and its chain may be in one file.
//! The contents of a key decide its format, not its label. A revocation list may also be DER, the only form that etcd reads.

use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;
use urd_base::pem::{CERTIFICATE, PemBlock, PemFile};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use super::certificate::{Certificate, serial};
use super::der::SEQUENCE as DER_SEQUENCE;
use super::error::{Error, Flaw, TlsFileCause, TlsFileRole};

/// Labels of PEM blocks.
const PRIVATE_KEY: &str = "PRIVATE KEY";
const CRL: &str = "X509 CRL";

/// The local certificate chain, which is sent in handshakes.
pub(super) struct Chain {
    pub(super) leaf: Certificate,
    /// All certificates of the file, DER.
    pub(super) all: Vec<Vec<u8>>,
    pub(super) flaw: Option<Flaw>,
}

/// Reads a certificate chain. Only the first certificate must parse: the peer judges the rest.
pub(super) fn chain(path: &Path) -> Result<Chain, Error> {
    let failed = |cause| Error::file(TlsFileRole::Certificate, path, cause);
    let bytes = read(TlsFileRole::Certificate, path)?;
    let file = PemFile::parse(&bytes);
    let all = file.contents(CERTIFICATE);
    let Some((first, others)) = all.split_first() else {
        return Err(failed(lacks(&file, CERTIFICATE)));
    };
    let leaf =
        Certificate::parse(first).map_err(|it| failed(TlsFileCause::Invalid(it.to_string())))?;
    let invalid = others.iter().find_map(|der| Certificate::parse(der).err());
    let damage = invalid.map(|it| it.to_string()).or(file.damage.map(str::to_owned));
    Ok(Chain { leaf, all, flaw: damage.map(Flaw::Damaged) })
}

/// Reads the certificates of a CA file, whatever their PEM labels are. A file without PEM blocks gives an empty list.
pub(super) fn authorities(path: &Path) -> Result<(Vec<Certificate>, Option<Flaw>), Error> {
    let failed = |cause| Error::file(TlsFileRole::Authorities, path, cause);
    let bytes = read(TlsFileRole::Authorities, path)?;
    let file = PemFile::parse(&bytes);
    let mut found = Vec::new();
    for block in &file.blocks {
        match Certificate::parse(&block.contents) {
            Ok(certificate) => found.push(certificate),
            Err(violation) if block.label == CERTIFICATE => {
                return Err(failed(TlsFileCause::Invalid(violation.to_string())));
            }
            Err(_) => {}
        }
    }
    if file.blocks.is_empty() {
        return Ok((found, Some(Flaw::Empty(lacks(&file, CERTIFICATE).to_string()))));
    }
    if found.is_empty() {
        return Err(failed(lacks(&file, CERTIFICATE)));
    }
    Ok((found, file.damage.map(|damage| Flaw::Damaged(damage.to_owned()))))
}

/// The private key of a file, the first if it has several.
pub(super) fn key(path: &Path) -> Result<Arc<dyn SigningKey>, Error> {
    let failed = |cause| Error::file(TlsFileRole::Key, path, cause);
    let bytes = read(TlsFileRole::Key, path)?;
    let file = PemFile::parse(&bytes);
    let is_key =
        |block: &&PemBlock| block.label == PRIVATE_KEY || block.label.ends_with(" PRIVATE KEY");
    let block = file.blocks.iter().find(is_key).ok_or_else(|| failed(lacks(&file, PRIVATE_KEY)))?;
    let der = block.contents.as_slice();
    let formats = [
        PrivateKeyDer::Pkcs8(der.into()),
        PrivateKeyDer::Pkcs1(der.into()),
        PrivateKeyDer::Sec1(der.into()),
    ];
    formats.iter().find_map(|key| any_supported_type(key).ok()).ok_or_else(|| {
        // Look for "ENCRYPTED": PKCS #8 has it in the PEM label, older formats in a header.
        let mut marks = block.headers.iter().chain([&block.label]);
        let is_encrypted = marks.any(|mark| mark.contains("ENCRYPTED"));
        failed(if is_encrypted { TlsFileCause::Encrypted } else { TlsFileCause::UnreadableKey })
    })
}

/// The serial numbers of revoked certificates, without leading zeros.
pub(super) fn revocations(path: &Path) -> Result<HashSet<Vec<u8>>, Error> {
    let failed = |cause| Error::file(TlsFileRole::Revocations, path, cause);
    let bytes = read(TlsFileRole::Revocations, path)?;
    let file = PemFile::parse(&bytes);
    // Refuse a damaged file: skipping a damaged revocation list would accept the certificates on it.
    if let Some(damage) = file.damage {
        return Err(failed(TlsFileCause::Damaged(damage)));
    }
    let mut lists = file.contents(CRL);
    if lists.is_empty() {
        if !file.blocks.is_empty() || bytes.first() != Some(&DER_SEQUENCE) {
            return Err(failed(lacks(&file, CRL)));
        }
        lists.push(bytes.clone());
    }
    let mut serials = HashSet::new();
    for list in &lists {
        let (_, list) = CertificateRevocationList::from_der(list)
            .map_err(|_| failed(TlsFileCause::Damaged("a revocation list cannot be read")))?;
        serials
            .extend(list.iter_revoked_certificates().map(|revoked| serial(revoked.raw_serial())));
    }
    Ok(serials)
}

fn read(role: TlsFileRole, path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(|error| {
        Error::file(role, path, TlsFileCause::Unreadable { path: path.to_owned(), error })
    })
}

/// The error for a file without an expected block. It names the blocks that the file has.
fn lacks(file: &PemFile<'_>, expected: &'static str) -> TlsFileCause {
    if let Some(damage) = file.damage {
        return TlsFileCause::Damaged(damage);
    }
    let labels: Vec<String> = file.blocks.iter().map(|it| format!("{:?}", it.label)).collect();
    let found = match file.bytes {
            _ if !labels.is_empty() => format!(", only {}", labels.join(", ")),
            [] => ": it is empty".to_owned(),
            [DER_SEQUENCE, ..] => {
                ": it looks like DER, which `openssl x509 -inform der` or `openssl pkey -inform der` converts".to_owned()
            }
            [0xef, 0xbb, 0xbf, ..] => ": it begins with a byte order mark, which must be removed".to_owned(),
            _ => String::new(),
        };
    TlsFileCause::NoBlock { expected, found }
}

/// The system's trusted CAs, without those that cannot be parsed. There may be none. Does blocking I/O.
pub(super) fn system_authorities() -> Vec<Certificate> {
    let found = urd_base::pem::system_authorities();
    found.iter().filter_map(|der| Certificate::parse(der).ok()).collect()
}
