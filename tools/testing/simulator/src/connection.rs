//! The connection of one call: it carries the client's requests to a service, and records the
//! service's responses.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use fastrand::Rng;
use urd_api::node::StateAccess;
use urd_api::shard::{Shard, ShardHost};
use urd_base::ids::Index;
use urd_base::waker::WakerSlot;
use urd_memory::Account;
use urd_rpc::{
    Call, CallEvent, Cancelled, ClientInfo, Credentials, Encoded, Method, Proven, Reply,
    ReplyStream, Respond, Status,
};

use crate::host::SteppedHost;
use crate::memory::link::{Link, Pace, connect};

/// The part of a large message that fits into a connection at once.
const PART_BYTES: usize = 16 << 10;

#[derive(Clone, Debug)]
pub(super) enum CallStatus {
    /// The service has sent a status, while the entry with this index was the newest published one.
    Sent(Status, Index),
    /// The service has dropped the call without a status.
    Dropped,
}

/// What a client and a service share of a call.
#[derive(Debug, Default)]
struct Wire {
    requests: VecDeque<Bytes>,
    /// The client has closed its sending side.
    has_sent_all: bool,
    /// Complete responses, each with the index of the newest published entry at the time at which
    /// it began.
    responses: VecDeque<(Bytes, Index)>,
    status: Option<CallStatus>,
    /// The client does not read, so that the service cannot send.
    is_stalled: bool,
    /// `None` if the client reads as fast as the service sends.
    lag: Option<Lag>,
    /// `None` if the client's window has no limit.
    link: Option<Link>,
    account: Account,
    method: Option<Method>,
    is_cancelled: bool,
    /// The call has ended within a message, so a real client would get no status.
    is_aborted: bool,
    service: WakerSlot,
}

impl Wire {
    fn count_sent(&mut self, bytes: usize) {
        if let Some(link) = self.link.as_mut().filter(|_| !self.is_cancelled) {
            link.send(bytes);
        }
    }

    fn free_bytes(&self) -> usize {
        if self.is_stalled { 0 } else { self.link.as_ref().map_or(usize::MAX, Link::free_bytes) }
    }
}

/// The effects of a client that is slow in reading earlier responses.
#[derive(Clone, Copy, Debug)]
struct Lag {
    congested_until: Instant,
    /// Replaces [`PART_BYTES`].
    part_bytes: usize,
}

/// The client's end of a call.
#[derive(Clone, Debug, Default)]
pub(super) struct ClientEnd(Rc<RefCell<Wire>>);

impl ClientEnd {
    /// Prepares a call on the connection that has this account.
    pub(super) fn on(connection: &Account) -> Self {
        Self(Rc::new(RefCell::new(Wire { account: connection.for_call(), ..Wire::default() })))
    }

    pub(super) fn with_link(link: Link) -> Self {
        let account = link.account().clone();
        Self(Rc::new(RefCell::new(Wire { account, link: Some(link), ..Wire::default() })))
    }

    /// [Begins](Self::begin) a call on a new connection.
    pub(super) fn call(
        shard: &Rc<Shard<SteppedHost>>,
        user: &str,
        method: Method,
        message: Bytes,
    ) -> Self {
        Self::on(&connect(shard.state().account.pool())).begin(shard, user, method, message)
    }

    /// Begins the call with a certificate of `user`. If the method streams its requests, `message`
    /// is the first.
    pub(super) fn begin(
        self,
        shard: &Rc<Shard<SteppedHost>>,
        user: &str,
        method: Method,
        mut message: Bytes,
    ) -> Self {
        self.0.borrow_mut().method = Some(method);
        if method.streams_requests() {
            self.send(std::mem::take(&mut message));
        }
        let (common_name, account) = (Some(Arc::from(user)), self.account());
        let info = ClientInfo { common_name, account, ..ClientInfo::default() };
        let credentials = Credentials { token: None, client: Rc::new(info) };
        let reply = self.reply(shard);
        shard.call(Call { method, needs_leader: false, credentials, parent: None, message, reply });
        self
    }

    /// The service's end of this call.
    pub(super) fn reply(&self, shard: &Rc<Shard<SteppedHost>>) -> Box<dyn Reply> {
        let is_patient =
            self.0.borrow().link.as_ref().is_some_and(|it| it.pace != Pace::Accelerating);
        Box::new(ServiceEnd {
            wire: Rc::clone(&self.0),
            shard: Rc::clone(shard),
            deadline: (!is_patient).then(|| shard.host().now() + shard.host().request_timeout()),
            read_at: Cell::new(None),
            begun: None,
        })
    }

    /// Sends a request on a stream.
    pub(super) fn send(&self, message: Bytes) {
        self.change(|wire| wire.requests.push_back(message));
    }

    pub(super) fn close_sending(&self) {
        self.change(|wire| wire.has_sent_all = true);
    }

    /// Stops or resumes reading responses.
    pub(super) fn stall(&self, is_stalled: bool) {
        if self.0.borrow().is_stalled != is_stalled {
            self.change(|wire| wire.is_stalled = is_stalled);
        }
    }

    /// Makes the client of one call in three lag. The service sends it the response to a write in
    /// parts, and delays a read.
    pub(super) fn lag_at_times(&self, now: Instant, seed: u64) {
        let mut rng = Rng::with_seed(seed);
        if rng.u32(0..3) == 0 {
            let congested_until = now + Duration::from_millis(rng.u64(1..30));
            let part_bytes = 1 << rng.u32(6..14);
            self.0.borrow_mut().lag = Some(Lag { congested_until, part_bytes });
        }
    }

    pub(super) fn cancel(&self) {
        self.change(|wire| {
            wire.is_cancelled = true;
            wire.has_sent_all = true;
            wire.link.iter_mut().for_each(Link::discard_unread);
        });
    }

    pub(super) fn account(&self) -> Account {
        self.0.borrow().account.clone()
    }

    pub(super) fn change_link<T>(&self, change: impl FnOnce(&mut Link) -> T) -> T {
        self.change(|wire| change(wire.link.as_mut().expect("the call has a link")))
    }

    pub(super) fn describe(&self) -> String {
        let Wire { method, link, is_cancelled, account, .. } = &*self.0.borrow();
        let (pace, bytes) = (link.as_ref().map(|link| link.pace), account.held().total());
        format!("{method:?} at {pace:?} with {bytes} bytes, cancelled: {is_cancelled}")
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.0.borrow().is_aborted
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.0.borrow().is_cancelled
    }

    /// Takes the next response, with the index of the newest published entry at the time at which
    /// it was sent.
    pub(super) fn receive(&self) -> Option<(Bytes, Index)> {
        self.0.borrow_mut().responses.pop_front()
    }

    /// `None` while the call is under way.
    pub(super) fn status(&self) -> Option<CallStatus> {
        self.0.borrow().status.clone()
    }

    fn change<T>(&self, change: impl FnOnce(&mut Wire) -> T) -> T {
        let mut wire = self.0.borrow_mut();
        wire.service.wake();
        change(&mut wire)
    }
}

/// A response that is sent in parts.
struct BegunMessage {
    bytes: usize,
    parts: BytesMut,
    index: Index,
}

struct ServiceEnd {
    wire: Rc<RefCell<Wire>>,
    shard: Rc<Shard<SteppedHost>>,
    /// The client of a unary call stops waiting then.
    deadline: Option<Instant>,
    /// The newest published entry when the service last asked about congestion, which it does just
    /// before it reads. The response may begin later, after a wait for memory.
    read_at: Cell<Option<Index>>,
    begun: Option<BegunMessage>,
}

impl ServiceEnd {
    fn index(&self) -> Index {
        self.shard.published().view.applied()
    }
}

impl Drop for ServiceEnd {
    fn drop(&mut self) {
        self.wire.borrow_mut().status.get_or_insert(CallStatus::Dropped);
    }
}

impl Respond for ServiceEnd {
    fn unary(mut self: Box<Self>, message: Encoded) {
        self.send(message);
        self.finish(Status::OK);
    }

    fn fail(self: Box<Self>, status: Status) {
        self.finish(status);
    }

    fn authenticated_user(&self) -> Option<&Proven> {
        None
    }

    fn record(&mut self, _: CallEvent<'_>) {}
}

impl Reply for ServiceEnd {
    fn account(&self) -> Account {
        self.wire.borrow().account.clone()
    }

    fn connection(&self) -> u64 {
        0
    }

    fn stream(self: Box<Self>) -> Box<dyn ReplyStream> {
        self
    }

    fn cancelled(&self) -> bool {
        self.wire.borrow().is_cancelled
            || self.deadline.is_some_and(|deadline| self.shard.host().now() > deadline)
    }

    fn poll_cancelled(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut wire = self.wire.borrow_mut();
        wire.service.register(context.waker());
        if wire.is_cancelled { Poll::Ready(()) } else { Poll::Pending }
    }

    fn congested(&self) -> bool {
        self.read_at.set(Some(self.index()));
        let wire = self.wire.borrow();
        wire.lag.is_some_and(|lag| self.shard.host().now() < lag.congested_until)
            || wire.link.as_ref().is_some_and(Link::is_congested)
    }

    fn room(&self) -> usize {
        self.wire.borrow().link.as_ref().map_or(usize::MAX, Link::room)
    }
}

impl ReplyStream for ServiceEnd {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Cancelled>> {
        if ReplyStream::poll_cancelled(self, context).is_ready() {
            return Poll::Ready(Err(Cancelled));
        }
        if self.wire.borrow().free_bytes() == 0 { Poll::Pending } else { Poll::Ready(Ok(())) }
    }

    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        Reply::poll_cancelled(self, context)
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let mut wire = self.wire.borrow_mut();
        wire.service.register(context.waker());
        match wire.requests.pop_front() {
            None if !wire.has_sent_all => Poll::Pending,
            request => Poll::Ready(request.map(Ok)),
        }
    }

    fn send(&mut self, message: Encoded) {
        assert!(self.begun.is_none(), "a message ends before the next one begins");
        let mut wire = self.wire.borrow_mut();
        wire.count_sent(message.payload_len());
        wire.responses.push_back((message.into_payload(), self.index()));
    }

    fn begin_message(&mut self, bytes: u32) {
        assert!(self.begun.is_none(), "a message ends before the next one begins");
        let (bytes, index) = (bytes as usize, self.read_at.take().unwrap_or_else(|| self.index()));
        self.begun = Some(BegunMessage { bytes, parts: BytesMut::new(), index });
    }

    fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, Cancelled>> {
        let bytes = self.wire.borrow().lag.map_or(PART_BYTES, |lag| lag.part_bytes);
        self.poll_ready(context).map_ok(|()| bytes.min(self.wire.borrow().free_bytes()))
    }

    fn send_part(&mut self, part: Bytes) {
        let begun = self.begun.as_mut().expect("a part belongs to a message");
        self.wire.borrow_mut().count_sent(part.len());
        begun.parts.extend_from_slice(&part);
        assert!(begun.parts.len() <= begun.bytes, "a message has the length that was announced");
        if let Some(whole) = self.begun.take_if(|begun| begun.parts.len() == begun.bytes) {
            self.wire.borrow_mut().responses.push_back((whole.parts.freeze(), whole.index));
        }
    }

    fn finish(self: Box<Self>, status: Status) {
        let mut wire = self.wire.borrow_mut();
        wire.is_aborted = self.begun.is_some();
        wire.status = Some(CallStatus::Sent(status, self.index()));
    }
}
