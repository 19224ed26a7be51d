//! Reads certificates, keys and revocation lists from PEM files, as Go and etcd do.
//!
//! Text around the blocks, damaged blocks and blocks of other kinds are skipped, so a key and its
//! chain may be in one file. The contents of a key decide its format, not its label. A revocation
//! list may also be DER, the only form that etcd reads.

use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;
use urd_base::files::decode_text;
use urd_settings::pem::{CERTIFICATE, PemBlock, PemFile};

use super::certificate::Certificate;
use super::der::SEQUENCE as DER_SEQUENCE;
use super::error::{Error, Flaw, TlsFileCause, TlsFileRole};
use super::revocations::revoked_serials;

/// Labels of PEM blocks.
const PRIVATE_KEY: &str = "PRIVATE KEY";
const CRL: &str = "X509 CRL";

/// The local certificate chain, which is sent in handshakes.
pub(super) struct Chain {
    pub(super) leaf: Certificate,
    /// All certificates of the file, DER.
    pub(super) all_der: Vec<Vec<u8>>,
    pub(super) flaw: Option<Flaw>,
}

fn read_and_decode<T>(
    role: TlsFileRole,
    path: &Path,
    decode: fn(&PemFile<'_>) -> Result<T, TlsFileCause>,
) -> Result<T, Error> {
    let decoded = match fs::read(path) {
        Ok(bytes) => decode(&PemFile::parse(&bytes)),
        Err(error) => Err(TlsFileCause::Unreadable { path: path.to_owned(), error }),
    };
    decoded.map_err(|cause| Error::file(role, path, cause))
}

/// Reads a certificate chain. Only the first certificate must parse. An invalid later one is
/// reported as a flaw and still sent, because the other side decides whether it matters.
pub(super) fn read_chain(path: &Path) -> Result<Chain, Error> {
    read_and_decode(TlsFileRole::Certificate, path, |file| {
        let all_der = file.contents(CERTIFICATE);
        let (first, others) =
            all_der.split_first().ok_or_else(|| missing_block_error(file, CERTIFICATE))?;
        let leaf = Certificate::parse(first).map_err(|it| TlsFileCause::Invalid(it.to_string()))?;
        let first_violation = others.iter().find_map(|der| Certificate::parse(der).err());
        let damage = first_violation.map(|it| it.to_string()).or(file.damage.map(str::to_owned));
        Ok(Chain { leaf, all_der, flaw: damage.map(Flaw::Damaged) })
    })
}

/// Reads the certificates of a CA file, whatever their PEM labels are. A text without PEM blocks
/// gives an empty list. The `Flaw` describes such a file, or one with a damaged block, which can be
/// used anyway.
pub(super) fn read_authorities(path: &Path) -> Result<(Vec<Certificate>, Option<Flaw>), Error> {
    read_and_decode(TlsFileRole::Authorities, path, |file| {
        let mut certificates = Vec::new();
        for block in &file.blocks {
            match Certificate::parse(&block.contents) {
                Ok(certificate) => certificates.push(certificate),
                Err(violation) if block.label == CERTIFICATE => {
                    return Err(TlsFileCause::Invalid(violation.to_string()));
                }
                // A block with another label may be something else, such as a key.
                Err(_) => {}
            }
        }
        if file.blocks.is_empty() && decode_text(file.bytes).is_ok() {
            return Ok((
                certificates,
                Some(Flaw::Empty(missing_block_error(file, CERTIFICATE).to_string())),
            ));
        }
        if certificates.is_empty() {
            return Err(missing_block_error(file, CERTIFICATE));
        }
        Ok((certificates, file.damage.map(|damage| Flaw::Damaged(damage.to_owned()))))
    })
}

/// Reads the first private key of a file.
pub(super) fn read_key(path: &Path) -> Result<Arc<dyn SigningKey>, Error> {
    read_and_decode(TlsFileRole::Key, path, |file| {
        let is_key =
            |block: &&PemBlock| block.label == PRIVATE_KEY || block.label.ends_with(" PRIVATE KEY");
        let block = file
            .blocks
            .iter()
            .find(is_key)
            .ok_or_else(|| missing_block_error(file, PRIVATE_KEY))?;
        let der = block.contents.as_slice();
        let formats = [
            PrivateKeyDer::Pkcs8(der.into()),
            PrivateKeyDer::Pkcs1(der.into()),
            PrivateKeyDer::Sec1(der.into()),
        ];
        formats.iter().find_map(|key| any_supported_type(key).ok()).ok_or_else(|| {
            // Look for "ENCRYPTED": PKCS #8 has it in the PEM label, older formats in a header.
            let mut headers_and_label = block.headers.iter().chain([&block.label]);
            let is_encrypted = headers_and_label.any(|line| line.contains("ENCRYPTED"));
            if is_encrypted { TlsFileCause::Encrypted } else { TlsFileCause::UnreadableKey }
        })
    })
}

/// Returns the revoked serial numbers, without leading zeros.
pub(super) fn read_revocations(path: &Path) -> Result<HashSet<Vec<u8>>, Error> {
    read_and_decode(TlsFileRole::Revocations, path, |file| {
        // Refuse a damaged file: skipping a damaged revocation list would accept the certificates
        // on it.
        if let Some(damage) = file.damage {
            return Err(TlsFileCause::Damaged(damage));
        }
        let mut lists = file.contents(CRL);
        if lists.is_empty() {
            // A file without any PEM block may be one list in DER, which begins with the tag of a
            // sequence.
            if !file.blocks.is_empty() || file.bytes.first() != Some(&DER_SEQUENCE) {
                return Err(missing_block_error(file, CRL));
            }
            lists.push(file.bytes.to_vec());
        }
        let mut serials = HashSet::new();
        for list in &lists {
            let unreadable = TlsFileCause::Damaged("a revocation list cannot be read");
            serials.extend(revoked_serials(list).ok_or(unreadable)?);
        }
        Ok(serials)
    })
}

/// The error for a file without an expected block. It names the blocks that the file has.
fn missing_block_error(file: &PemFile<'_>, expected: &'static str) -> TlsFileCause {
    if let Some(damage) = file.damage {
        return TlsFileCause::Damaged(damage);
    }
    let labels: Vec<String> = file.blocks.iter().map(|it| format!("{:?}", it.label)).collect();
    let content_hint = match file.bytes {
            _ if !labels.is_empty() => format!(", only {}", labels.join(", ")),
            [] => ": it is empty".to_owned(),
            [DER_SEQUENCE, ..] => {
                ": it looks like DER, which `openssl x509 -inform der` or `openssl pkey -inform der` converts".to_owned()
            }
            bytes => decode_text(bytes).err().map(|error| format!(": {error}")).unwrap_or_default(),
        };
    TlsFileCause::NoBlock { expected, found: content_hint }
}

/// The system's trusted CAs, without those that cannot be parsed. There may be none. Does blocking
/// I/O.
pub(super) fn system_authorities() -> Vec<Certificate> {
    let found = urd_settings::pem::system_authorities();
    found.iter().filter_map(|der| Certificate::parse(der).ok()).collect()
}
