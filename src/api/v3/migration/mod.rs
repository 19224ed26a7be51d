//! Calls during a migration from etcd, and the service that ends it.
//!
//! | request | while following | during the switch |
//! |---|---|---|
//! | write, lease, alarm, change of users | goes to etcd; the response waits for its revision here | waits, then goes to this cluster |
//! | linearizable read | waits for etcd's newest revision | the same |
//! | serializable read, watch | reads this member's state | the same |
//!
//! During a copy and after an abort, all calls that read data fail, since the data are incomplete. Until etcd's users are copied,
//! [`admission`] decides about all calls. Later, [`guests`] notices that etcd has enabled authentication.
//!
//! [`passing`] forwards calls to etcd, and [`renewal`] renews leases. [`switch`] is `urdctl migrate finish`, which stops etcd's
//! writes by [`alarms`]. [`mod@guard`] undoes a switch if its member has stopped. [`hold`] is for etcd's leases after the switch.
//! [`lost`] ends the migration without etcd.

mod admission;
mod alarms;
mod common;
mod guard;
mod guests;
pub(super) mod hold;
mod lost;
mod passing;
pub(super) mod renewal;
mod status;
mod switch;

use std::rc::Rc;

use bytes::Bytes;
use urd_base::error::Rejected;
use urd_proto::urdpb;
use urd_rpc::encoded::Encoded;
use urd_rpc::method::Method;
use urd_rpc::reply::Reply;
use urd_rpc::status::Status;
use urd_store::migration::Phase;

pub(super) use self::admission::admit;
pub(crate) use self::admission::awaits_etcd_users;
pub(crate) use self::common::why_incomplete;
use self::common::{NO_CLIENT, within_ask_timeout};
pub use self::guard::guard;
pub(super) use self::guests::admit_anonymous;
pub use self::passing::catch_up;
pub(super) use self::passing::{forward_call, is_for_etcd};
use super::answers::respond_in_task;
use super::requests::decode;
use crate::node::{ApiNode, LeaderAccess, LogAccess, MaintenanceAccess, StateAccess};

/// Whether a call must fail during a migration, because the data that it needs are incomplete.
pub(super) fn lacks_data<N: StateAccess>(node: &N, method: Method) -> bool {
    let migration = &node.state().migration;
    match method {
        // Reads fail during each copy of etcd's snapshot, including a repeated one, and after an abort.
        Method::Range
        | Method::RangeStream
        | Method::Txn
        | Method::Watch
        | Method::Snapshot
        | Method::Hash
        | Method::HashKv
        | Method::RepairHashKv => migration.is_incomplete(),
        // Keep-alives go to etcd, so they fail only until the first copy is complete: their permission check needs the lease's
        // keys.
        Method::LeaseKeepAlive => !migration.has_copied_data(),
        _ => false,
    }
}

/// For health checks: why a migration blocks linearizable reads on this member, if it does. Never reveals etcd's address.
pub(crate) async fn why_reads_blocked<N: LogAccess>(node: &Rc<N>) -> Option<&'static str> {
    let migration = &node.state().migration;
    // There is no need to ask etcd if no migration runs (the result is `None`), or if the copy of its data is unfinished or
    // aborted (the result says which).
    if !migration.is_on() || migration.is_incomplete() {
        return why_incomplete(&**node);
    }
    if migration.client().is_none() {
        return Some(NO_CLIENT);
    }
    let caught_up = within_ask_timeout(&**node, async { Ok(catch_up(node).await?) }).await;
    caught_up.err().map(|_| {
        "this member cannot catch up with the etcd that it follows: see `urdctl migrate status`"
    })
}

/// Serves all methods of the Migration service.
pub(super) fn call<N: ApiNode>(
    node: &Rc<N>,
    method: Method,
    message: Bytes,
    reply: Box<dyn Reply>,
) {
    // Use a task that outlives a cancelled call, so that the switch from etcd to this cluster is never left half done.
    respond_in_task(node, reply, async move |node, _| match method {
        Method::MigrationStatus => status(&**node, decode(&message)?).await,
        Method::MigrationFinish => finish(node, decode(&message)?).await,
        Method::MigrationRelease => release(node, decode(&message)?).await,
        _ => abort(node, decode(&message)?).await,
    });
}

async fn status<N: LeaderAccess>(node: &N, _: urdpb::StatusRequest) -> Result<Encoded, Status> {
    Ok(Encoded::new(&status::status(node).await?))
}

/// `urdctl migrate finish`. The response also counts the held leases: those that do not expire here while etcd may renew them.
async fn finish<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    request: urdpb::FinishRequest,
) -> Result<Encoded, Status> {
    let response = match request.source_lost {
        true => lost::finish(node, request).await?,
        false => switch::finish(node, request.dry_run).await?,
    };
    let held_leases = hold::count_held_leases(&**node).await?;
    let header = Some(node.header(&node.published()));
    Ok(Encoded::new(&urdpb::FinishResponse { header, held_leases, ..response }))
}

/// `urdctl migrate release`: lets the leases that were copied from etcd expire in this cluster, and responds with their number.
async fn release<N: LogAccess>(node: &Rc<N>, _: urdpb::ReleaseRequest) -> Result<Encoded, Status> {
    let released_leases = hold::release(node).await?;
    Ok(Encoded::new(&urdpb::ReleaseResponse {
        header: Some(node.header(&node.published())),
        leases: released_leases,
    }))
}

/// `urdctl migrate abort`: aborts the migration, and disarms the alarms with which a switch may have stopped etcd's writes. If
/// that fails, `problem` in the response says why.
async fn abort<N: LogAccess>(node: &Rc<N>, _: urdpb::AbortRequest) -> Result<Encoded, Status> {
    // Propose no abort without a migration: the cluster may have members that are too old to apply its entry.
    if node.published().view.migration_record().is_none() {
        return Err(Rejected::NotMigrating.into());
    }
    switch::set_phase(node, Phase::Aborted).await?;
    let mut problem = String::new();
    if let Some(client) = node.state().migration.client() {
        let disarming =
            async { alarms::disarm(client, &alarms::switch_member_ids(client).await?).await };
        if let Err(status) = within_ask_timeout(&**node, disarming).await {
            problem = status.message.into_owned();
        }
    }
    Ok(Encoded::new(&urdpb::AbortResponse {
        header: Some(node.header(&node.published())),
        problem,
    }))
}
