//! Connections to a peer that this member cannot dial, but that can dial this member.
//!
//! This member asks for a *callback* on a connection that the peer has made. The peer opens a new
//! connection, and after its handshake the two swap roles. From then on, the stream is used exactly
//! as if this member had dialled it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use futures_lite::future::or;
use tokio::sync::{Notify, oneshot};
use urd_base::race::after;

use super::connection::FrameStream;
use super::frame::PeerFrameKind;
use super::replies::ReplyQueue;

/// The callbacks between this member and one peer.
#[derive(Default)]
pub(super) struct Callbacks {
    /// The peer's open connections on which this member can ask, the newest last.
    channels: RefCell<Vec<Rc<ReplyQueue>>>,
    channels_changed: Notify,
    waiters: RefCell<VecDeque<oneshot::Sender<FrameStream>>>,
    /// The number of callbacks that this member is dialling at the peer's request.
    pub(super) dialling: Cell<usize>,
}

impl Callbacks {
    pub(super) fn add_channel(&self, channel: &Rc<ReplyQueue>) {
        self.channels.borrow_mut().push(Rc::clone(channel));
        self.channels_changed.notify_waiters();
    }

    pub(super) fn remove_channel(&self, channel: &Rc<ReplyQueue>) {
        self.channels.borrow_mut().retain(|other| !Rc::ptr_eq(other, channel));
        self.channels_changed.notify_waiters();
    }

    pub(super) fn are_possible(&self) -> bool {
        !self.channels.borrow().is_empty()
    }

    pub(super) async fn wait_until_possible(&self) {
        while !self.are_possible() {
            self.channels_changed.notified().await;
        }
    }

    pub(super) async fn wait_until_impossible(&self) {
        while self.are_possible() {
            self.channels_changed.notified().await;
        }
    }

    /// Asks for a callback, and waits for it. Returns `None` if the connection ends on which this
    /// member has asked.
    pub(super) async fn request(&self) -> Option<FrameStream> {
        let channel = self.channels.borrow().last().cloned()?;
        let (waiter, stream) = oneshot::channel();
        self.waiters.borrow_mut().retain(|waiter| !waiter.is_closed());
        self.waiters.borrow_mut().push_back(waiter);
        channel.put(PeerFrameKind::CallBack, |_| {});
        or(async { stream.await.ok() }, after(channel.connection_alive.closed(), None)).await
    }

    /// Passes a callback to the request that has waited longest. Closes it if none waits any more.
    pub(super) fn deliver(&self, stream: FrameStream) {
        let mut waiters = self.waiters.borrow_mut();
        waiters.retain(|waiter| !waiter.is_closed());
        if let Some(waiter) = waiters.pop_front() {
            waiter.send(stream).ok();
        }
    }
}
