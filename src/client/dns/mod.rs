//! Looks up the servers of a service by their SRV records in DNS.
//!
//! As in etcd, a service has two names: `_KIND-ssl._tcp.DOMAIN` for servers with TLS, and
//! `_KIND._tcp.DOMAIN` for the others. `/etc/resolv.conf` sets the name servers, the search list
//! and the timeout.

mod conf;
mod exchange;

use std::fmt;

use futures_lite::future::zip;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet};
use tokio::runtime;

use self::conf::Conf;
use self::exchange::DnsFailure;

/// The most CNAME records that are followed in one DNS response.
const ALIASES_MAX: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SrvTarget {
    pub is_encrypted: bool,
    /// Host name without a final dot.
    pub host: String,
    pub port: u16,
}

impl fmt::Display for SrvTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        write!(f, "{scheme}://{}:{}", self.host, self.port)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name}: {reason}")]
pub struct MissingSrv {
    /// The DNS name that was looked up, such as `_etcd-server._tcp.example.com`.
    pub name: String,
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SrvLookup {
    /// Servers with TLS come first. Each group is in the order in which clients should try them.
    pub servers: Vec<SrvTarget>,
    /// The SRV names whose lookup found no server.
    pub missing: Vec<MissingSrv>,
}

impl SrvLookup {
    pub fn reasons(&self) -> String {
        self.missing.iter().map(MissingSrv::to_string).collect::<Vec<_>>().join("; ")
    }
}

struct RankedServer {
    priority: u16,
    /// A random sort key among records of one priority. A record with a higher weight more often
    /// gets a high one.
    random_key: f64,
    server: SrvTarget,
}

/// Looks up the SRV records `_KIND-ssl._tcp.DOMAIN` and `_KIND._tcp.DOMAIN`, for a `kind` such as
/// `etcd-server`. If a domain has several clusters, each has a `suffix`, which is appended as
/// `-SUFFIX` before `._tcp`.
///
/// Blocks until the name servers answer or the timeout passes. Must not be called on a thread that
/// runs tokio tasks.
pub fn find(kind: &str, suffix: &str, domain: &str) -> SrvLookup {
    let srv_name = |ssl_suffix: &str| {
        let dash = if suffix.is_empty() { "" } else { "-" };
        format!("_{kind}{ssl_suffix}{dash}{suffix}._tcp.{domain}")
    };
    let tls_name = srv_name("-ssl");
    let plain_name = srv_name("");
    let runtime = match runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let missing = vec![MissingSrv { name: plain_name, reason: error.to_string() }];
            return SrvLookup { servers: Vec::new(), missing };
        }
    };
    let conf = conf::of_system();
    let both = zip(look_up(&conf, tls_name, true), look_up(&conf, plain_name, false));
    let answers: [_; 2] = runtime.block_on(both).into();
    let mut found = SrvLookup::default();
    for answer in answers {
        match answer {
            Ok(servers) => found.servers.extend(servers),
            Err(missing) => found.missing.push(missing),
        }
    }
    found
}

/// Tries `name` with the search list, and returns the first records found, in the order in which
/// clients should try them.
async fn look_up(
    conf: &Conf,
    name: String,
    is_encrypted: bool,
) -> Result<Vec<SrvTarget>, MissingSrv> {
    let mut first_failure = None;
    for full_name in names_to_search(&name, conf) {
        match query_servers(conf, &full_name, is_encrypted).await {
            Ok(mut ranked) if !ranked.is_empty() => {
                ranked.sort_by(|one, other| {
                    one.priority
                        .cmp(&other.priority)
                        .then(other.random_key.total_cmp(&one.random_key))
                });
                return Ok(ranked.into_iter().map(|ranked| ranked.server).collect());
            }
            Ok(_) => {}
            Err(failure) => first_failure = first_failure.or(Some(failure)),
        }
    }
    let reason = first_failure.unwrap_or_else(|| "there are no such SRV records".to_owned());
    Err(MissingSrv { name, reason })
}

/// Expands `name` with the search list, in the order of resolv.conf(5).
fn names_to_search(name: &str, conf: &Conf) -> Vec<String> {
    if name.ends_with('.') {
        return vec![name.to_owned()];
    }
    let mut names: Vec<String> =
        conf.search_domains.iter().map(|domain| format!("{name}.{domain}")).collect();
    let is_first = name.matches('.').count() >= conf.ndots;
    names.insert(if is_first { 0 } else { names.len() }, name.to_owned());
    names
}

/// Looks up exactly `name`. The result is unsorted.
async fn query_servers(
    conf: &Conf,
    name: &str,
    is_encrypted: bool,
) -> Result<Vec<RankedServer>, String> {
    let name = conf::parse_name(name)
        .ok_or("invalid DNS name: labels need 1 to 63 ASCII characters, and names at most 253")?;
    let bytes = exchange::query(conf, &name).await.map_err(|failure| failure.to_string())?;
    let response = Packet::parse(&bytes).map_err(|it| DnsFailure::Malformed(it).to_string())?;
    Ok(servers_in_response(&response, &name, is_encrypted))
}

/// The servers in the SRV records that `response` has for `name`, or for its target if `name` is an
/// alias.
fn servers_in_response<'a>(
    response: &Packet<'a>,
    name: &Name<'a>,
    is_encrypted: bool,
) -> Vec<RankedServer> {
    let records_of = |owner| {
        let all = response.answers.iter();
        all.filter(move |it| &it.name == owner && it.class == CLASS::IN).map(|it| &it.rdata)
    };
    // Follow the chain of CNAME records. The limit ends a loop in it.
    let aliases = std::iter::successors(Some(name), |&owner| {
        records_of(owner).find_map(|it| {
            if let RData::CNAME(alias_target) = it { Some(&alias_target.0) } else { None }
        })
    });
    let owner = aliases.take(1 + ALIASES_MAX).last().unwrap_or(name);
    let ranked = records_of(owner).filter_map(|record| match record {
        // An SRV record with the root domain as its target means that the service does not exist.
        RData::SRV(srv) if !srv.target.get_labels().is_empty() => Some(RankedServer {
            priority: srv.priority,
            // Sorting by `random ^ (1 / weight)` gives a weighted random order. The 0.001 keeps a
            // weight of 0 from dividing by 0.
            random_key: fastrand::f64().powf(1.0 / f64::from(srv.weight).max(0.001)),
            server: SrvTarget {
                is_encrypted,
                // The name comes from the network, so control characters are escaped.
                host: srv.target.to_string().escape_default().collect(),
                port: srv.port,
            },
        }),
        _ => None,
    });
    ranked.collect()
}

#[cfg(test)]
mod tests {
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::{CNAME, SRV};

    use super::*;

    #[test]
    fn search_list_is_used_unless_the_name_ends_with_a_dot() {
        let options = |ndots| {
            let search_domains = ["a.test", "b.test"].map(Name::new_unchecked).to_vec();
            Conf { ndots, search_domains, ..Conf::default() }
        };
        let name = "_etcd-server._tcp.blue";
        assert_eq!(
            names_to_search(name, &options(1)),
            [name, &format!("{name}.a.test"), &format!("{name}.b.test")]
        );
        assert_eq!(names_to_search(name, &options(5)).last().unwrap(), name);
        assert_eq!(names_to_search("x.test.", &options(5)), ["x.test."]);
    }

    #[test]
    fn servers_are_read_with_their_priorities() {
        let name = Name::new_unchecked;
        let record = |owner, data| ResourceRecord::new(name(owner), CLASS::IN, 60, data);
        let mut response = Packet::new_reply(1);
        for (owner, target) in [("Asked.test", "own"), ("circle", "circle")] {
            response.answers.push(record(owner, RData::CNAME(CNAME(name(target)))));
        }
        for (owner, priority, host) in
            [("own", 2, "b\n.test"), ("own", 1, "a.test"), ("own", 0, "."), ("x", 0, "c.test")]
        {
            let srv = SRV { priority, weight: 5, port: 2380, target: name(host) };
            response.answers.push(record(owner, RData::SRV(srv)));
        }
        assert!(servers_in_response(&response, &name("circle"), true).is_empty());
        let read = servers_in_response(&response, &name("asked.test"), true);
        let found: Vec<_> = read.iter().map(|it| (it.priority, it.server.to_string())).collect();
        assert_eq!(
            found,
            [(2, "https://b\\n.test:2380".to_owned()), (1, "https://a.test:2380".to_owned())]
        );
        assert!(read.iter().all(|it| it.random_key >= 0.0 && it.random_key <= 1.0));
    }
}
