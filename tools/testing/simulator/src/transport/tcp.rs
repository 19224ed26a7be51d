//! A model of TCP: byte streams with socket buffers, over links with latency, bandwidth and
//! firewalls.
//!
//! Each direction of a connection has one segment in flight. A dropped segment is retransmitted
//! with a growing pause, so a connection survives a short outage, and is silent during a long one.
//! The connections of a narrow link take turns.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures_lite::{AsyncRead, AsyncWrite};

use super::address::HostAddress;

/// The size of a segment on a narrow link. It is scaled down along with the links and the values.
const SEGMENT_BYTES: usize = 512;
const RETRANSMISSION_MIN: Duration = Duration::from_millis(200);

/// What a firewall does with the packets of the connections that one machine dials to another,
/// including established ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Firewall {
    Rejects,
    Drops,
}

/// A machine's connection to the network.
pub(super) struct Interface {
    pub(super) address: HostAddress,
    /// Without power, a machine does not even refuse a connection.
    pub(super) has_power: bool,
    /// The number of power losses so far. The kernel forgets its sockets at each.
    pub(super) boot: u32,
    /// The connections that wait to be accepted, with the dialling machines. `None` while no
    /// process listens.
    pub(super) backlog: Option<Vec<(SimulatedSocket, usize)>>,
    /// Whether anything has happened at its sockets since its process last ran.
    pub(super) has_news: bool,
    /// How long this machine needs to resolve a name.
    pub(super) lookup_time: Duration,
    /// Whether IPv6 packets to this machine vanish, although its name has such an address.
    pub(super) drops_ipv6: bool,
    /// Limits the link to each other machine, in each direction.
    pub(super) bytes_per_second: Option<u32>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct TcpSettings {
    pub(super) latency: Duration,
    /// How many bytes a writer can be ahead of the reader.
    pub(super) buffer_bytes: usize,
    /// For a planted bug: a reader sees nothing of a write until all of it has arrived.
    pub(super) hides_progress: bool,
    /// For a planted bug: writing the HELLO of a callback fails.
    pub(super) breaks_callbacks: bool,
}

/// One end of a connection, with the bytes that it has written.
#[derive(Default)]
struct SocketEnd {
    machine: usize,
    boot: u32,
    unread: VecDeque<u8>,
    /// With [`TcpSettings::hides_progress`], the sizes of the writes that are not readable yet.
    pending_writes: VecDeque<usize>,
    /// How many bytes at the front of `unread` the other end can read, and how many more have
    /// arrived.
    readable: usize,
    hidden: usize,
    has_segment_in_flight: bool,
    is_shut_down: bool,
    has_fin_arrived: bool,
    is_dropped: bool,
    is_reset: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

/// The end that has dialled comes first.
type SocketPair = Rc<RefCell<[SocketEnd; 2]>>;

struct TcpSegment {
    ends: SocketPair,
    sender: usize,
    /// A segment without bytes is a FIN.
    bytes: usize,
    retransmission: Duration,
}

pub(super) struct TcpNetwork {
    pub(super) settings: TcpSettings,
    pub(super) now: Cell<Instant>,
    /// In the order of the machines.
    pub(super) interfaces: RefCell<Vec<Interface>>,
    /// By the dialling and the listening machine.
    pub(super) firewalls: RefCell<BTreeMap<(usize, usize), Firewall>>,
    /// By the time of their arrival.
    segments: RefCell<BTreeMap<Instant, Vec<TcpSegment>>>,
    /// When each narrow link will have sent its queued segments.
    busy_until: RefCell<BTreeMap<(usize, usize), Instant>>,
}

impl TcpNetwork {
    pub(super) fn new(settings: TcpSettings, now: Instant) -> Self {
        Self {
            settings,
            now: Cell::new(now),
            interfaces: RefCell::default(),
            firewalls: RefCell::default(),
            segments: RefCell::default(),
            busy_until: RefCell::default(),
        }
    }

    /// Connects the next machine.
    pub(super) fn plug_in(&self, address: HostAddress) {
        self.interfaces.borrow_mut().push(Interface {
            address,
            has_power: true,
            boot: 0,
            backlog: None,
            has_news: false,
            lookup_time: Duration::ZERO,
            drops_ipv6: false,
            bytes_per_second: None,
        });
    }

    pub(super) fn interface(&self, machine: usize) -> RefMut<'_, Interface> {
        RefMut::map(self.interfaces.borrow_mut(), |all| &mut all[machine])
    }

    pub(super) fn firewall(&self, dialler: usize, listener: usize) -> Option<Firewall> {
        self.firewalls.borrow().get(&(dialler, listener)).copied()
    }

    /// A SYN of the machine `from` arrives at `ip`. `None` if there is no response.
    pub(super) fn syn(
        self: &Rc<Self>,
        from: usize,
        ip: IpAddr,
    ) -> Option<io::Result<SimulatedSocket>> {
        let mut interfaces = self.interfaces.borrow_mut();
        let address = HostAddress::of_ip(ip);
        let to = interfaces.iter().position(|it| it.address == address && it.has_power)?;
        let firewall = self.firewall(from, to);
        if firewall == Some(Firewall::Drops) || ip.is_ipv6() && interfaces[to].drops_ipv6 {
            return None;
        }
        let end = |machine: usize| SocketEnd {
            machine,
            boot: interfaces[machine].boot,
            ..SocketEnd::default()
        };
        let ends = Rc::new(RefCell::new([end(from), end(to)]));
        let (Some(backlog), None) = (&mut interfaces[to].backlog, firewall) else {
            return Some(Err(io::ErrorKind::ConnectionRefused.into()));
        };
        let socket =
            |side| SimulatedSocket { network: Rc::clone(self), ends: Rc::clone(&ends), side };
        backlog.push((socket(1), from));
        interfaces[to].has_news = true;
        Some(Ok(socket(0)))
    }

    pub(super) fn next_arrival(&self) -> Option<Instant> {
        self.segments.borrow().first_key_value().map(|(at, _)| *at)
    }

    /// Sets the clock, which must not skip an arrival, and delivers the segments that are due.
    pub(super) fn advance_to(&self, now: Instant) {
        self.now.set(now);
        let due = self.segments.borrow_mut().remove(&now);
        due.into_iter().flatten().for_each(|segment| self.arrive(segment));
    }

    /// Sends the next segment of one end, unless one is in flight. A segment that `follows` another
    /// on a narrow link has travelled right behind it, and so adds no latency.
    fn transmit(&self, pair: &SocketPair, sender: usize, follows: bool) {
        let mut ends = pair.borrow_mut();
        let link = (ends[sender].machine, ends[1 - sender].machine);
        let end = &mut ends[sender];
        let mut bytes = end.unread.len() - end.readable - end.hidden;
        let needs_fin = end.is_shut_down && !end.has_fin_arrived;
        if end.has_segment_in_flight || end.is_reset || bytes == 0 && !needs_fin {
            return;
        }
        end.has_segment_in_flight = true;
        let now = self.now.get();
        let mut at = now + self.settings.latency;
        let interfaces = self.interfaces.borrow();
        if let Some(rate) =
            interfaces[link.0].bytes_per_second.or(interfaces[link.1].bytes_per_second)
        {
            bytes = bytes.min(SEGMENT_BYTES);
            let mut busy_until = self.busy_until.borrow_mut();
            let sent_at = busy_until.entry(link).or_insert(now);
            *sent_at = now.max(*sent_at) + Duration::from_secs(bytes as u64) / rate;
            at = if follows { *sent_at } else { *sent_at + self.settings.latency };
        }
        let segment =
            TcpSegment { ends: Rc::clone(pair), sender, bytes, retransmission: RETRANSMISSION_MIN };
        self.segments.borrow_mut().entry(at).or_default().push(segment);
    }

    fn arrive(&self, mut segment: TcpSegment) {
        let pair = Rc::clone(&segment.ends);
        let mut ends = pair.borrow_mut();
        let firewall = self.firewall(ends[0].machine, ends[1].machine);
        let (sender, receiver) = sides(&mut ends, segment.sender);
        if self.interface(sender.machine).boot != sender.boot
            || sender.is_dropped && receiver.is_dropped
        {
            return;
        }
        if firewall == Some(Firewall::Drops) || !self.interface(receiver.machine).has_power {
            let at = self.now.get() + segment.retransmission;
            segment.retransmission *= 2;
            return self.segments.borrow_mut().entry(at).or_default().push(segment);
        }
        if firewall == Some(Firewall::Rejects) || receiver.is_dropped || receiver.is_reset {
            sender.is_reset = true;
            self.wake(sender.machine, &mut sender.reader);
            return self.wake(sender.machine, &mut sender.writer);
        }
        sender.record_arrival(segment.bytes, self.settings.hides_progress);
        self.wake(receiver.machine, &mut receiver.reader);
        drop(ends);
        self.transmit(&pair, segment.sender, segment.bytes == SEGMENT_BYTES);
    }

    fn wake(&self, machine: usize, waker: &mut Option<Waker>) {
        if let Some(waker) = waker.take() {
            self.interface(machine).has_news = true;
            waker.wake();
        }
    }
}

impl SocketEnd {
    fn record_arrival(&mut self, bytes: usize, hides_progress: bool) {
        self.has_segment_in_flight = false;
        self.has_fin_arrived = bytes == 0;
        if !hides_progress {
            return self.readable += bytes;
        }
        self.hidden += bytes;
        while let Some(write) = self.pending_writes.pop_front_if(|write| *write <= self.hidden) {
            self.hidden -= write;
            self.readable += write;
        }
    }
}

/// `src/peer/FORMAT.md` has the offsets.
fn is_hello_of_callback(frame: &[u8]) -> bool {
    frame.get(12..20) == Some(b"urd-peer") && frame.get(24) == Some(&5)
}

/// The end `side`, and the other one.
fn sides(ends: &mut [SocketEnd; 2], side: usize) -> (&mut SocketEnd, &mut SocketEnd) {
    let [dialler, listener] = ends;
    if side == 0 { (dialler, listener) } else { (listener, dialler) }
}

pub(super) struct SimulatedSocket {
    network: Rc<TcpNetwork>,
    ends: SocketPair,
    side: usize,
}

impl SimulatedSocket {
    fn shut_down(&self) {
        self.ends.borrow_mut()[self.side].is_shut_down = true;
        self.network.transmit(&self.ends, self.side, false);
    }
}

impl AsyncRead for SimulatedSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut ends = self.ends.borrow_mut();
        let (own, other) = sides(&mut ends, self.side);
        if other.readable > 0 || other.has_fin_arrived {
            let wanted = buffer.len().min(other.readable);
            let bytes = other.unread.read(&mut buffer[..wanted])?;
            other.readable -= bytes;
            self.network.wake(other.machine, &mut other.writer);
            return Poll::Ready(Ok(bytes));
        }
        if own.is_reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        own.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

impl AsyncWrite for SimulatedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let TcpSettings { buffer_bytes, hides_progress, breaks_callbacks, .. } =
            self.network.settings;
        let mut ends = self.ends.borrow_mut();
        let own = &mut ends[self.side];
        if own.is_reset || own.is_shut_down || breaks_callbacks && is_hello_of_callback(bytes) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        // A full buffer would split a frame into several writes.
        let buffer_bytes = if hides_progress { usize::MAX } else { buffer_bytes };
        if own.unread.len() == buffer_bytes {
            own.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        let taken = bytes.len().min(buffer_bytes - own.unread.len());
        own.unread.extend(&bytes[..taken]);
        if hides_progress {
            own.pending_writes.push_back(taken);
        }
        drop(ends);
        self.network.transmit(&self.ends, self.side, false);
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shut_down();
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimulatedSocket {
    fn drop(&mut self) {
        self.ends.borrow_mut()[self.side].is_dropped = true;
        self.shut_down();
    }
}
