//! Looks up host names and addresses without blocking an executor.
//!
//! The system's resolver blocks, for many seconds if a name server does not answer. So each lookup
//! runs on a new thread.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, oneshot};
use urd_base::mutex::Mutex;

use crate::tls::{CertificateNames, DnsLookups, check_remote};

/// Limit of concurrent DNS lookups in this process. Further ones fail at once: they would wait for
/// the same name servers.
const LOOKUPS_MAX: usize = 64;

/// Each lookup holds a permit until the resolver returns.
static LOOKUP_PERMITS: Semaphore = Semaphore::const_new(LOOKUPS_MAX);

const SLOW_AFTER: Duration = Duration::from_secs(1);
const SLOW_RESULT_LIFETIME: Duration = Duration::from_secs(30);

static ADDRESSES: SlowResults<(String, u16), Vec<SocketAddr>> = SlowResults::new();
/// The host names of a certificate, and an address for which they are valid.
static VALID_HOSTS: SlowResults<(Vec<String>, IpAddr), ()> = SlowResults::new();

/// The recent successes of slow lookups. Such a lookup may outlast the connection that needed it, so
/// the next attempt must not wait for another. Using a result refreshes it, since it may be outdated.
struct SlowResults<K, V>(Mutex<BTreeMap<K, SlowResult<V>>>);

struct SlowResult<V> {
    found: V,
    found_at: Instant,
    is_being_refreshed: bool,
}

impl<K: Ord + Send, V: Clone + Send> SlowResults<K, V> {
    const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    async fn get_or_look_up(
        &'static self,
        key: K,
        lookup: impl FnOnce(&K) -> io::Result<V> + Send + 'static,
    ) -> io::Result<V> {
        self.0.lock().retain(|_, it| it.found_at.elapsed() < SLOW_RESULT_LIFETIME);
        let known = self
            .0
            .lock()
            .get_mut(&key)
            .map(|it| (it.found.clone(), std::mem::replace(&mut it.is_being_refreshed, true)));
        let look_up_and_store = move || {
            let began_at = Instant::now();
            let result = lookup(&key);
            let found_at = Instant::now();
            match &result {
                Ok(found) if found_at >= began_at + SLOW_AFTER => self.0.lock().insert(
                    key,
                    SlowResult { found: found.clone(), found_at, is_being_refreshed: false },
                ),
                _ => self.0.lock().remove(&key),
            };
            result
        };
        let Some((found, is_being_refreshed)) = known else {
            return on_thread(look_up_and_store).await;
        };
        if !is_being_refreshed {
            urd_base::thread::spawn("urd-lookup", || drop(look_up_and_store())).ok();
        }
        Ok(found)
    }
}

/// Resolves `host`, which is a name or an address.
pub async fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let name = (host.to_owned(), port);
    ADDRESSES.get_or_look_up(name, |name| name.to_socket_addrs().map(Iterator::collect)).await
}

/// Checks that a certificate with `names` is valid for the address `remote`.
pub async fn check_host(names: &CertificateNames, remote: IpAddr) -> Result<(), String> {
    let forward = |name: &str| -> io::Result<Vec<IpAddr>> {
        Ok((name, 0).to_socket_addrs()?.map(|address| address.ip()).collect())
    };
    let reverse = |address: IpAddr| Ok(vec![dns_lookup::lookup_addr(&address)?]);
    let resolver = DnsLookups { forward, reverse };
    // The check makes no DNS lookup if the certificate has no host names, or has the address
    // itself. Then it needs no thread.
    if names.dns.is_empty() || names.include(&remote.to_string()) {
        return check_remote(names, remote, &resolver);
    }
    let key = (names.dns.clone(), remote);
    let names = names.clone();
    let check = move |_: &_| check_remote(&names, remote, &resolver).map_err(io::Error::other);
    VALID_HOSTS.get_or_look_up(key, check).await.map_err(|error| error.to_string())
}

/// Runs `lookup` on a new thread. It may be any blocking network call, such as a DNS query or a TCP
/// connect. Fails at once if too many of them are running in this process.
pub async fn on_thread<T: Send + 'static>(
    lookup: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let Ok(permit) = LOOKUP_PERMITS.try_acquire() else {
        return Err(io::Error::other("too many name lookups are waiting for an answer"));
    };
    let (sender, receiver) = oneshot::channel();
    urd_base::thread::spawn("urd-lookup", move || {
        let found = lookup();
        drop(permit);
        sender.send(found).ok();
    })?;
    receiver.await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn a_slow_success_counts_for_the_next_attempt() {
        static RESULTS: SlowResults<u8, u8> = SlowResults::new();
        let look_up = |key, time, found: Option<u8>| {
            let lookup = move |_: &u8| {
                std::thread::sleep(time);
                found.ok_or(io::ErrorKind::NotFound.into())
            };
            block_on(RESULTS.get_or_look_up(key, lookup)).ok()
        };
        assert_eq!(look_up(1, SLOW_AFTER, Some(7)), Some(7));
        assert_eq!(look_up(1, Duration::ZERO, None), Some(7));
        assert_eq!(look_up(2, Duration::ZERO, None), None);
        let mut later = (0..1000).map(|_| {
            std::thread::sleep(Duration::from_millis(10));
            look_up(1, Duration::ZERO, Some(8))
        });
        assert!(later.any(|found| found == Some(8)), "an outdated result is replaced");
    }

    #[test]
    fn a_stuck_lookup_does_not_delay_others() {
        let (answer, answered) = mpsc::channel::<()>();
        block_on(async {
            let hanging = on_thread(move || Ok(answered.recv().is_ok()));
            let mut hanging = std::pin::pin!(hanging);
            assert!(poll_once(hanging.as_mut()).await.is_none());
            assert_eq!(on_thread(|| Ok(7)).await.unwrap(), 7);
            answer.send(()).unwrap();
            assert!(hanging.await.unwrap());
        });
    }
}
