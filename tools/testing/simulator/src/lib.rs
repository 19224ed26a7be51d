//! Runs a whole cluster in one thread, from one seed: the server's own
//! [`Member`](urd_member::Member), shards and services, on simulated disks, links and clocks, with
//! faults in all of them.
//!
//! Everything random comes from the seed, and time passes only from event to event. So a seed gives
//! the same run every time. A run has a time with faults and one without, in which the cluster must
//! recover within two minutes of simulated time. Then all members lose power once more. Checkers,
//! which know nothing of the product's code, look for violations:
//!
//! - in the clients' history, against a model ([`urd_checkers::linearizability`]): no
//!   acknowledged write is lost, applied twice or visible too late, and no refused request is
//!   applied;
//! - in the responses to each watcher ([`urd_checkers::watching`]);
//! - in the permissions of users, against the users and roles in the log ([`access`]), in a third
//!   of the seeds;
//! - at each step: members have equal data at equal indexes, a term has one leader, and no lease
//!   expires early;
//! - in some scenarios: after a fault of the leader, all members have another one in time;
//! - at each start: a member starts with the data of its disk. One whose files were damaged or
//!   removed repairs them. If all members were damaged, the cluster may stop; then it gets the
//!   sound files back. A member whose disk has reported writes as durable and lost them is
//!   replaced: that member may lose data, the cluster may not.
//!
//! Clients, watchers and operators call the API's services. Only a member's own requests go
//! straight to its shard.
//!
//! Bits also flip in the files of running members (`decay`). The member must find that itself, give
//! no wrong answer, and restart for a repair as the product decides (`cluster/restarts`). A member
//! with sound files must find no damage.
//!
//! Some seeds draw a small quota. The services refuse writes and raise the alarm, and the operator
//! frees space (`cluster/operator`). In the end a put must succeed, as in every run. Half of the
//! seeds draw [`sites`], where rare decisions of the product become frequent. A report counts both.
//!
//! Most seeds shrink the thresholds of engine and member, and some have a load of hundreds of keys
//! ([`Scale`]). So little data reach the code that only large stores reach in production. A report
//! counts the marked rare paths ([`PathCoverage`]).
//!
//! In a quarter of the seeds, clients also send [`varied`] requests, with compressed values and
//! responses in parts, and [`probes`] read leases and v2's keys, and log in.
//!
//! In a third of the seeds, members have a tiny pool of [`memory`], for which slow, stalled and
//! greedy readers compete with the other clients.
//!
//! Half of the seeds have a [`Sequel`]: a restore from a backup, an inspection of the stopped
//! members' files, or a migration of the data to standby clusters (`cluster/with_standbys`).
//! Each copy must have the changes that its original has published (`contents`).
//!
//! One seed in eight ends with a second, small cluster, whose clients compete for a lock
//! ([`lockers`]).
//!
//! This mode leaves out the connections between members, which [`transport`] runs, and the shards'
//! sockets, which `torture` has. Disks do not write durable data to a wrong place.

#![cfg(feature = "rigs")]

mod access;
mod admin;
mod backup;
pub mod bucket;
mod calls;
mod clients;
mod cluster;
mod connection;
mod contents;
mod coverage;
mod damage;
mod decay;
pub mod disasters;
mod faults;
pub mod host;
mod job;
mod load;
mod lockers;
mod member;
mod memory;
mod network;
mod operator_calls;
mod planted;
mod probes;
mod process;
mod real_files;
mod renewable;
mod repair;
mod report;
mod restarter;
mod scale;
pub mod scenarios;
mod scrub;
mod sequel;
mod settings;
mod shards;
pub(crate) mod sites;
mod standby;
#[cfg(test)]
mod tests;
pub mod transport;
mod truth;
mod v2;
mod varied;
mod versions;
mod violation;
mod watchers;
mod world;

pub use self::coverage::{PathCount, PathCoverage};
pub use self::faults::{Fault, FaultCounts};
pub use self::planted::{PlantedBug, SeedVerdict};
pub use self::report::{
    MemberCounts, MigrationCounts, MigrationEvent, SimulationFailure, SimulationReport,
};
pub use self::scale::{LoadShape, Scale};
pub use self::sequel::Sequel;
pub use self::settings::{Canary, Faults, Links, Outage, Settings, Space, Time};
pub use self::sites::Site;
pub use self::violation::ClusterChecker;

/// Runs a cluster.
///
/// # Errors
/// The first violation.
pub fn run(settings: Settings) -> Result<SimulationReport, Box<SimulationFailure>> {
    // Forget the paths of an earlier run that has failed.
    PathCoverage::take();
    let mut cluster = cluster::SimulatedCluster::new(settings);
    cluster.run().map_err(|violation| Box::new(cluster.failure(violation)))
}

impl PlantedBug for Canary {
    type Violation = Box<SimulationFailure>;

    fn run(self, seed: u64, is_planted: bool) -> Result<(), Self::Violation> {
        let mut settings = Settings::of(seed, Some(self));
        if !is_planted {
            settings.canary = None;
        }
        run(settings).map(drop)
    }

    fn is_found_by(self, failure: &Self::Violation) -> bool {
        self.checkers().contains(&failure.checker)
    }
}
