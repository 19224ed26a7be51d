//! One round: a new cluster, its clients, and one fault.

use std::fs;
use std::io;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use urd_benches::cluster::{Cluster, Program, Security};
use urd_benches::prober::{Pacing, ProbeKind, Prober};
use urd_tools::lab::disk::{Frozen, LoopDisk};
use urd_tools::lab::network::{Namespaces, Network};
use urd_tools::member::MemberProcess;

use crate::fault::Fault;

/// How long the clients run before the fault. By then the members have also exchanged pings.
const BEFORE: Duration = Duration::from_millis(1000);
/// A fault is observed at least this long, since leadership may move a while after its beginning.
const FAULT_MIN: Duration = Duration::from_millis(1500);
/// A fault is observed at most this long. So a pause of this length has lasted as long as the
/// fault.
pub const FAULT_MAX: Duration = Duration::from_secs(4);
/// The pause is over once all measured clients have been served within this time.
const RECENT: Duration = Duration::from_millis(50);
const STALL: Duration = Duration::from_millis(300);
const STALL_INTERVAL: Duration = Duration::from_secs(1);
const STALLS: usize = 3;
const DISK_BYTES: u64 = 2 << 30;

/// The settings of the cluster and the clients, which are the same in each round.
pub struct RoundSetup<'a> {
    pub root: &'a Path,
    pub members: usize,
    pub flags: Vec<&'a str>,
    pub load: usize,
    pub clientv3: Option<&'a Path>,
}

/// The longest pauses of a round's measured clients, and the number of their failed requests.
pub struct Pauses {
    pub puts: Duration,
    pub gets: Duration,
    pub failures: usize,
}

/// Measures one fault. It may move the calling thread into a network namespace.
pub fn measure(
    setup: &RoundSetup<'_>,
    program: &Program,
    fault: Fault,
    pacing: Pacing,
) -> io::Result<Pauses> {
    let mut site = Site::start(setup, program, fault)?;
    let endpoints = site.cluster.endpoints();
    let members = Prober::start(&endpoints, setup.load, pacing)?;
    let clientv3 = match setup.clientv3 {
        Some(path) if fault.needs_clientv3() => Some(Prober::of_program(path, &endpoints)?),
        _ => None,
    };
    let prober = clientv3.as_ref().unwrap_or(&members);
    sleep(BEFORE);
    let leader = site.cluster.leader()?;
    let follower = (leader + 1) % setup.members;
    let clients = fault.clients(setup.members, leader, follower);
    let started = Instant::now() - BEFORE;
    if !prober.are_served(&clients, started) {
        return Err(io::Error::other("the clients are not served before the fault"));
    }
    let (begun, frozen) = site.inject(fault, leader, follower)?;
    // A member may serve beside a frozen disk at first, and stop later.
    let observed = if frozen.is_some() { FAULT_MAX } else { FAULT_MIN };
    sleep(observed.saturating_sub(begun.elapsed()));
    while begun.elapsed() < FAULT_MAX && !prober.are_served(&clients, Instant::now() - RECENT) {
        sleep(RECENT / 2);
    }
    Ok(Pauses {
        puts: prober.longest_pause(&clients, ProbeKind::Put, begun),
        gets: prober.longest_pause(&clients, ProbeKind::Get, begun),
        failures: prober.failures(&clients, begun),
    })
}

/// The number of new terms after all members have stopped at once, and have started again.
pub fn terms_of_a_restart(setup: &RoundSetup<'_>, program: &Program) -> io::Result<u64> {
    let mut site = Site::start(setup, program, Fault::StopAll)?;
    let _clients = Prober::start(&site.cluster.endpoints(), setup.load, Pacing::FixedRate)?;
    sleep(BEFORE);
    let before = site.cluster.term()?;
    site.cluster.restart_all()?;
    Ok(site.cluster.term()? - before)
}

/// A cluster, with the disks and the network that its fault needs. The fields are dropped in this
/// order.
struct Site {
    cluster: Cluster,
    disks: Vec<LoopDisk>,
    namespaces: Option<Namespaces>,
    _images: tempfile::TempDir,
}

impl Site {
    fn start(setup: &RoundSetup<'_>, program: &Program, fault: Fault) -> io::Result<Self> {
        let RoundSetup { root, members, .. } = *setup;
        fs::create_dir_all(root)?;
        let images =
            tempfile::Builder::new().prefix("disks-").tempdir_in(std::path::absolute(root)?)?;
        let mut disks = Vec::new();
        if fault.needs_disks() {
            for nth in 0..members {
                let disk = LoopDisk::mount(images.path(), &nth.to_string(), DISK_BYTES);
                disks.push(disk.map_err(io::Error::other)?);
            }
        }
        let mut namespaces = None;
        if fault.needs_network() {
            let created = Namespaces::create("urd-failover", members).map_err(io::Error::other)?;
            created.network().enter_hub().map_err(io::Error::other)?;
            namespaces = Some(created);
        }
        let place = |nth: usize, member: &mut MemberProcess| {
            if let Some(disk) = disks.get(nth) {
                member.data = disk.path().join("data");
            }
            if let Some(namespaces) = &namespaces {
                namespaces.network().place(nth, member);
            }
        };
        let cluster =
            Cluster::start_placed(program, root, members, &setup.flags, Security::Plain, place)?;
        Ok(Self { cluster, disks, namespaces, _images: images })
    }

    /// Begins the fault. Returns its time, and the file system if one stays frozen.
    fn inject(
        &mut self,
        fault: Fault,
        leader: usize,
        follower: usize,
    ) -> io::Result<(Instant, Option<Frozen>)> {
        let mut begun = Instant::now();
        let mut frozen = None;
        match fault {
            Fault::None => {}
            Fault::Kill => _ = self.cluster.kill(leader)?,
            Fault::Freeze => _ = self.cluster.pause(leader),
            Fault::Stop => _ = self.cluster.terminate(leader)?,
            Fault::Removal => begun = self.cluster.remove(leader)?,
            Fault::Deaf => self.network().deafen(leader).map_err(io::Error::other)?,
            Fault::Gone => self.network().unplug(leader).map_err(io::Error::other)?,
            Fault::Cut => self.network().cut_both(leader, follower).map_err(io::Error::other)?,
            Fault::Disk | Fault::LeaderDisk => frozen = Some(self.freeze(leader)?),
            Fault::FollowerDisk => frozen = Some(self.freeze(follower)?),
            Fault::Stutter => {
                for _ in 0..STALLS {
                    let stalled = self.freeze(leader)?;
                    sleep(STALL);
                    drop(stalled);
                    sleep(STALL_INTERVAL - STALL);
                }
            }
            Fault::StopAll => unreachable!("invariant: its terms are counted instead"),
        }
        Ok((begun, frozen))
    }

    fn network(&self) -> &Network {
        self.namespaces.as_ref().expect("invariant: the fault has a network").network()
    }

    fn freeze(&self, member: usize) -> io::Result<Frozen> {
        Frozen::new(self.disks[member].path()).map_err(io::Error::other)
    }
}
