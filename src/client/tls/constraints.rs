//! Name constraints: the alternative names that a CA may issue certificates for. The rules are
//! those of Go's `crypto/x509`.
//!
//! Unlike RFC 5280, Go matches the domains of URIs and e-mail addresses like host names, and does
//! not constrain the subject.

use std::fmt;
use std::mem::discriminant;
use std::net::IpAddr;

use super::der::{self, DerReader, DerValue, SEQUENCE};
use super::uri;

/// A certificate's subject alternative name, or a name that a CA's name constraint permits or
/// excludes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Name {
    Dns(String),
    Email(String),
    Uri(String),
    /// An IP address. In a constraint, a mask follows the address.
    Address(Vec<u8>),
}

impl Name {
    /// Parses the list of a certificate's subject alternative names. Keeps the DNS, e-mail, URI and
    /// IP names, and skips other kinds as Go does. `None` if a name is invalid.
    pub(super) fn parse_alternatives(list: DerReader<'_>) -> Option<Vec<Self>> {
        let is_valid = |name: &Self| match name {
            Self::Dns(text) | Self::Email(text) => text.is_ascii(),
            Self::Uri(text) => text.is_ascii() && uri::host(text).is_some_and(is_domain),
            Self::Address(bytes) => parse_ip_address(bytes).is_some(),
        };
        let names: Vec<Self> = list
            .read_each(DerReader::read_any)?
            .into_iter()
            .filter_map(Self::from_general_name)
            .collect();
        names.iter().all(is_valid).then_some(names)
    }

    /// Converts an X.509 `GeneralName`. `None` for the kinds that Go does not know.
    fn from_general_name(name: DerValue<'_>) -> Option<Self> {
        // A name that is not UTF-8 gets replacement characters, so that the later checks for ASCII
        // refuse it.
        let text = || String::from_utf8_lossy(name.content).into_owned();
        // The kind is the number of the field's tag (RFC 5280, 4.2.1.6). The XOR removes the bits
        // of the tag's class.
        Some(match name.tag ^ der::primitive_field_tag(0) {
            1 => Self::Email(text()),
            2 => Self::Dns(text()),
            6 => Self::Uri(text()),
            7 => Self::Address(name.content.to_vec()),
            _ => return None,
        })
    }

    /// Whether Go accepts this name in a CA's name constraints. A domain may begin with a dot.
    fn is_valid_constraint(&self) -> bool {
        let is_domain_constraint =
            |text: &str| text != "." && is_domain(text.strip_prefix('.').unwrap_or(text));
        match self {
            Self::Email(text) if text.contains('@') => split_mailbox(text).is_some(),
            Self::Dns(text) | Self::Email(text) => is_domain_constraint(text),
            Self::Uri(text) => is_domain_constraint(text) && text.parse::<IpAddr>().is_err(),
            Self::Address(bytes) => is_network(bytes),
        }
    }

    /// The name's domain, to compare with name constraints: empty for an IP address, `None` if it
    /// is missing or invalid.
    fn domain(&self) -> Option<&str> {
        let domain = match self {
            Self::Dns(name) => name.as_str(),
            Self::Email(text) => split_mailbox(text).map(|(_local, domain)| domain)?,
            Self::Uri(text) => {
                let host = uri::host(text)?;
                let host = host.rsplit_once(':').map_or(host, |(host, _port)| host);
                let is_address = host.contains(['[', ']', ':']) || host.parse::<IpAddr>().is_ok();
                if host.is_empty() || is_address {
                    return None;
                }
                host
            }
            Self::Address(_) => "",
        };
        is_domain(domain).then_some(domain)
    }
}

impl From<IpAddr> for Name {
    fn from(address: IpAddr) -> Self {
        Self::Address(match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dns(text) | Self::Email(text) | Self::Uri(text) => write!(f, "{text:?}"),
            Self::Address(bytes) => {
                parse_ip_address(bytes).map_or(Ok(()), |address| write!(f, "{address}"))
            }
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct NameConstraints {
    permitted: Vec<Name>,
    excluded: Vec<Name>,
    /// Whether the CA constrains names other than DNS, e-mail, URI and IP. Like Go's `crypto/x509`,
    /// Urd cannot check those.
    pub(super) has_unknown_kinds: bool,
}

impl NameConstraints {
    /// Parses the value of the extension `nameConstraints`. `None` if it is invalid.
    pub(super) fn parse(mut value: DerReader<'_>) -> Option<Self> {
        let mut lists = value.enter(SEQUENCE)?;
        let permitted_subtrees = lists.read_content_or_empty(der::constructed_field_tag(0))?;
        let excluded_subtrees = lists.read_content_or_empty(der::constructed_field_tag(1))?;
        if !value.is_empty()
            || !lists.is_empty()
            || (permitted_subtrees.is_empty() && excluded_subtrees.is_empty())
        {
            return None;
        }
        let mut constraints = Self::default();
        constraints.permitted = constraints.parse_subtrees(permitted_subtrees)?;
        constraints.excluded = constraints.parse_subtrees(excluded_subtrees)?;
        Some(constraints)
    }

    /// `None` if a name is invalid. A name of an unknown kind is skipped, and sets
    /// `has_unknown_kinds`.
    fn parse_subtrees(&mut self, subtrees: &[u8]) -> Option<Vec<Name>> {
        let mut bases = Vec::new();
        for base in DerReader::new(subtrees).read_each(|list| list.enter(SEQUENCE)?.read_any())? {
            match Name::from_general_name(base) {
                Some(name) if name.is_valid_constraint() => bases.push(name),
                Some(_) => return None,
                None => self.has_unknown_kinds = true,
            }
        }
        Some(bases)
    }

    /// The number of constraints, which bounds the comparisons of one [`Self::check`].
    pub(super) fn count(&self) -> usize {
        self.permitted.len() + self.excluded.len()
    }

    /// Checks that this CA's name constraints allow `name`. The error is the end of a sentence
    /// about the CA's certificate.
    pub(super) fn check(&self, name: &Name) -> Result<(), String> {
        let Some(domain) = name.domain() else {
            return Err(format!("has name constraints, and {name} cannot be compared with them"));
        };
        let local_part = match name {
            Name::Email(text) => split_mailbox(text).map(|(local, _)| local),
            _ => None,
        };
        let covers = |constraint: &Name| match (constraint, name) {
            (Name::Address(network), Name::Address(bytes)) => is_in_network(bytes, network),
            (Name::Email(constraint), _) if constraint.contains('@') => split_mailbox(constraint)
                .is_some_and(|(local, host)| {
                    Some(&local) == local_part.as_ref() && host.eq_ignore_ascii_case(domain)
                }),
            (Name::Dns(constraint) | Name::Email(constraint) | Name::Uri(constraint), _) => {
                is_within_domain(domain, constraint)
            }
            (Name::Address(_), _) => false,
        };
        let is_same_kind = |constraint: &&Name| discriminant(*constraint) == discriminant(name);
        // A kind of name without any permitted constraint is not restricted.
        let mut permitted = self.permitted.iter().filter(is_same_kind).peekable();
        if permitted.peek().is_some() && !permitted.any(covers) {
            return Err(format!("has name constraints that do not permit {name}"));
        }
        // A wildcard name is also excluded if it could match an excluded host.
        let excludes = |constraint| covers(constraint) || wildcard_may_match(domain, constraint);
        if self.excluded.iter().filter(is_same_kind).any(excludes) {
            return Err(format!("has name constraints that exclude {name}"));
        }
        Ok(())
    }
}

pub(super) fn parse_ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Whether `bytes` are an IPv4 or IPv6 address, followed by a mask of the same length whose ones
/// all come first.
fn is_network(bytes: &[u8]) -> bool {
    let (address, mask) = bytes.split_at(bytes.len() / 2);
    match (parse_ip_address(address), parse_ip_address(mask)) {
        (Some(_), Some(IpAddr::V4(mask))) => {
            mask.to_bits().leading_ones() == mask.to_bits().count_ones()
        }
        (Some(_), Some(IpAddr::V6(mask))) => {
            mask.to_bits().leading_ones() == mask.to_bits().count_ones()
        }
        _ => false,
    }
}

/// Whether `address` is in `network`, which is an address followed by a mask of the same length.
fn is_in_network(address: &[u8], network: &[u8]) -> bool {
    let (base, mask) = network.split_at(network.len() / 2);
    address.len() == base.len()
        && address
            .iter()
            .zip(base)
            .zip(mask)
            .all(|((byte, base_byte), mask_byte)| (byte ^ base_byte) & mask_byte == 0)
}

/// Whether `domain` is `base` or a subdomain of it. A base with a leading dot matches only
/// subdomains, an empty one everything.
fn is_within_domain(domain: &str, base: &str) -> bool {
    let split = domain.len().checked_sub(base.len()).and_then(|at| domain.split_at_checked(at));
    split.is_some_and(|(prefix, suffix)| {
        // The suffix must begin at a label: `example.com` does not cover `badexample.com`.
        suffix.eq_ignore_ascii_case(base)
            && (base.is_empty()
                || base.starts_with('.')
                || prefix.is_empty()
                || prefix.ends_with('.'))
    })
}

/// Whether `pattern` is a wildcard that may match the host in `constraint`. A mailbox or an IP
/// range is no host.
fn wildcard_may_match(pattern: &str, constraint: &Name) -> bool {
    let host = match constraint {
        Name::Address(_) => return false,
        Name::Email(mailbox) if mailbox.contains('@') => return false,
        Name::Dns(host) | Name::Email(host) | Name::Uri(host) => host,
    };
    let parents = pattern.split_once('.').zip(host.split_once('.'));
    pattern.starts_with('*')
        && parents.is_some_and(|((_, pattern_parent), (_, host_parent))| {
            pattern_parent.eq_ignore_ascii_case(host_parent)
        })
}

/// Whether the text is empty, or has only labels of visible ASCII characters.
fn is_domain(text: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|it| it.is_ascii_graphic());
    text.is_empty() || text.split('.').all(is_label)
}

/// Splits an e-mail address into its local part, without quoting, and its domain. `None` if the
/// address is invalid.
fn split_mailbox(text: &str) -> Option<(String, &str)> {
    let is_quoted = text.starts_with('"');
    let is_quotable = |it: char| it.is_ascii() && !"\0\n\r".contains(it);
    let mut rest = text.strip_prefix('"').unwrap_or(text).chars();
    let mut local = String::new();
    // Read the local part up to its `@`. A backslash escapes the next character, and quotes allow
    // more characters.
    let domain = loop {
        match rest.next()? {
            '"' if is_quoted => break rest.as_str().strip_prefix('@')?,
            '@' if !is_quoted => break rest.as_str(),
            '\\' if is_quoted => local.push(rest.next().filter(|it| is_quotable(*it))?),
            '\\' => local.push(rest.next().filter(char::is_ascii)?),
            it if is_quoted && is_quotable(it) && it != '\t' => local.push(it),
            it if it.is_ascii_graphic() && !"\"(),:;<>[]".contains(it) => local.push(it),
            _ => return None,
        }
    };
    let has_misplaced_dot = !is_quoted && local.split('.').any(str::is_empty);
    if has_misplaced_dot || !is_domain(domain) {
        return None;
    }
    Some((local, domain))
}
