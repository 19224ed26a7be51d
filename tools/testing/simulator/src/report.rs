//! The results of runs.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

use urd_proto::mvccpb::Event;

use super::coverage::PathCoverage;
use super::faults::FaultCounts;
use super::settings::Time;
use super::sites;
use super::violation::ClusterChecker;
use urd_checkers::history::ClientOperation;

/// The result of a run, or the sum of many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SimulationReport {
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
    /// How often a client got a lock, or was elected.
    pub lock_grants: u64,
    pub faults: FaultCounts,
    /// How often each site acted.
    pub sites: sites::SiteCounts,
    /// How often the product took each rare path.
    pub paths: PathCoverage,
    /// Requests refused because of the quota, alarms that members raised, and how often all alarms
    /// were disarmed afterwards.
    pub space: [u64; 3],
    /// Messages lost, duplicated and delayed.
    pub messages: [u64; 3],
    pub members: MemberCounts,
    pub migrations: MigrationCounts,
    /// Changes of users and roles; puts, deletions and reads that were refused because of missing
    /// permissions.
    pub access: [u64; 4],
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberCounts {
    /// Processes started.
    pub starts: u64,
    pub snapshots_installed: u64,
    /// Requested changes, whether or not they succeeded.
    pub membership_changes: u64,
    /// Members whose files were checked on a real disk.
    pub moved: u64,
}

/// How often each event happened to a standby.
pub type MigrationCounts = BTreeMap<MigrationEvent, u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MigrationEvent {
    NewCopy,
    /// The source was lost while a new copy was being installed.
    InstalledWithoutSource,
    SourceDiverged,
    SwitchUndone,
    Switch,
    /// A client held the lock at the source, and still did seconds after the switch.
    LockHeldAcrossSwitch,
    Promotion,
}

impl AddAssign<&SimulationReport> for SimulationReport {
    fn add_assign(&mut self, other: &SimulationReport) {
        self.simulated += other.simulated;
        self.operations += other.operations;
        self.unanswered += other.unanswered;
        self.leaders += other.leaders;
        self.revisions += other.revisions;
        self.v2_changes += other.v2_changes;
        self.events_watched += other.events_watched;
        self.lock_grants += other.lock_grants;
        for (fault, count) in &other.faults {
            *self.faults.entry(*fault).or_default() += count;
        }
        for (site, count) in &other.sites {
            *self.sites.entry(*site).or_default() += count;
        }
        for (event, count) in &other.migrations {
            *self.migrations.entry(*event).or_default() += count;
        }
        self.paths += &other.paths;
        for (sum, count) in self.space.iter_mut().zip(other.space) {
            *sum += count;
        }
        for (sum, count) in self.messages.iter_mut().zip(other.messages) {
            *sum += count;
        }
        self.members.starts += other.members.starts;
        self.members.snapshots_installed += other.members.snapshots_installed;
        self.members.membership_changes += other.members.membership_changes;
        self.members.moved += other.members.moved;
        for (sum, count) in self.access.iter_mut().zip(other.access) {
            *sum += count;
        }
    }
}

/// A violation, with the history that led to it.
#[derive(Clone, Debug)]
pub struct SimulationFailure {
    pub checker: ClusterChecker,
    pub violation: String,
    /// Requests and responses of clients.
    pub history: Vec<ClientOperation>,
    /// Events of all revisions.
    pub events: Vec<(i64, Vec<Event>)>,
}

impl fmt::Display for SimulationFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}, {}", self.checker, self.violation)
    }
}
