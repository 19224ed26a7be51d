//! Calls of guests (clients without credentials) while this cluster follows an etcd without
//! authentication.
//!
//! An operator may enable authentication at etcd at any time, and the users take seconds to arrive.
//! Meanwhile etcd would accept a guest's write with the rights of `--migrate-from-user`. So the
//! member asks etcd before it serves a guest. Calls that a lagging etcd member would serve skip
//! this: the migration copies no later change before it has copied the users.

use std::rc::Rc;
use std::time::Duration;

use urd_base::error::Unavailable;
use urd_proto::etcdserverpb::RangeRequest;
use urd_rpc::call::Call;
use urd_rpc::method::Method;
use urd_rpc::status::Status;
use urd_store::migration::Phase;

use super::super::access;
use super::common::{charge_call_to_etcd, within_request_timeout};
use super::forwarding::is_for_etcd;
use crate::migration::source::SourceClient;
use crate::node::{ApiNode, Serve, with_timeout};
use crate::v3::requests::decode;

/// How long a call that is not forwarded to etcd waits to learn whether etcd has authentication
/// enabled.
const AUTH_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const USERS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Serves a call while this cluster has authentication disabled. If the migration's source etcd has
/// enabled it, the call waits until etcd's users are copied, and is then authenticated. Calls that
/// may see stale data do not wait.
pub(super) fn admit_anonymous<N: ApiNode>(node: &Rc<N>, call: Call, serve: impl Serve<N>) {
    let migration = &node.state().migration;
    let is_followed = migration.progress().phase != Some(Phase::Aborted);
    let client = match migration.client() {
        Some(client) if is_followed && !may_see_stale_data(&call) => client.clone(),
        _ => return serve(node, call),
    };
    node.spawn_with(|node| async move {
        let charge = charge_call_to_etcd(&*node);
        let is_forwarded = is_for_etcd(call.method, &call.message);
        let outcome =
            within_request_timeout(&*node, wait_for_users(&*node, &client, is_forwarded)).await;
        drop(charge);
        match outcome {
            Err(status) => call.reply.fail(status),
            Ok(()) if node.is_auth_enabled() => access::admit(&node, call, serve),
            Ok(()) => serve(&node, call),
        }
    });
}

/// Whether a lagging etcd member would also serve this call.
fn may_see_stale_data(call: &Call) -> bool {
    match call.method {
        Method::Range => decode::<RangeRequest>(&call.message).is_ok_and(|it| it.serializable),
        Method::Watch
        | Method::Observe
        | Method::LeaseKeepAlive
        | Method::Status
        | Method::MigrationStatus
        | Method::HealthCheck
        | Method::HealthList
        | Method::HealthWatch => true,
        _ => false,
    }
}

/// Waits while authentication is enabled at the source etcd but not yet in this cluster. An
/// unreachable etcd is an error only for calls that are forwarded to it (`is_forwarded`), so that
/// operators can still manage this cluster.
async fn wait_for_users<N: ApiNode>(
    node: &N,
    client: &SourceClient,
    is_forwarded: bool,
) -> Result<(), Status> {
    let mut is_enabled_at_etcd = false;
    while node.state().migration.is_on() && !node.is_auth_enabled() {
        let request = client.is_auth_enabled();
        let response = if is_forwarded {
            request.await
        } else {
            with_timeout(node, AUTH_QUERY_TIMEOUT, request, || Err(Unavailable::TimedOut.into()))
                .await
        };
        match response {
            Ok(true) => is_enabled_at_etcd = true,
            Ok(false) => break,
            Err(status) if is_forwarded => return Err(status),
            // Without a response, go on waiting only if etcd has reported before that
            // authentication is enabled.
            Err(_) if !is_enabled_at_etcd => break,
            Err(_) => {}
        }
        node.sleep(USERS_POLL_INTERVAL).await;
    }
    Ok(())
}
