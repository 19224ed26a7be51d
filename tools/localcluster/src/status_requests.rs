//! Status requests to the members.

use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::process::ProcessState;
use std::io;
use std::time::Duration;
use urd_proto::etcdserverpb::StatusResponse;
use urd_tools::runtime::Executor;
use urd_tools::{member, members};

const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) type StatusResult = Result<StatusResponse, String>;

/// Requests the status of all running members at the same time. `None` for stopped and paused
/// members.
pub(crate) fn all(cluster: &Cluster) -> Result<Vec<Option<StatusResult>>, Failure> {
    let members = &cluster.settings.members;
    let failed = |error: io::Error| Failure::Failed(error.to_string());
    let endpoints = member::endpoints(&cluster.launchers()).map_err(failed)?;
    let running = endpoints.into_iter().enumerate();
    let running = running.filter(|(nth, _)| members[*nth].state() == ProcessState::Running);
    let (indexes, endpoints): (Vec<_>, Vec<_>) = running.unzip();
    let executor = Executor::new().map_err(failed)?;
    let responses = executor.run(members::statuses(&endpoints, TIMEOUT));
    let mut all: Vec<Option<StatusResult>> = members.iter().map(|_| None).collect();
    for (nth, response) in indexes.into_iter().zip(responses) {
        all[nth] = Some(response.map_err(|error| error.to_string()));
    }
    Ok(all)
}
