//! Calls during a migration from etcd, and the service that ends it.
//!
//! - Writes, lease requests, alarms and changes to users go to etcd, and the response waits until
//!   its revision has arrived here. During the switch they wait, and then go to this cluster.
//! - Linearizable reads wait for etcd's newest revision.
//! - Serializable reads and watches use this member's state.
//!
//! During a copy and after an abort, all calls that read data fail, because the data are
//! incomplete. Until etcd's users are copied, [`closed`] decides about all calls. Later,
//! [`guests`] notices when etcd enables authentication.
//!
//! [`forwarding`] sends calls to etcd, and [`renewal`] renews leases. [`switch`] is
//! `urdctl migrate finish`, which stops etcd's writes with [`alarms`]. [`mod@guard`] undoes a
//! switch whose member has stopped. [`hold`] handles etcd's leases after the switch, and
//! [`source_lost`] ends the migration without etcd. [`v2_data`] finds what is never copied.

pub mod alarms;
mod checks;
mod closed;
mod common;
mod forwarding;
mod guard;
mod guests;
pub(super) mod hold;
pub(super) mod renewal;
mod response_memory;
mod source_lost;
mod status;
mod switch;
mod v2_data;

use std::rc::Rc;

use bytes::Bytes;
use urd_base::error::{Rejected, Unavailable};
use urd_proto::urdpb;
use urd_rpc::call::Call;
use urd_rpc::encoded::Encoded;
use urd_rpc::method::Method;
use urd_rpc::reply::Reply;
use urd_rpc::status::Status;
use urd_store::migration::Phase;

pub(crate) use self::closed::awaits_etcd_users;
pub use self::common::why_incomplete;
use self::common::{NO_CLIENT, within_ask_timeout};
pub use self::forwarding::catch_up;
use self::forwarding::{forward_call, is_for_etcd};
pub use self::guard::guard;
use super::access;
use super::answers::respond_in_task;
use super::requests::decode;
use crate::node::{ApiNode, LeaderAccess, LogAccess, MaintenanceAccess, Serve, StateAccess};

/// Finds the user of a call during a migration, and serves it.
pub(super) fn dispatch<N: ApiNode>(node: &Rc<N>, call: Call, serve_here: impl Serve<N> + Copy) {
    let serve = move |node: &Rc<N>, call| serve(node, call, serve_here);
    if awaits_etcd_users(&**node) {
        closed::admit(node, call, serve);
    } else if node.is_auth_enabled() {
        access::admit(node, call, serve);
    } else {
        guests::admit_anonymous(node, call, serve);
    }
}

/// Passes an admitted call to etcd or to this member's service. The migration may have ended since.
pub(super) fn serve<N: ApiNode>(node: &Rc<N>, call: Call, serve_here: impl Serve<N> + Copy) {
    if !node.state().migration.is_on() {
        serve_here(node, call);
    } else if is_for_etcd(call.method, &call.message) {
        // If the migration ends before etcd has the call, it comes back here.
        forward_call(node, call, move |node: &Rc<N>, call| serve(node, call, serve_here));
    } else if lacks_data(&**node, call.method) {
        call.reply.fail(Unavailable::Incomplete.into());
    } else {
        serve_here(node, call);
    }
}

/// Whether a call must fail during a migration, because the data that it needs are incomplete.
fn lacks_data<N: StateAccess>(node: &N, method: Method) -> bool {
    let migration = &node.state().migration;
    match method {
        // Reads fail during each copy of etcd's snapshot, including a repeated one, and after an
        // abort.
        Method::Range
        | Method::RangeStream
        | Method::Usage
        | Method::Txn
        | Method::Watch
        | Method::Snapshot
        | Method::Hash
        | Method::HashKv
        | Method::RepairHashKv => migration.is_incomplete(),
        // Keep-alives go to etcd, so they fail only until the first copy is complete: their
        // permission check needs the lease's keys.
        Method::LeaseKeepAlive => !migration.has_copied_data(),
        _ => false,
    }
}

/// For health checks: why a migration blocks linearizable reads on this member, if it does. Never
/// reveals etcd's address.
pub async fn why_reads_blocked<N: LogAccess>(node: &Rc<N>) -> Option<&'static str> {
    let migration = &node.state().migration;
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

pub(super) fn call<N: ApiNode>(
    node: &Rc<N>,
    method: Method,
    message: Bytes,
    reply: Box<dyn Reply>,
) {
    // The task outlives a cancelled call, so a switch is never left half done.
    respond_in_task(node, reply, async move |node, _| match method {
        Method::MigrationStatus => report(&**node, decode(&message)?).await,
        Method::MigrationFinish => finish(node, decode(&message)?).await,
        Method::MigrationRelease => release(node, decode(&message)?).await,
        _ => abort(node, decode(&message)?).await,
    });
}

async fn report<N: LeaderAccess>(node: &N, _: urdpb::StatusRequest) -> Result<Encoded, Status> {
    Ok(Encoded::new(&status::status(node).await?))
}

async fn finish<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    request: urdpb::FinishRequest,
) -> Result<Encoded, Status> {
    let response = if request.source_lost {
        source_lost::finish(node, request).await?
    } else {
        switch::finish(node, request).await?
    };
    let held_leases = hold::count_held_leases(&**node).await?;
    let header = Some(node.header(&node.published()));
    Ok(Encoded::new(&urdpb::FinishResponse { header, held_leases, ..response }))
}

async fn release<N: LogAccess>(node: &Rc<N>, _: urdpb::ReleaseRequest) -> Result<Encoded, Status> {
    let released_leases = hold::release(node).await?;
    Ok(Encoded::new(&urdpb::ReleaseResponse {
        header: Some(node.header(&node.published())),
        leases: released_leases,
    }))
}

/// Also disarms the alarms that a switch to this cluster may have left at etcd. If that fails, `problem` says why.
async fn abort<N: LogAccess>(node: &Rc<N>, _: urdpb::AbortRequest) -> Result<Encoded, Status> {
    if node.published().view.migration_record().is_none() {
        return Err(Rejected::NotMigrating.into());
    }
    switch::set_phase(node, Phase::Aborted).await?;
    let mut problem = String::new();
    if let Some(client) = node.state().migration.client() {
        let disarming = async {
            alarms::disarm(client, &alarms::own_attempts(&**node, &alarms::all(client).await?))
                .await
        };
        if let Err(status) = within_ask_timeout(&**node, disarming).await {
            problem = status.message.into_owned();
        }
    }
    Ok(Encoded::new(&urdpb::AbortResponse {
        header: Some(node.header(&node.published())),
        problem,
    }))
}
