//! The URIs among a certificate's alternative names. Go refuses a certificate with one that
//! `url.Parse` refuses.

use std::net::Ipv6Addr;

use urd_base::url::escaped;

/// The host of a URI with its port, still percent-encoded. Empty if it has none. `None` if the URI
/// is invalid.
pub(super) fn host(uri: &str) -> Option<&str> {
    let (uri, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    if uri.contains(|it: char| it.is_ascii_control()) || !has_valid_escapes(fragment) {
        return None;
    }
    let scheme = uri.split_once(':').map(|(before, _)| before).filter(|it| is_scheme(it));
    let after_scheme = uri.get(scheme.map_or(0, |scheme| scheme.len() + 1)..)?;
    let without_query = after_scheme.split('?').next()?;
    if scheme.is_some() && !without_query.starts_with('/') {
        // The rest of a URI such as `urn:a:b` has no structure.
        return Some("");
    }
    // Without a scheme, the first segment of the path must not have a colon.
    if without_query.split('/').next()?.contains(':') || !has_valid_escapes(without_query) {
        return None;
    }
    let Some(authority_and_path) = without_query.strip_prefix("//") else { return Some("") };
    let authority = authority_and_path.split('/').next()?;
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let is_http = ["http", "https"].iter().any(|it| it.eq_ignore_ascii_case(scheme.unwrap_or("")));
    (has_only_authority_bytes_or(user, b"@%") && is_host(host, is_http)).then_some(host)
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|it: char| it.is_ascii_alphabetic())
        && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"+-.".contains(&it))
}

/// Whether two hexadecimal digits follow each `%`.
fn has_valid_escapes(text: &str) -> bool {
    text.split('%').skip(1).all(|after| escaped(after.as_bytes()).is_some())
}

/// Whether a user or a host may have this byte without an escape. `also_allowed` has the bytes that
/// depend on which of the two it is.
fn is_allowed_unescaped(byte: u8, also_allowed: &[u8]) -> bool {
    byte.is_ascii_alphanumeric()
        || b"-._~!$&'()*+,;=:".contains(&byte)
        || also_allowed.contains(&byte)
}

/// Whether `text` has only letters, digits, the punctuation that a URI's user and host both allow,
/// and bytes of `also_allowed`.
fn has_only_authority_bytes_or(text: &str, also_allowed: &[u8]) -> bool {
    text.bytes().all(|byte| is_allowed_unescaped(byte, also_allowed))
}

/// Whether `text` is a URI's host with an optional port, by the rules of Go's `url.Parse`. Unless
/// the URI's scheme is `http` or `https`, the host may have colons, too.
fn is_host(text: &str, is_http: bool) -> bool {
    let is_port = |port: &str| port.bytes().all(|digit| digit.is_ascii_digit());
    if !has_only_authority_bytes_or(text.strip_prefix('[').unwrap_or(text), b"]<>\"%") {
        return false;
    }
    if let Some(rest) = text.strip_prefix('[') {
        let Some((address, after)) = rest.rsplit_once(']') else { return false };
        return is_ipv6(address)
            && (after.is_empty() || after.strip_prefix(':').is_some_and(is_port));
    }
    let parts = if is_http { text.split_once(':') } else { text.rsplit_once(':') };
    // Only `%25`, an escaped `%`, is allowed. Other escapes are invalid in a host, or give bytes
    // that are invalid in a domain.
    text.split('%').skip(1).all(|after| escaped(after.as_bytes()) == Some(b'%'))
        && parts.is_none_or(|(_, port)| is_port(port))
}

/// Whether `text` is an IPv6 address, which may have a zone after an escaped `%`.
fn is_ipv6(text: &str) -> bool {
    let Some((address, zone)) = text.split_once("%25") else {
        return text.parse::<Ipv6Addr>().is_ok();
    };
    // In the zone, an escape may only encode a byte that a host could also have unescaped.
    let mut escapes = zone.split('%').skip(1).map(str::as_bytes).map(escaped);
    address.parse::<Ipv6Addr>().is_ok()
        && !zone.is_empty()
        && escapes.all(|byte| byte.is_some_and(|byte| is_allowed_unescaped(byte, b"[]<>\"%")))
}
