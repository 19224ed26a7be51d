//! Reads PEM files as Go does, and the system's trusted CAs from the places where Go finds them on
//! Linux.
//!
//! Text around the blocks and damaged blocks are skipped.

use std::path::PathBuf;
use std::{env, fs};

use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use crate::values::sorted_without_duplicates;

pub const CERTIFICATE: &str = "CERTIFICATE";

/// The CA bundles of Linux distributions. The first readable one is used. `SSL_CERT_FILE` replaces
/// the list.
const CA_BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// Directories whose files are all read as system CAs, in addition to a bundle. `SSL_CERT_DIR`
/// replaces the list.
const CA_DIRECTORIES: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// A parsed PEM file. Damaged blocks are left out.
pub struct PemFile<'a> {
    pub bytes: &'a [u8],
    pub blocks: Vec<PemBlock>,
    /// Why a PEM block was skipped, if one was. The text does not quote the file, which may contain
    /// a private key.
    pub damage: Option<&'static str>,
}

pub struct PemBlock {
    pub label: String,
    /// The PEM block's header lines, such as the `DEK-Info: ...` of a key with legacy encryption.
    pub headers: Vec<String>,
    /// The PEM block's decoded bytes. Until the `END` line, the parser collects the base64 text
    /// here.
    pub contents: Vec<u8>,
}

impl<'a> PemFile<'a> {
    pub fn parse(bytes: &'a [u8]) -> Self {
        const NO_END: &str = "a PEM block has no end";
        let mut file = Self { bytes, blocks: Vec::new(), damage: None };
        let mut unfinished_block: Option<PemBlock> = None;
        // Malformed bytes damage a block, but do no harm in the text around it.
        let (text, ..) = encoding_rs::UTF_8.decode(bytes);
        for line in text.split(['\n', '\r']) {
            let line = line.trim_end_matches([' ', '\t']);
            let label_after = |marker: &str| line.strip_prefix(marker)?.strip_suffix("-----");
            if let Some(label) = label_after("-----BEGIN ") {
                if unfinished_block.is_some() {
                    file.damage = Some(NO_END);
                }
                let label = label.to_owned();
                unfinished_block =
                    Some(PemBlock { label, headers: Vec::new(), contents: Vec::new() });
            } else if line.starts_with("-----END ") {
                let Some(block) = unfinished_block.take() else {
                    file.damage = Some("a PEM block has no beginning");
                    continue;
                };
                match BASE64.decode(&block.contents) {
                    _ if label_after("-----END ") != Some(&block.label) => {
                        file.damage = Some(NO_END)
                    }
                    Ok(contents) => file.blocks.push(PemBlock { contents, ..block }),
                    Err(_) => file.damage = Some("a PEM block is not base64"),
                }
            } else if let Some(block) = &mut unfinished_block {
                if block.contents.is_empty() && line.contains(':') {
                    block.headers.push(line.to_owned());
                } else {
                    block.contents.extend(line.bytes().filter(|byte| !b" \t".contains(byte)));
                }
            }
        }
        if unfinished_block.is_some() {
            file.damage = Some(NO_END);
        }
        file
    }

    /// The contents of all blocks with this label.
    pub fn contents(&self, label: &str) -> Vec<Vec<u8>> {
        let blocks = self.blocks.iter().filter(|block| block.label == label);
        blocks.map(|block| block.contents.clone()).collect()
    }
}

/// Decodes the first non-empty PEM block in `bytes`, with any label. Its lines may be indented.
/// `None` without a valid block.
pub fn first_block(bytes: &[u8]) -> Option<Vec<u8>> {
    let text = encoding_rs::UTF_8.decode(bytes).0;
    let text = text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let blocks = PemFile::parse(text.as_bytes()).blocks.into_iter();
    blocks.map(|block| block.contents).find(|contents| !contents.is_empty())
}

/// The certificates in a file of system CAs, in DER. Skips blocks with headers, as Go does.
fn plain_certificates(bytes: &[u8]) -> Vec<Vec<u8>> {
    let blocks = PemFile::parse(bytes).blocks.into_iter();
    let plain = blocks.filter(|block| block.label == CERTIFICATE && block.headers.is_empty());
    plain.map(|block| block.contents).collect()
}

/// The system's CAs in DER, not parsed. Files that cannot be read are skipped, so there may be
/// none. Does blocking I/O.
pub fn system_authorities() -> Vec<Vec<u8>> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    let bundle = match variable("SSL_CERT_FILE") {
        Some(path) => fs::read(path).ok(),
        None => CA_BUNDLES.iter().find_map(|path| fs::read(path).ok()),
    };
    let directories: Vec<PathBuf> = match variable("SSL_CERT_DIR") {
        Some(list) => env::split_paths(&list).collect(),
        None => CA_DIRECTORIES.iter().map(PathBuf::from).collect(),
    };
    let entries = directories.iter().filter_map(|path| fs::read_dir(path).ok()).flatten().flatten();
    // Resolve symbolic links, so that each CA file is read once: the system's CA directories list
    // most under several names.
    let paths: Vec<PathBuf> =
        entries.filter_map(|entry| entry.path().canonicalize().ok()).collect();
    let paths = sorted_without_duplicates(paths);
    let files = paths.iter().filter(|path| path.is_file()).filter_map(|path| fs::read(path).ok());
    let texts = bundle.into_iter().chain(files);
    sorted_without_duplicates(texts.flat_map(|text| plain_certificates(&text)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_names_the_encoding() {
        let text = "\u{feff}-----BEGIN X-----\r\nAQID\r\n-----END X-----\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            assert_eq!(PemFile::parse(bytes).contents("X"), [[1, 2, 3]]);
            assert_eq!(first_block(bytes), Some(vec![1, 2, 3]));
        }
        // Two such files, concatenated. The second block must not vanish unnoticed.
        assert!(PemFile::parse(text.repeat(2).as_bytes()).damage.is_some());
    }

    #[test]
    fn ignores_text_around_a_block() {
        let text = b"a key\r\n-----BEGIN X Y-----\r\nAQ\r\nID\r\n-----END X Y-----\r\nmore";
        assert_eq!(first_block(text), Some(vec![1, 2, 3]));
        assert_eq!(first_block(b"-----BEGIN X-----\n!!\n-----END X-----\n"), None);
        assert_eq!(first_block(b"-----BEGIN X-----\nAQID\n"), None);
        assert_eq!(first_block(b" -----BEGIN X-----\n AQ==\n -----END X-----"), Some(vec![1]));
        assert_eq!(first_block(b"AQID"), None);
        assert_eq!(first_block(b""), None);
    }
}
