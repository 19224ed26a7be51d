//! `grpc.health.v1.Health`, as load balancers and Kubernetes probes use it.

use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use urd_base::race::after;
use urd_proto::NEW_CLIENTS_SERVICE;
use urd_proto::grpc_health_v1::health_check_response::ServingStatus;
use urd_proto::grpc_health_v1::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
};
use urd_rpc::encoded::Encoded;
use urd_rpc::reply::Reply;
use urd_rpc::status::{Code, Status};

use super::requests::decode;
use crate::node::{StateAccess, Tasks, until_stopped};
use crate::required_auth;

/// Interval at which a health watch checks whether authentication is enabled, on a member that requires it.
const AUTH_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a migration's copy of etcd is incomplete, or the member requires authentication and it is disabled.
fn refuses_reads<N: StateAccess>(node: &N) -> bool {
    node.state().migration.is_incomplete() || required_auth::is_unmet(node)
}

/// The health status. As in etcd, no leader is needed: serializable reads still work, and probes would otherwise restart the
/// remaining members of a cluster that has lost its quorum.
fn health_response(is_not_serving: bool) -> HealthCheckResponse {
    let status = if is_not_serving { ServingStatus::NotServing } else { ServingStatus::Serving };
    HealthCheckResponse { status: status.into() }
}

/// Answers `Health.Check`. The empty service name represents the whole server.
pub fn check<N: StateAccess>(node: &N, message: &Bytes) -> Result<Encoded, Status> {
    let is_not_serving = match decode::<HealthCheckRequest>(message)?.service.as_str() {
        "" => refuses_reads(node),
        // Urd's own service name: it is not serving while this member sends its clients to other members.
        NEW_CLIENTS_SERVICE => node.published().sheds_clients,
        _ => return Err(Status::new(Code::NotFound, "unknown service")),
    };
    Ok(Encoded::new(&health_response(is_not_serving)))
}

/// Answers `Health.List` with only the status of the whole server, under the empty service name.
pub fn list<N: StateAccess>(node: &N, message: &Bytes) -> Result<Encoded, Status> {
    let HealthListRequest {} = decode(message)?;
    let statuses = [(String::new(), health_response(refuses_reads(node)))].into();
    Ok(Encoded::new(&HealthListResponse { statuses }))
}

/// `Health.Watch`: sends the status and each change of it, until either side ends the stream. Only the empty service name, the
/// whole server, is known.
pub fn watch<N: Tasks>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let is_known_service = match decode::<HealthCheckRequest>(message) {
        Ok(request) => request.service.is_empty(),
        Err(status) => return reply.fail(status),
    };
    let mut is_not_serving = refuses_reads(&**node);
    let unknown_service = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
    let mut stream = reply.stream();
    stream.send(Encoded::new(&if is_known_service {
        health_response(is_not_serving)
    } else {
        unknown_service
    }));
    node.spawn_with(|node| async move {
        let reporting = async {
            loop {
                let changed = async {
                    if is_known_service {
                        wait_for_change(&*node, is_not_serving).await
                    } else {
                        pending().await
                    }
                };
                let client_gone = poll_fn(|context| stream.poll_cancelled(context));
                is_not_serving =
                    or(after(client_gone, None), after(changed, Some(!is_not_serving))).await?;
                // No flow control is needed: the status changes only with a migration's phase, or with authentication.
                stream.send(Encoded::new(&health_response(is_not_serving)));
            }
        };
        if let Some(status) = until_stopped(node.drained(), reporting).await {
            stream.finish(status);
        }
    });
}

/// Waits until the health status of the whole server differs from `is_not_serving`.
async fn wait_for_change<N: Tasks>(node: &N, is_not_serving: bool) {
    if node.state().limits.requires_auth {
        // Nothing signals a change of authentication, so poll for it.
        while refuses_reads(node) == is_not_serving {
            node.sleep(AUTH_POLL_INTERVAL).await;
        }
    } else {
        node.state()
            .migration
            .wait_for(|progress| progress.is_incomplete() != is_not_serving)
            .await;
    }
}
