//! Runs the newcomers in all worlds of up to four members, and checks a naive statement of safety.
//!
//! A world has a past, in which a cluster has begun, grown and acknowledged a write, and in which
//! the members have learned no more of each other than they had to. Then each machine meets a
//! [`Fate`].

use std::collections::BTreeMap;
use std::time::Duration;

use urd_base::history::{DirectoryId, LogId, Origin, Timeline};
use urd_base::identity::{InitialMember, MemberIdentity};
use urd_base::ids::{ClusterId, MemberId};
use urd_store::Store;
use urd_store::fingerprint::DataFingerprint;
use urd_store::members::Member;

use super::bootstrap::BootstrapDecision;
use super::*;

const CLUSTER: ClusterId = ClusterId(9);
const LOG: LogId = LogId { origin: Origin(1), timeline: Timeline(2), assigned_by_upgrade: false };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Runs,
    Down,
    Empty,
    Restored,
    /// It runs on a copy that was made before it had met anybody.
    Copied,
}

const FATES: [Fate; 5] = [Fate::Runs, Fate::Down, Fate::Empty, Fate::Restored, Fate::Copied];

/// The directory of a member that has been admitted.
#[derive(Clone, Debug)]
struct Directory {
    log: LogId,
    /// Entry 1 is the bootstrap, the next ones each add a voter, and the last one is the write.
    entries: usize,
    /// Includes its own.
    known: BTreeMap<MemberId, DirectoryId>,
}

#[derive(Clone, Debug)]
struct Past {
    initial: usize,
    bootstrap: BootstrapDecision,
    directories: Vec<Directory>,
    /// Whether the members know of each other that they have served clients.
    have_served: bool,
}

fn id(machine: usize) -> MemberId {
    MemberId(machine as u64 + 1)
}

fn urls(machine: usize) -> Vec<String> {
    vec![format!("http://127.0.0.1:{}", machine + 1)]
}

/// The subsets of the first `count` machines that are a majority.
fn majorities(count: usize) -> impl Iterator<Item = Vec<usize>> {
    let subsets =
        (0..1 << count).map(move |bits| (0..count).filter(|it| bits >> it & 1 == 1).collect());
    subsets.filter(move |subset: &Vec<usize>| 2 * subset.len() > count)
}

fn first_directory(machine: usize, initial: usize) -> Directory {
    let known = BTreeMap::from([(id(machine), DirectoryId(10 + machine as u64))]);
    Directory { log: LOG, entries: usize::from(machine < initial), known }
}

/// The pasts of a cluster that has grown from `initial` to `count` members.
fn pasts(initial: usize, count: usize) -> Vec<Past> {
    let begin = |founders: Vec<usize>| {
        let directories: Vec<_> = (0..count).map(|it| first_directory(it, initial)).collect();
        let directory_ids = founders.iter().flat_map(|it| directories[*it].known.clone()).collect();
        let bootstrap = BootstrapDecision {
            log: LOG,
            restored_from: None,
            first_revision: None,
            directory_ids,
        };
        Past { initial, bootstrap, directories, have_served: false }
    };
    let mut pasts: Vec<Past> = majorities(initial).map(begin).collect();
    for voters in initial..=count {
        let entries = 1 + voters - initial;
        let mut longer = Vec::new();
        for past in &pasts {
            let quorums = majorities(voters).filter(|quorum| quorum.len() == voters / 2 + 1);
            let choices = quorums
                .flat_map(|quorum| quorum.clone().into_iter().map(move |it| (it, quorum.clone())));
            let choices =
                choices.filter(|(leader, _)| past.directories[*leader].entries == entries);
            // The initial members are alike, so one choice is enough for the first entry.
            for (leader, quorum) in choices.take(if voters == initial { 1 } else { usize::MAX }) {
                let mut past = past.clone();
                for follower in quorum {
                    past.directories[follower].entries = entries + 1;
                    past.directories[follower].known.extend(first_directory(leader, 0).known);
                    past.directories[leader].known.extend(first_directory(follower, 0).known);
                }
                longer.push(past);
            }
        }
        pasts = longer;
    }
    pasts
}

struct World<'a> {
    past: &'a Past,
    fates: &'a [Fate],
    /// `None` for a machine that is not admitted.
    directories: Vec<Option<Directory>>,
    /// `None` for one that is admitted, or has given up.
    newcomers: Vec<Option<Newcomer>>,
    /// How the logs that have begun in this world did so.
    bootstraps: Vec<BootstrapDecision>,
    /// A copy has vouched for a newcomer, although it has forgotten whom its original has met.
    has_false_witness: bool,
}

impl<'a> World<'a> {
    fn new(past: &'a Past, fates: &'a [Fate], backup: DataFingerprint) -> Self {
        let directory = |machine: usize| match fates[machine] {
            Fate::Runs | Fate::Down => Some(past.directories[machine].clone()),
            Fate::Copied => Some(first_directory(machine, past.initial)),
            Fate::Empty | Fate::Restored => None,
        };
        let newcomer = |machine: usize| {
            let member =
                |it| InitialMember { id: id(it).0, name: format!("m{it}"), peer_urls: urls(it) };
            let is_initial = machine < past.initial;
            let plan = NewcomerPlan {
                identity: MemberIdentity { cluster: CLUSTER, member: id(machine) },
                bootstrap_peers: (0..past.initial.max(machine + 1)).map(member).collect(),
                role: if is_initial { NewcomerRole::BootstrapPeer } else { NewcomerRole::Joiner },
                bootstrap_with: BootstrapWith::All,
                rejoins: false,
                expects_data: false,
                patience: Duration::ZERO,
            };
            let record = DirectoryIdentity {
                restored_from: (fates[machine] == Fate::Restored).then_some(backup),
                ..DirectoryIdentity::new(DirectoryId(20 + machine as u64))
            };
            directory(machine).is_none().then(|| Newcomer::new(plan, record, machine as u64))
        };
        Self {
            past,
            fates,
            directories: (0..fates.len()).map(directory).collect(),
            newcomers: (0..fates.len()).map(newcomer).collect(),
            bootstraps: Vec::new(),
            has_false_witness: false,
        }
    }

    fn voters(&self, directory: &Directory) -> usize {
        match directory.entries {
            0 => 0,
            entries => (self.past.initial + entries - 1).min(self.fates.len()),
        }
    }

    /// Each leader with the voters that would elect it, among the machines that are `up`.
    fn quorums(&self, is_up: impl Fn(usize) -> bool) -> Vec<(usize, Vec<usize>)> {
        let identity = |it: &Directory| HandshakeIdentity {
            log: Some(it.log),
            directory_ids: it.known.clone(),
            ..HandshakeIdentity::default()
        };
        let directory =
            |machine: usize| self.directories[machine].as_ref().filter(|_| is_up(machine));
        let mut quorums = Vec::new();
        for (leader, own) in (0..self.fates.len()).filter_map(|it| Some((it, directory(it)?))) {
            let votes = |voter: &usize| {
                directory(*voter).is_some_and(|other| {
                    other.entries <= own.entries
                        && identity(own).check(id(leader), id(*voter), &identity(other)).is_ok()
                })
            };
            let quorum: Vec<usize> = (0..self.voters(own)).filter(votes).collect();
            if 2 * quorum.len() > self.voters(own) {
                quorums.push((leader, quorum));
            }
        }
        quorums
    }

    fn running_quorums(&self) -> Vec<(usize, Vec<usize>)> {
        self.quorums(|machine| self.fates[machine] != Fate::Down)
    }

    fn running(&self, machine: usize) -> Option<RunningMember> {
        let directory =
            self.directories[machine].as_ref().filter(|_| self.fates[machine] != Fate::Down)?;
        let has_served = |it| {
            (self.past.have_served || it == machine)
                && directory.log == LOG
                && directory.entries > 1
        };
        let member = |it| Member {
            id: id(it).0,
            peer_urls: urls(it),
            client_urls: if has_served(it) { urls(it) } else { Vec::new() },
            ..Member::default()
        };
        let mut bootstraps = self.bootstraps.iter().chain([&self.past.bootstrap]);
        Some(RunningMember {
            cluster: CLUSTER,
            member: id(machine),
            handshake_identity: HandshakeIdentity {
                log: Some(directory.log),
                directory_ids: directory.known.clone(),
                nonces: TermNonces { applied: directory.entries as u64, ..TermNonces::default() },
                standing: None,
            },
            bootstrap: bootstraps.find(|it| it.log == directory.log).cloned(),
            has_leader: self.running_quorums().iter().any(|(_, quorum)| quorum.contains(&machine)),
            members: (0..self.voters(directory)).map(member).collect(),
            ..RunningMember::default()
        })
    }

    /// Lets the newcomers make attempts until each has had several without a change in between.
    fn settle(&mut self) {
        let machines = 0..self.fates.len();
        let mut running: Vec<_> = machines.clone().map(|it| self.running(it)).collect();
        let mut idle_rounds = 0;
        while idle_rounds < 2 {
            idle_rounds += 1;
            for machine in machines.clone() {
                if self.attempt(machine, &running) {
                    running = machines.clone().map(|it| self.running(it)).collect();
                    idle_rounds = 0;
                }
            }
        }
    }

    /// Returns whether a directory has changed.
    fn attempt(&mut self, machine: usize, running: &[Option<RunningMember>]) -> bool {
        let Some(mut own) = self.newcomers[machine].take() else { return false };
        for dialer in running.iter().flatten().filter(|it| it.members.len() > machine) {
            own.hear_from(dialer);
        }
        let mut step = own.begin();
        while let NewcomerStep::Ask { peers, request } = step {
            let reply = |peer: &Vec<String>| {
                let other = (0..running.len()).find(|it| urls(*it) == *peer).unwrap();
                let waiting = self.newcomers[other].as_mut().map(|it| it.respond(&request));
                waiting
                    .or_else(|| running[other].clone().map(AdmissionResponse::Running))
                    .ok_or(String::new())
            };
            step = own
                .receive(peers.iter().map(reply).collect(), Duration::ZERO, |_| Some(id(machine)));
        }
        let has_changed = match step {
            NewcomerStep::Admitted(admitted) => {
                self.admit(machine, own.record(), admitted.snapshot_sources.is_none());
                return true;
            }
            NewcomerStep::Rejoin { request, .. } => {
                let is_granted = self.commit(machine, DirectoryId(request.directory_id));
                if is_granted {
                    own.granted(&request);
                }
                is_granted
            }
            NewcomerStep::Wait(_) => false,
            _ => return false,
        };
        self.newcomers[machine] = Some(own);
        has_changed
    }

    /// The leader records the directory of `machine`, as in [`rejoin`].
    fn commit(&mut self, machine: usize, directory_id: DirectoryId) -> bool {
        let quorums = self.running_quorums().into_iter();
        let with_leader = quorums
            .filter_map(|(leader, quorum)| Some((self.directories[leader].clone()?, quorum)));
        let Some((leader, quorum)) = with_leader.max_by_key(|(leader, _)| leader.entries) else {
            return false;
        };
        if leader.known.get(&id(machine)).is_some_and(|it| !directory_id.succeeds(*it)) {
            return false;
        }
        for (_, directory) in
            self.directories.iter_mut().enumerate().filter(|(it, _)| quorum.contains(it))
        {
            let directory = directory.as_mut().unwrap();
            directory.entries = leader.entries;
            directory.known.insert(id(machine), directory_id);
        }
        true
    }

    fn admit(&mut self, machine: usize, record: &DirectoryIdentity, has_first_entry: bool) {
        let is_committed = record.directory_ids.get(&id(machine)) == Some(&record.directory_id);
        self.has_false_witness |= !is_committed && self.fates.contains(&Fate::Copied);
        self.bootstraps.extend(record.bootstrap.clone().filter(|it| it.log != LOG));
        let known = record.handshake_identity(id(machine), TermNonces::default()).directory_ids;
        let entries = usize::from(has_first_entry);
        self.directories[machine] = Some(Directory { log: record.log.unwrap(), entries, known });
    }

    /// Whoever could be elected, now or when the others return, has the write. And another log
    /// begins only if nobody runs, and if it was asked for or no initial member has data.
    fn is_safe(&self) -> bool {
        let written = 2 + self.fates.len() - self.past.initial;
        let lacks_write = |(leader, _): &(usize, Vec<usize>)| {
            self.directories[*leader]
                .as_ref()
                .is_some_and(|it| it.log == LOG && it.entries < written)
        };
        let loses_write =
            self.quorums(|machine| self.fates[machine] != Fate::Copied).iter().any(lacks_write);
        let copy_has_led =
            self.fates.contains(&Fate::Copied) && self.running_quorums().iter().any(lacks_write);
        let initial = &self.fates[..self.past.initial];
        let restored = initial.iter().filter(|fate| **fate == Fate::Restored).count();
        // An added member without entries lists nobody, so it dials nobody.
        let is_heard =
            |it: usize| self.fates[it] == Fate::Runs && self.past.directories[it].entries > 0;
        let may_begin = !(0..self.fates.len()).any(is_heard)
            && (2 * restored > initial.len() || !initial.contains(&Fate::Down));
        (!loses_write || self.has_false_witness || copy_has_led)
            && (self.bootstraps.is_empty() || may_begin)
    }
}

/// Calls `visit` with each world, before its newcomers have acted.
fn for_each_world(mut visit: impl FnMut(World<'_>)) {
    let backup = DataFingerprint::of(&Store::new().view()).unwrap();
    for (initial, count) in
        (1..=4).flat_map(|count| (1..=count).map(move |initial| (initial, count)))
    {
        let pasts = pasts(initial, count);
        for number in 0..FATES.len().pow(count as u32) {
            let fate = |machine| FATES[number / FATES.len().pow(machine) % FATES.len()];
            let fates: Vec<Fate> = (0..count as u32).map(fate).collect();
            // A backup is restored with the flags of an initial member.
            if fates[initial..].contains(&Fate::Restored) {
                continue;
            }
            let backups =
                if fates.contains(&Fate::Restored) { &[None, Some(backup)][..] } else { &[None] };
            for past in &pasts {
                for (restored_from, have_served) in
                    backups.iter().flat_map(|it| [(*it, false), (*it, true)])
                {
                    let bootstrap = BootstrapDecision { restored_from, ..past.bootstrap.clone() };
                    let past = Past { bootstrap, have_served, ..past.clone() };
                    visit(World::new(&past, &fates, backup));
                }
            }
        }
    }
}

#[test]
fn no_world_loses_a_write() {
    let (mut admissions, mut bootstraps) = (0, 0);
    for_each_world(|mut world| {
        world.settle();
        assert!(world.is_safe(), "{:?} after {:?}", world.fates, world.past);
        let is_admitted =
            |it: &usize| world.fates[*it] == Fate::Empty && world.directories[*it].is_some();
        admissions += (0..world.fates.len()).filter(is_admitted).count();
        bootstraps += world.bootstraps.len();
    });
    assert!(admissions > 1000 && bootstraps > 100, "{admissions} {bootstraps}");
}

#[test]
fn a_member_that_has_never_served_enters_while_all_others_run() {
    for_each_world(|mut world| {
        let others = world.fates.iter().filter(|fate| **fate != Fate::Runs);
        if others.eq(&[Fate::Empty]) && world.fates.len() > 1 && !world.past.have_served {
            world.settle();
            let is_in_log = |it: &Option<Directory>| it.as_ref().is_some_and(|it| it.log == LOG);
            assert!(
                world.directories.iter().all(is_in_log),
                "{:?} after {:?}",
                world.fates,
                world.past
            );
        }
    });
}

#[test]
fn the_statement_of_safety_rejects_a_directory_that_trusts_silence() {
    let past = &pasts(3, 3)[0];
    let backup = DataFingerprint::of(&Store::new().view()).unwrap();
    let mut world = World::new(past, &[Fate::Down, Fate::Empty, Fate::Runs], backup);
    world.settle();
    assert!(world.is_safe());
    let record = DirectoryIdentity { log: Some(LOG), ..DirectoryIdentity::new(DirectoryId(21)) };
    world.admit(1, &record, true);
    assert!(!world.is_safe());
}
