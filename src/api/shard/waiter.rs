//! The callers that wait for the outcome of a write.

use std::rc::Rc;
use std::time::Instant;

use tokio::sync::oneshot;
use urd_base::error::Unavailable;
use urd_member::published::Published;
use urd_rpc::CallEvent;
use urd_rpc::fair::Share;
use urd_rpc::reply::{Reply, Respond};
use urd_rpc::slow::WriteStages;
use urd_store::auth::Caller;
use urd_store::{CommandOutcome, CommandResponse, View};

use crate::node::{Tasks, V2Response};
use crate::v3;

pub(super) enum WriteWaiter {
    /// The caller of a v3 request whose response has no key-values, such as a lease grant.
    OtherV3(Box<dyn Respond>),
    /// The caller of a put, a deletion or a transaction of the v3 API.
    KeyWrite(Box<dyn Reply>),
    V2(oneshot::Sender<V2Response>),
}

impl WriteWaiter {
    /// Sends the outcome of a write to the client. `published` is the member's newest state, for
    /// the response's header. `view` is the first state that includes the write, from which the
    /// response's key-values are read.
    pub(super) fn answer<N: Tasks>(
        self,
        shard: &Rc<N>,
        published: &Published,
        view: &View,
        outcome: CommandOutcome,
    ) {
        match (self, outcome) {
            (Self::OtherV3(reply), outcome) => {
                v3::answers::answer(&**shard, published, reply, outcome)
            }
            (Self::KeyWrite(reply), outcome) => {
                v3::txn::answer_write(shard, published, view, reply, outcome)
            }
            // The outcome is dropped if the client has disconnected.
            (Self::V2(sender), Ok(CommandResponse::V2(outcome))) => drop(sender.send(Ok(*outcome))),
            (Self::V2(sender), Err(rejected)) => drop(sender.send(Err(rejected.into()))),
            (Self::V2(_), Ok(_)) => unreachable!("invariant: its request is of v2"),
        }
    }

    /// Adds the durations of a write's stages to its call's trace. `published` is when readers
    /// first saw the write.
    pub(super) fn trace_stages(&mut self, stages: &WriteStages, published: Instant) {
        match self {
            Self::OtherV3(reply) => reply.record(CallEvent::Written(stages, published)),
            Self::KeyWrite(reply) => reply.record(CallEvent::Written(stages, published)),
            Self::V2(_) => {}
        }
    }

    pub(super) fn caller(&self) -> Option<&Caller> {
        match self {
            Self::OtherV3(reply) => reply.caller(),
            Self::KeyWrite(reply) => reply.caller(),
            Self::V2(_) => None,
        }
    }

    /// Only writes of v3's keys know their connection. The other writes of a user share one turn.
    pub(super) fn scheduler_share(&self) -> Share {
        match self {
            Self::KeyWrite(reply) => reply.scheduler_share(),
            Self::OtherV3(_) | Self::V2(_) => {
                Share { user: self.caller().map(|caller| caller.user.clone()), connection: 0 }
            }
        }
    }

    pub(super) fn fail(self, unavailable: Unavailable) {
        match self {
            Self::OtherV3(reply) => reply.fail(unavailable.into()),
            Self::KeyWrite(reply) => reply.fail(unavailable.into()),
            Self::V2(sender) => drop(sender.send(Err(unavailable.into()))),
        }
    }
}
