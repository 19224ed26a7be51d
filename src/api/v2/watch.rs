//! `wait=true`: a response whose body comes with the next event, or with `stream=true` a piece for
//! each event.
//!
//! A watch reads the history first, and then waits in the shard's
//! [`V2WatchHub`](super::hub::V2WatchHub). etcd's stream gets no more events if its first event was
//! in the history. Urd's stream goes on.
//!
//! A watch ends without an event when its [`Admission`] no longer holds.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use urd_base::error::Unavailable;
use urd_memory::{Account, Grant, Kind};
use urd_rpc::body::BodyPieces;
use urd_store::v2::{EventSearch, Interest, V2Error, V2Path};

use super::guard::Admission;
use super::hub::MissedSince;
use super::json;
use super::parameters::KeyParameters;
use super::refusal::{internal_error, v2_fail_if_damaged};
use crate::node::{StateAccess, Tasks, WatchAccess, fail_if_damaged};

/// Most events of the v2 history that a watch searches before it yields to other tasks.
const EVENTS_PER_SLICE: usize = 1024;
/// Memory of a watch with its entries in the hub, besides the three copies of its path.
const WATCH_BYTES: usize = 1536;
/// A shorter event is part of the state of its connection.
const UNGRANTED_BYTES_MAX: usize = 4096;

/// Sends a limited number of new v2 events to this shard's watches. Returns true if events remain
/// for another call.
pub fn deliver_events<N: StateAccess>(node: &N) -> bool {
    let state = node.state();
    let mut hub = state.v2_watchers.borrow_mut();
    if hub.is_empty() {
        return false;
    }
    let has_more = hub.deliver(&node.published().view, &state.account);
    fail_if_damaged(node, has_more) == Ok(true)
}

pub(super) struct V2WatchBody<N: Tasks + WatchAccess> {
    node: Rc<N>,
    interest: Interest,
    is_stream: bool,
    /// The v2 index from which this watch looks for its next event.
    next_index: u64,
    /// The watch's id in the shard's `V2WatchHub`, while it is registered there for new events.
    hub_id: Option<usize>,
    has_ended: bool,
    /// For the next event from the history, if that is long.
    event_grant: Grant,
    /// The bytes for which that grant waits.
    awaited_bytes: usize,
    admission: Admission,
    _state_grant: Grant,
}

impl<N: Tasks + WatchAccess> V2WatchBody<N> {
    /// Watches `path` from `waitIndex` on, or from now on if that is 0. Fails if the history no
    /// longer has that index.
    pub(super) fn new(
        node: &Rc<N>,
        path: V2Path,
        parameters: &KeyParameters,
        account: &Account,
        admission: Admission,
    ) -> Result<Self, V2Error> {
        let store_index = node.published().view.v2_index();
        let Some(state_grant) =
            account.try_take(Kind::Lasting, WATCH_BYTES + 3 * path.as_str().len())
        else {
            account.pool().count_refusal();
            return Err(internal_error(Unavailable::TooManyRequests));
        };
        let mut watch = Self {
            _state_grant: state_grant,
            node: Rc::clone(node),
            // As in etcd, hidden nodes (names that begin with `_`) match among past events.
            // `register` excludes them from new ones.
            interest: Interest { path, recursive: parameters.recursive, hidden: true },
            is_stream: parameters.stream,
            next_index: match parameters.wait_index {
                0 => store_index + 1,
                wait_index => wait_index,
            },
            hub_id: None,
            has_ended: false,
            event_grant: account.grant(Kind::Work),
            awaited_bytes: 0,
            admission,
        };
        if watch.next_index > store_index {
            watch.register(store_index);
        } else {
            // Read one event only to learn whether the history reaches back that far, while an
            // error can still be the response.
            v2_fail_if_damaged(
                &**node,
                node.published().view.v2_event_since(
                    &watch.interest,
                    watch.next_index,
                    /* events_max */ 1,
                ),
            )??;
        }
        Ok(watch)
    }

    /// Registers the watch for the events after `last_read_index`, up to which it has read the
    /// history. `self.next_index` is beyond that if the client waits for a future index, and the
    /// hub then skips the events between them.
    fn register(&mut self, last_read_index: u64) {
        self.interest.hidden = false;
        let mut hub = self.node.state().v2_watchers.borrow_mut();
        self.hub_id = Some(hub.register(
            self.interest.clone(),
            self.next_index,
            last_read_index,
            self.is_stream,
        ));
        self.node.state().v2_tally.waiters.fetch_add(1, Relaxed);
        self.node.state().v2_tally.waits.fetch_add(1, Relaxed);
        // A shard reads new v2 events only while it has watches.
        if hub.len() == 1 {
            self.node.set_v2_watching(true);
        }
    }

    fn unregister(&mut self) {
        let Some(hub_id) = self.hub_id.take() else { return };
        let mut hub = self.node.state().v2_watchers.borrow_mut();
        hub.unregister(hub_id);
        self.node.state().v2_tally.waiters.fetch_sub(1, Relaxed);
        if hub.is_empty() {
            self.node.set_v2_watching(false);
        }
    }

    /// The index and JSON of the next event. A watch that misses events in the hub leaves it, and
    /// searches the history in slices until it has caught up.
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<(u64, Bytes), V2Error>> {
        loop {
            if let Some(hub_id) = self.hub_id {
                let polled = self.node.state().v2_watchers.borrow_mut().poll(hub_id, context);
                match ready!(polled) {
                    Ok(event) => return Poll::Ready(Ok(event)),
                    Err(MissedSince(index)) => self.next_index = index,
                }
                self.unregister();
            }
            let awaited_bytes = self.awaited_bytes;
            if awaited_bytes > 0 {
                ready!(self.event_grant.poll_resize(context, awaited_bytes)).ok();
                self.awaited_bytes = 0;
            }
            let published = self.node.published();
            let search =
                published.view.v2_event_since(&self.interest, self.next_index, EVENTS_PER_SLICE);
            match v2_fail_if_damaged(&*self.node, search)?? {
                EventSearch::Found(event) => {
                    if event.bytes() <= UNGRANTED_BYTES_MAX {
                        return Poll::Ready(Ok((event.index, json::event(&event).into())));
                    }
                    let account = self.event_grant.account().clone();
                    // Escapes can make the JSON six times as long.
                    let bytes =
                        (6 * event.bytes()).min(account.pool().grant_bytes_max(Kind::Work) / 2);
                    if self.event_grant.try_resize(bytes) {
                        let json = json::event(&event);
                        let mut grant =
                            std::mem::replace(&mut self.event_grant, account.grant(Kind::Work));
                        grant.shrink_to(json.capacity());
                        return Poll::Ready(Ok((event.index, grant.attach(json))));
                    }
                    self.event_grant.shrink_to(0);
                    self.awaited_bytes = bytes;
                }
                EventSearch::NotYet => self.register(published.view.v2_index()),
                EventSearch::More(next_index) => {
                    self.next_index = next_index;
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
        }
    }

    fn end_body(&mut self) -> Poll<Option<Bytes>> {
        self.has_ended = true;
        self.unregister();
        Poll::Ready(None)
    }

    /// The JSON of the next event. `None` ends the body: after one event unless the watch is a
    /// stream, or when the member stops.
    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if self.has_ended || self.node.is_draining() {
            return self.end_body();
        }
        // The v2 history may no longer have the watch's next index. The HTTP status is already
        // sent, so just end the body.
        let Ok((index, event_json)) = ready!(self.poll_next(context)) else {
            return self.end_body();
        };
        self.next_index = index + 1;
        if !self.is_stream {
            self.has_ended = true;
            self.unregister();
        }
        Poll::Ready(Some(event_json))
    }
}

impl<N: Tasks + WatchAccess> BodyPieces for V2WatchBody<N> {
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let event = self.poll_event(context);
        // Check access after reading the event, so that a client gets no event from after the loss
        // of its permission.
        if self.admission.permits_access(&self.node.state().limits, &self.node.published().view) {
            event
        } else {
            self.end_body()
        }
    }
}

impl<N: Tasks + WatchAccess> Drop for V2WatchBody<N> {
    fn drop(&mut self) {
        self.unregister();
    }
}
