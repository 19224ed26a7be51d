//! `grpc.health.v1.Health`, as load balancers and Kubernetes probes use it.

use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use urd_base::error::Unavailable;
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
use crate::node::{StateAccess, Tasks};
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
        loop {
            let changed = async {
                // Nothing signals a change of authentication, so poll for it. An unknown service never changes.
                if node.state().limits.requires_auth {
                    while !is_known_service || refuses_reads(&*node) == is_not_serving {
                        node.sleep(AUTH_POLL_INTERVAL).await;
                    }
                } else {
                    let migration = &node.state().migration;
                    migration
                        .wait_for(|progress| {
                            is_known_service && progress.is_incomplete() != is_not_serving
                        })
                        .await;
                }
                Event::Changed
            };
            let stopped = after(node.drained(), Event::Stopped);
            let cancelled =
                after(poll_fn(|context| stream.poll_cancelled(context)), Event::Cancelled);
            match or(cancelled, or(stopped, changed)).await {
                Event::Cancelled => return,
                Event::Stopped => return stream.finish(Unavailable::Stopped.into()),
                Event::Changed => is_not_serving = !is_not_serving,
            }
            // No flow control is needed: the status changes only with a migration's phase, or with authentication.
            stream.send(Encoded::new(&health_response(is_not_serving)));
        }
    });
}

/// An event that wakes a health watch.
enum Event {
    Cancelled,
    Stopped,
    Changed,
}
