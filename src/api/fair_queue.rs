//! A queue for a scarce resource, in which no client can starve another.
//!
//! A request passes three *lanes*, each of which admits one request at a time, in order of arrival:
//! that of its connection, that of its user at its address, and that of its address. Only then does
//! it wait for the resource. So addresses take turns, then the users at an address, and then their
//! connections, however many requests each has queued.
//!
//! A request that stops waiting leaves nothing behind.

use std::cell::RefCell;
use std::collections::HashMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use urd_rpc::call::ClientInfo;
use urd_rpc::fair::Share;

/// The client on whose behalf a request waits. The default stands for the member itself.
#[derive(Clone, Debug, Default)]
pub struct Requester {
    address: Option<IpAddr>,
    user: Option<Arc<str>>,
    connection: u64,
}

impl Requester {
    /// For a login, `user` is the user that the client claims to be.
    pub fn new(client: &ClientInfo, user: Option<Arc<str>>) -> Self {
        let address = client.address.map(|address| address.ip());
        Self { address, user, connection: client.connection }
    }
}

impl From<&Share> for Requester {
    fn from(share: &Share) -> Self {
        Self { address: None, user: share.user.clone(), connection: share.connection }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum LaneKey {
    Connection(u64),
    User(Option<IpAddr>, Option<Arc<str>>),
    Address(Option<IpAddr>),
    Key(Bytes),
}

/// One lock for each lane. A lock exists only while a request holds it or waits for it.
#[derive(Clone, Debug, Default)]
pub struct Lanes(Rc<RefCell<HashMap<LaneKey, LaneLock>>>);

#[derive(Debug)]
struct LaneLock {
    semaphore: Arc<Semaphore>,
    requests: usize,
}

pub struct LaneGuard {
    lanes: Lanes,
    lane: LaneKey,
    /// `None` while the request waits.
    permit: Option<OwnedSemaphorePermit>,
}

impl Lanes {
    pub async fn lock(&self, lane: LaneKey) -> LaneGuard {
        let semaphore = {
            let mut locks = self.0.borrow_mut();
            let unused = || LaneLock { semaphore: Arc::new(Semaphore::new(1)), requests: 0 };
            let lock = locks.entry(lane.clone()).or_insert_with(unused);
            lock.requests += 1;
            Arc::clone(&lock.semaphore)
        };
        let mut guard = LaneGuard { lanes: self.clone(), lane, permit: None };
        guard.permit = Some(acquire(semaphore).await);
        guard
    }

    fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }
}

impl Drop for LaneGuard {
    fn drop(&mut self) {
        let mut locks = self.lanes.0.borrow_mut();
        let lock = locks.get_mut(&self.lane).expect("invariant: a guard is counted in its lane");
        lock.requests -= 1;
        if lock.requests == 0 {
            locks.remove(&self.lane);
        }
    }
}

async fn acquire(semaphore: Arc<Semaphore>) -> OwnedSemaphorePermit {
    semaphore.acquire_owned().await.expect("invariant: the semaphore is never closed")
}

/// The right to use the resource, until this is dropped. It may be dropped on any thread.
pub type Place = OwnedSemaphorePermit;

#[derive(Debug)]
pub struct FairQueue {
    lanes: Lanes,
    places: Arc<Semaphore>,
}

/// A queue with one place.
impl Default for FairQueue {
    fn default() -> Self {
        Self::with_places(1)
    }
}

impl FairQueue {
    /// A queue for a resource that `places` requests may use at once.
    pub fn with_places(places: usize) -> Self {
        Self { lanes: Lanes::default(), places: Arc::new(Semaphore::new(places)) }
    }

    /// Whether a new request would get a place at once.
    pub fn is_free(&self) -> bool {
        self.lanes.is_empty() && self.places.available_permits() > 0
    }

    pub async fn enter(&self, requester: &Requester) -> Place {
        let Ok(place) = self.enter_unless(requester, || None::<Infallible>).await;
        place
    }

    /// Waits for a place, unless `shortcut` finds that the request no longer needs one. It is
    /// called whenever the request has advanced, and its value is returned as `Err`.
    pub async fn enter_unless<T>(
        &self,
        requester: &Requester,
        shortcut: impl Fn() -> Option<T>,
    ) -> Result<Place, T> {
        let Requester { address, user, connection } = requester;
        let check = || shortcut().map_or(Ok(()), Err);
        let mut guards = Vec::new();
        for lane in [
            LaneKey::Connection(*connection),
            LaneKey::User(*address, user.clone()),
            LaneKey::Address(*address),
        ] {
            guards.push(self.lanes.lock(lane).await);
            check()?;
        }
        let place = acquire(Arc::clone(&self.places)).await;
        check()?;
        Ok(place)
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn requester(host: u8, user: usize, connection: u64) -> Requester {
        let address = Some(IpAddr::from([10, 0, 0, host]));
        Requester { address, user: Some(user.to_string().into()), connection }
    }

    /// How many requests of `flood` are served before `other`, which arrives after all of them.
    fn served_before(flood: impl Iterator<Item = Requester>, other: Requester) -> usize {
        let queue = FairQueue::default();
        let context = &mut Context::from_waker(Waker::noop());
        let requesters: Vec<_> = flood.chain([other]).collect();
        let mut waiting: Vec<_> =
            requesters.iter().map(|it| Box::pin(queue.enter(it))).enumerate().collect();
        let mut served = Vec::new();
        while !waiting.is_empty() {
            // The place is in use until all have been polled.
            let mut place = None;
            waiting.retain_mut(|(nth, entering)| {
                let Poll::Ready(granted) = entering.as_mut().poll(context) else { return true };
                assert!(place.replace(granted).is_none(), "there is one place");
                served.push(*nth);
                false
            });
        }
        assert!(queue.is_free());
        served.iter().position(|nth| *nth == requesters.len() - 1).unwrap()
    }

    #[test]
    fn a_flood_delays_another_client_by_a_few_turns() {
        type Flood = fn(usize) -> Requester;
        let floods: [(Flood, Requester); 4] = [
            (|_| requester(1, 0, 1), requester(1, 0, 999)),
            (|nth| requester(1, nth, 1), requester(1, 0, 999)),
            (|nth| requester(1, 0, nth as u64), requester(1, 1, 999)),
            (|nth| requester(1, nth, nth as u64), requester(2, 0, 999)),
        ];
        for (flood, other) in floods {
            assert!(served_before((0..100).map(flood), other.clone()) <= 3, "{other:?}");
        }
    }

    #[test]
    fn a_request_that_stops_waiting_leaves_nothing_behind() {
        let queue = FairQueue::default();
        let context = &mut Context::from_waker(Waker::noop());
        let place = futures_lite::future::block_on(queue.enter(&Requester::default()));
        let requesters: Vec<_> = (0..9).map(|nth| requester(1, nth % 2, nth as u64 % 3)).collect();
        let mut waiting: Vec<_> = requesters.iter().map(|it| Box::pin(queue.enter(it))).collect();
        assert!(waiting.iter_mut().all(|entering| entering.as_mut().poll(context).is_pending()));
        drop(waiting);
        assert!(queue.lanes.is_empty() && !queue.is_free());
        drop(place);
        assert!(queue.is_free());
    }
}
