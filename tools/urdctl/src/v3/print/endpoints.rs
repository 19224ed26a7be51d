//! The rows that `endpoint health`, `status` and `hashkv` print.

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
}

#[derive(Debug)]
pub(crate) struct EndpointHash {
    pub endpoint: String,
    pub hash: pb::HashKvResponse,
}
