//! The faults, and the clients whose pause each one measures.

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// No fault: the pauses that the machine and the load cause
    None,
    /// Kill the leader
    Kill,
    /// Freeze the leader with SIGSTOP
    Freeze,
    /// Drop all packets from members to the leader
    Deaf,
    /// Take the leader off the network
    Gone,
    /// Freeze the leader's file system
    Disk,
    /// Freeze it for 0.3 s of each second, and measure at the leader
    Stutter,
    /// Freeze it, and measure with --clientv3
    LeaderDisk,
    /// Freeze a follower's file system, and measure with --clientv3
    FollowerDisk,
    /// Cut the leader from one follower, and measure there
    Cut,
    /// Stop the leader with SIGTERM
    Stop,
    /// Remove the leader from the cluster
    Removal,
    /// Stop all members at once with SIGTERM, start them, and count the terms
    StopAll,
}

impl Fault {
    pub fn description(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Kill => "the leader is killed",
            Self::Freeze => "the leader is frozen",
            Self::Deaf => "the leader receives nothing",
            Self::Gone => "the leader's machine is gone",
            Self::Disk => "the leader's disk hangs",
            Self::Stutter => "the leader's disk stutters: its own clients",
            Self::LeaderDisk => "the leader's disk hangs: clientv3",
            Self::FollowerDisk => "a follower's disk hangs: clientv3",
            Self::Cut => "the leader is cut from a follower: its clients",
            Self::Stop => "the leader stops",
            Self::Removal => "the leader is removed",
            Self::StopAll => "all members stop and start",
        }
    }

    /// Whether the fault is also measured with clients that make one request at a time. These need
    /// rounds of their own, because any other read at their member would rescue a lost one.
    pub fn has_sequential_rounds(self) -> bool {
        matches!(self, Self::Kill | Self::Freeze | Self::Stop | Self::Removal)
    }

    pub fn needs_network(self) -> bool {
        matches!(self, Self::Deaf | Self::Gone | Self::Cut)
    }

    pub fn needs_disks(self) -> bool {
        matches!(self, Self::Disk | Self::Stutter) || self.needs_clientv3()
    }

    pub fn needs_clientv3(self) -> bool {
        matches!(self, Self::LeaderDisk | Self::FollowerDisk)
    }

    /// The clients to measure. Each member has one, with its number. `follower` is the one that a
    /// fault of a follower hits.
    pub fn clients(self, members: usize, leader: usize, follower: usize) -> Vec<usize> {
        match self {
            Self::LeaderDisk | Self::FollowerDisk => vec![0],
            Self::Stutter => vec![leader],
            Self::Cut => vec![follower],
            _ => (0..members).filter(|member| *member != leader).collect(),
        }
    }
}
