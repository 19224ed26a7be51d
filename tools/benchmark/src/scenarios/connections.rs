//! The connections of one thread.
//!
//! They come in groups with one connection to each endpoint. A client belongs to a group, and its
//! requests take turns over the group's connections, as with etcd's client.

use std::cell::RefCell;
use std::rc::Rc;

use urd_tools::grpc::channel::Channel;
use urd_tools::grpc::dial::Dial;
use urd_tools::runtime;

use crate::failover::{self, MemberChooser};
use crate::start::connect_all;

pub(crate) struct Connections {
    /// The groups, and then the connections that a workload has opened for a purpose of its own.
    slots: RefCell<Vec<(Dial, Rc<Channel>)>>,
    grouped: usize,
    pub(crate) group_size: usize,
    /// Connections to former leaders, which may still have streams.
    replaced: RefCell<Vec<Rc<Channel>>>,
    /// `None` without `--survive-failover`.
    pub(crate) failover: Option<Rc<MemberChooser>>,
}

impl Connections {
    pub(crate) async fn open(
        endpoints: &[Dial],
        groups: usize,
        failover: Option<Rc<MemberChooser>>,
    ) -> Result<Connections, String> {
        let dials =
            Vec::from_iter(endpoints.iter().cycle().take(groups * endpoints.len()).cloned());
        let slots = connect_all(&dials, |dial| connect(dial, failover.clone())).await?;
        Ok(Connections {
            slots: RefCell::new(slots),
            grouped: dials.len(),
            group_size: endpoints.len(),
            replaced: RefCell::default(),
            failover,
        })
    }

    /// A client of a single endpoint keeps its connection until the leader changes, which spares it a
    /// few cache misses.
    #[inline]
    pub(crate) fn do_clients_move(&self) -> bool {
        self.group_size > 1 || !self.replaced.borrow().is_empty()
    }

    /// The slot of the group's connection whose `turn` it is.
    #[inline]
    pub(crate) fn slot_in(&self, group: usize, turn: u64) -> usize {
        group * self.group_size + (turn % self.group_size as u64) as usize
    }

    /// Takes turns over the connections of all groups.
    pub(crate) fn nth(&self, nth: usize) -> Rc<Channel> {
        self.channel(nth % self.grouped)
    }

    #[inline]
    pub(crate) fn channel(&self, slot: usize) -> Rc<Channel> {
        self.slots.borrow()[slot].1.clone()
    }

    pub(crate) fn dial(&self, slot: usize) -> Dial {
        self.slots.borrow()[slot].0.clone()
    }

    /// Opens a connection outside of the groups, and returns its slot. It goes to endpoint `nth`
    /// (round-robin), which with `--survive-failover` may be any member.
    pub(crate) async fn open_extra(&self, nth: usize) -> Result<usize, String> {
        let dial = match &self.failover {
            Some(failover) => failover.plan.dials[nth % failover.plan.dials.len()].clone(),
            None => self.dial(nth % self.group_size),
        };
        let slot = connect(dial, self.failover.clone()).await?;
        self.slots.borrow_mut().push(slot);
        Ok(self.slots.borrow().len() - 1)
    }

    /// Lets all later requests go to the server of `dial`.
    pub(crate) async fn move_to(&self, dial: Dial) -> Result<(), String> {
        let dials = vec![dial; self.slots.borrow().len()];
        let new = connect_all(&dials, |dial| connect(dial, self.failover.clone())).await?;
        for (slot, new) in self.slots.borrow_mut().iter_mut().zip(new) {
            self.replaced.borrow_mut().push(std::mem::replace(slot, new).1);
        }
        Ok(())
    }

    pub(crate) fn are_all_dead(&self) -> bool {
        self.slots.borrow()[..self.grouped].iter().all(|(_, channel)| channel.is_dead())
    }

    /// The bytes that were sent, and those that were received.
    pub(crate) fn traffic(&self) -> (u64, u64) {
        let (slots, replaced) = (self.slots.borrow(), self.replaced.borrow());
        let channels = slots.iter().map(|(_, channel)| channel).chain(replaced.iter());
        channels.fold((0, 0), |sum, it| (sum.0 + it.bytes_sent(), sum.1 + it.bytes_received()))
    }
}

/// Connects to the endpoint of `dial`. With `failover`, the channel moves to another member
/// whenever one fails or is silent.
async fn connect(
    dial: Dial,
    failover: Option<Rc<MemberChooser>>,
) -> Result<(Dial, Rc<Channel>), String> {
    let Some(failover) = failover else {
        let channel = Channel::connect(dial.clone()).await.map_err(|error| error.to_string())?;
        return Ok((dial, Rc::new(channel)));
    };
    let channel = Rc::new(Channel::with_failover(dial.clone(), failover).await?);
    runtime::spawn_local(failover::leave_silent_members(Rc::downgrade(&channel))).detach();
    Ok((dial, channel))
}

/// Where client `number`, of group `number % groups`, begins. Consecutive clients get different
/// endpoints, and no connection gets a second client before all have one.
pub(crate) fn first_turn(number: usize, groups: usize, endpoints: usize) -> usize {
    // After this many clients, groups and endpoints would pair up in the same way again.
    let period =
        (1..endpoints).find(|nth| (nth * groups).is_multiple_of(endpoints)).unwrap_or(endpoints)
            * groups;
    number + number / period
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn clients_spread_evenly_over_endpoints_and_connections() {
        for (groups, endpoints) in (1..=12).flat_map(|it| (1..=6).map(move |other| (it, other))) {
            let connection = |it| (it % groups, first_turn(it, groups, endpoints) % endpoints);
            let connections = Vec::from_iter((0..3 * groups * endpoints).map(connection));
            for some in connections.chunks(groups * endpoints) {
                assert_eq!(BTreeSet::from_iter(some).len(), some.len());
            }
            for some in connections.chunks(endpoints) {
                assert_eq!(BTreeSet::from_iter(some.iter().map(|it| it.1)).len(), endpoints);
            }
        }
    }
}
