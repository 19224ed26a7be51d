//! Lets a client's handshake succeed although its server name (SNI) is not a host name, such as `example.com:2379`.
//!
//! A server has one certificate and ignores the name, as etcd does. `rustls` 0.23 refuses such a `ClientHello` and has no
//! option against that. So [`hide`] gives the extension a type that `rustls` ignores. Both sides must hash the same bytes,
//! so [`restored`] changes the type back wherever the message is hashed or its signature is checked.
//!
//! Messages with a valid name, or without one, are not changed. All bytes stay authenticated except the choice between the
//! two types, which has no effect here.

use std::borrow::Cow;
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

/// Extension types: `server_name`, and a private-use type (RFC 8446, 11) that hides an invalid name from `rustls`.
const SERVER_NAME: [u8; 2] = [0, 0];
const HIDDEN: [u8; 2] = [0xff, 0x75];

/// Most bytes that are buffered while a `ClientHello` is incomplete. Usual ones have less than 2 KiB.
const HELD_BYTES_MAX: usize = 8 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hello {
    /// The `ClientHello` has not arrived completely.
    Incomplete,
    /// The server name is valid or missing, or the `ClientHello` is malformed and left for `rustls` to refuse.
    Unchanged,
    Hidden,
}

/// Changes the extension type of an invalid server name in a `ClientHello`, so that `rustls` ignores the name. The message may
/// span several records.
pub(super) fn hide(records: &mut [u8]) -> Hello {
    let incomplete =
        if records.len() < HELD_BYTES_MAX { Hello::Incomplete } else { Hello::Unchanged };
    let mut message = Vec::new();
    let mut fragments = Vec::new();
    let mut start = 0;
    while !is_complete(&message) {
        let Some(&[kind, major, _, high, low]) = records.get(start..start + RECORD_HEAD_BYTES)
        else {
            return incomplete;
        };
        let length = usize::from(u16::from_be_bytes([high, low]));
        let is_expected =
            major == 3 && matches!(kind, HANDSHAKE_RECORD | CHANGE_CIPHER_SPEC_RECORD);
        if !is_expected || !(1..HELD_BYTES_MAX).contains(&length) {
            return Hello::Unchanged;
        }
        let fragment = start + RECORD_HEAD_BYTES..start + RECORD_HEAD_BYTES + length;
        let Some(bytes) = records.get(fragment.clone()) else { return incomplete };
        start = fragment.end;
        if kind == HANDSHAKE_RECORD {
            message.extend_from_slice(bytes);
            fragments.push(fragment);
        }
    }
    // In the SNI extension, the name begins after 5 bytes: the list's length, the name's type and the name's length.
    let is_invalid =
        |value: &[u8]| value.get(5..).is_some_and(|it| ServerName::try_from(it).is_err());
    let Some((position, _)) = find(&message, SERVER_NAME).filter(|(_, value)| is_invalid(value))
    else {
        return Hello::Unchanged;
    };
    for (position, new) in fragments.into_iter().flatten().skip(position).zip(HIDDEN) {
        if let Some(byte) = records.get_mut(position) {
            *byte = new;
        }
    }
    Hello::Hidden
}

/// Whether `message` needs no more bytes: it has a whole `ClientHello`, or is a handshake message of another type.
fn is_complete(message: &[u8]) -> bool {
    match *message {
        [CLIENT_HELLO, a, b, c, ref body @ ..] => {
            body.len() >= u32::from_be_bytes([0, a, b, c]) as usize
        }
        [] | [CLIENT_HELLO, ..] => false,
        _ => true,
    }
}

/// The position and value of extension `wanted`, if `messages` begin with a `ClientHello`. Accepts a truncated `ClientHello`,
/// because TLS hashes a truncated one when it resumes a session.
fn find(messages: &[u8], wanted: [u8; 2]) -> Option<(usize, &[u8])> {
    let length = |at: usize, bytes: usize| {
        let number = messages.get(at..at + bytes)?;
        Some(number.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
    };
    if messages.first() != Some(&CLIENT_HELLO) {
        return None;
    }
    let end = 4 + length(1, 3)?;
    // Skip to the extensions: past header, version and random, then past session id, cipher suites and compression methods.
    let mut at = 4 + 2 + 32;
    for bytes in [1, 2, 1] {
        at += bytes + length(at, bytes)?;
    }
    at += 2;
    while at < end {
        let next = at + 4 + length(at + 2, 2)?;
        if messages.get(at..at + 2)? == wanted {
            return Some((at, messages.get(at + 4..next)?));
        }
        at = next;
    }
    None
}

/// Undoes [`hide`]: gives the server name its extension type back, so that `messages` are as the client has sent them.
pub(super) fn restored(messages: &[u8]) -> Cow<'_, [u8]> {
    let mut restored = Cow::Borrowed(messages);
    if let Some((at, _)) = find(messages, HIDDEN) {
        restored.to_mut().splice(at..at + 2, SERVER_NAME);
    }
    restored
}

/// The cipher suites of `rustls`, changed to hash the `ClientHello` as the client sent it, before `hide` edited its SNI.
pub(super) static CIPHER_SUITES: LazyLock<Vec<SupportedCipherSuite>> = LazyLock::new(|| {
    let common = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(Restoring(common.hash_provider))),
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

/// Wraps the TLS handshake's hash. Restores the SNI extension type that `hide` changed in the `ClientHello`, so that client and
/// server hash the same bytes. Relies on `rustls` passing each `ClientHello` in one call.
struct Restoring<T>(T);

impl Hash for Restoring<&'static dyn Hash> {
    fn start(&self) -> Box<dyn Context> {
        Box::new(Restoring(self.0.start()))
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

impl Context for Restoring<Box<dyn Context>> {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Restoring(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, data: &[u8]) {
        self.0.update(&restored(data));
    }
}
