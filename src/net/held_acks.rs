//! Holds back the acknowledgement of a ping that follows a little data.
//!
//! Go's gRPC client pings whenever it receives data and has no ping in flight, so it pings after
//! each small response. The ping and its acknowledgement then cost both sides as many system calls
//! as the call itself. The client only wants to find out whether its window is too small. So while
//! little data is sent, the acknowledgement waits for up to two ticks, and leaves with a response
//! if possible. The client sends no further ping meanwhile.
//!
//! The first keepalive ping after a response looks the same, and waits too. Its timeout is much
//! longer.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use urd_runtime as runtime;

use super::acks::AckAge;
use super::control::Control;

/// The interval at which held acknowledgements age.
const TICK: Duration = Duration::from_millis(50);

/// The connections of a shard that hold back the acknowledgement of a ping.
#[derive(Default)]
pub(super) struct HeldAcks {
    connections: RefCell<Vec<Rc<Control>>>,
}

impl HeldAcks {
    /// Records that a connection holds an acknowledgement, and returns its age since the first such
    /// call.
    pub(super) fn start_or_read_age(self: &Rc<Self>, control: &Rc<Control>) -> AckAge {
        let age = control.acks.age.get().unwrap_or(AckAge::New);
        control.acks.age.set(Some(age));
        // List the connection once. The list's first entry starts the task that ages them all.
        if !control.acks.is_listed.replace(true) {
            self.connections.borrow_mut().push(Rc::clone(control));
            if self.connections.borrow().len() == 1 {
                runtime::spawn_local(Rc::clone(self).age_at_each_tick()).detach();
            }
        }
        age
    }

    /// Runs until no acknowledgement is held.
    async fn age_at_each_tick(self: Rc<Self>) {
        while !self.connections.borrow().is_empty() {
            runtime::tick(TICK).await;
            self.connections.borrow_mut().retain(|connection| {
                let acks = &connection.acks;
                match acks.age.get() {
                    // A due acknowledgement leaves with the connection's next frame, so it needs no
                    // wake-up.
                    Some(AckAge::New) => acks.age.set(Some(AckAge::Due)),
                    Some(AckAge::Due | AckAge::Overdue) => {
                        acks.age.set(Some(AckAge::Overdue));
                        acks.is_listed.set(false);
                        connection.wake();
                    }
                    // The connection has sent its acknowledgement meanwhile.
                    None => acks.is_listed.set(false),
                }
                acks.is_listed.get()
            });
        }
    }
}
