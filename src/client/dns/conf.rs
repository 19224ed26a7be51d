//! Reads `/etc/resolv.conf` as glibc and Go do, skipping invalid lines.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;
use std::{env, fs};

use simple_dns::Name;

const SERVERS_MAX: usize = 3;

/// The settings of the DNS resolver, as resolv.conf(5) describes them.
pub(super) struct Conf {
    pub(super) servers: Vec<SocketAddr>,
    /// The domains that are appended to a name without a final dot.
    pub(super) search_domains: Vec<Name<'static>>,
    /// A name with at least this many dots is looked up unchanged before the search list is tried.
    pub(super) ndots: usize,
    /// How long a name server may take for one query.
    pub(super) timeout: Duration,
    /// How often a failing query is sent to each name server.
    pub(super) attempts: usize,
    pub(super) is_tcp_only: bool,
    /// Whether queries begin at any of the name servers, to spread the load. Otherwise they begin
    /// at the first.
    pub(super) rotates_servers: bool,
}

impl Default for Conf {
    /// The defaults of resolv.conf(5).
    fn default() -> Conf {
        Conf {
            servers: Vec::new(),
            search_domains: Vec::new(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            is_tcp_only: false,
            rotates_servers: false,
        }
    }
}

/// Reads the resolver's settings from `/etc/resolv.conf`. glibc's variables `LOCALDOMAIN` and
/// `RES_OPTIONS` override that file.
pub(super) fn of_system() -> Conf {
    let file = fs::read("/etc/resolv.conf").unwrap_or_default();
    let mut text = String::from_utf8_lossy(&file).into_owned();
    // Append the variables as lines of the file, because later lines override earlier ones.
    for (keyword, variable) in [("search", "LOCALDOMAIN"), ("options", "RES_OPTIONS")] {
        if let Ok(value) = env::var(variable) {
            text.push_str(&format!("\n{keyword} {value}"));
        }
    }
    parse(&text, &rustix::system::uname().nodename().to_string_lossy())
}

/// If `text` has no search list, the domain of `host_name` is searched.
fn parse(text: &str, host_name: &str) -> Conf {
    let own_domain = host_name.split_once('.').map(|(_, domain)| domain);
    let mut conf = Conf { search_domains: search_list(own_domain.into_iter()), ..Conf::default() };
    for line in text.lines() {
        let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
        match words.next() {
            Some("nameserver") if conf.servers.len() < SERVERS_MAX => {
                conf.servers.extend(words.next().and_then(parse_server));
            }
            Some("domain") => conf.search_domains = search_list(words.take(1)),
            Some("search") => conf.search_domains = search_list(words),
            Some("options") => words.for_each(|word| apply_option(&mut conf, word)),
            _ => {}
        }
    }
    if conf.servers.is_empty() {
        conf.servers.push(([127, 0, 0, 1], 53).into());
    }
    conf
}

/// Parses a name server's IP address, which may name an interface: `fe80::1%eth0`. `None` for other
/// text, such as a host name.
fn parse_server(word: &str) -> Option<SocketAddr> {
    word.split('%').next()?.parse::<IpAddr>().ok()?;
    (word, 53).to_socket_addrs().ok()?.next()
}

fn search_list<'a>(domains: impl Iterator<Item = &'a str>) -> Vec<Name<'static>> {
    domains.filter_map(parse_name).collect()
}

/// Parses a DNS name, which may end with a dot. `None` if it is too long or not ASCII, or a label
/// is empty or too long.
pub(super) fn parse_name(text: &str) -> Option<Name<'static>> {
    let has_empty_label = text.split_terminator('.').any(str::is_empty) || text.is_empty();
    if !text.is_ascii() || has_empty_label {
        return None;
    }
    Name::new(text).ok().map(Name::into_owned)
}

/// Applies one word of an `options` line of resolv.conf, such as `ndots:2`. Numbers are clamped as
/// in resolv.conf(5).
fn apply_option(conf: &mut Conf, option: &str) {
    let (name, number) = option.split_once(':').unwrap_or((option, ""));
    match (name, number.parse::<usize>()) {
        ("ndots", Ok(dots)) => conf.ndots = dots.min(15),
        ("timeout", Ok(seconds)) => {
            conf.timeout = Duration::from_secs(seconds.clamp(1, 30) as u64);
        }
        ("attempts", Ok(attempts)) => conf.attempts = attempts.clamp(1, 5),
        ("use-vc" | "usevc" | "tcp", _) => conf.is_tcp_only = true,
        ("rotate", _) => conf.rotates_servers = true,
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(conf: &Conf) -> Vec<String> {
        conf.servers.iter().map(ToString::to_string).collect()
    }

    fn search(conf: &Conf) -> Vec<String> {
        conf.search_domains.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn what_is_not_understood_is_skipped() {
        let text = "  # indented\r\nlookup file bind\nnameserver\nnameserver ns.test\nnameserver 10.0.0.1 # first\n\
                    \tnameserver ::1;second\nnameserver fe80::1%1\nnameserver 10.0.0.4\ndomain old.test\n\
                    search a.test b..test ü.test c.test. # d.test\noptions ndots:x inet6 ndots:99 timeout:0 attempts:3 use-vc rotate";
        let conf = parse(text, "host.own.test");
        assert_eq!(servers(&conf), ["10.0.0.1:53", "[::1]:53", "[fe80::1%1]:53"]);
        assert_eq!(search(&conf), ["a.test", "c.test"]);
        let Conf { ndots, timeout, attempts, is_tcp_only, .. } = conf;
        assert_eq!((ndots, timeout.as_secs(), attempts, is_tcp_only), (15, 1, 3, true));
        assert!(conf.rotates_servers);
    }

    #[test]
    fn the_defaults_are_this_machine_and_its_domain() {
        let conf = parse("", "host.own.test");
        assert_eq!(servers(&conf), ["127.0.0.1:53"]);
        assert_eq!(search(&conf), ["own.test"]);
    }
}
