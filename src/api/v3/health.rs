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

const AUTH_POLL_INTERVAL: Duration = Duration::from_secs(1);

fn refuses_reads<N: StateAccess>(node: &N) -> bool {
    !node.published().serving.may_serve()
        || node.state().migration.is_incomplete()
        || required_auth::is_unmet(node)
}

/// The health status. As in etcd, no leader is needed: serializable reads still work, and probes
/// would otherwise restart the remaining members of a cluster that has lost its quorum.
fn serving_unless(refuses_clients: bool) -> ServingStatus {
    if refuses_clients { ServingStatus::NotServing } else { ServingStatus::Serving }
}

/// Answers `Health.Check`. The empty service name represents the whole server.
pub fn check<N: StateAccess>(node: &N, message: &Bytes) -> Result<Encoded, Status> {
    let is_not_serving = match decode::<HealthCheckRequest>(message)?.service.as_str() {
        "" => refuses_reads(node),
        // Urd's own service name: it is not serving while this member sends its clients to other
        // members.
        NEW_CLIENTS_SERVICE => node.published().sheds_clients,
        _ => return Err(Status::new(Code::NotFound, "unknown service")),
    };
    Ok(Encoded::new(&HealthCheckResponse { status: serving_unless(is_not_serving).into() }))
}

pub fn list<N: StateAccess>(node: &N, message: &Bytes) -> Result<Encoded, Status> {
    let HealthListRequest {} = decode(message)?;
    let status = serving_unless(refuses_reads(node)).into();
    let statuses = [(String::new(), HealthCheckResponse { status })].into();
    Ok(Encoded::new(&HealthListResponse { statuses }))
}

/// `Health.Watch`: sends the status and each change of it, until either side ends the stream. Only
/// the empty service name, the whole server, is known.
pub fn watch<N: Tasks>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let mut status = match decode::<HealthCheckRequest>(message) {
        Ok(request) if request.service.is_empty() => serving_unless(refuses_reads(&**node)),
        Ok(_) => ServingStatus::ServiceUnknown,
        Err(status) => return reply.fail(status),
    };
    let mut stream = reply.stream();
    stream.send(Encoded::new(&HealthCheckResponse { status: status.into() }));
    node.spawn_with(|node| async move {
        let reporting = async {
            loop {
                let changed = async { Some(next_status(&*node, status).await) };
                let client_gone = poll_fn(|context| stream.poll_cancelled(context));
                status = or(after(client_gone, None), changed).await?;
                // No flow control is needed: the status changes only with a migration's phase, or
                // with authentication.
                stream.send(Encoded::new(&HealthCheckResponse { status: status.into() }));
            }
        };
        if let Some(error) = until_stopped(node.until_draining(), reporting).await {
            stream.finish(error);
        }
    });
}

/// Waits until the health status of the whole server differs from `reported`, and returns it. An
/// unknown service never changes.
async fn next_status<N: Tasks>(node: &N, reported: ServingStatus) -> ServingStatus {
    let was_refusing = match reported {
        ServingStatus::Serving => false,
        ServingStatus::NotServing => true,
        _ => return pending().await,
    };
    if !node.published().serving.may_serve() && was_refusing {
        // The member has yielded to another side, and is about to close this connection.
        return pending().await;
    }
    if node.state().limits.requires_auth {
        // Nothing signals that authentication was enabled or disabled, so poll for it.
        while refuses_reads(node) == was_refusing {
            node.sleep(AUTH_POLL_INTERVAL).await;
        }
    } else {
        node.state().migration.wait_for(|progress| progress.is_incomplete() != was_refusing).await;
    }
    serving_unless(!was_refusing)
}
