//! The leader's side of a join: records the directory of a member that has never served, or with
//! `--auto-rejoin` replaces a member that has lost its disk.
//!
//! For a replacement, one entry removes the former member, and adds a learner with its peer URLs
//! and the new disk. So a kill at any moment leaves either of the two, and the newcomer finds
//! itself by its disk. The learner promotes itself if the former member was a voter.
//!
//! The request needs no membership. So the leader must have the flag too, and it adds no address
//! that the cluster did not have.

use urd_base::history::DirectoryId;
use urd_base::identity::added_member_id;
use urd_base::ids::MemberId;
use urd_base::url::{self, Url};
use urd_store::command::MemberAdd;
use urd_store::history::Identify;
use urd_store::members::{Member, Members, has_run, is_started};

use super::handshake_identity::HandshakeIdentity;

/// A newcomer's request to the leader.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RejoinRequest {
    /// The member that the newcomer has found with its peer URLs, or 0. A request that arrives late
    /// replaces no successor.
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, repeated, tag = "3")]
    pub peer_urls: Vec<String>,
    /// The newcomer's directory id.
    #[prost(fixed64, tag = "2001")]
    pub directory_id: u64,
    /// The newcomer asks to keep the id `member`, and to have its directory recorded.
    #[prost(bool, tag = "2002")]
    pub keeps_id: bool,
}

/// The change that the leader must propose.
#[derive(Clone, Debug, PartialEq)]
pub enum RejoinChange {
    /// Record the directory of a member.
    Record(Identify),
    Replace(MemberAdd),
    /// The member was added meanwhile, and the newcomer will find it at its next attempt.
    Nothing,
}

/// Why a [`RejoinRequest`] is refused for now. In the texts, "it" is the member that decides.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RejoinRefusal {
    #[error("it is not the leader")]
    NotLeader,
    #[error("no member has these peer URLs: add it with `member add`")]
    NotListed,
    #[error("member {0} has these peer URLs now")]
    UrlsTaken(MemberId),
    #[error("it runs without --auto-rejoin")]
    AutoRejoinDisabled,
    #[error("it has added this member less than a second ago")]
    JustAdded,
    #[error("the request names no disk")]
    NoDirectoryId,
    #[error("it knows a disk of member {0}")]
    DirectoryKnown(MemberId),
    #[error("the member with these peer URLs has the name {0}")]
    NameMismatch(String),
    #[error("the former member {0} still answers")]
    StillConnected(MemberId),
    #[error("too few other members are connected")]
    NoQuorum,
}

/// The state of a member at which a [`RejoinRequest`] arrives.
pub struct RejoinLeader<'a> {
    pub own: MemberId,
    pub leads: bool,
    /// Whether this member has `--auto-rejoin`.
    pub rejoins: bool,
    pub members: &'a Members,
    pub handshake_identity: &'a HandshakeIdentity,
    /// The other members that this one is connected with.
    pub connected: &'a [MemberId],
    pub unix_seconds: u64,
}

impl RejoinLeader<'_> {
    pub fn plan_change(&self, request: &RejoinRequest) -> Result<RejoinChange, RejoinRefusal> {
        // The commit is the proof for a directory, so any member may propose it. A newcomer may be
        // unable to reach the leader.
        if !self.leads && !request.keeps_id {
            return Err(RejoinRefusal::NotLeader);
        }
        let former = find_by_peer_urls(self.members.iter(), &request.peer_urls)
            .ok_or(RejoinRefusal::NotListed)?;
        let id = MemberId(former.id);
        if request.member != 0 && request.member != former.id {
            return Err(RejoinRefusal::UrlsTaken(id));
        }
        if request.keeps_id {
            return self.record_directory(former, request.directory_id);
        }
        if !self.rejoins {
            return Err(RejoinRefusal::AutoRejoinDisabled);
        }
        // A newcomer sends no member id if it found no member with its URLs.
        if request.member == 0 {
            return Ok(RejoinChange::Nothing);
        }
        self.check_replaceable(former, &request.name)?;
        let mut peer_urls = former.peer_urls.clone();
        peer_urls.sort_unstable();
        let add = MemberAdd {
            id: added_member_id(&peer_urls, self.unix_seconds).0,
            peer_urls,
            is_learner: true,
            // `--max-learners` must not prevent the replacement.
            learners_max: self.members.len() as u64 + 1,
            auto_promotes: !former.is_learner || former.urd_auto_promote,
            replaces: former.id,
            directory_id: request.directory_id,
        };
        // The new id is a hash of the peer URLs and the current second.
        if add.id == former.id {
            return Err(RejoinRefusal::JustAdded);
        }
        Ok(RejoinChange::Replace(add))
    }

    /// A member that has never served may start over, on a successor of its former directory.
    fn record_directory(
        &self,
        member: &Member,
        directory_id: u64,
    ) -> Result<RejoinChange, RejoinRefusal> {
        let id = MemberId(member.id);
        let directory_id =
            DirectoryId::unless_zero(directory_id).ok_or(RejoinRefusal::NoDirectoryId)?;
        let former = self.handshake_identity.directory_ids.get(&id);
        if has_run(member) || former.is_some_and(|it| !directory_id.succeeds(*it)) {
            return Err(RejoinRefusal::DirectoryKnown(id));
        }
        self.check_quorum_without(id)?;
        Ok(RejoinChange::Record(Identify::default().with_directory_ids([(id, directory_id)])))
    }

    /// Checks that `former` may be replaced by the process `name`, which claims to be that member
    /// with a new disk.
    fn check_replaceable(&self, former: &Member, name: &str) -> Result<(), RejoinRefusal> {
        if is_started(former) && former.name != name {
            return Err(RejoinRefusal::NameMismatch(former.name.clone()));
        }
        self.check_quorum_without(MemberId(former.id))
    }

    fn check_quorum_without(&self, id: MemberId) -> Result<(), RejoinRefusal> {
        let is_up = |voter: MemberId| voter == self.own || self.connected.contains(&voter);
        if is_up(id) {
            return Err(RejoinRefusal::StillConnected(id));
        }
        if !self.members.has_majority(is_up) {
            return Err(RejoinRefusal::NoQuorum);
        }
        Ok(())
    }
}

pub(super) fn find_by_peer_urls<'a>(
    mut members: impl Iterator<Item = &'a Member>,
    urls: &[String],
) -> Option<&'a Member> {
    let parse = |texts: &[String]| -> Vec<Url> {
        texts.iter().filter_map(|text| Url::parse(text).ok()).collect()
    };
    let urls = parse(urls);
    members.find(|member| !urls.is_empty() && url::are_equivalent(&parse(&member.peer_urls), &urls))
}
