//! Reads certificates, keys and revocation lists from PEM files, as Go and etcd do.
//!
//! Text around the blocks, damaged blocks and blocks of other kinds are skipped, so a key and its chain may be in one file.
//! The contents of a key decide its format, not its label. A revocation list may also be DER, the only form that etcd reads.

use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use super::certificate::{Certificate, serial};
use super::error::{Cause, Error, Flaw, Role};

/// Labels of PEM blocks.
const CERTIFICATE: &str = "CERTIFICATE";
const PRIVATE_KEY: &str = "PRIVATE KEY";
const CRL: &str = "X509 CRL";

/// The first byte of every certificate and list in DER.
const DER_SEQUENCE: u8 = 0x30;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The certificate chain of this side.
pub(super) struct Chain {
    pub(super) leaf: Certificate,
    /// All certificates of the file, DER.
    pub(super) all: Vec<Vec<u8>>,
    pub(super) flaw: Option<Flaw>,
}

/// Reads a chain. Only its first certificate must be valid: the others are for the other side to judge.
pub(super) fn chain(path: &Path) -> Result<Chain, Error> {
    let failed = |cause| Error::file(Role::Certificate, path, cause);
    let bytes = read(Role::Certificate, path)?;
    let file = File::parse(&bytes);
    let all = file.contents(CERTIFICATE);
    let Some((first, others)) = all.split_first() else {
        return Err(failed(file.lacks(CERTIFICATE)));
    };
    let leaf = Certificate::parse(first).map_err(|it| failed(Cause::Invalid(it.to_string())))?;
    let invalid = others.iter().find_map(|der| Certificate::parse(der).err());
    let damage = invalid.map(|it| it.to_string()).or(file.damage.map(str::to_owned));
    Ok(Chain { leaf, all, flaw: damage.map(Flaw::Damaged) })
}

/// Reads trusted certificates, whatever their labels are. A file without any block has none.
pub(super) fn authorities(path: &Path) -> Result<(Vec<Certificate>, Option<Flaw>), Error> {
    let failed = |cause| Error::file(Role::Authorities, path, cause);
    let bytes = read(Role::Authorities, path)?;
    let file = File::parse(&bytes);
    let mut found = Vec::new();
    for block in &file.blocks {
        match Certificate::parse(&block.contents) {
            Ok(certificate) => found.push(certificate),
            Err(violation) if block.label == CERTIFICATE => {
                return Err(failed(Cause::Invalid(violation.to_string())));
            }
            Err(_) => {}
        }
    }
    if file.blocks.is_empty() {
        return Ok((found, Some(Flaw::Empty(file.lacks(CERTIFICATE).to_string()))));
    }
    if found.is_empty() {
        return Err(failed(file.lacks(CERTIFICATE)));
    }
    Ok((found, file.damage.map(|damage| Flaw::Damaged(damage.to_owned()))))
}

/// The certificates in one of the system's files, DER. Go ignores blocks with headers there.
pub(super) fn plain_certificates(bytes: &[u8]) -> Vec<Vec<u8>> {
    let blocks = File::parse(bytes).blocks.into_iter();
    let plain = blocks.filter(|block| block.label == CERTIFICATE && block.headers.is_empty());
    plain.map(|block| block.contents).collect()
}

/// The private key of a file, the first if it has several.
pub(super) fn key(path: &Path) -> Result<Arc<dyn SigningKey>, Error> {
    let failed = |cause| Error::file(Role::Key, path, cause);
    let bytes = read(Role::Key, path)?;
    let file = File::parse(&bytes);
    let is_key =
        |block: &&Block| block.label == PRIVATE_KEY || block.label.ends_with(" PRIVATE KEY");
    let block = file.blocks.iter().find(is_key).ok_or_else(|| failed(file.lacks(PRIVATE_KEY)))?;
    let der = block.contents.as_slice();
    let formats = [
        PrivateKeyDer::Pkcs8(der.into()),
        PrivateKeyDer::Pkcs1(der.into()),
        PrivateKeyDer::Sec1(der.into()),
    ];
    formats.iter().find_map(|key| any_supported_type(key).ok()).ok_or_else(|| {
        // PKCS #8 has another label for encrypted keys. Older keys have a header.
        let mut marks = block.headers.iter().chain([&block.label]);
        let is_encrypted = marks.any(|mark| mark.contains("ENCRYPTED"));
        failed(if is_encrypted { Cause::Encrypted } else { Cause::UnreadableKey })
    })
}

/// The serial numbers of revoked certificates, without leading zeros.
pub(super) fn revocations(path: &Path) -> Result<HashSet<Vec<u8>>, Error> {
    let failed = |cause| Error::file(Role::Revocations, path, cause);
    let bytes = read(Role::Revocations, path)?;
    let file = File::parse(&bytes);
    // A skipped block may be a list, whose certificates would be accepted.
    if let Some(damage) = file.damage {
        return Err(failed(Cause::Damaged(damage)));
    }
    let mut lists = file.contents(CRL);
    if lists.is_empty() {
        if !file.blocks.is_empty() || bytes.first() != Some(&DER_SEQUENCE) {
            return Err(failed(file.lacks(CRL)));
        }
        lists.push(bytes.clone());
    }
    let mut serials = HashSet::new();
    for list in &lists {
        let (_, list) = CertificateRevocationList::from_der(list)
            .map_err(|_| failed(Cause::Damaged("a revocation list cannot be read")))?;
        serials
            .extend(list.iter_revoked_certificates().map(|revoked| serial(revoked.raw_serial())));
    }
    Ok(serials)
}

fn read(role: Role, path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(|error| {
        Error::file(role, path, Cause::Unreadable { path: path.to_owned(), error })
    })
}

struct File<'a> {
    bytes: &'a [u8],
    blocks: Vec<Block>,
    /// Why a block was skipped. It does not quote the file, which may have a key.
    damage: Option<&'static str>,
}

struct Block {
    label: String,
    headers: Vec<String>,
    /// Base64 until the block has ended.
    contents: Vec<u8>,
}

impl<'a> File<'a> {
    fn parse(bytes: &'a [u8]) -> Self {
        const NO_END: &str = "a PEM block has no end";
        let mut file = Self { bytes, blocks: Vec::new(), damage: None };
        let mut open: Option<Block> = None;
        for line in String::from_utf8_lossy(bytes).split(['\n', '\r']) {
            let line = line.trim_end_matches([' ', '\t']);
            let label = |start: &str| line.strip_prefix(start)?.strip_suffix("-----");
            if let Some(label) = label("-----BEGIN ") {
                let new =
                    Block { label: label.to_owned(), headers: Vec::new(), contents: Vec::new() };
                file.damage = open.replace(new).map(|_| NO_END).or(file.damage);
            } else if let Some(block) = open.take_if(|_| line.starts_with("-----END ")) {
                match BASE64.decode(&block.contents) {
                    _ if label("-----END ") != Some(&block.label) => file.damage = Some(NO_END),
                    Ok(contents) => file.blocks.push(Block { contents, ..block }),
                    Err(_) => file.damage = Some("a PEM block is not base64"),
                }
            } else if let Some(block) = &mut open {
                if block.contents.is_empty() && line.contains(':') {
                    block.headers.push(line.to_owned());
                } else {
                    block.contents.extend(line.bytes().filter(|byte| !b" \t".contains(byte)));
                }
            }
        }
        file.damage = open.map(|_| NO_END).or(file.damage);
        file
    }

    fn contents(&self, label: &str) -> Vec<Vec<u8>> {
        let blocks = self.blocks.iter().filter(|block| block.label == label);
        blocks.map(|block| block.contents.clone()).collect()
    }

    /// The error for a file without an expected block. It names the blocks that the file has.
    fn lacks(&self, expected: &'static str) -> Cause {
        if let Some(damage) = self.damage {
            return Cause::Damaged(damage);
        }
        let labels: Vec<String> = self.blocks.iter().map(|it| format!("{:?}", it.label)).collect();
        let found = match self.bytes {
            _ if !labels.is_empty() => format!(", only {}", labels.join(", ")),
            [] => ": it is empty".to_owned(),
            [DER_SEQUENCE, ..] => {
                ": it looks like DER, which `openssl x509 -inform der` or `openssl pkey -inform der` converts".to_owned()
            }
            [0xef, 0xbb, 0xbf, ..] => ": it begins with a byte order mark, which must be removed".to_owned(),
            _ => String::new(),
        };
        Cause::NoBlock { expected, found }
    }
}
