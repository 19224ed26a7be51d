//! Runs a whole cluster in one thread, from one seed: the server's own [`Member`](urd_member::Member) and watch hub, on
//! simulated disks, links and clocks, with faults in all of them.
//!
//! Everything random comes from the seed, and time passes only from event to event. So a seed gives the same run every time. A
//! run has a time with faults and one without, in which the cluster must recover within two minutes of simulated time. Then all
//! members lose power once more. Checkers, which know nothing of the product's code, look for violations:
//!
//! - in the clients' history, against a model ([`crate::checkers::linearizability`]): no acknowledged write is lost, applied
//!   twice or visible too late, and no refused request is applied;
//! - in the responses to each watcher ([`crate::checkers::watching`]);
//! - in the permissions of users, against the users and roles in the log ([`access`]), in a third of the seeds;
//! - at each step: members have equal data at equal indexes, a term has one leader, and no lease expires early;
//! - in some scenarios: after a fault of the leader, all members have another one in time;
//! - at each start: a member starts with the data of its disk. One whose files were damaged or removed repairs them. If all
//!   members were damaged, the cluster may stop; then it gets the sound files back. A member whose disk has reported writes as
//!   durable and lost them is replaced: that member may lose data, the cluster may not.
//!
//! Some seeds draw a small quota. Members refuse writes and raise the alarm by the services' own rules (`urd_api::quota`), the
//! operator frees space (`cluster/operator`). In the end a put must succeed, as in every run. Half of the seeds draw [`sites`],
//! where rare decisions of the product become frequent. A report counts both.
//!
//! The simulator leaves out connections (except for their frames and refusals) and the shards' sockets; `torture` has those.
//! Disks do not write durable data to a wrong place.

mod access;
mod admin;
pub mod bucket;
mod calls;
mod clients;
mod cluster;
mod damage;
pub mod disasters;
mod faults;
mod job;
mod member;
mod network;
mod process;
mod repair;
pub mod scenarios;
mod settings;
mod shards;
pub(crate) mod sites;
#[cfg(test)]
mod tests;
mod truth;
mod v2;
mod versions;
mod watchers;
mod world;

use std::fmt;
use std::ops::AddAssign;

use urd_proto::mvccpb::Event;

pub use self::faults::{Counts, Fault};
pub use self::settings::{Canary, Faults, Links, Outage, Settings, Space, Time};
pub use self::sites::Site;
use crate::checkers::history::Operation;

/// The result of a run, or the sum of many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Microseconds of simulated time.
    pub simulated: Time,
    /// Requests of clients.
    pub operations: u64,
    /// Requests whose outcome is unknown to the client.
    pub unanswered: u64,
    /// Number of terms that had a leader before the faults ended.
    pub leaders: u64,
    /// The newest revision.
    pub revisions: i64,
    /// Acknowledged changes of v2's keys.
    pub v2_changes: u64,
    /// Events that watchers have received.
    pub events_watched: u64,
    /// Faults by kind.
    pub faults: Counts,
    /// How often each site acted.
    pub sites: sites::Counts,
    /// Requests refused because of the quota, alarms that members raised, and how often all alarms were disarmed afterwards.
    pub space: [u64; 3],
    /// Messages lost, duplicated and delayed.
    pub messages: [u64; 3],
    /// Processes started.
    pub starts: u64,
    /// Snapshots that members have installed.
    pub states_taken: u64,
    /// Changes of the members that were requested.
    pub changes_of_members: u64,
    /// Changes of users and roles; puts, deletions and reads that were refused because of missing permissions.
    pub access: [u64; 4],
}

impl AddAssign<&Report> for Report {
    fn add_assign(&mut self, other: &Report) {
        self.simulated += other.simulated;
        self.operations += other.operations;
        self.unanswered += other.unanswered;
        self.leaders += other.leaders;
        self.revisions += other.revisions;
        self.v2_changes += other.v2_changes;
        self.events_watched += other.events_watched;
        for (fault, count) in &other.faults {
            *self.faults.entry(*fault).or_default() += count;
        }
        for (site, count) in &other.sites {
            *self.sites.entry(*site).or_default() += count;
        }
        for (sum, count) in self.space.iter_mut().zip(other.space) {
            *sum += count;
        }
        for (sum, count) in self.messages.iter_mut().zip(other.messages) {
            *sum += count;
        }
        self.starts += other.starts;
        self.states_taken += other.states_taken;
        self.changes_of_members += other.changes_of_members;
        for (sum, count) in self.access.iter_mut().zip(other.access) {
            *sum += count;
        }
    }
}

/// Runs a cluster.
///
/// # Errors
/// The first violation.
pub fn run(settings: Settings) -> Result<Report, Box<Failure>> {
    let mut cluster = cluster::Cluster::new(settings);
    cluster.run().map_err(|violation| Box::new(cluster.failure(violation)))
}

/// A violation, with the history that led to it.
#[derive(Clone, Debug)]
pub struct Failure {
    pub violation: String,
    /// Requests and responses of clients.
    pub history: Vec<Operation>,
    /// Events of all revisions.
    pub events: Vec<(i64, Vec<Event>)>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.violation)
    }
}
