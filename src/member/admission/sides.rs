//! Decides which of two sides that have met stops serving. Each member judges only itself, from its
//! own handshake identity and the peer's.
//!
//! Terms and indexes prove nothing here, because an old copy can overtake the cluster. Neither do
//! ids, because a clone has them too. What a clone or a restore drill lacks is a member's address,
//! so each rule rests on one of two facts:
//!
//! - The peer is *in place*: this member has dialled it at the address that its list has for a
//!   started member.
//! - The peer has a *sighting*: it has earlier worked with a process at this member's address, and
//!   remembers its member list. However, a lab can use the host names of production for its own
//!   machines. So sightings at host names must cover a quorum of this side, and count only once a
//!   quorum of the peer's side has reached this member. A sole voter cannot wait for that, because it
//!   would take writes meanwhile.
//!
//! A verdict is never passed on: the operator may have abandoned the winning side since, and it
//! would stop a healthy cluster. Sides with nearly the same voters need no rule, since only one of
//! them can have a quorum.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use urd_base::history::{LogId, Timeline};
use urd_base::ids::MemberId;
use urd_store::members::{Member, is_started};

use super::handshake_identity::{HandshakeIdentity, IdentityMismatch};
use super::nonces::LastEtcdEntry;
use super::standing::{AddressHash, Seat, Standing, Whereabouts};
use crate::published::Published;
use crate::supersession::{Supersession, SupersessionCause};

const RIVALS_MAX: usize = 16;

/// A peer has run at `address` with a member list of this `generation`, which included the member
/// that saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Sighting {
    address: AddressHash,
    generation: u64,
}

/// What a data directory remembers of its member's handshakes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encounters {
    pub superseded: Option<Supersession>,
    /// Whether this member, or one that it has met, was reverted to etcd before its takeover.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub knows_of_revert: bool,
    /// The id that an admitted member has for this log, while this member has none.
    #[serde(skip)]
    pub log_of_peer: Option<LogId>,
    sightings: BTreeMap<MemberId, Sighting>,
    /// The timelines of other sides that have competed for this cluster's addresses.
    rivals: BTreeSet<Timeline>,
    /// The sightings at the time of `--force-new-cluster`.
    former_members: BTreeMap<MemberId, Sighting>,
    /// The timelines against which the operator has decided: the rivals at that time, or the source
    /// of a restored backup.
    overruled: BTreeSet<Timeline>,
    /// The side that each peer was on when this process last met it.
    #[serde(skip)]
    sides_met: BTreeMap<MemberId, Side>,
}

/// The timeline and the voters, on which the members of one side agree.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Side(Option<Timeline>, BTreeSet<MemberId>);

impl Side {
    fn of(standing: &Standing) -> Self {
        Self(standing.timeline, standing.voters().map(|seat| seat.id).collect())
    }
}

impl Encounters {
    /// For a backup of `timeline` that etcd's tools have restored. Its store records no parent,
    /// since its log is etcd's.
    #[must_use]
    pub fn after_restoring(timeline: Timeline) -> Self {
        Self { overruled: BTreeSet::from([timeline]), ..Self::default() }
    }

    /// What remains after `--force-new-cluster`. The flag may stay set for several starts.
    pub(super) fn after_forcing(mut self) -> Self {
        self.former_members.append(&mut self.sightings);
        self.overruled.append(&mut self.rivals);
        Self { superseded: None, ..self }
    }

    pub(super) fn standing(
        &self,
        member: MemberId,
        published: &Published,
        whereabouts: Whereabouts,
        last_etcd_entry: Option<LastEtcdEntry>,
    ) -> Standing {
        let members = published.view.members();
        let seat = |listed: &Member| {
            let id = MemberId(listed.id);
            let address = AddressHash::of(&listed.peer_urls);
            let sighted = self.sighted(id, address);
            Seat {
                id,
                address,
                is_voter: !listed.is_learner,
                is_started: is_started(listed),
                sighted,
            }
        };
        let branches = members.history().into_iter().flat_map(|history| &history.branches);
        Standing {
            member,
            has_leader: published.leader.is_some(),
            has_caught_up: published.serving.has_caught_up(),
            whereabouts,
            generation: members.generation(),
            timeline: members.history().map(|history| history.timeline),
            last_etcd_entry,
            knows_of_revert: self.knows_of_revert,
            is_superseded: self.superseded.is_some(),
            ancestors: branches.map(|it| it.parent).chain(self.overruled.iter().copied()).collect(),
            removed: members.removed().to_vec(),
            seats: members.iter().map(seat).collect(),
        }
    }

    fn sighted(&self, id: MemberId, address: AddressHash) -> Option<u64> {
        self.sightings.get(&id).filter(|it| it.address == address).map(|it| it.generation)
    }

    /// Records a meeting with `peer`, and returns whether this process has met a quorum of its side.
    fn count_towards_quorum(&mut self, own: &Standing, peer: &Standing) -> bool {
        let side = Side::of(peer);
        self.sides_met.retain(|id, _| own.seat(*id).or(peer.seat(*id)).is_some());
        self.sides_met.insert(peer.member, side.clone());
        let met = peer.voters().filter(|seat| self.sides_met.get(&seat.id) == Some(&side));
        2 * met.count() > peer.voters().count()
    }

    /// Judges an identity that the transport has received, whether or not it admits the sender.
    /// `is_at_recorded_address` means that the sender responds at the address which this member has
    /// for `peer_id`.
    pub fn meet(
        &mut self,
        own_identity: &HandshakeIdentity,
        peer_id: MemberId,
        peer_identity: &HandshakeIdentity,
        is_at_recorded_address: bool,
    ) {
        let (Some(own), Some(peer)) = (&own_identity.standing, &peer_identity.standing) else {
            return;
        };
        if self.superseded.is_some() || peer.is_superseded || own.member == peer.member {
            return;
        }
        let dialled_seat = if is_at_recorded_address { own.seat(peer_id) } else { None };
        // A member that was only added proves nothing: anything may still run at its address.
        let place = dialled_seat.filter(|seat| seat.is_started && !own.has_removed(peer));
        // The peer's own check of its address is enough for a sighting. It does not put the peer in
        // place, because a drill in another network may have the same address.
        let is_verified = |seat: &&Seat| peer.whereabouts.verified == Some(seat.address);
        let peer_seat = dialled_seat.or_else(|| own.seats.iter().find(is_verified));
        let has_met_quorum = self.count_towards_quorum(own, peer);
        let meeting = Meeting { own, peer, own_identity, place, has_met_quorum };
        let comparison = own_identity.check(own.member, peer.member, peer_identity);
        let is_other_log = matches!(comparison, Err(IdentityMismatch::History { .. }));
        let cause = if is_other_log {
            meeting.judge_other_log(&self.former_members)
        } else {
            meeting.judge_same_log(matches!(comparison, Err(IdentityMismatch::Fork { .. })))
        };
        self.superseded = cause.map(|cause| Supersession { by: peer.member, cause });
        let is_rival = cause.is_some() || (is_other_log && place.is_some());
        if is_rival && self.rivals.len() < RIVALS_MAX {
            self.rivals.extend(peer.timeline);
        }
        if comparison.is_ok() && peer.seat(own.member).is_some() {
            self.knows_of_revert |= peer.knows_of_revert;
            if own_identity.log.is_none() && own.seat(peer.member).is_some() {
                self.log_of_peer = self.log_of_peer.or(peer_identity.log);
            }
            // A joining member has no list until its snapshot arrives.
            let address = if own.seats.is_empty() && is_at_recorded_address {
                peer.address()
            } else {
                peer_seat.filter(|it| it.id == peer.member).map(|it| it.address)
            };
            self.sightings.retain(|id, _| !own.removed.contains(id));
            if let Some(address) = address {
                let generation =
                    peer.generation.max(self.sighted(peer.member, address).unwrap_or(0));
                self.sightings.insert(peer.member, Sighting { address, generation });
            }
        }
    }
}

struct Meeting<'a> {
    own: &'a Standing,
    peer: &'a Standing,
    own_identity: &'a HandshakeIdentity,
    /// The entry of this member's list at whose address the peer runs, if the peer is in place.
    place: Option<&'a Seat>,
    /// Whether a quorum of the peer's side has reached this process.
    has_met_quorum: bool,
}

impl Meeting<'_> {
    /// Whether this member's list is not a successor of one that had `generation` and included
    /// `member`.
    fn lacks_changes(&self, generation: u64, member: MemberId) -> bool {
        self.own.generation < generation || !self.own.knows(member)
    }

    /// The peer's sighting at the address of `seat`, which is in this member's list.
    fn sighting_at(&self, seat: &Seat) -> Option<&Seat> {
        let Standing { member, whereabouts, .. } = *self.own;
        self.peer.seats.iter().filter(|it| it.sighted.is_some()).find(|it| {
            let is_this_member = seat.id == member && it.id == member;
            it.address == seat.address
                || (is_this_member && whereabouts.advertised == Some(it.address))
        })
    }

    /// The peer's sighting at this member's address, if that speaks against this whole side. It
    /// does not if a cluster has only reused a machine of the peer's side for a new member.
    fn claim(&self) -> Option<&Seat> {
        let sighting = self.sighting_at(self.own.seat(self.own.member)?)?;
        let sighted_voters = self.own.voters().filter_map(|it| self.sighting_at(it)).count();
        let covers_quorum = 2 * sighted_voters > self.own.voters().count();
        let is_missed = sighting.id == self.own.member && self.peer.has_leader;
        let holds = if self.own.whereabouts.has_host_name {
            covers_quorum && (self.has_met_quorum || self.own.voters().count() == 1)
        } else {
            covers_quorum || is_missed
        };
        holds.then_some(sighting)
    }

    /// Finds out whether this side runs on old copies that have elected their own leader. Until
    /// then a copy can catch up.
    fn judge_same_log(&self, has_forked: bool) -> Option<SupersessionCause> {
        let Self { own, peer, .. } = *self;
        if own.outvotes(peer) {
            return None;
        }
        // The nonces of a very old copy show no fork. However, with the real leader it would have
        // caught up on the changes.
        if let Some(&Seat { id, sighted: Some(generation), .. }) = self.claim()
            && (has_forked || (own.has_caught_up && id == own.member))
            && self.lacks_changes(generation, peer.member)
        {
            return Some(SupersessionCause::OldCopy { generation });
        }
        // The cluster keeps no sighting of a removed member, and after a fork the transport does
        // not report the removal.
        let is_left_behind = self.place.is_some()
            && peer.has_removed(own)
            && peer.generation > own.generation
            && own.seats.iter().all(|seat| peer.knows(seat.id));
        if has_forked && is_left_behind {
            return Some(SupersessionCause::OldCopy { generation: peer.generation });
        }
        None
    }

    fn judge_other_log(
        &self,
        former_members: &BTreeMap<MemberId, Sighting>,
    ) -> Option<SupersessionCause> {
        let Self { own, peer, .. } = *self;
        // Members that were forced independently have removed each other, and meet if one adds a
        // member at the other's address.
        let former_address = former_members.get(&peer.member).map(|it| it.address);
        let is_other_survivor = own.has_removed(peer)
            && peer.has_removed(own)
            && former_address.is_some_and(|it| peer.whereabouts.verified == Some(it));
        let is_recovery = if peer.descends_from(own) {
            // A restored member without a timeline has never had a quorum, and so is not a cluster
            // yet.
            peer.timeline.is_some() && (self.place.is_some() || is_other_survivor)
        } else if own.descends_from(peer) && (is_other_survivor || !peer.has_removed(own)) {
            // The peer yields, unless its side has replaced this member, and so has abandoned this
            // recovery.
            false
        } else if peer.has_leader && own.has_leader && !own.outvotes(peer) && self.claim().is_some()
        {
            return Some(SupersessionCause::ForeignData);
        } else if is_other_survivor {
            let rank = |side: &Standing, other| {
                (side.voters().count(), side.lists_address_of(other), side.timeline)
            };
            peer.has_leader && rank(peer, own) > rank(own, peer)
        } else {
            // This side was bootstrapped without the peer, for example by a majority that lost its
            // disks, and the peer was then forced.
            let has_never_joined =
                |seat: &Seat| !self.own_identity.directory_ids.contains_key(&seat.id);
            peer.has_removed(own) && self.place.is_some_and(has_never_joined)
        };
        is_recovery.then_some(SupersessionCause::Recovery)
    }
}
