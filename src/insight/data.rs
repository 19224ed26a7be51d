//! The data that a member collects for the web console, `urdctl doctor` and `urdctl top`.

use std::sync::atomic::AtomicI64;

use urd_base::mutex::Mutex;

use crate::growth::Growth;
use crate::member_report::MemberReports;
use crate::samples::LoadSamples;
use urd_api::busiest::Busiest;

pub struct ConsoleData {
    pub busiest: Busiest,
    /// The newest status report of each member.
    pub member_reports: MemberReports,
    /// Request rates and put latencies of the last hour, if the console is enabled.
    pub samples: LoadSamples,
    /// When a client last saved a snapshot, in nanoseconds of Unix time.
    pub backed_up: AtomicI64,
    pub growth: Mutex<Growth>,
}

impl ConsoleData {
    pub fn new(shards: usize) -> Self {
        Self {
            busiest: Busiest::new(shards),
            backed_up: AtomicI64::new(0),
            growth: Mutex::default(),
            member_reports: MemberReports::default(),
            samples: LoadSamples::default(),
        }
    }
}
