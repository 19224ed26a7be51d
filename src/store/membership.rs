//! Applies changes of the members, the cluster version and an enabled downgrade.

use std::sync::Arc;

use urd_base::error::Rejected;
use urd_base::history::{DiskId, LogId, Origin, Timeline};
use urd_base::ids::{Index, MemberId, Term};
use urd_base::random::SplitMix64;
use urd_base::version::{Feature, UNDERSTOOD, Version};
use urd_engine::Engine;
use urd_proto::etcdserverpb::{
    DowngradeResponse, MemberAddResponse, MemberPromoteResponse, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};

use super::command::{Command, Downgrade, MemberAdd};
use super::history::write_disk;
use super::keys;
use super::members::{FIRST_INDEX, FIRST_TERM, Member, Members, is_removed, remove, write};
use super::outcome::{Outcome, Response};
use super::store::Store;
use super::v2::meta::Numbers;
use super::view::View;

struct Change<'a> {
    engine: &'a mut Engine,
    /// The cluster's members before this membership change is applied.
    members: &'a Members,
}

impl Change<'_> {
    fn find(&self, id: u64) -> Result<&Member, Rejected> {
        self.members.get(MemberId(id)).ok_or(Rejected::MemberNotFound)
    }

    fn add(&mut self, request: &MemberAdd) -> Result<Member, Rejected> {
        let MemberAdd { id, ref peer_urls, is_learner, learners_max, auto_promotes, .. } = *request;
        if id == 0 || is_removed(self.engine, MemberId(id)) {
            return Err(Rejected::MemberNotFound);
        }
        if self.members.get(MemberId(id)).is_some() {
            return Err(Rejected::MemberExists);
        }
        if self.members.have_url(request.replaces, peer_urls) {
            return Err(Rejected::PeerUrlExists);
        }
        let learners = self.members.iter().filter(|member| member.is_learner).count() as u64;
        if is_learner && learners >= learners_max {
            return Err(Rejected::TooManyLearners);
        }
        if request.replaces != 0 {
            self.remove(request.replaces)?;
        }
        if let Some(disk) = DiskId::unless_zero(request.disk) {
            write_disk(self.engine, MemberId(id), disk);
        }
        let member = Member {
            id,
            peer_ur_ls: peer_urls.clone(),
            is_learner,
            urd_auto_promote: is_learner && auto_promotes,
            ..Member::default()
        };
        write(self.engine, &member);
        Ok(member)
    }

    /// Removes a member, unless it is the last voter: raft needs at least one.
    fn remove(&mut self, id: u64) -> Result<(), Rejected> {
        let member = self.find(id)?;
        if !member.is_learner && self.members.voters().count() == 1 {
            return Err(Rejected::LastVoter);
        }
        remove(self.engine, MemberId(id));
        Ok(())
    }

    fn promote(&mut self, id: u64) -> Result<(), Rejected> {
        let member = self.find(id)?;
        if !member.is_learner {
            return Err(Rejected::MemberNotLearner);
        }
        let member = Member { is_learner: false, urd_auto_promote: false, ..member.clone() };
        write(self.engine, &member);
        Ok(())
    }

    fn update(&mut self, request: &MemberUpdateRequest) -> Result<(), Rejected> {
        let member = self.find(request.id)?;
        if self.members.have_url(request.id, &request.peer_ur_ls) {
            return Err(Rejected::PeerUrlExists);
        }
        let member = Member { peer_ur_ls: request.peer_ur_ls.clone(), ..member.clone() };
        write(self.engine, &member);
        Ok(())
    }

    fn raise_version(&mut self, to: Version) {
        if to > self.members.version() {
            self.engine.insert(keys::VERSION_KEY, &[to.0]);
        }
    }

    /// Enables a downgrade, or ends it if the request has no target.
    fn downgrade(&mut self, request: &Downgrade) -> Result<(), Rejected> {
        if request.target.is_empty() {
            self.engine.remove(keys::DOWNGRADE_KEY);
        } else if self.members.downgrade().is_some() {
            return Err(Rejected::DowngradeInProgress);
        } else {
            self.engine.insert(keys::DOWNGRADE_KEY, request.target.as_bytes());
        }
        Ok(())
    }

    fn publish(&mut self, published: &Member) -> Result<(), Rejected> {
        let member = self.find(published.id)?;
        let name = published.name.clone();
        let client_ur_ls = published.client_ur_ls.clone();
        let member = Member { name, client_ur_ls, ..member.clone() };
        write(self.engine, &member);
        Ok(())
    }
}

impl Store {
    pub(super) fn change_members(&mut self, command: &Command) -> Outcome {
        let before = Arc::clone(&self.state.members);
        let mut change = Change { engine: &mut self.engine, members: &before };
        // Responses about members carry no revision. The API layer fills in the header.
        let header = None;
        let mut response = match command {
            Command::MemberAdd(request) => {
                let member = Some(change.add(request)?);
                Response::MemberAdd(MemberAddResponse { header, member, members: Vec::new() })
            }
            Command::MemberRemove(request) => {
                change.remove(request.id)?;
                Response::MemberRemove(MemberRemoveResponse { header, members: Vec::new() })
            }
            Command::MemberPromote(request) => {
                change.promote(request.id)?;
                Response::MemberPromote(MemberPromoteResponse { header, members: Vec::new() })
            }
            Command::MemberUpdate(request) => {
                change.update(request)?;
                Response::MemberUpdate(MemberUpdateResponse { header, members: Vec::new() })
            }
            Command::MemberPublish(member) => {
                change.publish(member)?;
                Response::MemberPublish
            }
            Command::ClusterVersion(request) => {
                change.raise_version(request.version());
                Response::ClusterVersion
            }
            Command::Identify(request) => {
                request.apply(change.engine, before.recorded());
                Response::ClusterVersion
            }
            Command::Downgrade(request) => {
                change.downgrade(request)?;
                let header = crate::encoding::header(self.state.meta.revision);
                let version = request.version.clone();
                Response::Downgrade(DowngradeResponse { header, version })
            }
            _ => unreachable!("invariant: the caller hands over requests about members"),
        };
        self.read_members();
        match &mut response {
            Response::MemberAdd(MemberAddResponse { members, .. })
            | Response::MemberRemove(MemberRemoveResponse { members, .. })
            | Response::MemberPromote(MemberPromoteResponse { members, .. })
            | Response::MemberUpdate(MemberUpdateResponse { members, .. }) => {
                *members = self.state.members.to_vec();
            }
            _ => {}
        }
        Ok(response)
    }

    pub(super) fn read_members(&mut self) {
        let members = Members::read(&self.engine).expect("invariant: they were written here");
        self.state.members = Arc::new(members);
    }

    /// The members as of the last applied entry, published or not.
    pub fn members(&self) -> &Members {
        &self.state.members
    }

    /// Gives an empty store the initial members of a new cluster, at index 1 and term 1.
    pub fn bootstrap(&mut self, members: &[Member]) {
        assert!(
            self.applied() == Index(0) && self.state.members.is_empty(),
            "invariant: the store is empty"
        );
        self.set_members(members);
        self.state.v2 = Numbers::of_cluster(members.len());
        self.begin_at(FIRST_INDEX, FIRST_TERM);
        self.publish();
    }

    /// Replaces all members, and forgets the removed ones, to begin a new cluster with this store. Readers see the change at
    /// once. Sets the highest cluster version of this release, which all new members must understand. The data
    /// [leave their timeline](Store::branch_off).
    pub fn begin_cluster(&mut self, members: &[Member]) {
        self.engine.remove_range(keys::MEMBERS_BEGIN, keys::MEMBERS_END);
        self.engine.insert(keys::VERSION_KEY, &[UNDERSTOOD.highest.0]);
        self.engine.remove(keys::DOWNGRADE_KEY);
        if self.state.v2 == Numbers::default() {
            self.state.v2 = Numbers::of_cluster(members.len());
        }
        members.iter().for_each(|member| write(&mut self.engine, member));
        self.branch_off();
    }

    /// Sets up a store converted from etcd's files with etcd's members, to continue the raft log after `index` and `term`. The
    /// cluster version is a constant, so that members agree on it even if different Urd releases convert their files.
    pub fn continue_cluster(
        &mut self,
        members: &[Member],
        removed: &[MemberId],
        (index, term): (Index, Term),
    ) {
        removed.iter().for_each(|id| remove(&mut self.engine, *id));
        self.engine.insert(keys::VERSION_KEY, &[Feature::EntriesOfEtcd.needs().0]);
        self.begin_at(index, term);
        self.set_members(members);
    }

    /// Sets and publishes the members of a store that has none: a new store, or one from a release that did not store members.
    pub fn set_members(&mut self, members: &[Member]) {
        assert!(self.state.members.is_empty(), "invariant: the store has no members");
        members.iter().for_each(|member| write(&mut self.engine, member));
        self.read_members();
        self.publish();
    }

    /// Whether a member was removed, as of the last applied entry.
    pub fn is_removed(&self, id: MemberId) -> bool {
        is_removed(&self.engine, id)
    }

    /// Keeps `member` as the only member, marks the others as removed, and begins a timeline and a log, whose ids are drawn from
    /// `random`. No raft entry records this change, so the caller must make a checkpoint before any other write.
    pub fn force_new_cluster(&mut self, member: &Member, random: u64) {
        for other in self.state.members.to_vec().iter().filter(|other| other.id != member.id) {
            remove(&mut self.engine, MemberId(other.id));
        }
        self.engine.remove(&keys::removed(MemberId(member.id)));
        let member = Member { is_learner: false, urd_auto_promote: false, ..member.clone() };
        write(&mut self.engine, &member);
        self.branch_off();
        let mut random = SplitMix64::new(random);
        let drawn = Origin::from_random(random.draw());
        let origin = self.members().history().map_or(drawn, |history| history.origin);
        self.found(LogId {
            origin,
            timeline: Timeline::from_random(random.draw()),
            is_late: false,
        });
    }
}

impl View {
    pub fn is_removed(&self, id: MemberId) -> bool {
        is_removed(self.snapshot(), id)
    }
}
