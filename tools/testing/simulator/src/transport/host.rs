//! The clock, tasks, resolver and sockets that a simulated machine gives to its transport.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use urd_peer::{ByteStream, LocalFuture, PeerHost};

use super::address::HostAddress;
use super::tcp::TcpNetwork;
use crate::host::SteppedExecutor;

/// Linux' pauses after each SYN without a response, in seconds.
const SYN_PAUSES: [u64; 7] = [1, 2, 4, 8, 16, 32, 64];

#[derive(Clone)]
pub(super) struct MachineHost {
    pub(super) machine: usize,
    pub(super) network: Rc<TcpNetwork>,
    pub(super) executor: Rc<SteppedExecutor>,
}

impl MachineHost {
    pub(super) fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + use<> {
        Rc::clone(&self.executor).sleep(duration)
    }
}

impl PeerHost for MachineHost {
    fn now(&self) -> Instant {
        self.executor.now()
    }

    fn sleep_until(&self, deadline: Instant) -> LocalFuture<()> {
        Box::pin(Rc::clone(&self.executor).sleep_until(deadline))
    }

    fn spawn(&self, task: LocalFuture<()>) {
        self.executor.spawn(task);
    }

    fn resolve(&self, host: &str, port: u16) -> LocalFuture<io::Result<Vec<SocketAddr>>> {
        let address = HostAddress::of_name(host).ok_or(io::ErrorKind::NotFound);
        let lookup = self.sleep(self.network.interface(self.machine).lookup_time);
        Box::pin(async move {
            lookup.await;
            Ok(address?.ips().map(|ip| SocketAddr::new(ip, port)).to_vec())
        })
    }

    fn connect(
        &self,
        remote: SocketAddr,
        _: Option<IpAddr>,
    ) -> LocalFuture<io::Result<Box<dyn ByteStream>>> {
        let host = self.clone();
        Box::pin(async move {
            for pause in SYN_PAUSES {
                host.sleep(2 * host.network.settings.latency).await;
                if let Some(socket) = host.network.syn(host.machine, remote.ip()) {
                    return Ok(Box::new(socket?) as Box<dyn ByteStream>);
                }
                host.sleep(Duration::from_secs(pause)).await;
            }
            Err(io::ErrorKind::TimedOut.into())
        })
    }

    fn connect_unix(&self, _: &Path) -> io::Result<Box<dyn ByteStream>> {
        Err(io::ErrorKind::NotFound.into())
    }
}
