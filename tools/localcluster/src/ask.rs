//! Status requests to the members.

use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::process::State;
use std::time::Duration;
use urd_proto::etcdserverpb::StatusResponse;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::members;
use urd_tools::runtime::Executor;

/// Timeout of a status request.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A running member's status, or an error.
pub(crate) type Answer = Result<StatusResponse, String>;

/// Requests the status of all running members at the same time. `None` for stopped and paused members.
pub(crate) fn all(cluster: &Cluster) -> Result<Vec<Option<Answer>>, Failure> {
    let members = &cluster.settings.members;
    let tls = &cluster.client_tls()?;
    let running = members.iter().enumerate().filter(|(_, member)| member.state() == State::Running);
    let mut places = Vec::new();
    let mut endpoints = Vec::new();
    for (nth, member) in running {
        let endpoint = Endpoint::new(&member.client_url(), tls);
        endpoints.push(endpoint.map_err(|error| Failure::Failed(error.to_string()))?);
        places.push(nth);
    }
    let executor = Executor::new().map_err(|error| Failure::Failed(error.to_string()))?;
    let responses = executor.run(members::statuses(&endpoints, TIMEOUT));
    let mut all: Vec<Option<Answer>> = members.iter().map(|_| None).collect();
    for (nth, response) in places.into_iter().zip(responses) {
        all[nth] = Some(response.map_err(|error| error.to_string()));
    }
    Ok(all)
}
