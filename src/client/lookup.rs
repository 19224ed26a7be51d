//! Looks up host names and addresses without blocking an executor.
//!
//! The system's resolver blocks, for many seconds if a name server does not answer. So each lookup
//! runs on a new thread.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use tokio::sync::{Semaphore, oneshot};

use crate::tls::{CertificateNames, DnsLookups, check_remote};

/// Limit of concurrent DNS lookups in this process. Further ones fail at once: they would wait for
/// the same name servers.
const LOOKUPS_MAX: usize = 64;

/// Each lookup holds a permit until the resolver returns.
static LOOKUP_PERMITS: Semaphore = Semaphore::const_new(LOOKUPS_MAX);

/// Resolves `host`, which is a name or an address.
pub async fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let name = (host.to_owned(), port);
    on_thread(move || name.to_socket_addrs().map(Iterator::collect)).await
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
    let names = names.clone();
    let checked = on_thread(move || Ok(check_remote(&names, remote, &resolver))).await;
    checked.unwrap_or_else(|error| Err(format!("cannot check the certificate's hosts: {error}")))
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
