//! The data that a member collects for the web console.

use std::sync::Arc;

use urd_api::busiest::Busiest;
use urd_api::member_report::MemberReports;
use urd_api::samples::LoadSamples;

/// The data that only the console shows. They stay empty while the console is disabled.
pub struct ConsoleData {
    /// The key prefixes and clients with the most requests. `None` if the console is disabled.
    pub busiest: Option<Arc<Busiest>>,
    /// The newest status report of each member.
    pub member_reports: MemberReports,
    /// Request rates and put latencies of the last hour.
    pub samples: LoadSamples,
}

impl ConsoleData {
    pub fn new(is_enabled: bool, shards: usize) -> Self {
        let busiest = is_enabled.then(|| Arc::new(Busiest::new(shards)));
        Self { busiest, member_reports: MemberReports::default(), samples: LoadSamples::default() }
    }
}
