//! Reads `/etc/resolv.conf` as glibc and Go do: what is not understood is skipped. The parser of the crate `domain` stops there.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;
use std::{env, fs};

use domain::resolv::stub::conf::{ResolvConf, ResolvOptions, SearchList, ServerConf, Transport};

/// Name servers that are used from resolv.conf. Further ones are ignored.
const SERVERS_MAX: usize = 3;

/// Reads the resolver's settings from `/etc/resolv.conf`. glibc's variables `LOCALDOMAIN` and `RES_OPTIONS` override that file.
pub(super) fn of_system() -> ResolvConf {
    let file = fs::read("/etc/resolv.conf").unwrap_or_default();
    let mut text = String::from_utf8_lossy(&file).into_owned();
    for (keyword, variable) in [("search", "LOCALDOMAIN"), ("options", "RES_OPTIONS")] {
        if let Ok(value) = env::var(variable) {
            text.push_str(&format!("\n{keyword} {value}"));
        }
    }
    parse(&text, &rustix::system::uname().nodename().to_string_lossy())
}

/// Parses the text of a resolv.conf. Without a search list in `text`, the domain of `host_name` is searched.
fn parse(text: &str, host_name: &str) -> ResolvConf {
    let mut conf = ResolvConf::new();
    let own_domain = host_name.split_once('.').map(|(_, domain)| domain);
    conf.options.search = search_list(own_domain.into_iter());
    for line in text.lines() {
        let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
        match words.next() {
            Some("nameserver") if conf.servers.len() < SERVERS_MAX => {
                let address = words.next().and_then(server);
                conf.servers.extend(address.map(|it| ServerConf::new(it, Transport::UdpTcp)));
            }
            Some("domain") => conf.options.search = search_list(words.take(1)),
            Some("search") => conf.options.search = search_list(words),
            Some("options") => words.for_each(|word| set(&mut conf.options, word)),
            _ => {}
        }
    }
    conf.finalize();
    conf
}

/// Parses a name server's address, which may name an interface: `fe80::1%eth0`. Host names are invalid.
fn server(word: &str) -> Option<SocketAddr> {
    word.split('%').next()?.parse::<IpAddr>().ok()?;
    (word, 53).to_socket_addrs().ok()?.next()
}

fn search_list<'a>(domains: impl Iterator<Item = &'a str>) -> SearchList {
    let mut list = SearchList::new();
    domains.filter_map(|domain| domain.parse().ok()).for_each(|domain| list.push(domain));
    list
}

/// Sets an option. Numbers have the bounds of resolv.conf(5).
fn set(options: &mut ResolvOptions, word: &str) {
    let (name, number) = word.split_once(':').unwrap_or((word, ""));
    match (name, number.parse::<usize>()) {
        ("ndots", Ok(dots)) => options.ndots = dots.min(15),
        ("timeout", Ok(seconds)) => {
            options.timeout = Duration::from_secs(seconds.clamp(1, 30) as u64);
        }
        ("attempts", Ok(attempts)) => options.attempts = attempts.clamp(1, 5),
        ("use-vc", _) => options.use_vc = true,
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(conf: &ResolvConf) -> Vec<String> {
        conf.servers.iter().map(|server| server.addr.to_string()).collect()
    }

    fn search(conf: &ResolvConf) -> Vec<String> {
        conf.options.search.as_slice().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn what_is_not_understood_is_skipped() {
        let text = "  # indented\r\nlookup file bind\nnameserver\nnameserver ns.test\nnameserver 10.0.0.1 # first\n\
                    \tnameserver ::1;second\nnameserver fe80::1%1\nnameserver 10.0.0.4\ndomain old.test\n\
                    search a.test b..test c.test. # d.test\noptions ndots:x inet6 ndots:99 timeout:0 attempts:3 use-vc";
        let conf = parse(text, "host.own.test");
        assert_eq!(servers(&conf), ["10.0.0.1:53", "[::1]:53", "[fe80::1%1]:53"]);
        assert_eq!(search(&conf), ["a.test", "c.test"]);
        let ResolvOptions { ndots, timeout, attempts, use_vc, .. } = conf.options;
        assert_eq!((ndots, timeout.as_secs(), attempts, use_vc), (15, 1, 3, true));
    }

    #[test]
    fn the_defaults_are_this_machine_and_its_domain() {
        let conf = parse("", "host.own.test");
        assert_eq!(servers(&conf), ["127.0.0.1:53"]);
        assert_eq!(search(&conf), ["own.test"]);
    }
}
