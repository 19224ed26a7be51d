//! Looks up the servers of a service by their SRV records in DNS.
//!
//! As in etcd, a service has two names: `_KIND-ssl._tcp.DOMAIN` for servers with TLS, and `_KIND._tcp.DOMAIN` for the
//! others. `/etc/resolv.conf` sets the name servers, the search list and the timeout.

mod conf;

use std::fmt;
use std::io;

use domain::base::iana::Rcode;
use domain::base::name::Name;
use domain::base::{Message, Rtype};
use domain::rdata::Srv;
use domain::resolv::StubResolver;
use domain::resolv::stub::conf::ResolvOptions;
use tokio::runtime;

/// A server of an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// Whether the server uses TLS: its SRV record has a name with `-ssl`, such as `_etcd-server-ssl._tcp.DOMAIN`.
    pub is_encrypted: bool,
    /// Host name without a final dot.
    pub host: String,
    pub port: u16,
}

impl fmt::Display for Server {
    /// Formats the server as a URL.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        write!(f, "{scheme}://{}:{}", self.host, self.port)
    }
}

/// A DNS name whose SRV lookup found no server, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name}: {reason}")]
pub struct Missing {
    /// The DNS name that was looked up, such as `_etcd-server._tcp.example.com`.
    pub name: String,
    /// Why the SRV lookup found no server: the DNS error, or a text that says that the name has no records.
    pub reason: String,
}

/// Result of an SRV lookup: the servers of the service with `-ssl` and of the service without.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// Servers with TLS come first. Each group is in the order in which clients should try them.
    pub servers: Vec<Server>,
    /// The SRV names whose lookup found no server.
    pub missing: Vec<Missing>,
}

impl Found {
    /// The reasons of all failed lookups, joined into one text.
    pub fn reasons(&self) -> String {
        self.missing.iter().map(Missing::to_string).collect::<Vec<_>>().join("; ")
    }
}

/// A server from an SRV record, with the priority and the weighted random number that order it among the other servers.
struct Ranked {
    priority: u16,
    /// A random sort key among records of one priority. A record with a higher weight more often gets a high one.
    chance: f64,
    server: Server,
}

/// Looks up the servers of `kind` (such as `etcd-server`) in `domain`. If a domain has several clusters, each has a
/// `suffix`: the kind is then `etcd-server-SUFFIX`.
///
/// Blocks until the name servers answer or the timeout passes. Must not be called on a thread that runs tokio tasks.
pub fn find(kind: &str, suffix: &str, domain: &str) -> Found {
    let name = |security: &str| {
        let dash = if suffix.is_empty() { "" } else { "-" };
        format!("_{kind}{security}{dash}{suffix}._tcp.{domain}")
    };
    let (encrypted, plain) = (name("-ssl"), name(""));
    let runtime = match runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let missing = vec![Missing { name: plain, reason: error.to_string() }];
            return Found { servers: Vec::new(), missing };
        }
    };
    let answers = runtime.block_on(async {
        let resolver = StubResolver::from_conf(conf::of_system());
        let (encrypted, plain) =
            tokio::join!(look_up(&resolver, encrypted, true), look_up(&resolver, plain, false));
        [encrypted, plain]
    });
    let mut found = Found::default();
    for answer in answers {
        match answer {
            Ok(servers) => found.servers.extend(servers),
            Err(missing) => found.missing.push(missing),
        }
    }
    found
}

async fn look_up(
    resolver: &StubResolver,
    name: String,
    is_encrypted: bool,
) -> Result<Vec<Server>, Missing> {
    let mut reason = None;
    for name in searched(&name, resolver.options()) {
        match query(resolver, &name, is_encrypted).await {
            Ok(mut ranked) if !ranked.is_empty() => {
                ranked.sort_by(|one, other| {
                    let by_chance = || other.chance.total_cmp(&one.chance);
                    one.priority.cmp(&other.priority).then_with(by_chance)
                });
                return Ok(ranked.into_iter().map(|ranked| ranked.server).collect());
            }
            Ok(_) => {}
            Err(failure) => reason = reason.or(Some(failure)),
        }
    }
    let reason = reason.unwrap_or_else(|| "there are no such SRV records".to_owned());
    Err(Missing { name, reason })
}

/// The names to look up, in this order: `name` itself, and `name` with each domain of the search list. The list is not used
/// if `name` ends with a dot.
fn searched(name: &str, options: &ResolvOptions) -> Vec<String> {
    if name.ends_with('.') {
        return vec![name.to_owned()];
    }
    let domains = options.search.as_slice().iter().filter(|domain| !domain.is_root());
    let mut names: Vec<String> = domains.map(|domain| format!("{name}.{domain}")).collect();
    let is_first = name.matches('.').count() >= options.ndots;
    names.insert(if is_first { 0 } else { names.len() }, name.to_owned());
    names
}

async fn query(
    resolver: &StubResolver,
    name: &str,
    is_encrypted: bool,
) -> Result<Vec<Ranked>, String> {
    let parsed: Name<Vec<u8>> =
        name.parse().map_err(|error| format!("invalid DNS name: {error}"))?;
    let mut answer = resolver.query((&parsed, Rtype::SRV)).await;
    for _ in 1..resolver.options().attempts {
        if answer.is_err() {
            answer = resolver.query((&parsed, Rtype::SRV)).await;
        }
    }
    let answer = answer.map_err(|error| match error.kind() {
        io::ErrorKind::TimedOut => {
            "no name server of /etc/resolv.conf has answered in time".to_owned()
        }
        _ => format!("cannot query the name servers of /etc/resolv.conf: {error}"),
    })?;
    match answer.header().rcode() {
        Rcode::NOERROR => read(&answer, is_encrypted)
            .map_err(|error| format!("the name server's answer is malformed: {error}")),
        Rcode::NXDOMAIN => Ok(Vec::new()),
        code => Err(format!("the name server answered {code}")),
    }
}

fn read(
    answer: &Message<impl AsRef<[u8]>>,
    is_encrypted: bool,
) -> Result<Vec<Ranked>, domain::base::wire::ParseError> {
    let answer = answer.for_slice_ref();
    let Some(owner) = answer.canonical_name() else { return Ok(Vec::new()) };
    let mut ranked = Vec::new();
    for record in answer.answer()?.limit_to_in::<Srv<_>>() {
        let record = record?;
        let srv = record.data();
        // The root domain as the target means that the service does not exist.
        if *record.owner() != owner || srv.target().is_root() {
            continue;
        }
        let host = srv.target().to_string();
        ranked.push(Ranked {
            priority: srv.priority(),
            chance: fastrand::f64().powf(1.0 / f64::from(srv.weight()).max(0.001)),
            server: Server { is_encrypted, host, port: srv.port() },
        });
    }
    Ok(ranked)
}

#[cfg(test)]
mod tests {
    use domain::base::MessageBuilder;

    use super::*;

    #[test]
    fn search_list_is_used_unless_the_name_ends_with_a_dot() {
        let options = |ndots| {
            let mut options = ResolvOptions { ndots, ..ResolvOptions::default() };
            options.search.push("a.test".parse().unwrap());
            options.search.push("b.test".parse().unwrap());
            options
        };
        let name = "_etcd-server._tcp.blue";
        assert_eq!(
            searched(name, &options(1)),
            [name, &format!("{name}.a.test"), &format!("{name}.b.test")]
        );
        assert_eq!(searched(name, &options(5)).last().unwrap(), name);
        assert_eq!(searched("x.test.", &options(5)), ["x.test."]);
    }

    #[test]
    fn servers_are_read_with_their_priorities() {
        let name = |text: &str| text.parse::<Name<Vec<u8>>>().unwrap();
        let own = name("_etcd-server._tcp.test");
        let mut question = MessageBuilder::new_vec().question();
        question.push((&own, Rtype::SRV)).unwrap();
        let mut answer = question.answer();
        for (owner, priority, host) in
            [(&own, 2, "b.test"), (&own, 1, "a.test"), (&own, 0, "."), (&name("x"), 0, "c.test")]
        {
            answer.push((owner, 60, Srv::new(priority, 5, 2380, name(host)))).unwrap();
        }
        let read = read(&answer.into_message(), true).unwrap();
        let found: Vec<_> = read.iter().map(|it| (it.priority, it.server.to_string())).collect();
        assert_eq!(
            found,
            [(2, "https://b.test:2380".to_owned()), (1, "https://a.test:2380".to_owned())]
        );
        assert!(read.iter().all(|it| it.chance >= 0.0 && it.chance <= 1.0));
    }
}
