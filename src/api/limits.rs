//! The limits that the services check, from the configuration.

use std::time::Duration;

use urd_base::limits;

#[derive(Clone, Copy, Debug)]
pub struct ServiceLimits {
    /// `--max-request-bytes`.
    pub request_bytes: usize,
    /// `--max-txn-ops`.
    pub txn_ops: usize,
    /// `--watch-progress-notify-interval`.
    pub watch_progress_interval: Duration,
    /// `--quota-backend-bytes`, or its default. Negative: no quota.
    pub quota_bytes: i64,
    /// `--compress-values`.
    pub compresses_values: bool,
    /// `--max-learners`.
    pub learners_max: u64,
    /// `--learner-serves-clients`.
    pub learner_serves_clients: bool,
    /// `--arbiter`.
    pub is_arbiter: bool,
    /// Shortest TTL of a lease in seconds. It depends on the election timeout.
    pub lease_ttl_min: i64,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// `--enable-grpc-gateway`.
    pub gateway: bool,
    /// `--enable-v2`.
    pub v2: bool,
    /// Whether `--enable-v2` was set to true explicitly, not by default. Then v3's authentication
    /// does not guard the v2 API.
    pub is_v2_open: bool,
    /// Whether `--initial-root-password-file` is set. Then the member serves no client while
    /// authentication is disabled.
    pub requires_auth: bool,
    /// `--v2-history`: how many events of the v2 API are kept for watches.
    pub v2_history: u64,
    /// `--enable-pprof`.
    pub serves_profiles: bool,
    /// `--enable-console`.
    pub console: bool,
    /// `--metrics=extensive`.
    pub has_extensive_metrics: bool,
}

impl ServiceLimits {
    /// Timeout of a request that waits for raft.
    pub fn request_timeout(&self) -> Duration {
        limits::request_timeout(self.election_timeout)
    }
}
