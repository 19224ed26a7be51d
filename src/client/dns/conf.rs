//! The settings of `/etc/resolv.conf`, with glibc's limits and defaults.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::str::SplitWhitespace;
use std::time::Duration;
use std::{env, fs};

use resolv_conf::Config;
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
    // glibc and Go skip what they do not understand.
    let (file, _skipped) = Config::parse_with_errors(text.as_bytes());
    // `to_socket_addrs` finds the interface of an address such as `fe80::1%eth0`.
    let addresses = name_servers(text).map(|ip| (ip, 53).to_socket_addrs());
    let mut servers: Vec<_> =
        addresses.filter_map(|it| it.ok()?.next()).take(SERVERS_MAX).collect();
    // Go's resolver accepts these spellings of `use-vc` too, but `resolv-conf` does not.
    let has_tcp_alias =
        arguments(text, "options").flatten().any(|it| ["usevc", "tcp"].contains(&it));
    if servers.is_empty() {
        servers.push(([127, 0, 0, 1], 53).into());
    }
    let search_domains = if file.get_search().is_some() || file.get_domain().is_some() {
        file.get_last_search_or_domain().filter_map(|domain| parse_name(domain)).collect()
    } else {
        host_name.split_once('.').and_then(|(_, domain)| parse_name(domain)).into_iter().collect()
    };
    Conf {
        servers,
        search_domains,
        ndots: file.ndots.min(15) as usize,
        timeout: Duration::from_secs(file.timeout.clamp(1, 30).into()),
        attempts: file.attempts.clamp(1, 5) as usize,
        is_tcp_only: file.use_vc || has_tcp_alias,
        rotates_servers: file.rotate,
    }
}

/// `resolv-conf` drops a name server unless its interface is alphanumeric, unlike `br-lan`.
fn name_servers(text: &str) -> impl Iterator<Item = &str> {
    let is_ip = |word: &&str| word.split('%').next().is_some_and(|it| it.parse::<IpAddr>().is_ok());
    arguments(text, "nameserver").filter_map(|mut words| words.next()).filter(is_ip)
}

/// The remaining words of each line that begins with `keyword`.
fn arguments<'a>(text: &'a str, keyword: &'a str) -> impl Iterator<Item = SplitWhitespace<'a>> {
    text.lines().filter_map(move |line| {
        let mut words = line.split(['#', ';']).next()?.split_whitespace();
        (words.next()? == keyword).then_some(words)
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    impl Default for Conf {
        fn default() -> Conf {
            parse("", "")
        }
    }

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
    fn an_interface_may_have_any_name() {
        let text =
            "nameserver fe80::1%br-lan\nnameserver ns.test\nnameserver fe80::2%lo.100 # VLAN";
        assert!(name_servers(text).eq(["fe80::1%br-lan", "fe80::2%lo.100"]));
    }

    #[test]
    fn tcp_has_three_spellings() {
        for option in ["use-vc", "usevc", "tcp"] {
            assert!(parse(&format!("options rotate {option}"), "").is_tcp_only, "{option}");
        }
        assert!(!parse("search tcp\noptions rotate # tcp", "").is_tcp_only);
    }

    #[test]
    fn the_defaults_are_this_machine_and_its_domain() {
        let conf = parse("", "host.own.test");
        assert_eq!(servers(&conf), ["127.0.0.1:53"]);
        assert_eq!(search(&conf), ["own.test"]);
        assert_eq!((conf.ndots, conf.timeout.as_secs(), conf.attempts), (1, 5, 2));
    }

    /// systemd-resolved writes `search .` if it has no domains.
    #[test]
    fn the_last_search_list_counts_even_if_it_is_empty() {
        assert_eq!(search(&parse("search a.test\ndomain b.test", "host.own.test")), ["b.test"]);
        for text in ["search a.test\nsearch .", "search a.test\nsearch "] {
            assert!(parse(text, "host.own.test").search_domains.is_empty(), "{text}");
        }
    }
}
