//! The rows that `endpoint health`, `status` and `hashkv` print.

use urd_base::history::ClusterHistory;
use urd_proto::etcdserverpb as pb;

#[derive(Debug)]
pub(crate) struct Health {
    pub endpoint: String,
    pub took: String,
    /// Why the endpoint is unhealthy. `None` if it is healthy.
    pub error: Option<String>,
}

#[derive(Debug)]
pub(crate) struct EndpointStatus {
    pub endpoint: String,
    pub status: pb::StatusResponse,
    /// Names and values that are printed after etcdctl's.
    pub extra: Vec<(&'static str, String)>,
}

impl EndpointStatus {
    /// `shows_history` adds the origin and timeline, which are empty if the cluster has none.
    pub(crate) fn new(
        endpoint: String,
        mut status: pb::StatusResponse,
        shows_history: bool,
    ) -> Self {
        // Clear Urd's own fields of the response, so that `-w json` prints only those of etcd.
        let history = ClusterHistory::decode(&std::mem::take(&mut status.urd_history));
        status.urd_is_standby = false;
        status.urd_reports_v2_data = false;
        status.urd_has_v2_data = false;
        status.urd_gaps.clear();
        let mut extra = Vec::new();
        if shows_history {
            let origin = history.as_ref().map(|history| history.origin.to_string());
            let timeline = history.as_ref().map(|history| history.timeline.to_string());
            extra.push(("Origin", origin.unwrap_or_default()));
            extra.push(("Timeline", timeline.unwrap_or_default()));
        }
        Self { endpoint, status, extra }
    }
}

#[derive(Debug)]
pub(crate) struct EndpointHash {
    pub endpoint: String,
    pub hash: pb::HashKvResponse,
}
