//! Decides how a directory becomes a member: as a founder, as a member that was added, or in place of a lost disk.
//!
//! The caller runs attempts. Each begins with [`Newcomer::begin`], and goes on with [`Newcomer::receive`] while the step is a
//! request. Meanwhile [`Newcomer::respond`] serves the requests of other newcomers. After each of these calls, a changed
//! [record](Newcomer::record) must be durable before anything is sent.

mod joining;
mod wait;

use std::collections::BTreeSet;
use std::time::Duration;

use urd_base::history::{LogId, Origin, Timeline};
use urd_base::identity::{InitialMember, MemberIdentity};
use urd_base::ids::{ClusterId, MemberId};
use urd_base::random::SplitMix64;
use urd_store::members::Member;

pub use self::wait::Wait;
use super::bootstrap::{Ballot, BootstrapDecision, Vote};
use super::messages::{AdmissionRequest, AdmissionResponse, BootstrapPeer, RunningMember};
use super::record::DirectoryIdentity;
use super::rejoin::RejoinRequest;

/// The action of a newcomer if no member of its cluster runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewcomerRole {
    /// It founds the cluster with the others.
    BootstrapPeer,
    /// It first restores a backup (`--restore-from`), and then comes again as a founder.
    Restorer,
    /// It gives up (`--initial-cluster-state=existing`).
    Joiner,
}

/// A newcomer's settings, from its flags or from its restored directory.
#[derive(Clone, Debug)]
pub struct NewcomerPlan {
    /// The ids of the cluster and of this member, if they are founded now.
    pub identity: MemberIdentity,
    /// The members of `--initial-cluster`, this one included.
    pub bootstrap_peers: Vec<InitialMember>,
    pub role: NewcomerRole,
    /// `--auto-rejoin`: silence proves nothing, and a lost disk is replaced.
    pub rejoins: bool,
    /// How long a majority of the founders waits for the others. One of them may run an earlier release, or have data.
    pub patience: Duration,
}

/// The response of a peer, or why there is none.
pub type AdmissionReply = Result<AdmissionResponse, String>;

/// The caller's next action.
#[derive(Clone, Debug, PartialEq)]
pub enum NewcomerStep {
    /// Send `request` to each of these peers, by any of its URLs. Pass the replies to [`Newcomer::receive`], in the same order.
    Ask {
        peers: Vec<Vec<String>>,
        request: AdmissionRequest,
    },
    /// Send `request` to these peers until one grants it. Then begin another attempt.
    Rejoin {
        peers: Vec<Vec<String>>,
        request: RejoinRequest,
    },
    /// Pause for a random time, and begin another attempt.
    Wait(Wait),
    /// No member runs: restore the backup.
    Restore,
    /// The cluster runs: do not restore, and come again as a founder, to join it.
    SkipRestore,
    Admitted(Admitted),
    /// A joiner has reached no running member.
    NothingToJoin,
    /// The cluster knows this member with another disk, and it must not replace itself.
    KnownWithOtherDisk(MemberId),
    /// The cluster runs, and has no member with this one's id or peer URLs.
    NotInCluster(Box<RunningMember>),
}

/// A newcomer that may take part in a log.
#[derive(Clone, Debug, PartialEq)]
pub struct Admitted {
    pub identity: MemberIdentity,
    /// The members of the running cluster, from which this one needs a snapshot. `None` if it has the cluster's first state.
    pub snapshot_sources: Option<Vec<Member>>,
}

/// The request that an attempt has sent last.
#[derive(Clone, Debug)]
enum Phase {
    Status,
    /// The founders that have responded to `Status` were asked for a promise.
    Prepare {
        ballot: Ballot,
        responders: Vec<BootstrapPeer>,
    },
    Accept {
        ballot: Ballot,
        bootstrap: BootstrapDecision,
    },
}

/// A process with a directory that belongs to no log yet.
#[derive(Debug)]
pub struct Newcomer {
    plan: NewcomerPlan,
    record: DirectoryIdentity,
    phase: Phase,
    random: SplitMix64,
    /// When enough founders had responded for the first time.
    enough_peers_since: Option<Duration>,
    /// The founders that have reported to a restorer that they do not run.
    known_not_running: BTreeSet<MemberId>,
    has_met_cluster: bool,
}

impl Newcomer {
    /// A process that seeks admission to a raft log. It first asks its peers for their status. `random` must be unpredictable:
    /// the id of a new log is drawn from it.
    #[must_use]
    pub fn new(plan: NewcomerPlan, mut record: DirectoryIdentity, random: u64) -> Self {
        let is_own = |vote: &Vote| vote.identity == plan.identity;
        let vote = record.vote.take().filter(is_own).unwrap_or_else(|| Vote::new(plan.identity));
        // Keep the data directory's id (`disk`), the fingerprint of a restored backup (`restored_from`), and the Paxos vote on founding
        // this cluster. Drop the log id and the peers' disk ids from an interrupted start: it never ran raft, so this one asks
        // for admission again.
        let record = DirectoryIdentity {
            restored_from: record.restored_from,
            vote: Some(vote),
            ..DirectoryIdentity::new(record.disk)
        };
        Self {
            plan,
            record,
            phase: Phase::Status,
            random: SplitMix64::new(random),
            enough_peers_since: None,
            known_not_running: BTreeSet::new(),
            has_met_cluster: false,
        }
    }

    /// The data directory's ids, and its Paxos vote on founding the cluster. The caller must store a changed record durably
    /// before it sends anything.
    pub fn record(&self) -> &DirectoryIdentity {
        &self.record
    }

    /// The only cluster that this newcomer would join. `None` if any will do, as with `--initial-cluster-state=existing` or
    /// `--auto-rejoin`: `--initial-cluster` may have changed since the founding. Restored data (`restored_from`) fix the cluster.
    pub fn cluster(&self) -> Option<ClusterId> {
        let joins_any_cluster = self.plan.role == NewcomerRole::Joiner || self.plan.rejoins;
        if joins_any_cluster && self.record.restored_from.is_none() {
            return None;
        }
        Some(self.plan.identity.cluster)
    }

    /// Begins an attempt to get this process admitted to a raft log: asks all other members of `--initial-cluster` for their
    /// state.
    pub fn begin(&mut self) -> NewcomerStep {
        self.phase = Phase::Status;
        let peers = self.other_bootstrap_peers().map(|other| other.peer_urls.clone()).collect();
        NewcomerStep::Ask { peers, request: AdmissionRequest::Status }
    }

    /// Responds to another process that is not a member yet. Only a founder of the cluster votes on the id of the new log.
    pub fn respond(&mut self, request: &AdmissionRequest) -> AdmissionResponse {
        match self.plan.role {
            NewcomerRole::BootstrapPeer => {
                self.vote_on(request);
                AdmissionResponse::BootstrapPeer(self.own_state())
            }
            NewcomerRole::Restorer => AdmissionResponse::Restoring,
            NewcomerRole::Joiner => AdmissionResponse::Joining,
        }
    }

    /// Continues an attempt at admission with the replies to its last request: for the peers' state, or for a phase of the Paxos
    /// by which founders agree on a new log. `now` is the time since any fixed moment. `find_own_id` finds this member in the
    /// list of a running cluster, for a joiner whose peer URLs are not there word for word.
    pub fn receive(
        &mut self,
        replies: Vec<AdmissionReply>,
        now: Duration,
        find_own_id: impl FnOnce(&RunningMember) -> Option<MemberId>,
    ) -> NewcomerStep {
        match self.phase.clone() {
            Phase::Status => self.after_status(replies, now, find_own_id),
            Phase::Prepare { ballot, responders } => {
                self.after_prepare(ballot, &responders, replies)
            }
            Phase::Accept { ballot, bootstrap } => self.after_accept(ballot, bootstrap, replies),
        }
    }

    fn other_bootstrap_peers(&self) -> impl Iterator<Item = &InitialMember> {
        self.plan
            .bootstrap_peers
            .iter()
            .filter(|bootstrap_peer| bootstrap_peer.id != self.plan.identity.member.0)
    }

    /// The quorum of the founders, the members in `--initial-cluster`.
    fn majority(&self) -> usize {
        self.plan.bootstrap_peers.len() / 2 + 1
    }

    /// How many members of `--initial-cluster` must respond before they create a new cluster. With `--auto-rejoin` all must: the
    /// cluster may exist already, with its only data on a member that is down.
    fn peers_needed(&self) -> usize {
        if self.plan.rejoins { self.plan.bootstrap_peers.len() } else { self.majority() }
    }

    /// Acts as a Paxos acceptor in the founders' agreement on the id of the new log. `Status` and the requests of other
    /// clusters leave the vote as it is.
    fn vote_on(&mut self, request: &AdmissionRequest) {
        let own_identity = self.plan.identity;
        let vote = self.record.vote.get_or_insert_with(|| Vote::new(own_identity));
        match request {
            AdmissionRequest::Prepare { cluster, ballot } if *cluster == own_identity.cluster => {
                vote.promise(*ballot)
            }
            AdmissionRequest::Accept { cluster, ballot, bootstrap }
                if *cluster == own_identity.cluster =>
            {
                vote.accept(*ballot, bootstrap);
            }
            _ => {}
        }
    }

    /// The status that this process reports to the other founders of a new cluster: its state as a Paxos acceptor in their
    /// agreement on the log's id (`vote`), its data directory's id (`disk`), and the fingerprint of its restored backup (`restored_from`).
    fn own_state(&self) -> BootstrapPeer {
        let vote = self.record.vote.clone().expect("invariant: a newcomer's record has a vote");
        BootstrapPeer { vote, disk: self.record.disk, restored_from: self.record.restored_from }
    }

    /// Decides on the states of the other members of `--initial-cluster`, the founders. If one of them runs, this process joins
    /// its cluster. Otherwise it waits, gives up, restores its backup, or begins to agree with them on a new cluster's log by
    /// Paxos. `now` is the time since any fixed moment: only differences count.
    fn after_status(
        &mut self,
        replies: Vec<AdmissionReply>,
        now: Duration,
        find_own_id: impl FnOnce(&RunningMember) -> Option<MemberId>,
    ) -> NewcomerStep {
        let mut running = Vec::new();
        let mut ready_peers = Vec::new();
        let mut missing = Vec::new();
        let others: Vec<InitialMember> = self.other_bootstrap_peers().cloned().collect();
        for (other, reply) in others.into_iter().zip(replies) {
            let expected_identity =
                MemberIdentity { member: MemberId(other.id), ..self.plan.identity };
            let reason = match reply {
                Ok(AdmissionResponse::Running(member)) => match self.reason_not_to_join(&member) {
                    Some(reason) => reason,
                    None => {
                        running.push(member);
                        continue;
                    }
                },
                Ok(AdmissionResponse::BootstrapPeer(bootstrap_peer))
                    if bootstrap_peer.vote.identity == expected_identity =>
                {
                    self.known_not_running.insert(expected_identity.member);
                    ready_peers.push(bootstrap_peer);
                    continue;
                }
                Ok(AdmissionResponse::BootstrapPeer(bootstrap_peer)) => {
                    wait::cluster_mismatch_reason(bootstrap_peer.vote.identity.cluster)
                }
                Ok(AdmissionResponse::Restoring) => {
                    self.known_not_running.insert(expected_identity.member);
                    "it is about to restore a backup".to_owned()
                }
                Ok(AdmissionResponse::Joining) => {
                    "it has --initial-cluster-state=existing".to_owned()
                }
                Err(reason) => reason,
            };
            missing.push((other, reason));
        }
        if !running.is_empty() {
            self.has_met_cluster = true;
            return match self.plan.role {
                NewcomerRole::Restorer => NewcomerStep::SkipRestore,
                NewcomerRole::BootstrapPeer | NewcomerRole::Joiner => {
                    self.join(running, find_own_id)
                }
            };
        }
        // With `--auto-rejoin` all founders must respond, since a silent one may have the cluster's data.
        let needs_all = self.plan.rejoins;
        match self.plan.role {
            NewcomerRole::Joiner if self.has_met_cluster => {
                NewcomerStep::Wait(Wait::ClusterUnreachable)
            }
            NewcomerRole::Joiner => NewcomerStep::NothingToJoin,
            NewcomerRole::Restorer => {
                // A founder that has reported once that it does not run is not waited for again.
                missing.retain(|(other, _)| !self.known_not_running.contains(&MemberId(other.id)));
                if needs_all && !missing.is_empty() {
                    return NewcomerStep::Wait(Wait::BootstrapPeers { missing, needs_all });
                }
                NewcomerStep::Restore
            }
            NewcomerRole::BootstrapPeer if ready_peers.len() + 1 < self.peers_needed() => {
                NewcomerStep::Wait(Wait::BootstrapPeers { missing, needs_all })
            }
            NewcomerRole::BootstrapPeer => {
                // Enough founders respond. They wait a while for the others, which may have data or run an earlier release.
                let since = *self.enough_peers_since.get_or_insert(now);
                if !missing.is_empty() && now < since + self.plan.patience {
                    return NewcomerStep::Wait(Wait::Briefly);
                }
                self.begin_paxos(ready_peers)
            }
        }
    }

    /// Begins the first phase of Paxos, by which the founders agree on the id of the new log. Asks `responders`, the founders
    /// that have responded to the `Status` request, for a promise, with a ballot above all that they have promised.
    fn begin_paxos(&mut self, responders: Vec<BootstrapPeer>) -> NewcomerStep {
        let own_state = self.own_state();
        let promised = responders
            .iter()
            .chain([&own_state])
            .filter_map(|bootstrap_peer| bootstrap_peer.vote.promised);
        let round = promised.map(|ballot| ballot.round).max().unwrap_or(0).saturating_add(1);
        // The data directory's random id makes the ballot unique among the proposers.
        let ballot = Ballot { round, proposer: self.record.disk };
        let request = AdmissionRequest::Prepare { cluster: self.plan.identity.cluster, ballot };
        // This founder is an acceptor too.
        self.vote_on(&request);
        let peers = self.peer_urls_of(&responders);
        self.phase = Phase::Prepare { ballot, responders };
        NewcomerStep::Ask { peers, request }
    }

    /// Begins the second phase of Paxos, if enough founders (members of `--initial-cluster`) have promised `ballot`. It proposes
    /// the founding (the id and first data of the new log) that was accepted with the highest ballot, or else a new one. No new
    /// one can be drawn if the founders were restored from different backups.
    fn after_prepare(
        &mut self,
        ballot: Ballot,
        responders: &[BootstrapPeer],
        replies: Vec<AdmissionReply>,
    ) -> NewcomerStep {
        let mut promised = distinct_peers(replies);
        // `disk` is the random id of a data directory, which responds as a founder only until it first runs raft. It counts only
        // if it has responded to both `Status` (`responders`) and `Prepare` (`replies`). So at one moment in between, all these
        // directories existed and none had run: none is the replacement of a directory that ran meanwhile.
        promised.retain(|bootstrap_peer| {
            responders.iter().any(|responder| responder.disk == bootstrap_peer.disk)
        });
        promised.retain(|bootstrap_peer| bootstrap_peer.vote.promised == Some(ballot));
        let peers = self.peer_urls_of(&promised);
        let own_state = self.own_state();
        if own_state.vote.promised != Some(ballot) || promised.len() + 1 < self.peers_needed() {
            return NewcomerStep::Wait(Wait::Briefly);
        }
        promised.push(own_state);
        let accepted =
            promised.iter().filter_map(|bootstrap_peer| bootstrap_peer.vote.accepted.as_ref());
        let bootstrap = match accepted.max_by_key(|(ballot, _)| *ballot) {
            Some((_, bootstrap)) => bootstrap.clone(),
            None => match self.draw_decision(&promised) {
                Some(bootstrap) => bootstrap,
                None => return NewcomerStep::Wait(Wait::DifferentBackups),
            },
        };
        let cluster = self.plan.identity.cluster;
        let request = AdmissionRequest::Accept { cluster, ballot, bootstrap: bootstrap.clone() };
        // This founder is an acceptor too.
        self.vote_on(&request);
        self.phase = Phase::Accept { ballot, bootstrap };
        NewcomerStep::Ask { peers, request }
    }

    /// Draws the id of a new raft log, and lists the disk id of each founder. The log begins with a restored backup if any
    /// founder has one; `restored_from` is its fingerprint. `None` if two founders have different backups.
    fn draw_decision(&mut self, bootstrap_peers: &[BootstrapPeer]) -> Option<BootstrapDecision> {
        let mut fingerprints =
            bootstrap_peers.iter().filter_map(|bootstrap_peer| bootstrap_peer.restored_from);
        let fingerprint = fingerprints.next();
        if fingerprints.any(|other| Some(other) != fingerprint) {
            return None;
        }
        // The origin identifies the data, and survives a restore. The timeline is new for each cluster that is formed.
        let random_origin = Origin::from_random(self.random.draw());
        let origin = fingerprint.and_then(|it| it.origin).unwrap_or(random_origin);
        let timeline = Timeline::from_random(self.random.draw());
        let disks =
            bootstrap_peers.iter().map(|bootstrap_peer| (bootstrap_peer.id(), bootstrap_peer.disk));
        // `assigned_by_upgrade` is for the log of an earlier release or of etcd, which has entries before it gets an id.
        let log = LogId { origin, timeline, assigned_by_upgrade: false };
        Some(BootstrapDecision { log, restored_from: fingerprint, disks: disks.collect() })
    }

    /// Ends the Paxos agreement of a new cluster's first members (founders). Its value, `bootstrap`, has the new log's id, the
    /// fingerprint of its initial data (`restored_from`), and the id of each founder's data directory (`disks`). This process is admitted
    /// if a majority has accepted the value, and if it has those initial data.
    fn after_accept(
        &mut self,
        ballot: Ballot,
        bootstrap: BootstrapDecision,
        replies: Vec<AdmissionReply>,
    ) -> NewcomerStep {
        let mut accepted = distinct_peers(replies);
        accepted.push(self.own_state());
        accepted.retain(|bootstrap_peer| bootstrap_peer.vote.has_accepted(ballot));
        let own_identity = self.plan.identity;
        let names_other_disk =
            bootstrap.disks.get(&own_identity.member).is_some_and(|it| *it != self.record.disk);
        // If the value names a former directory of this member, this process may not found the cluster. It retries until the
        // others run, and then takes the path for joining them.
        if accepted.len() < self.majority() || names_other_disk {
            return NewcomerStep::Wait(Wait::Briefly);
        }
        if bootstrap.restored_from != self.record.restored_from {
            // An empty founder of a restored cluster needs a snapshot, so it joins once the others run.
            let is_restored = self.record.restored_from.is_some();
            return NewcomerStep::Wait(if is_restored {
                Wait::DifferentBackups
            } else {
                Wait::Briefly
            });
        }
        // This process has the initial data, so it needs no snapshot.
        self.record.admit(Some(bootstrap.log), bootstrap.disks.clone(), Some(bootstrap));
        NewcomerStep::Admitted(Admitted { identity: own_identity, snapshot_sources: None })
    }

    /// The peer URLs of each of `bootstrap_peers` but this one, from `--initial-cluster`.
    fn peer_urls_of(&self, bootstrap_peers: &[BootstrapPeer]) -> Vec<Vec<String>> {
        let is_among = |other: &&InitialMember| {
            bootstrap_peers.iter().any(|bootstrap_peer| bootstrap_peer.id().0 == other.id)
        };
        self.other_bootstrap_peers().filter(is_among).map(|other| other.peer_urls.clone()).collect()
    }
}

/// The founders (processes that wait to found the cluster) among `replies`. Replies with the same disk id count once.
fn distinct_peers(replies: Vec<AdmissionReply>) -> Vec<BootstrapPeer> {
    let mut bootstrap_peers: Vec<BootstrapPeer> = Vec::new();
    for reply in replies {
        if let Ok(AdmissionResponse::BootstrapPeer(bootstrap_peer)) = reply
            && bootstrap_peers.iter().all(|other| other.disk != bootstrap_peer.disk)
        {
            bootstrap_peers.push(bootstrap_peer);
        }
    }
    bootstrap_peers
}
