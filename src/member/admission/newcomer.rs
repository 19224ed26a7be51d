//! Decides how a data directory becomes a member: by bootstrapping a cluster, by joining one, or by
//! replacing a member that has lost its disk.
//!
//! The caller runs attempts. Each starts with [`Newcomer::begin`], and continues with
//! [`Newcomer::receive`] as long as the step is a request. Meanwhile [`Newcomer::respond`] serves
//! other newcomers. After each of these calls, a changed [record](Newcomer::record) must be durable
//! before anything is sent.

mod joining;
mod plan;
mod step;
mod survey;
mod verdict;
mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use urd_base::coverage::RarePath;
use urd_base::history::{DirectoryId, LogId, Origin, Timeline};
use urd_base::identity::MemberIdentity;
use urd_base::ids::{ClusterId, MemberId};
use urd_base::random::SplitMix64;

use self::joining::{Entry, RunningLog};
pub use self::plan::{NewcomerPlan, NewcomerRole};
pub use self::step::{AdmissionReply, Admitted, NewcomerStep};
use self::survey::Survey;
use self::verdict::Verdict;
pub use self::wait::{Absence, Peer, Wait};
use super::bootstrap::{Ballot, BootstrapDecision, Vote};
use super::messages::{AdmissionRequest, AdmissionResponse, BootstrapPeer, RunningMember};
use super::record::DirectoryIdentity;
use super::rejoin::RejoinRequest;

/// Far more than a cluster has. Any process that reaches the peer port can name members.
const LISTED_PEERS_MAX: usize = 64;

/// How long an attempt waits for the remaining peers after a quorum has replied. One of them may be
/// far away, and have the cluster's data.
const SLOW_REPLY_WAIT: Duration = Duration::from_secs(3);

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
    /// Whom each attempt asks: the other initial members, and then all that a running member has
    /// listed, because `--initial-cluster` omits those that were added later.
    peers: Vec<Peer>,
    /// When enough bootstrap peers first responded.
    enough_peers_since: Option<Duration>,
    /// When a quorum had replied in the current attempt.
    quorum_replied_at: Option<Duration>,
    /// Peers that have reported that they do not run raft. A restorer does not wait for them again,
    /// because they close their ports while they restore.
    known_not_running: BTreeSet<MemberId>,
    has_met_cluster: bool,
    /// The last attempt has found a running member, so this process takes no part in a bootstrap.
    abstains: bool,
    /// A bootstrap peer, possibly this one, that has found the cluster running. It is remembered,
    /// because the remedy is to restart it.
    witness: Option<String>,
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
            bootstrap_vote: Some(vote),
            ..DirectoryIdentity::new(record.directory_id)
        };
        Self {
            peers: plan.other_initial_members().map(Peer::from).collect(),
            has_met_cluster: false,
            plan,
            record,
            phase: Phase::Status,
            random: SplitMix64::new(random),
            enough_peers_since: None,
            quorum_replied_at: None,
            known_not_running: BTreeSet::new(),
            abstains: false,
            witness: None,
        }
    }

    pub fn record(&self) -> &DirectoryIdentity {
        &self.record
    }

    /// The only cluster that this newcomer would join. `None` if any will do.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.plan.cluster(&self.record)
    }

    pub fn begin(&mut self) -> NewcomerStep {
        self.phase = Phase::Status;
        self.quorum_replied_at = None;
        let peers = self.peers.iter().map(|peer| peer.urls.clone()).collect();
        NewcomerStep::Ask { peers, request: AdmissionRequest::Status }
    }

    /// Takes note of a member that has dialed this address. Another cluster may list it too.
    pub fn hear_from(&mut self, running: &RunningMember) {
        if running.cluster == self.plan.identity.cluster {
            self.add_peers_of(running);
        }
    }

    /// The leader has committed the change that `request` asked for.
    pub fn granted(&mut self, request: &RejoinRequest) {
        if request.keeps_id {
            RarePath::CommittedProof.mark_test_coverage();
            // Not earlier, because another attempt to start over computes the same id.
            self.record.directory_id = DirectoryId(request.directory_id);
        }
    }

    pub fn respond(&mut self, request: &AdmissionRequest) -> AdmissionResponse {
        match self.plan.role {
            NewcomerRole::BootstrapPeer => {
                if !self.abstains {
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
        if !matches!(self.phase, Phase::Status) || !self.survey(replies).has_quorum() {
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
            Phase::Status => self.after_status(&replies, now, find_own_id),
            Phase::Prepare { ballot, responders } => {
                self.after_prepare(ballot, &responders, replies)
            }
            Phase::Accept { ballot, bootstrap } => self.after_accept(ballot, bootstrap, replies),
        }
    }

    fn survey<'a>(&'a self, replies: &'a [AdmissionReply]) -> Survey<'a> {
        Survey {
            plan: &self.plan,
            record: &self.record,
            peers: &self.peers,
            replies,
            known_not_running: &self.known_not_running,
            has_met_cluster: self.has_met_cluster,
        }
    }

    fn expects_data(&self) -> bool {
        self.plan.expects_data || self.has_met_cluster
    }

    fn add_peers_of(&mut self, running: &RunningMember) {
        let own = self.plan.own_initial_member().map(Peer::from);
        for listed in running.members.iter().map(Peer::from) {
            let is_new = !self.peers.iter().chain(&own).any(|it| it.shares_url_with(&listed));
            let has_room = self.peers.len() < self.plan.bootstrap_peers.len() + LISTED_PEERS_MAX;
            if is_new && has_room && !listed.urls.is_empty() {
                RarePath::ListedPeer.mark_test_coverage();
                self.peers.push(listed);
            }
        }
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
            expects_data: self.expects_data(),
        }
    }

    fn after_status(
        &mut self,
        replies: &[AdmissionReply],
        now: Duration,
        find_own_id: impl FnOnce(&RunningMember) -> Option<MemberId>,
    ) -> NewcomerStep {
        self.remember(replies);
        if replies.len() < self.peers.len() {
            return NewcomerStep::Wait(Wait::Briefly);
        }
        let verdict = self.survey(replies).decide(find_own_id);
        if matches!(verdict, Verdict::Bootstrap(_) | Verdict::Step(NewcomerStep::Restore))
            && now < *self.enough_peers_since.get_or_insert(now) + self.plan.patience
        {
            return NewcomerStep::Wait(Wait::Briefly);
        }
        match verdict {
            Verdict::Step(step) => step,
            Verdict::Enter(Entry { member, directory }, log) => {
                self.record.directory_id = directory;
                self.enter(member, &log)
            }
            Verdict::Bootstrap(others) => self.begin_paxos(others),
        }
    }

    /// Keeps what later attempts need to know of these `replies`.
    fn remember(&mut self, replies: &[AdmissionReply]) {
        let running: Vec<_> = self.survey(replies).running().map(|(_, it)| it.clone()).collect();
        for member in &running {
            self.add_peers_of(member);
        }
        self.abstains = !running.is_empty();
        self.has_met_cluster |= self.abstains;
        for (peer, reply) in self.peers.iter().zip(replies) {
            match reply {
                Ok(AdmissionResponse::BootstrapPeer(it))
                    if it.vote.identity.cluster == self.plan.identity.cluster =>
                {
                    self.known_not_running.insert(peer.id);
                    if it.expects_data {
                        self.witness.get_or_insert_with(|| peer.name.clone());
                    }
                }
                Ok(AdmissionResponse::Restoring | AdmissionResponse::Joining) => {
                    self.known_not_running.insert(peer.id);
                }
                _ => {}
            }
        }
        if self.expects_data() {
            self.witness = self.plan.own_initial_member().map(|own| own.name.clone());
        }
    }

    /// Binds this directory to `log`, and decides whether it needs a snapshot.
    fn enter(&mut self, member: MemberId, log: &RunningLog) -> NewcomerStep {
        let RunningMember { cluster, handshake_identity, members, .. } = &log.most_advanced;
        let identity = MemberIdentity { cluster: *cluster, member };
        let log_began_with_own_data = match log.bootstrap() {
            Some(bootstrap) => self.record.has_first_data_of(bootstrap),
            // A log of an earlier release or of etcd is assumed to have begun empty. This directory
            // is empty too, because a restored one does not fit such a log.
            None => log.id().is_none_or(|id| id.assigned_by_upgrade),
        };
        let is_bootstrap_peer =
            self.plan.role != NewcomerRole::Joiner && identity == self.plan.identity;
        let needs_snapshot = self.record.restored_from.is_none()
            && !(is_bootstrap_peer
                && log_began_with_own_data
                && log.has_initial_voters(&self.plan));
        let directory_ids = handshake_identity.directory_ids.clone();
        self.record.admit(log.id(), directory_ids, log.bootstrap().cloned());
        let snapshot_sources = needs_snapshot.then(|| members.clone());
        NewcomerStep::Admitted(Admitted { identity, snapshot_sources })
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
        if own_state.vote.promised != Some(ballot)
            || !self.plan.may_bootstrap(&self.record, &promised)
        {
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
            RarePath::WaitForMetCluster.mark_test_coverage();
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
            first_revision: None,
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
        if accepted.len() < self.plan.majority() || names_other_disk {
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
        let others = self.plan.other_initial_members();
        let among = others.filter(|other| bootstrap_peers.iter().any(|it| it.id().0 == other.id));
        among.map(|other| other.peer_urls.clone()).collect()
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
