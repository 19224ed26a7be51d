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
mod guard;
mod guests;
pub(super) mod hold;
mod lost;
mod passing;
pub(super) mod renewal;
mod status;
mod switch;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use urd_proto::etcdserverpb::ResponseHeader;
use urd_proto::urdpb;

pub(super) use self::admission::admit;
pub(in crate::api) use self::admission::is_closed;
pub use self::guard::guard;
pub(super) use self::guests::admit_guest;
pub use self::passing::catch_up;
use urd_base::error::{Rejected, Unavailable};
use urd_store::mirror::Phase;

use super::{decode, serve_here};
use crate::api::call::Call;
use crate::api::encoded::Encoded;
use crate::api::method::Method;
use crate::api::node::{Leader, Log, Node, State, Tasks, Upkeep, header};
use crate::api::reply::Reply;
use crate::api::status::{Code, Status};

/// Timeout of a request to etcd for which an operator waits. It covers one endpoint that does not respond, and is well below
/// the 5 s after which `urdctl` gives up.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after [`ASK_TIMEOUT`] in which the client reports why each endpoint has failed.
const REASONS_TIMEOUT: Duration = Duration::from_millis(500);

/// Serves a call during a migration.
pub(super) fn serve<N: Node>(node: &Rc<N>, call: Call) {
    let migration = &node.state().migration;
    let is_refused = match call.method {
        Method::Range
        | Method::RangeStream
        | Method::Txn
        | Method::Watch
        | Method::Snapshot
        | Method::Hash
        | Method::HashKv => migration.is_incomplete(),
        // The permission depends on the lease's keys.
        Method::LeaseKeepAlive => !migration.has_copied(),
        _ => false,
    };
    if passing::is_for_etcd(call.method, &call.message) {
        passing::pass_on(node, call);
    } else if is_refused {
        call.reply.fail(Unavailable::Incomplete.into());
    } else {
        serve_here(node, call);
    }
}

/// Why a migration keeps this member from serving linearizable reads, for health checks. The text names no address of etcd.
pub(in crate::api) async fn find_obstacle<N: Log>(node: &Rc<N>) -> Option<&'static str> {
    let migration = &node.state().migration;
    if !migration.is_on() || migration.is_incomplete() {
        return why_incomplete(&**node);
    }
    if migration.client().is_none() {
        return Some(passing::NO_CLIENT);
    }
    let caught_up = within(&**node, async { Ok(catch_up(node).await?) }).await;
    caught_up.err().map(|_| {
        "this member cannot catch up with the etcd that it follows: see `urdctl migrate status`"
    })
}

/// Why a migration keeps this member from serving any read.
pub(in crate::api) fn why_incomplete<N: State>(node: &N) -> Option<&'static str> {
    match node.state().migration.progress().phase? {
        Phase::Copying => Some("the copy of etcd is not complete yet: see `urdctl migrate status`"),
        Phase::Aborted => {
            Some("the migration was aborted: start a new cluster with empty data directories")
        }
        Phase::Following | Phase::Switching => None,
    }
}

/// Serves all methods of the service.
pub(super) fn call<N: Leader + Upkeep>(
    node: &Rc<N>,
    method: Method,
    message: &Bytes,
    reply: Box<dyn Reply>,
) {
    let (working, message) = (Rc::clone(node), message.clone());
    // Continues if the caller has gone, so that a switch is finished or undone.
    node.spawn(async move {
        let response = match method {
            Method::MigrationStatus => status(&*working, &message).await,
            Method::MigrationFinish => finish(&working, &message).await,
            Method::MigrationRelease => release(&working, &message).await,
            _ => abort(&working, &message).await,
        };
        reply.respond(response);
    });
}

async fn status<N: Leader>(node: &N, message: &Bytes) -> Result<Encoded, Status> {
    let urdpb::StatusRequest {} = decode(message)?;
    Ok(Encoded::new(&status::status(node).await))
}

async fn finish<N: Log + Upkeep>(node: &Rc<N>, message: &Bytes) -> Result<Encoded, Status> {
    let request: urdpb::FinishRequest = decode(message)?;
    let answer = match request.source_lost {
        true => lost::finish(node, request).await?,
        false => switch::finish(node, request.dry_run).await?,
    };
    let held_leases = hold::count(&**node).await;
    let header = Some(own_header(&**node));
    Ok(Encoded::new(&urdpb::FinishResponse { header, held_leases, ..answer }))
}

async fn release<N: Log>(node: &Rc<N>, message: &Bytes) -> Result<Encoded, Status> {
    let urdpb::ReleaseRequest {} = decode(message)?;
    let leases = hold::release(node).await?;
    Ok(Encoded::new(&urdpb::ReleaseResponse { header: Some(own_header(&**node)), leases }))
}

/// Aborts the migration. If a switch was in progress, etcd accepts writes again.
async fn abort<N: Log>(node: &Rc<N>, message: &Bytes) -> Result<Encoded, Status> {
    let urdpb::AbortRequest {} = decode(message)?;
    // Members of older versions cannot apply the entry.
    if node.published().view.mirror().is_none() {
        return Err(Rejected::NotMigrating.into());
    }
    switch::set_phase(node, Phase::Aborted).await?;
    let mut problem = String::new();
    if let Some(client) = node.state().migration.client() {
        let disarming = async { alarms::disarm(client, &alarms::own_ids(client).await?).await };
        if let Err(status) = within(&**node, disarming).await {
            problem = status.message.into_owned();
        }
    }
    Ok(Encoded::new(&urdpb::AbortResponse { header: Some(own_header(&**node)), problem }))
}

fn own_header<N: State>(node: &N) -> ResponseHeader {
    let published = node.published();
    header(&node.state().identity, &published, published.view.revision())
}

/// Limits the time of requests to etcd to little more than [`ASK_TIMEOUT`].
async fn within<N: Tasks, T>(
    node: &N,
    requests: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let late = async {
        node.sleep(ASK_TIMEOUT + REASONS_TIMEOUT).await;
        let endpoints = node.state().migration.client().map_or("", |client| client.endpoints());
        Err(Status::new(Code::Unavailable, format!("etcd at {endpoints}: no response in time")))
    };
    or(requests, late).await
}
