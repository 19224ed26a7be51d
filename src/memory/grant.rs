//! The right to keep some bytes.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use urd_base::coverage::RarePath;

use super::account::Account;
use super::kind::Kind;
use super::pool::NoRetry;
use super::waiters::{Claim, Ticket};

/// Dropping it returns its bytes to the pool. Shrinking it always succeeds.
#[derive(Debug)]
pub struct Grant {
    account: Account,
    kind: Kind,
    bytes: usize,
    /// The part of a request's bytes that it got by passing a favored one.
    passing_bytes: usize,
    /// Its place in the pool's queue, while it waits. Most grants never do.
    ticket: Option<Box<Ticket>>,
}

/// More memory was asked for than anybody can get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLarge;

impl Account {
    /// A grant of no bytes yet.
    #[inline]
    pub fn grant(&self, kind: Kind) -> Grant {
        Grant::new(self.clone(), kind)
    }

    #[inline]
    pub fn try_take(&self, kind: Kind, bytes: usize) -> Option<Grant> {
        let mut grant = self.grant(kind);
        grant.try_resize(bytes).then_some(grant)
    }

    pub async fn take(&self, kind: Kind, bytes: usize) -> Result<Grant, TooLarge> {
        let mut grant = self.grant(kind);
        grant.resize(bytes).await?;
        Ok(grant)
    }

    /// A grant for bytes that exist. See [`Grant::cover`].
    pub fn cover(&self, kind: Kind, bytes: usize) -> Grant {
        let mut grant = self.grant(kind);
        grant.cover(bytes);
        grant
    }

    pub fn try_spare(&self, bytes: usize) -> Option<Grant> {
        if bytes <= self.spare() { self.try_take(Kind::Buffers, bytes) } else { None }
    }
}

impl Grant {
    #[inline]
    fn new(account: Account, kind: Kind) -> Self {
        Self { account, kind, bytes: 0, passing_bytes: 0, ticket: None }
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub fn account(&self) -> &Account {
        &self.account
    }

    #[inline]
    #[must_use]
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        self.resize_as(bytes, Claim::Ordinary)
    }

    #[inline]
    pub fn shrink_to(&mut self, bytes: usize) {
        self.resize_as(bytes.min(self.bytes), Claim::Ordinary);
    }

    /// Resizes the grant for bytes that exist already, because one step has received or produced
    /// them. They may exceed the room of their kind, which then holds back whoever asks next. If the
    /// pool itself is exhausted, the account becomes [overdrawn](Account::is_overdrawn).
    #[inline]
    pub fn cover(&mut self, bytes: usize) {
        if !self.try_cover(bytes) {
            self.account.mark_overdrawn();
        }
    }

    /// Like [`Grant::cover`], for a caller that frees the bytes itself if the pool is exhausted.
    #[inline]
    #[must_use]
    pub fn try_cover(&mut self, bytes: usize) -> bool {
        self.resize_as(bytes, Claim::Existing)
    }

    #[inline]
    fn resize_as(&mut self, bytes: usize, claim: Claim) -> bool {
        if bytes > self.bytes && !self.account.grow(self.kind, bytes - self.bytes, claim) {
            return false;
        }
        let pool = self.account.pool();
        if bytes < self.passing_bytes {
            pool.remove_passing(std::mem::replace(&mut self.passing_bytes, bytes) - bytes);
        } else if bytes > self.bytes
            && self.kind == Kind::Requests
            && pool.passes_favored(self.kind, claim)
        {
            self.passing_bytes += bytes - self.bytes;
            pool.add_passing(bytes - self.bytes);
        }
        if bytes < self.bytes {
            self.account.shrink(self.kind, self.bytes - bytes);
        }
        self.bytes = bytes;
        true
    }

    /// Waits until the grant has `bytes`, after the earlier calls of its connection.
    pub async fn resize(&mut self, bytes: usize) -> Result<(), TooLarge> {
        self.check_size(bytes)?;
        if self.try_resize(bytes) {
            return Ok(());
        }
        let account = self.account.clone();
        let _first = account.first_waiter().lock().await;
        self.wait_in_pool(bytes).await
    }

    async fn wait_in_pool(&mut self, bytes: usize) -> Result<(), TooLarge> {
        let waiting = Waiting(self);
        poll_fn(|context| waiting.0.poll_resize(context, bytes)).await
    }

    /// For a call that has found that it needs at least `needed` bytes, and has freed all but `kept`
    /// to start again. Waits for twice as many, so that it repeats its work only a few times.
    pub async fn resize_for_retry(&mut self, kept: usize, needed: usize) -> Result<(), NoRetry> {
        RarePath::WorkStartedAgain.mark_test_coverage();
        self.shrink_to(kept);
        let pool = Arc::clone(self.account.pool());
        let wanted = |bytes_max: usize| (2 * needed).min(bytes_max).max(needed);
        let resized = if self.bytes == 0 {
            // The limit moves a little with the number of connections.
            self.resize(wanted(pool.grant_bytes_max(self.kind) / 16 * 15)).await
        } else if self.try_resize(needed) {
            Ok(())
        } else {
            let (_kept, bytes_max) = pool.keep_while_waiting(self.bytes, needed)?;
            // An earlier call of its connection may be waiting for what this one keeps.
            self.wait_in_pool(wanted(bytes_max)).await
        };
        resized.map_err(|TooLarge| NoRetry::TooLarge)
    }

    /// After `Pending`, the grant keeps its place in the queue until it is polled again or dropped,
    /// or until [`Grant::stop_waiting`].
    pub fn poll_resize(
        &mut self,
        context: &Context<'_>,
        bytes: usize,
    ) -> Poll<Result<(), TooLarge>> {
        let ticket = self.ticket.as_deref().copied();
        let claim = ticket.map_or(Claim::Ordinary, |it| self.account.pool().claim_of(it));
        let outcome = self.check_size(bytes);
        if outcome.is_err() || self.resize_as(bytes, claim) {
            self.stop_waiting();
            return Poll::Ready(outcome);
        }
        RarePath::WaitForMemory.mark_test_coverage();
        let Self { account, kind, .. } = self;
        let more = account.charge_for_growth(*kind, bytes - self.bytes);
        let ticket = account.pool().change_waiters(|waiters| {
            waiters.enter(ticket, *kind, more, account.holdings(), context.waker())
        });
        self.ticket = Some(Box::new(ticket));
        Poll::Pending
    }

    #[inline]
    pub fn stop_waiting(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            self.account.pool().change_waiters(|waiters| waiters.leave(*ticket));
        }
    }

    fn check_size(&self, bytes: usize) -> Result<(), TooLarge> {
        let bytes_max = self.account.pool().grant_bytes_max(self.kind).max(self.bytes);
        if bytes <= bytes_max { Ok(()) } else { Err(TooLarge) }
    }

    /// Keeps the grant until `bytes` and all slices of the result are dropped.
    pub fn attach(self, bytes: impl Into<Bytes>) -> Bytes {
        Bytes::from_owner(Granted { bytes: bytes.into(), _grant: self })
    }
}

impl Drop for Grant {
    #[inline]
    fn drop(&mut self) {
        self.stop_waiting();
        self.shrink_to(0);
    }
}

/// Leaves the queue if a wait is cancelled.
struct Waiting<'a>(&'a mut Grant);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.stop_waiting();
    }
}

struct Granted {
    bytes: Bytes,
    _grant: Grant,
}

impl AsRef<[u8]> for Granted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
