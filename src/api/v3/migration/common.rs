//! The timeouts, requests and error texts that the parts of a migration share.

use std::time::Duration;

use urd_base::error::Unavailable;
use urd_base::ids::Revision;
use urd_memory::{Grant, Kind};
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse};
use urd_rpc::encoded::Encoded;
use urd_rpc::method::Method;
use urd_rpc::status::{Code, Status};
use urd_store::migration::Phase;

use crate::migration::source::SourceClient;
use crate::node::{StateAccess, Tasks, with_timeout};

/// Timeout of the requests that a member sends to the source etcd for `urdctl migrate`: long enough
/// to skip one unresponsive endpoint. urdctl's own timeout allows for this time, and for the
/// member's check whether etcd has authentication enabled.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Extra time after [`ASK_TIMEOUT`], so that the etcd client can still report why each endpoint has
/// failed.
const ERROR_GRACE: Duration = Duration::from_millis(500);

/// The error text for reads while a migration's copy of etcd is incomplete or aborted. `None` in
/// any other state.
pub fn why_incomplete<N: StateAccess>(node: &N) -> Option<&'static str> {
    match node.state().migration.progress().phase? {
        Phase::Copying => Some("the copy of etcd is not complete yet: see `urdctl migrate status`"),
        Phase::Aborted => {
            Some("the migration was aborted: start a new cluster with empty data directories")
        }
        Phase::Following | Phase::Switching => None,
    }
}

pub(super) async fn within_ask_timeout<N: Tasks, T>(
    node: &N,
    requests: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let on_timeout = || {
        let endpoints =
            node.state().migration.client().map_or("", |client| client.link().endpoints());
        Err(Status::new(Code::Unavailable, format!("etcd at {endpoints}: no response in time")))
    };
    with_timeout(node, ASK_TIMEOUT + ERROR_GRACE, requests, on_timeout).await
}

pub(super) const DIVERGED: &str = "the source was restored or replaced: see `urdctl doctor`";

pub(super) const NO_CLIENT: &str =
    "this member was started without --migrate-from, so it has no connection to etcd";

pub(super) fn within_request_timeout<N: Tasks, T, E: From<Unavailable>>(
    node: &N,
    work: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Result<T, E>> {
    with_timeout(node, node.state().limits.request_timeout(), work, || {
        Err(Unavailable::TimedOut.into())
    })
}

/// etcd's newest revision, from the header of a cheap linearizable read.
pub(super) async fn newest_etcd_revision(
    client: &SourceClient,
    timeout: Duration,
) -> Result<Revision, Status> {
    let request = RangeRequest { key: "\0".into(), count_only: true, ..RangeRequest::default() };
    let response = client.unary_within::<_, RangeResponse>(timeout, Method::Range, request).await?;
    Ok(Revision(response.header.map_or(0, |header| header.revision)))
}

pub(super) fn precondition_error(reason: &str) -> Status {
    Status::new(Code::FailedPrecondition, format!("urd: {reason}"))
}

/// The memory that the client of etcd holds for one call, besides the call's message and a long response.
pub(super) const CALL_BYTES: usize = 4096;

pub(super) fn charge_call_to_etcd(node: &impl Tasks) -> Grant {
    node.state().account.cover(Kind::Work, CALL_BYTES)
}

/// A response of etcd, for this member's client.
pub(super) fn encoded(response: &[u8]) -> Encoded {
    let mut encoded = Encoded::with_capacity(response.len());
    encoded.buffer().extend_from_slice(response);
    encoded
}
