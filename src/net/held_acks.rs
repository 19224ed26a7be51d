//! Acknowledgements of pings that wait for a response.
//!
//! gRPC's clients measure the bandwidth with pings, and often send one together with their next request. An acknowledgement
//! alone costs a system call, and wakes the client twice for one response. So it waits for the response, but only
//! shortly: the client also measures the round trip.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Instant;

use urd_runtime::{self as runtime, Timer};

use super::acks::ACK_DELAY;
use super::control::Control;

/// The connections of a shard that delay PING acknowledgements, to send them with the next response.
#[derive(Default)]
pub(super) struct HeldAcks {
    connections: RefCell<Vec<Rc<Control>>>,
}

impl HeldAcks {
    /// Delays a connection's PING acknowledgements so that they are sent with its next response, which saves a system call
    /// and a wake-up of the client. Returns false if they have waited for `ACK_DELAY` and must be sent now: the client also uses
    /// pings to measure the round trip.
    pub(super) fn hold(self: &Rc<Self>, control: &Rc<Control>, now: Instant) -> bool {
        let acks = &control.acks;
        if acks.are_overdue(now) {
            return false;
        }
        acks.held_since.set(acks.held_since.get().or(Some(now)));
        // List the connection once. The list's first entry starts the task that wakes each connection when its delay is over.
        if !acks.is_listed_for_wakeup.replace(true) {
            self.connections.borrow_mut().push(Rc::clone(control));
            if self.connections.borrow().len() == 1 {
                runtime::spawn_local(Rc::clone(self).wake_overdue()).detach();
            }
        }
        true
    }

    /// Wakes each connection whose delayed PING acknowledgements have waited for `ACK_DELAY` without a response, so that it sends
    /// them alone. Ends when no connection delays any.
    async fn wake_overdue(self: Rc<Self>) {
        while !self.connections.borrow().is_empty() {
            Timer::new(ACK_DELAY).await;
            let now = Instant::now();
            self.connections.borrow_mut().retain(|control| {
                let is_overdue = control.acks.are_overdue(now);
                if is_overdue {
                    control.wake();
                }
                let stays_listed = control.acks.are_held() && !is_overdue;
                control.acks.is_listed_for_wakeup.set(stays_listed);
                stays_listed
            });
        }
    }
}
