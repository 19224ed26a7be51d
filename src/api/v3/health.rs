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
const AUTH_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a migration's copy of etcd is incomplete, or the member requires authentication and it is disabled.
fn refuses_reads<N: StateAccess>(node: &N) -> bool {
    node.state().migration.is_incomplete() || required_auth::is_unmet(node)
}

/// The health status. As in etcd, no leader is needed: serializable reads still work, and probes would otherwise restart the
/// remaining members of a cluster that has lost its quorum.
fn response(is_refusing: bool) -> HealthCheckResponse {
    let status = if is_refusing { ServingStatus::NotServing } else { ServingStatus::Serving };
    HealthCheckResponse { status: status.into() }
}

/// Answers `Health.Check`. The empty service name represents the whole server.
pub fn check<N: StateAccess>(node: &N, message: &Bytes) -> Result<Encoded, Status> {
    let is_refusing = match decode::<HealthCheckRequest>(message)?.service.as_str() {
        "" => refuses_reads(node),
        // Urd's own service name: it is not serving while this member sends its clients to other members.
        NEW_CLIENTS_SERVICE => node.published().sheds_clients,
        _ => return Err(Status::new(Code::NotFound, "unknown service")),
    };
    Ok(Encoded::new(&response(is_refusing)))
}

/// Answers `Health.List` with only the status of the whole server, under the empty service name.
pub fn list<N: StateAccess>(node: &N, message: &Bytes) -> Result<Encoded, Status> {
    let HealthListRequest {} = decode(message)?;
    let statuses = [(String::new(), response(refuses_reads(node)))].into();
    Ok(Encoded::new(&HealthListResponse { statuses }))
}

/// `Watch`: sends the status and each change of it, and stays open until either side ends the stream.
pub fn watch<N: Tasks>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let is_known = match decode::<HealthCheckRequest>(message) {
        Ok(request) => request.service.is_empty(),
        Err(status) => return reply.fail(status),
    };
    let mut is_refusing = refuses_reads(&**node);
    let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
    let mut stream = reply.stream();
    stream.send(Encoded::new(&if is_known { response(is_refusing) } else { unknown }));
    node.spawn_with(|node| async move {
        loop {
            let changed = async {
                // Nothing signals a change of authentication, so poll for it. An unknown service never changes.
                if node.state().limits.requires_auth {
                    while !is_known || refuses_reads(&*node) == is_refusing {
                        node.sleep(AUTH_INTERVAL).await;
                    }
                } else {
                    let migration = &node.state().migration;
                    migration.wait_for(|now| is_known && now.is_incomplete() != is_refusing).await;
                }
                Event::Changed
            };
            let stopped = after(node.drained(), Event::Stopped);
            let cancelled =
                after(poll_fn(|context| stream.poll_cancelled(context)), Event::Cancelled);
            match or(cancelled, or(stopped, changed)).await {
                Event::Cancelled => return,
                Event::Stopped => return stream.finish(Unavailable::Stopped.into()),
                Event::Changed => is_refusing = !is_refusing,
            }
            // No flow control is needed: the status changes only with a migration's phase, or with authentication.
            stream.send(Encoded::new(&response(is_refusing)));
        }
    });
}

/// An event that wakes a health watch.
enum Event {
    Cancelled,
    Stopped,
    Changed,
}
