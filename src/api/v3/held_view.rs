//! The view from which a long response reads.
//!
//! A view keeps the changes that were in memory when it was published, even after a checkpoint has
//! written them. So a response moves to newer views while it waits. One that cannot, because a
//! compaction has removed what it reads, needs a grant for those changes, which it shares with
//! the other such responses of its shard.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use urd_base::coverage::RarePath;
use urd_base::error::Rejected;
use urd_base::limits::RESPONSE_STALL_MAX;
use urd_base::race::after;
use urd_member::published::Published;
use urd_memory::{Account, Grant, Kind};
use urd_rpc::status::{Code, Status};

use super::movable::Movable;
use crate::node::Tasks;

/// A response that waits moves at least this often. It does so at once when another one of its
/// shard sees a new checkpoint, so a shard keeps the changes of only one earlier checkpoint.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// The response cannot move, and there is no memory to keep its view.
pub(super) struct ViewLost;

impl From<ViewLost> for Status {
    fn from(_: ViewLost) -> Self {
        // Clients of etcd react to this error by reading the current state again.
        Rejected::Compacted.into()
    }
}

pub(super) struct HeldView {
    checkpoint: u64,
    change_bytes: usize,
    /// For those changes, once a checkpoint would have freed them.
    shared_pin: Option<Rc<RefCell<Grant>>>,
    /// The same, if the response has got it in advance. Beside a shared one it has at least a byte, so
    /// that the reaper knows this response for a holder.
    pin: Grant,
    has_moved: bool,
    stalled_for: Duration,
}

/// The memory that the view of `published` can keep from being freed.
pub(super) fn change_bytes(published: &Published) -> usize {
    let bytes = published.sizes.unwritten_bytes + published.sizes.flushing_bytes;
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

impl HeldView {
    /// For a response that reads from the newest view, or from one that was the newest just now.
    pub(super) fn new(node: &impl Tasks, account: &Account) -> Self {
        Self::with_pin(node, account.grant(Kind::Work))
    }

    /// For a response that cannot move, and has got the grant for its view in advance.
    pub(super) fn with_pin(node: &impl Tasks, pin: Grant) -> Self {
        let published = node.published();
        announce(node, published.sizes.checkpoint);
        let change_bytes = if pin.bytes() > 0 { pin.bytes() } else { change_bytes(&published) };
        let checkpoint = published.sizes.checkpoint;
        Self {
            checkpoint,
            change_bytes,
            shared_pin: None,
            pin,
            has_moved: true,
            stalled_for: Duration::ZERO,
        }
    }

    pub(super) fn account(&self) -> &Account {
        self.pin.account()
    }

    /// What the response's own account holds for the view.
    pub(super) fn own_bytes(&self) -> usize {
        self.pin.bytes()
    }

    pub(super) fn pinned_bytes(&self) -> usize {
        self.shared_pin.as_ref().map_or(self.pin.bytes(), |pin| pin.borrow().bytes())
    }

    /// Moves `reader` to the newest view, or else gets the grant for its own.
    pub(super) fn renew(
        &mut self,
        node: &impl Tasks,
        reader: &mut impl Movable,
    ) -> Result<(), ViewLost> {
        let published = node.published();
        announce(node, published.sizes.checkpoint);
        self.has_moved = reader.move_to(&published.view);
        if self.has_moved {
            (self.checkpoint, self.change_bytes) =
                (published.sizes.checkpoint, change_bytes(&published));
            self.shared_pin = None;
            self.pin.shrink_to(0);
        } else if self.checkpoint != published.sizes.checkpoint
            && self.pinned_bytes() < self.change_bytes
        {
            RarePath::ViewPinned.mark_test_coverage();
            if !self.try_share_pin(node, 1) {
                self.account().pool().count_refusal();
                return Err(ViewLost);
            }
        }
        Ok(())
    }

    /// Takes part in the grant for the view's changes, and keeps `own_bytes` besides.
    pub(super) fn try_share_pin(&mut self, node: &impl Tasks, own_bytes: usize) -> bool {
        let state = node.state();
        let shared = state.slow_readers.pin_of(self.checkpoint, &state.account);
        let bytes = self.change_bytes.max(shared.borrow().bytes());
        let is_granted = self.pin.try_resize(own_bytes) && shared.borrow_mut().try_resize(bytes);
        if !is_granted {
            self.pin.shrink_to(0);
        }
        self.shared_pin = is_granted.then_some(shared);
        is_granted
    }

    /// Waits for `ready`. `None` if it is time to [renew](Self::renew) first. A view that cannot move
    /// also keeps obsolete files, so this fails if the client stalls for long with one.
    pub(super) async fn pause<T>(
        &mut self,
        node: &impl Tasks,
        ready: impl Future<Output = T>,
    ) -> Result<Option<T>, Status> {
        let changed = node.state().slow_readers.checkpoint_changed.notified();
        let interval = async { node.sleep(RENEWAL_INTERVAL).await };
        let began_at = node.now();
        let outcome = or(async { Some(ready.await) }, after(or(changed, interval), None)).await;
        if outcome.is_some() || self.has_moved {
            self.stalled_for = Duration::ZERO;
        } else {
            self.stalled_for += node.now() - began_at;
        }
        if self.stalled_for >= RESPONSE_STALL_MAX {
            Err(stalled_for_too_long())
        } else {
            Ok(outcome)
        }
    }

    /// Waits for `ready`, and keeps renewing the view meanwhile. The error ends the call.
    pub(super) async fn wait<T>(
        &mut self,
        node: &impl Tasks,
        reader: &mut impl Movable,
        ready: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let mut ready = std::pin::pin!(ready);
        loop {
            self.renew(node, reader)?;
            if let Some(outcome) = self.pause(node, ready.as_mut()).await? {
                return Ok(outcome);
            }
        }
    }

    /// Like [`Self::wait`], but gives up if the view needs a grant, for which others might be waiting
    /// in turn.
    pub(super) async fn wait_for_memory<T>(
        &mut self,
        node: &impl Tasks,
        reader: &mut impl Movable,
        granted: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let mut granted = std::pin::pin!(granted);
        while self.renew(node, reader).is_ok() && self.pinned_bytes() == 0 {
            if let Some(outcome) = self.pause(node, granted.as_mut()).await? {
                return Ok(outcome);
            }
        }
        Err(ViewLost.into())
    }
}

fn announce(node: &impl Tasks, checkpoint: u64) {
    let readers = &node.state().slow_readers;
    if readers.checkpoint.replace(checkpoint) != checkpoint {
        readers.checkpoint_changed.notify_waiters();
    }
}

/// Logs the end of a response that keeps disk space, and returns its status.
pub(super) fn stalled_for_too_long() -> Status {
    let seconds = RESPONSE_STALL_MAX.as_secs();
    tracing::warn!(
        seconds,
        "ending a response: its client has not read any data within the timeout"
    );
    let text = format!("etcdserver: the client has taken no data for {seconds} seconds");
    Status::new(Code::DeadlineExceeded, text)
}
