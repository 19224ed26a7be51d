//! URLs in the form that etcd's flags and membership requests accept: `http://host:port`, without a
//! path.
//!
//! A [`Url`] may have a host name. `urd_config::ListenUrl` is a URL whose address this process can
//! bind.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use crate::go::quote;
use crate::limits;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scheme {
    /// Unencrypted TCP.
    Http,
    /// TLS on TCP.
    Https,
    /// A unix socket; `host` is its path.
    Unix,
    /// TLS on a unix socket.
    Unixs,
}

impl Scheme {
    fn as_str(self) -> &'static str {
        match self {
            Scheme::Http => "http",
            Scheme::Https => "https",
            Scheme::Unix => "unix",
            Scheme::Unixs => "unixs",
        }
    }
}

/// A URL in the form that etcd accepts. Printed as it was given, with the scheme in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Url {
    /// The whole URL. It must be the first field for the derived `Ord`, because etcd sorts URLs by
    /// their text.
    text: String,
    scheme: Scheme,
    /// A host name, an address (IPv6 without brackets), or the path of a unix socket.
    host: String,
    /// 0 for unix sockets, or if the kernel is to choose the port.
    port: u16,
}

impl Url {
    /// Parses one URL. Errors have etcd's texts where etcd has the same check.
    pub fn parse(text: &str) -> Result<Url, String> {
        let text = text.trim();
        let bad_scheme = || format!("URL scheme must be http, https, unix, or unixs: {text}");
        let (scheme, rest) = split_scheme(text).ok_or_else(bad_scheme)?;
        let scheme = match scheme.to_ascii_lowercase().as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "unix" => Scheme::Unix,
            "unixs" => Scheme::Unixs,
            _ => return Err(bad_scheme()),
        };
        if matches!(scheme, Scheme::Unix | Scheme::Unixs) {
            // Decode `%XX` in the socket's path. A `+` stays as it is.
            let path = unescape(rest.as_bytes(), b'+').ok();
            let path = path.and_then(|path| String::from_utf8(path).ok());
            let host = path.ok_or_else(|| format!("invalid URL escape: {text}"))?;
            return Ok(Url { text: text.to_owned(), scheme, host, port: 0 });
        }
        let authority_len = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        let (authority, path_and_query) = rest.split_at(authority_len);
        // As in etcd, a user, a query and a fragment stay in the URL's text but have no effect.
        let address = authority.rsplit_once('@').map_or(authority, |(_, address)| address);
        let (host, port) = split_host_port(address)
            .ok_or_else(|| format!("URL address does not have the form \"host:port\": {text}"))?;
        if path_and_query.starts_with('/') {
            return Err(format!("URL must not contain a path: {text}"));
        }
        if authority.contains(' ') {
            return Err(format!("URL must not contain a space: {text}"));
        }
        let port = port.parse().map_err(|_| format!("URL port must be 0 to 65535: {text}"))?;
        let text = format!("{}://{rest}", scheme.as_str());
        Ok(Url { text, scheme, host: host.to_owned(), port })
    }

    /// Scheme, host and port in a form that is equal for equivalent URLs: names in lower case
    /// without a final dot, addresses in their shortest form, 127.0.0.1 for `localhost`. Other
    /// names are not resolved.
    pub fn normalized(&self) -> (Scheme, String, u16) {
        let host = match self.host.parse::<IpAddr>() {
            Ok(address) => address.to_canonical().to_string(),
            Err(_) if matches!(self.scheme, Scheme::Unix | Scheme::Unixs) => self.host.clone(),
            Err(_) => self.host.trim_end_matches('.').to_ascii_lowercase(),
        };
        let host = if host == "localhost" { "127.0.0.1".to_owned() } else { host };
        (self.scheme, host, self.port)
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    pub fn is_encrypted(&self) -> bool {
        matches!(self.scheme, Scheme::Https | Scheme::Unixs)
    }

    /// The URL's host name or IP address (without brackets). For a unix socket, its path.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port; 0 for unix sockets, or if the kernel is to choose one.
    pub fn port(&self) -> u16 {
        self.port
    }
}

impl AsRef<str> for Url {
    fn as_ref(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

pub fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(|url| url.as_str().to_owned()).collect()
}

/// Whether two lists have equivalent URLs, without resolving names. Order and duplicates are
/// ignored.
pub fn are_equivalent(urls: &[Url], others: &[Url]) -> bool {
    let normalized = |urls: &[Url]| urls.iter().map(Url::normalized).collect::<BTreeSet<_>>();
    normalized(urls) == normalized(others)
}

/// Validates a member's peer URLs, and returns them in the given order, with any duplicates.
///
/// # Errors
/// The list is empty or too long, or a URL is invalid.
pub fn peer_urls(texts: &[String]) -> Result<Vec<String>, String> {
    let is_too_long = |text: &String| text.len() > limits::MEMBER_URL_BYTES_MAX;
    if texts.is_empty() {
        return Err("no valid URLs given".to_owned());
    }
    if texts.len() > limits::MEMBER_URLS_MAX || texts.iter().any(is_too_long) {
        return Err(format!(
            "a member can have at most {} URLs of at most {} bytes",
            limits::MEMBER_URLS_MAX,
            limits::MEMBER_URL_BYTES_MAX
        ));
    }
    texts.iter().map(|text| Ok(Url::parse(text)?.text)).collect()
}

/// Whether an endpoint begins with a scheme. `unix01:2379` is a host with a port.
pub fn has_scheme(endpoint: &str) -> bool {
    endpoint.contains("://") || endpoint.starts_with("unix:") || endpoint.starts_with("unixs:")
}

/// Splits a URL into its scheme and the rest. `None` without a scheme. `unix:/path` is the same as
/// `unix:///path`.
fn split_scheme(text: &str) -> Option<(&str, &str)> {
    let without_slashes = || text.split_once(':').filter(|(_, rest)| rest.starts_with('/'));
    text.split_once("://").or_else(|| {
        without_slashes().filter(|(scheme, _)| scheme.to_ascii_lowercase().starts_with("unix"))
    })
}

/// Replaces `+` by `plus_replacement` and `%XX` by its byte.
///
/// # Errors
/// An escape is invalid. The text is that of Go.
pub fn unescape(text: &[u8], plus_replacement: u8) -> Result<Vec<u8>, String> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(position) = memchr::memchr2(b'%', b'+', rest) {
        let (plain, special) = rest.split_at(position);
        let is_plus = special[0] == b'+';
        let (encoded, after) = special.split_at(if is_plus { 1 } else { special.len().min(3) });
        let byte = if is_plus { Some(plus_replacement) } else { escaped(&encoded[1..]) };
        decoded.extend_from_slice(plain);
        decoded.push(byte.ok_or_else(|| format!("invalid URL escape {}", quote(encoded)))?);
        rest = after;
    }
    decoded.extend_from_slice(rest);
    Ok(decoded)
}

/// Decodes the two hexadecimal digits that follow the `%` of a URL escape. `None` if there are not
/// two.
pub fn escaped(digits: &[u8]) -> Option<u8> {
    let digit = |nth| digits.get(nth).and_then(|byte| char::from(*byte).to_digit(16));
    u8::try_from(digit(0)? * 16 + digit(1)?).ok()
}

pub fn join_host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Splits `host:port`. `None` without a port, and for an IPv6 address without brackets, in which
/// the port is ambiguous.
fn split_host_port(authority: &str) -> Option<(&str, &str)> {
    if let Some(rest) = authority.strip_prefix('[') {
        let (host, port) = rest.split_once(']')?;
        return Some((host, port.strip_prefix(':')?));
    }
    let (host, port) = authority.split_once(':')?;
    (!port.contains(':')).then_some((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_urls_have_one_normalized_form() {
        let normalized = |text: &str| Url::parse(text).unwrap().normalized();
        for (one, other) in [
            ("http://LocalHost:2380", "http://127.0.0.1:2380"),
            ("HTTP://infra1.Example.com:2380", "http://INFRA1.example.com.:2380"),
            ("http://[::1]:2380", "http://[0:0:0:0:0:0:0:1]:2380"),
            ("http://[::ffff:10.0.0.1]:2380", "http://10.0.0.1:02380"),
        ] {
            assert_eq!(normalized(one), normalized(other), "{one} and {other}");
        }
        for (one, other) in [
            ("http://a:2380", "http://a:2381"),
            ("http://a:2380", "https://a:2380"),
            ("http://[::1]:2380", "http://127.0.0.1:2380"),
            ("unix://A", "unix://a"),
        ] {
            assert_ne!(normalized(one), normalized(other), "{one} and {other}");
        }
    }
}
