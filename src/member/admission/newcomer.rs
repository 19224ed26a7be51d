//! Decides how a data directory becomes a member: by bootstrapping a cluster, by joining one, or by
//! replacing a member that has lost its disk.
//!
//! The caller runs attempts. Each starts with [`Newcomer::begin`], and continues with
//! [`Newcomer::receive`] as long as the step is a request. Meanwhile [`Newcomer::respond`] serves
//! other newcomers. After each of these calls, a changed [record](Newcomer::record) must be durable
//! before anything is sent.

mod abandoned;
mod join_plan;
mod joining;
mod later_members;
mod repeated_join;
mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use urd_base::history::{LogId, Origin, Timeline};
use urd_base::identity::{InitialMember, MemberIdentity};
use urd_base::ids::{ClusterId, MemberId};
use urd_base::random::SplitMix64;
use urd_store::members::Member;

use self::repeated_join::RepeatedJoin;
pub use self::wait::Wait;
use super::bootstrap::{Ballot, BootstrapDecision, Vote};
use super::messages::{AdmissionRequest, AdmissionResponse, BootstrapPeer, RunningMember};
use super::record::DirectoryIdentity;
use super::rejoin::RejoinRequest;

/// How long an attempt waits for the remaining peers after a quorum has replied. One of them may be
/// far away, and have the cluster's data.
const SLOW_REPLY_WAIT: Duration = Duration::from_secs(3);

/// What a newcomer does if no member of its cluster is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewcomerRole {
    /// It bootstraps the cluster with the others.
    BootstrapPeer,
    /// It restores a backup (`--restore-from`), and then starts over as a bootstrap peer.
    Restorer,
    /// It gives up (`--initial-cluster-state=existing`).
    Joiner,
}

/// A newcomer's settings, from its flags or from its restored directory.
#[derive(Clone, Debug)]
pub struct NewcomerPlan {
    /// The cluster and member ids to use if the cluster is bootstrapped now.
    pub identity: MemberIdentity,
    /// The members of `--initial-cluster`, this one included.
    pub bootstrap_peers: Vec<InitialMember>,
    pub role: NewcomerRole,
    /// `--auto-rejoin`: silence proves nothing, and a lost disk is replaced.
    pub rejoins: bool,
    /// The process has left a backup unused, because it has found its cluster running.
    pub expects_data: bool,
    /// How long a majority waits for the other bootstrap peers, which may have data.
    pub patience: Duration,
}

/// The response of a peer, or why there is none.
pub type AdmissionReply = Result<AdmissionResponse, String>;

/// The caller's next action.
#[derive(Clone, Debug, PartialEq)]
pub enum NewcomerStep {
    /// Send `request` to each of these peers, by any of its URLs. Pass the replies to
    /// [`Newcomer::receive`], in the same order.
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
    /// The cluster is running: do not restore, and start over as a bootstrap peer to join it.
    SkipRestore,
    Admitted(Admitted),
    /// A joiner has reached no running member.
    NothingToJoin,
    /// The cluster knows this member by another directory, and it must not replace itself.
    KnownWithOtherDirectory(MemberId),
    /// The cluster runs, and has no member with this one's id or peer URLs.
    NotInCluster(Box<RunningMember>),
}

/// A newcomer that may take part in a log.
#[derive(Clone, Debug, PartialEq)]
pub struct Admitted {
    pub identity: MemberIdentity,
    /// The members of the running cluster, from which this one needs a snapshot. `None` if it has
    /// the cluster's first state.
    pub snapshot_sources: Option<Vec<Member>>,
}

/// The request that an attempt has sent last.
#[derive(Clone, Debug)]
enum Phase {
    Status,
    /// The peers that responded to `Status` were asked for a promise.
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
    /// When enough bootstrap peers first responded.
    enough_peers_since: Option<Duration>,
    /// When a quorum had replied in the current attempt.
    quorum_replied_at: Option<Duration>,
    /// Peers that have reported that they do not run raft. A restorer does not wait for them again.
    known_not_running: BTreeSet<MemberId>,
    has_met_cluster: bool,
    /// The peer URLs of members that were added after an earlier restore.
    later_members: BTreeSet<Vec<String>>,
    /// The last attempt has found them running, so this process does not vote either.
    waits_for_later_members: bool,
    /// A bootstrap peer, possibly this one, that has [expected data](NewcomerPlan::expects_data).
    /// It is remembered, because the remedy is to restart it.
    witness: Option<String>,
    repeated_join: RepeatedJoin,
}

impl Newcomer {
    /// `random` must be unpredictable, because the id of a new log is drawn from it.
    #[must_use]
    pub fn new(plan: NewcomerPlan, mut record: DirectoryIdentity, random: u64) -> Self {
        let is_own = |vote: &Vote| vote.identity == plan.identity;
        let vote =
            record.bootstrap_vote.take().filter(is_own).unwrap_or_else(|| Vote::new(plan.identity));
        // Forget any admission from an interrupted startup. It never ran raft, so we ask again.
        let record = DirectoryIdentity {
            restored_from: record.restored_from,
            proposed_revision: record.proposed_revision,
            bootstrap_vote: Some(vote),
            ..DirectoryIdentity::new(record.directory_id)
        };
        let own = plan.bootstrap_peers.iter().find(|peer| peer.id == plan.identity.member.0);
        Self {
            witness: own.filter(|_| plan.expects_data).map(|own| own.name.clone()),
            plan,
            record,
            phase: Phase::Status,
            random: SplitMix64::new(random),
            enough_peers_since: None,
            quorum_replied_at: None,
            known_not_running: BTreeSet::new(),
            has_met_cluster: false,
            later_members: BTreeSet::new(),
            waits_for_later_members: false,
            repeated_join: RepeatedJoin::default(),
        }
    }

    pub fn record(&self) -> &DirectoryIdentity {
        &self.record
    }

    /// The only cluster that this newcomer would join. `None` if any will do, because
    /// `--initial-cluster` may have changed since the bootstrap.
    pub fn cluster(&self) -> Option<ClusterId> {
        let joins_any_cluster = self.plan.role == NewcomerRole::Joiner || self.plan.rejoins;
        if joins_any_cluster && self.record.restored_from.is_none() {
            return None;
        }
        Some(self.plan.identity.cluster)
    }

    pub fn begin(&mut self) -> NewcomerStep {
        self.phase = Phase::Status;
        self.quorum_replied_at = None;
        let initial = self.other_bootstrap_peers().map(|other| &other.peer_urls);
        let peers = initial.chain(&self.later_members).cloned().collect();
        NewcomerStep::Ask { peers, request: AdmissionRequest::Status }
    }

    pub fn respond(&mut self, request: &AdmissionRequest) -> AdmissionResponse {
        match self.plan.role {
            NewcomerRole::BootstrapPeer => {
                if !self.waits_for_later_members {
                    self.vote_on(request);
                }
                AdmissionResponse::BootstrapPeer(self.own_state())
            }
            NewcomerRole::Restorer => AdmissionResponse::Restoring,
            NewcomerRole::Joiner => AdmissionResponse::Joining,
        }
    }

    /// Whether the `replies` that have arrived by `now` suffice, so that the caller may stop waiting
    /// for peers that hang. They do once a quorum has responded, and the others have had some time.
    pub fn has_enough_replies(&mut self, replies: &[AdmissionReply], now: Duration) -> bool {
        // A restore beside a cluster that is only slow to respond would make a second one.
        if !matches!(self.phase, Phase::Status) || self.plan.role == NewcomerRole::Restorer {
            return false;
        }
        let useful = replies.iter().flatten().filter(|response| match response {
            AdmissionResponse::Running(member) => self.reason_not_to_join(member).is_none(),
            AdmissionResponse::BootstrapPeer(peer) => {
                self.plan.role == NewcomerRole::BootstrapPeer
                    && peer.vote.identity.cluster == self.plan.identity.cluster
            }
            AdmissionResponse::Restoring | AdmissionResponse::Joining => false,
        });
        if useful.count() + 1 < self.peers_needed() {
            return false;
        }
        let since = *self.quorum_replied_at.get_or_insert(now);
        self.enough_peers_since.get_or_insert(since);
        now >= since + SLOW_REPLY_WAIT
    }

    /// Continues an attempt with the replies to its last request. `now` is the time since any fixed
    /// moment. `find_own_id` finds a joiner in the member list even if its peer URLs do not match
    /// literally.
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
        self.plan.bootstrap_peers.iter().filter(|peer| peer.id != self.plan.identity.member.0)
    }

    fn majority(&self) -> usize {
        self.plan.bootstrap_peers.len() / 2 + 1
    }

    /// How many peers must respond to bootstrap a cluster. With `--auto-rejoin` all must, because
    /// the cluster may already exist, with its only data on a member that is down.
    fn peers_needed(&self) -> usize {
        if self.plan.rejoins { self.plan.bootstrap_peers.len() } else { self.majority() }
    }

    fn vote_on(&mut self, request: &AdmissionRequest) {
        let own_identity = self.plan.identity;
        let vote = self.record.bootstrap_vote.get_or_insert_with(|| Vote::new(own_identity));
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

    fn own_state(&self) -> BootstrapPeer {
        let vote =
            self.record.bootstrap_vote.clone().expect("invariant: a newcomer's record has a vote");
        BootstrapPeer {
            vote,
            directory_id: self.record.directory_id,
            restored_from: self.record.restored_from,
            proposed_revision: self.record.proposed_revision,
            expects_data: self.plan.expects_data,
        }
    }

    /// Joins the cluster if any member is running. Otherwise the [`NewcomerRole`] decides.
    fn after_status(
        &mut self,
        replies: Vec<AdmissionReply>,
        now: Duration,
        find_own_id: impl FnOnce(&RunningMember) -> Option<MemberId>,
    ) -> NewcomerStep {
        let mut running = Vec::new();
        let mut ready_peers = Vec::new();
        let mut missing = Vec::new();
        let abandoned = self.members_of_abandoned_logs(&replies);
        let others: Vec<InitialMember> = self.other_bootstrap_peers().cloned().collect();
        for response in replies.iter().flatten() {
            if let AdmissionResponse::Running(member) = response {
                self.hear_from(member);
            }
        }
        let has_asked_all = replies.len() == others.len() + self.later_members.len();
        let mut replies = replies.into_iter();
        for (other, reply) in others.into_iter().zip(&mut replies) {
            let expected_identity =
                MemberIdentity { member: MemberId(other.id), ..self.plan.identity };
            let reason = match reply {
                Ok(AdmissionResponse::Running(member)) if abandoned.contains(&member.member) => {
                    wait::Absence::Other("it runs the cluster of an earlier restore".to_owned())
                }
                Ok(AdmissionResponse::Running(member)) => match self.reason_not_to_join(&member) {
                    Some(reason) => reason,
                    None => {
                        running.push(member);
                        continue;
                    }
                },
                Ok(AdmissionResponse::BootstrapPeer(peer))
                    if peer.vote.identity == expected_identity =>
                {
                    self.known_not_running.insert(expected_identity.member);
                    if peer.expects_data {
                        self.witness.get_or_insert(other.name);
                    }
                    ready_peers.push(peer);
                    continue;
                }
                Ok(AdmissionResponse::BootstrapPeer(peer)) => {
                    wait::Absence::ClusterMismatch(peer.vote.identity.cluster)
                }
                Ok(AdmissionResponse::Restoring) => {
                    self.known_not_running.insert(expected_identity.member);
                    wait::Absence::Other("it is about to restore a backup".to_owned())
                }
                Ok(AdmissionResponse::Joining) => {
                    wait::Absence::Other("it has --initial-cluster-state=existing".to_owned())
                }
                Err(reason) => wait::Absence::Other(reason),
            };
            missing.push((other, reason));
        }
        let rivals = self.sort_later_members(replies, &abandoned, &mut running);
        self.waits_for_later_members =
            running.is_empty() && !missing.is_empty() && !rivals.is_empty();
        if self.waits_for_later_members {
            return NewcomerStep::Wait(Wait::LaterMembers(rivals));
        }
        if !missing.is_empty() && !has_asked_all {
            return NewcomerStep::Wait(Wait::Briefly);
        }
        if !running.is_empty() {
            self.has_met_cluster = true;
            return match self.plan.role {
                NewcomerRole::Restorer => NewcomerStep::SkipRestore,
                NewcomerRole::BootstrapPeer | NewcomerRole::Joiner => {
                    self.join(running, &ready_peers, find_own_id)
                }
            };
        }
        let needs_all = self.plan.rejoins;
        match self.plan.role {
            NewcomerRole::Joiner if self.has_met_cluster => {
                NewcomerStep::Wait(Wait::ClusterUnreachable)
            }
            NewcomerRole::Joiner => NewcomerStep::NothingToJoin,
            NewcomerRole::Restorer => {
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
                let since = *self.enough_peers_since.get_or_insert(now);
                if !missing.is_empty() && now < since + self.plan.patience {
                    return NewcomerStep::Wait(Wait::Briefly);
                }
                self.begin_paxos(ready_peers)
            }
        }
    }

    /// Begins the first phase, with a ballot above all that the `responders` have promised.
    fn begin_paxos(&mut self, responders: Vec<BootstrapPeer>) -> NewcomerStep {
        let own_state = self.own_state();
        let promised = responders.iter().chain([&own_state]).filter_map(|peer| peer.vote.promised);
        let round = promised.map(|ballot| ballot.round).max().unwrap_or(0).saturating_add(1);
        let ballot = Ballot { round, proposer: self.record.directory_id };
        let request = AdmissionRequest::Prepare { cluster: self.plan.identity.cluster, ballot };
        // We are an acceptor too.
        self.vote_on(&request);
        let peers = self.peer_urls_of(&responders);
        self.phase = Phase::Prepare { ballot, responders };
        NewcomerStep::Ask { peers, request }
    }

    /// Begins the second phase of Paxos, if enough peers have promised `ballot`.
    fn after_prepare(
        &mut self,
        ballot: Ballot,
        responders: &[BootstrapPeer],
        replies: Vec<AdmissionReply>,
    ) -> NewcomerStep {
        let mut promised = distinct_peers(replies);
        // A directory responds as a bootstrap peer only until it first runs raft, and counts only
        // if it responded to both `Status` and `Prepare`. So at some moment in between, all these
        // directories existed and none had run: none replaces a directory that ran meanwhile.
        promised.retain(|peer| {
            responders.iter().any(|responder| responder.directory_id == peer.directory_id)
        });
        promised.retain(|peer| peer.vote.promised == Some(ballot));
        let peers = self.peer_urls_of(&promised);
        let own_state = self.own_state();
        if own_state.vote.promised != Some(ballot) || promised.len() + 1 < self.peers_needed() {
            return NewcomerStep::Wait(Wait::Briefly);
        }
        promised.push(own_state);
        let accepted = promised.iter().filter_map(|peer| peer.vote.accepted.as_ref());
        let bootstrap = match accepted.max_by_key(|(ballot, _)| *ballot) {
            Some((_, bootstrap)) => bootstrap.clone(),
            None => match self.draw_decision(&promised) {
                Some(bootstrap) => bootstrap,
                None => return NewcomerStep::Wait(Wait::DifferentBackups),
            },
        };
        if let (None, Some(witness)) = (bootstrap.restored_from, self.witness.clone()) {
            return NewcomerStep::Wait(Wait::NoData { witness });
        }
        let cluster = self.plan.identity.cluster;
        let request = AdmissionRequest::Accept { cluster, ballot, bootstrap: bootstrap.clone() };
        self.vote_on(&request);
        self.phase = Phase::Accept { ballot, bootstrap };
        NewcomerStep::Ask { peers, request }
    }

    /// The log begins with a restored backup if any peer has one. `None` if their backups differ.
    fn draw_decision(&mut self, bootstrap_peers: &[BootstrapPeer]) -> Option<BootstrapDecision> {
        let mut fingerprints = bootstrap_peers.iter().filter_map(|peer| peer.restored_from);
        let fingerprint = fingerprints.next();
        if fingerprints.any(|other| Some(other) != fingerprint) {
            return None;
        }
        // The origin survives a restore, while each new cluster gets its own timeline.
        let random_origin = Origin::from_random(self.random.draw());
        let origin = fingerprint.and_then(|it| it.origin).unwrap_or(random_origin);
        let timeline = Timeline::from_random(self.random.draw());
        let directory_ids = bootstrap_peers.iter().map(|peer| (peer.id(), peer.directory_id));
        let log = LogId { origin, timeline, assigned_by_upgrade: false };
        Some(BootstrapDecision {
            log,
            restored_from: fingerprint,
            first_revision: bootstrap_peers.iter().filter_map(|peer| peer.proposed_revision).max(),
            directory_ids: directory_ids.collect(),
        })
    }

    /// Admits this process if a majority has accepted `bootstrap`, and it has the initial data.
    fn after_accept(
        &mut self,
        ballot: Ballot,
        bootstrap: BootstrapDecision,
        replies: Vec<AdmissionReply>,
    ) -> NewcomerStep {
        let mut accepted = distinct_peers(replies);
        accepted.push(self.own_state());
        accepted.retain(|peer| peer.vote.has_accepted(ballot));
        let own_identity = self.plan.identity;
        let names_other_disk = bootstrap
            .directory_ids
            .get(&own_identity.member)
            .is_some_and(|it| *it != self.record.directory_id);
        // If the decision names a former directory of this member, retry until the others are
        // running, and then join them.
        if accepted.len() < self.majority() || names_other_disk {
            return NewcomerStep::Wait(Wait::Briefly);
        }
        if !self.record.has_first_data_of(&bootstrap) {
            // An empty member of a restored cluster needs a snapshot, so it joins once the others
            // run.
            let is_restored = self.record.restored_from.is_some();
            return NewcomerStep::Wait(if is_restored {
                Wait::DifferentBackups
            } else {
                Wait::Briefly
            });
        }
        self.record.admit(Some(bootstrap.log), BTreeMap::new(), Some(bootstrap));
        NewcomerStep::Admitted(Admitted { identity: own_identity, snapshot_sources: None })
    }

    fn peer_urls_of(&self, bootstrap_peers: &[BootstrapPeer]) -> Vec<Vec<String>> {
        let is_among =
            |other: &&InitialMember| bootstrap_peers.iter().any(|peer| peer.id().0 == other.id);
        self.other_bootstrap_peers().filter(is_among).map(|other| other.peer_urls.clone()).collect()
    }
}

fn distinct_peers(replies: Vec<AdmissionReply>) -> Vec<BootstrapPeer> {
    let mut bootstrap_peers: Vec<BootstrapPeer> = Vec::new();
    for reply in replies {
        if let Ok(AdmissionResponse::BootstrapPeer(peer)) = reply
            && bootstrap_peers.iter().all(|other| other.directory_id != peer.directory_id)
        {
            bootstrap_peers.push(peer);
        }
    }
    bootstrap_peers
}
