//! Proposes membership changes for both v2 and v3.

use std::rc::Rc;

use urd_base::identity::added_member_id;
use urd_rpc::reply::Respond;
use urd_rpc::status::Status;
use urd_store::command::{BatchBuilder, Command, MemberAdd};

use crate::node::{LogAccess, Tasks};

/// `peer_urls` must be sorted, because the id is derived from them. The change carries
/// `--max-learners` into the log.
pub(crate) fn new_voter<N: Tasks>(node: &N, peer_urls: Vec<String>) -> MemberAdd {
    MemberAdd {
        id: added_member_id(&peer_urls, node.unix_seconds()).0,
        peer_urls,
        learners_max: node.state().limits.learners_max,
        ..MemberAdd::default()
    }
}

/// Proposes a membership change on behalf of the caller, or replies with the validation error.
pub(crate) fn reconfigure<N: LogAccess>(
    node: &Rc<N>,
    validated_change: Result<Command, Status>,
    reply: Box<dyn Respond>,
) {
    match validated_change {
        Ok(change) => {
            let mut batch = BatchBuilder::default();
            if let Some(caller) = reply.caller() {
                batch.append_caller(caller);
            }
            batch.append_command(&change);
            node.reconfigure(batch.finish(), reply);
        }
        Err(status) => reply.fail(status),
    }
}
