//! Picks the requests for a diagnosis out of the connections that wait for a starting member.
//!
//! As with etcd, a client that connects early is served once the member is ready. A connection
//! cannot move to a shard after it has been read, so this module only peeks at its first bytes.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{RecvFlags, recv};
use urd_client::tls::HANDSHAKE_RECORD;
use urd_documents::diagnosis::{ALPN_HINT, PATH};
use urd_runtime::AcceptedTcpStream;

use super::listener::{Bound, ListenerOptions};

const CONNECTIONS_MAX: u64 = 4096;
/// How often a connection is examined, since its first bytes may arrive late or in parts.
const PEEKS_MAX: u8 = 40;
/// Enough for a TLS `ClientHello`.
const PEEK_BYTES: usize = 4096;

pub type WaitingConnection = (AcceptedTcpStream, ListenerOptions);

#[derive(Default)]
pub struct Backlog {
    listeners: Vec<(Bound, ListenerOptions)>,
    /// The oldest first, each with the number of its peeks.
    waiting: Vec<(WaitingConnection, u8)>,
    /// Further connections wait in the kernel's backlog.
    capacity: usize,
}

impl Backlog {
    /// Leaves most of the `spare_descriptors` for the connections of peers and probes.
    pub fn new(listeners: Vec<(Bound, ListenerOptions)>, spare_descriptors: u64) -> Self {
        let capacity = (spare_descriptors / 4).min(CONNECTIONS_MAX) as usize;
        Self { listeners, waiting: Vec::new(), capacity }
    }

    /// Accepts new connections, and returns those that ask for a diagnosis. Never blocks.
    pub fn take_diagnosis_requests(&mut self) -> Vec<WaitingConnection> {
        if self.is_full() {
            self.close_abandoned();
        }
        for (listener, options) in &self.listeners {
            while !self.is_full()
                && let Ok(stream) = listener.try_accept()
            {
                self.waiting.push(((stream, options.clone()), 0));
            }
        }
        let mut head = [0; PEEK_BYTES];
        let requests = self.waiting.extract_if(.., |((stream, _), peeks)| {
            *peeks = peeks.saturating_add(1);
            *peeks <= PEEKS_MAX
                && recv(stream, &mut head, RecvFlags::PEEK | RecvFlags::DONTWAIT)
                    .is_ok_and(|(length, _)| asks_for_diagnosis(&head[..length]))
        });
        requests.map(|(connection, _)| connection).collect()
    }

    /// The other connections, of which nothing has been read.
    pub fn into_connections(self) -> Vec<WaitingConnection> {
        self.waiting.into_iter().map(|(connection, _)| connection).collect()
    }

    fn is_full(&self) -> bool {
        self.waiting.len() >= self.capacity
    }

    fn close_abandoned(&mut self) {
        let mut sockets: Vec<_> = self
            .waiting
            .iter()
            .map(|((stream, _), _)| PollFd::new(stream, PollFlags::RDHUP))
            .collect();
        // After a failure, all connections count as open.
        poll(&mut sockets, Some(&Timespec::default())).ok();
        let are_open: Vec<_> = sockets.iter().map(|it| it.revents().is_empty()).collect();
        let mut are_open = are_open.into_iter();
        self.waiting.retain(|_| are_open.next() == Some(true));
    }
}

fn asks_for_diagnosis(head: &[u8]) -> bool {
    if head.first() == Some(&HANDSHAKE_RECORD) {
        return head.windows(ALPN_HINT.len()).any(|bytes| bytes == ALPN_HINT);
    }
    head.strip_prefix(b"GET ").is_some_and(|target| target.starts_with(PATH.as_bytes()))
}
