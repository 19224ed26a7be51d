//! Lets a client's handshake succeed although its server name (SNI) is not a host name, such as
//! `example.com:2379`.
//!
//! A server has one certificate and ignores the name, as etcd does. `rustls` 0.23 refuses such a
//! `ClientHello` and has no option against that. So [`hide_invalid_name`] gives the extension a
//! type that `rustls` ignores. Both sides must hash the same bytes, so [`with_name_restored`]
//! changes the type back wherever the message is hashed or its signature is checked.
//!
//! Messages with a valid name, or without one, are not changed. All bytes stay authenticated except
//! the choice between the two types, which has no effect here.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::LazyLock;

use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, aws_lc_rs};
use rustls::pki_types::ServerName;
use rustls::{SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};

/// The content type of a TLS handshake record, and so the first byte that a TLS client sends.
pub const HANDSHAKE_RECORD: u8 = 22;
const CHANGE_CIPHER_SPEC_RECORD: u8 = 20;
const RECORD_HEAD_BYTES: usize = 5;
const CLIENT_HELLO: u8 = 1;

/// Extension types: `server_name`, and a private-use type (RFC 8446, 11) that hides an invalid name
/// from `rustls`.
const SERVER_NAME_TYPE: [u8; 2] = [0, 0];
const HIDDEN_NAME_TYPE: [u8; 2] = [0xff, 0x75];

/// Limits buffering while a `ClientHello` is incomplete. A typical one is smaller than 2 KiB.
const BUFFERED_HELLO_BYTES_MAX: usize = 8 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientHelloScan {
    Incomplete,
    /// The server name is valid or missing, or the `ClientHello` is malformed and left for `rustls`
    /// to refuse.
    Unchanged,
    Hidden,
}

/// `records` are the TLS records received so far; the `ClientHello` may span several.
pub(super) fn hide_invalid_name(records: &mut [u8]) -> ClientHelloScan {
    let JoinedHello { message, fragment_ranges } = match join_hello(records) {
        Ok(hello) => hello,
        Err(scan) => return scan,
    };
    // In the SNI extension, the name begins after 5 bytes: the list's length, the name's type and
    // the name's length.
    let is_invalid =
        |value: &[u8]| value.get(5..).is_some_and(|it| ServerName::try_from(it).is_err());
    let Some((offset_in_message, _)) =
        find_extension(&message, SERVER_NAME_TYPE).filter(|(_, value)| is_invalid(value))
    else {
        return ClientHelloScan::Unchanged;
    };
    // Overwrite the 2 bytes of the extension's type, which may be in different records.
    for (position, type_byte) in
        fragment_ranges.into_iter().flatten().skip(offset_in_message).zip(HIDDEN_NAME_TYPE)
    {
        if let Some(byte) = records.get_mut(position) {
            *byte = type_byte;
        }
    }
    ClientHelloScan::Hidden
}

/// A client's first handshake message, without the heads of its TLS records.
struct JoinedHello {
    message: Vec<u8>,
    /// Where the bytes of `message` are in the records.
    fragment_ranges: Vec<Range<usize>>,
}

/// Joins the handshake records at the start of `records` into one message. Fails with `Incomplete`
/// if more bytes are needed, and with `Unchanged` if the records are malformed or too long.
fn join_hello(records: &[u8]) -> Result<JoinedHello, ClientHelloScan> {
    // Stop waiting for more bytes once too many are buffered, and leave the message to `rustls`.
    let if_incomplete = if records.len() < BUFFERED_HELLO_BYTES_MAX {
        ClientHelloScan::Incomplete
    } else {
        ClientHelloScan::Unchanged
    };
    let mut message = Vec::new();
    let mut fragment_ranges = Vec::new();
    let mut record_start = 0;
    while !is_complete(&message) {
        let Some(&[kind, major_version, _, length_high, length_low]) =
            records.get(record_start..record_start + RECORD_HEAD_BYTES)
        else {
            return Err(if_incomplete);
        };
        let length = usize::from(u16::from_be_bytes([length_high, length_low]));
        let is_expected =
            major_version == 3 && matches!(kind, HANDSHAKE_RECORD | CHANGE_CIPHER_SPEC_RECORD);
        if !is_expected || !(1..BUFFERED_HELLO_BYTES_MAX).contains(&length) {
            return Err(ClientHelloScan::Unchanged);
        }
        let fragment = record_start + RECORD_HEAD_BYTES..record_start + RECORD_HEAD_BYTES + length;
        let Some(bytes) = records.get(fragment.clone()) else { return Err(if_incomplete) };
        record_start = fragment.end;
        if kind == HANDSHAKE_RECORD {
            message.extend_from_slice(bytes);
            fragment_ranges.push(fragment);
        }
    }
    Ok(JoinedHello { message, fragment_ranges })
}

/// Whether `message` needs no more bytes: it has a whole `ClientHello`, or is a handshake message
/// of another type.
fn is_complete(message: &[u8]) -> bool {
    match *message {
        // The message's type is followed by the length of its body, in 3 bytes.
        [CLIENT_HELLO, a, b, c, ref body @ ..] => {
            body.len() >= u32::from_be_bytes([0, a, b, c]) as usize
        }
        [] | [CLIENT_HELLO, ..] => false,
        _ => true,
    }
}

/// The position and value of extension `wanted_type`, if `messages` begin with a `ClientHello`.
/// Accepts a truncated `ClientHello`, because TLS hashes a truncated one when it resumes a session.
fn find_extension(messages: &[u8], wanted_type: [u8; 2]) -> Option<(usize, &[u8])> {
    // Reads a big-endian number of `width` bytes.
    let read_length = |offset: usize, width: usize| {
        let number = messages.get(offset..offset + width)?;
        Some(number.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
    };
    if messages.first() != Some(&CLIENT_HELLO) {
        return None;
    }
    // The message's header has 4 bytes: its type, and the length of its body in 3 bytes.
    let hello_end = 4 + read_length(1, 3)?;
    // Skip the header, the version (2 bytes) and the random (32). Then skip session id, cipher
    // suites and compression methods. Their length prefixes have 1, 2 and 1 bytes. Then skip the
    // length prefix of the extensions.
    let mut offset = 4 + 2 + 32;
    for width in [1, 2, 1] {
        offset += width + read_length(offset, width)?;
    }
    offset += 2;
    while offset < hello_end {
        // An extension has a type and a length of 2 bytes each, and then its value.
        let next_extension = offset + 4 + read_length(offset + 2, 2)?;
        if messages.get(offset..offset + 2)? == wanted_type {
            return Some((offset, messages.get(offset + 4..next_extension)?));
        }
        offset = next_extension;
    }
    None
}

/// Undoes [`hide_invalid_name`].
pub(super) fn with_name_restored(messages: &[u8]) -> Cow<'_, [u8]> {
    let mut restored = Cow::Borrowed(messages);
    if let Some((at, _)) = find_extension(messages, HIDDEN_NAME_TYPE) {
        restored.to_mut().splice(at..at + 2, SERVER_NAME_TYPE);
    }
    restored
}

/// The default cipher suites, with their hashes wrapped in [`OriginalHelloHash`].
pub(super) static CIPHER_SUITES: LazyLock<Vec<SupportedCipherSuite>> = LazyLock::new(|| {
    let common = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(OriginalHelloHash(common.hash_provider))),
        ..*common
    };
    let suites = aws_lc_rs::DEFAULT_CIPHER_SUITES.iter().map(|suite| match *suite {
        SupportedCipherSuite::Tls12(suite) => {
            let suite = Tls12CipherSuite { common: common(&suite.common), ..*suite };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(suite)))
        }
        SupportedCipherSuite::Tls13(suite) => {
            let suite = Tls13CipherSuite { common: common(&suite.common), ..*suite };
            SupportedCipherSuite::Tls13(Box::leak(Box::new(suite)))
        }
    });
    suites.collect()
});

/// A transcript hash that sees the `ClientHello` as the client sent it. Relies on `rustls` passing
/// each `ClientHello` in one call.
struct OriginalHelloHash<T>(T);

impl Hash for OriginalHelloHash<&'static dyn Hash> {
    fn start(&self) -> Box<dyn Context> {
        Box::new(OriginalHelloHash(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

impl Context for OriginalHelloHash<Box<dyn Context>> {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(OriginalHelloHash(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, data: &[u8]) {
        self.0.update(&with_name_restored(data));
    }
}
