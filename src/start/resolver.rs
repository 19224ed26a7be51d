//! Compares peer URLs by their addresses: `--initial-cluster` may have a member's host name, and
//! `--initial-advertise-peer-urls` its IP address or another name.
//!
//! Names are resolved only if the URLs differ as text. The DNS records of a new member may come
//! late, so lookups are repeated, for [`LOOKUPS_TIMEOUT`] in all, as in etcd.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use urd_base::url::{self, Scheme, Url};
use urd_system::stop::Stop;

const LOOKUPS_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub struct CachingResolver {
    stop: Stop,
    deadline: Instant,
    cached_addresses: RefCell<HashMap<String, Vec<IpAddr>>>,
}

impl CachingResolver {
    /// A resolver whose lookups give up after [`LOOKUPS_TIMEOUT`] from now, or after a signal.
    pub fn new(stop: &Stop) -> Self {
        Self {
            stop: stop.clone(),
            deadline: Instant::now() + LOOKUPS_TIMEOUT,
            cached_addresses: RefCell::default(),
        }
    }

    /// Whether two lists of peer URLs name the same addresses, once their host names are resolved.
    ///
    /// # Errors
    /// A name cannot be resolved.
    pub fn are_same(&self, urls: &[Url], others: &[Url]) -> Result<bool, String> {
        if url::are_equivalent(urls, others) {
            return Ok(true);
        }
        // Avoid DNS lookups that cannot change the result.
        let schemes_and_ports =
            |urls: &[Url]| urls.iter().map(scheme_and_port).collect::<HashSet<_>>();
        if schemes_and_ports(urls) != schemes_and_ports(others) {
            return Ok(false);
        }
        Ok(self.has_address_for_each(others, urls)? && self.has_address_for_each(urls, others)?)
    }

    /// Whether `others` has a URL with the same address for each of `urls`.
    fn has_address_for_each(&self, others: &[Url], urls: &[Url]) -> Result<bool, String> {
        for url in urls {
            let mut found = false;
            for other in others {
                found = found || self.is_same(url, other)?;
            }
            if !found {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Retries failed lookups until the deadline.
    fn is_same(&self, url: &Url, other: &Url) -> Result<bool, String> {
        loop {
            match self.is_same_without_retry(url, other) {
                Ok(is_same) => return Ok(is_same),
                Err(reason) => self.pause_before_retry(&reason)?,
            }
        }
    }

    fn is_same_without_retry(&self, url: &Url, other: &Url) -> Result<bool, String> {
        if url.normalized() == other.normalized() {
            return Ok(true);
        }
        let is_unix_socket = matches!(url.scheme(), Scheme::Unix | Scheme::Unixs);
        if is_unix_socket || scheme_and_port(url) != scheme_and_port(other) {
            return Ok(false);
        }
        let addresses = self.addresses(url)?;
        let other_addresses = self.addresses(other)?;
        Ok(addresses.iter().any(|address| other_addresses.contains(address)))
    }

    /// The IP addresses of the URL's host. Makes at most one lookup, and caches only a successful
    /// one.
    fn addresses(&self, url: &Url) -> Result<Vec<IpAddr>, String> {
        let (_, host, _) = url.normalized();
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        if let Some(cached) = self.cached_addresses.borrow().get(&host) {
            return Ok(cached.clone());
        }
        let addresses = self.look_up(&host)?;
        self.cached_addresses.borrow_mut().insert(host, addresses.clone());
        Ok(addresses)
    }

    fn look_up(&self, host: &str) -> Result<Vec<IpAddr>, String> {
        let time_left = self.deadline.saturating_duration_since(Instant::now());
        let name = host.to_owned();
        // The lookup cannot be interrupted, so it runs on a thread that is abandoned at the
        // deadline or after a signal.
        let found = self.stop.run_until_stopped(time_left, move || {
            let addresses = (name.as_str(), 0).to_socket_addrs()?;
            std::io::Result::Ok(addresses.map(|address| address.ip().to_canonical()).collect())
        });
        let unresolved = |reason: String| Err(format!("cannot resolve {host}: {reason}"));
        match found {
            Ok(Some(Ok(addresses))) => Ok(addresses),
            Ok(Some(Err(error))) => unresolved(error.to_string()),
            Ok(None) => unresolved("no answer in time".to_owned()),
            Err(ended) => Err(ended.to_string()),
        }
    }

    /// Sleeps before a failed DNS lookup is retried. Fails with `reason` after the resolver's
    /// deadline, or after a signal.
    fn pause_before_retry(&self, reason: &str) -> Result<(), String> {
        let time_left = self.deadline.saturating_duration_since(Instant::now());
        if time_left.is_zero() || self.stop.must_stop() {
            return Err(reason.to_owned());
        }
        tracing::warn!(reason, "a peer URL does not resolve yet, retrying");
        // Ignore the error of a shutdown signal: the next DNS lookup sees the signal too, and
        // fails.
        self.stop.sleep(RETRY_PAUSE.min(time_left)).ok();
        Ok(())
    }

    /// The elements of `urls` that have the same address as one of `others`. If some are equal as
    /// text, returns only those, without DNS. Failed lookups are retried while no URL matches.
    ///
    /// # Errors
    /// No URL matches, and a name cannot be resolved.
    pub fn find_matching(&self, urls: &[Url], others: &[Url]) -> Result<Vec<Url>, String> {
        let same_text =
            urls.iter().filter(|url| others.iter().any(|it| it.normalized() == url.normalized()));
        let same_text: Vec<Url> = same_text.cloned().collect();
        if !same_text.is_empty() {
            return Ok(same_text);
        }
        loop {
            let mut lookup_error = None;
            let mut found = Vec::new();
            for url in urls {
                for other in others {
                    match self.is_same_without_retry(url, other) {
                        Ok(true) => {
                            found.push(url.clone());
                            break;
                        }
                        Ok(false) => {}
                        Err(reason) => lookup_error = Some(reason),
                    }
                }
            }
            match lookup_error {
                Some(reason) if found.is_empty() => self.pause_before_retry(&reason)?,
                _ => return Ok(found),
            }
        }
    }
}

fn scheme_and_port(url: &Url) -> (Scheme, u16) {
    (url.scheme(), url.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(texts: &[&str]) -> Vec<Url> {
        texts.iter().map(|text| Url::parse(text).unwrap()).collect()
    }

    /// Needs no DNS: the address of `infra1` is known already.
    #[test]
    fn names_are_resolved_if_texts_differ() {
        let resolver = CachingResolver::new(&Stop::default());
        resolver
            .cached_addresses
            .borrow_mut()
            .insert("infra1".into(), vec!["10.0.0.1".parse().unwrap()]);
        let same =
            |one: &[&str], other: &[&str]| resolver.are_same(&urls(one), &urls(other)).unwrap();
        assert!(same(&["http://infra1:2380"], &["http://10.0.0.1:2380"]));
        assert!(same(&["http://INFRA1:1", "http://a:2"], &["http://a:2", "http://10.0.0.1:1"]));
        assert!(!same(&["http://infra1:2380"], &["http://10.0.0.2:2380"]));
        // URLs with different ports or schemes are different, whatever their names resolve to.
        assert!(!same(&["http://unknown.invalid:2380"], &["http://10.0.0.1:2381"]));
        assert!(!same(&["http://unknown.invalid:2380"], &["https://10.0.0.1:2380"]));
        assert!(!same(&["http://infra1:1", "http://10.0.0.3:1"], &["http://infra1:1"]));
    }

    #[test]
    fn urls_are_found_among_some_that_do_not_resolve() {
        let resolver =
            CachingResolver { deadline: Instant::now(), ..CachingResolver::new(&Stop::default()) };
        resolver
            .cached_addresses
            .borrow_mut()
            .insert("infra1".into(), vec!["10.0.0.1".parse().unwrap()]);
        let listed = urls(&["http://gone.invalid:1", "http://infra1:1", "http://infra1:2"]);
        let find = |own: &str| resolver.find_matching(&listed, &urls(&[own]));
        assert_eq!(find("http://10.0.0.1:1"), Ok(urls(&["http://infra1:1"])));
        assert_eq!(find("http://10.0.0.1:3"), Ok(Vec::new()));
        assert!(find("http://10.0.0.2:1").unwrap_err().starts_with("cannot resolve gone.invalid"));
    }

    #[test]
    fn the_error_has_the_name_that_cannot_be_resolved() {
        let resolver =
            CachingResolver { deadline: Instant::now(), ..CachingResolver::new(&Stop::default()) };
        let one = urls(&["http://unknown.invalid:1"]);
        let other = urls(&["http://10.0.0.1:1"]);
        let reason = resolver.are_same(&one, &other).unwrap_err();
        assert!(reason.contains("cannot resolve unknown.invalid"), "{reason}");
    }
}
