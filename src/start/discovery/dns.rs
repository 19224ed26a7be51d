//! Finds the members of a cluster by the SRV records of a domain (`--discovery-srv`).
//!
//! Each record is a member with one peer URL. A host that has one record with TLS and one without
//! is a single member with two URLs. This member finds itself by its advertised peer URLs. DNS has
//! no names of members, so the others get numbers, in the order of their URLs.

use std::collections::BTreeMap;
use std::time::Duration;

use urd_base::url::{Url, texts};
use urd_client::dns::{self, SrvTarget};
use urd_config::discovery::Domain;
use urd_config::{Config, InitialCluster};
use urd_system::stop::Stop;

use super::error::DnsError;
use crate::error::RunError;
use crate::resolver::CachingResolver;

const SERVICE: &str = "etcd-server";
/// Timeout of the SRV lookups, for all domains in the resolver's search list together.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Fails unless one of the records is this member's.
pub fn members(
    config: &Config,
    domain: &Domain,
    resolver: &CachingResolver,
    stop: &Stop,
) -> Result<InitialCluster, RunError> {
    let Domain { name, service } = domain.clone();
    let records =
        stop.run_until_stopped(LOOKUP_TIMEOUT, move || dns::find(SERVICE, &service, &name))?;
    let domain = domain.name.clone();
    let Some(records) = records else {
        return Err(DnsError::NoRecords { domain, reasons: "no answer in time".to_owned() }.into());
    };
    if records.servers.is_empty() {
        return Err(DnsError::NoRecords { domain, reasons: records.reasons() }.into());
    }
    let urls = match sorted_urls(&records.servers) {
        Ok(urls) => urls,
        Err(reason) => return Err(DnsError::Malformed { domain, reason }.into()),
    };
    let advertised = &config.initial_advertise_peer_urls;
    let matching = resolver.find_matching(&urls, advertised);
    // A signal makes lookups fail, so report the signal first.
    stop.check()?;
    let (own_urls, reason) = match matching {
        Ok(own_urls) => (own_urls, String::new()),
        Err(reason) => (Vec::new(), format!(" ({reason})")),
    };
    if own_urls.is_empty() {
        return Err(DnsError::NotListed {
            name: config.name.clone(),
            domain,
            listed: texts(&urls).join(", "),
            advertised: texts(advertised).join(", "),
            reason,
        }
        .into());
    }
    let cluster = group_into_members(&config.name, &own_urls, urls);
    tracing::info!(domain, members = %cluster, not_found = records.reasons(), "got the members from DNS");
    Ok(cluster)
}

fn sorted_urls(servers: &[SrvTarget]) -> Result<Vec<Url>, String> {
    let urls = servers.iter().map(|server| Url::parse(&server.to_string()));
    let mut urls = urls.collect::<Result<Vec<Url>, String>>()?;
    urls.sort_unstable_by_key(|url| (url.host().to_owned(), url.port(), url.scheme()));
    urls.dedup();
    Ok(urls)
}

/// `urls` must be sorted by host.
fn group_into_members(own_name: &str, own_urls: &[Url], urls: Vec<Url>) -> InitialCluster {
    let mut groups: Vec<Vec<Url>> = Vec::new();
    for host_urls in urls.chunk_by(|one, other| one.host() == other.host()) {
        match host_urls {
            [one, other] if one.is_encrypted() != other.is_encrypted() => {
                groups.push(vec![one.clone(), other.clone()]);
            }
            _ => groups.extend(host_urls.iter().map(|url| vec![url.clone()])),
        }
    }
    let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
    let mut numbers = (0_usize..).map(|number| number.to_string()).filter(|it| it != own_name);
    for group in groups {
        let is_own = group.iter().any(|url| own_urls.contains(url));
        let member_name = if is_own { Some(own_name.to_owned()) } else { numbers.next() };
        members.entry(member_name.unwrap_or_default()).or_default().extend(group);
    }
    for urls in members.values_mut() {
        urls.sort_unstable();
    }
    InitialCluster { members, malformed: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(own: &[&str], records: &[(bool, &str, u16)]) -> String {
        let servers: Vec<SrvTarget> = records
            .iter()
            .map(|(is_encrypted, host, port)| SrvTarget {
                is_encrypted: *is_encrypted,
                host: (*host).to_owned(),
                port: *port,
            })
            .collect();
        let own: Vec<Url> = own.iter().map(|url| Url::parse(url).unwrap()).collect();
        group_into_members("1", &own, sorted_urls(&servers).unwrap()).to_string()
    }

    /// Every member must find the same groups of URLs, whatever order the name server has.
    #[test]
    fn each_record_is_a_member_and_this_one_has_its_name() {
        let records = [(false, "c", 1), (false, "a", 1), (false, "b", 1), (false, "a", 1)];
        assert_eq!(found(&["http://b:1"], &records), "0=http://a:1,1=http://b:1,2=http://c:1");
        // Members that share a host have records of one service.
        let records = [(true, "a", 2), (true, "a", 1)];
        assert_eq!(found(&["https://a:2"], &records), "0=https://a:1,1=https://a:2");
    }

    #[test]
    fn host_in_both_services_is_one_member() {
        let records = [(true, "a", 2), (true, "b", 2), (false, "b", 1), (false, "a", 1)];
        assert_eq!(
            found(&["https://b:2", "http://b:1"], &records),
            "0=http://a:1,0=https://a:2,1=http://b:1,1=https://b:2"
        );
    }
}
