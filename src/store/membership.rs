//! Applies changes of the members, the cluster version and an enabled downgrade.

use urd_base::error::Rejected;
use urd_base::history::DirectoryId;
use urd_base::ids::MemberId;
use urd_base::version::Version;
use urd_engine::{Checked, Engine};
use urd_proto::etcdserverpb::{
    DowngradeResponse, MemberAddResponse, MemberPromoteResponse, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};

use super::command::{Command, Downgrade, MemberAdd};
use super::failure::RequestFailure;
use super::history::record_directory_id;
use super::keys;
use super::members::{Member, Members, remove_member, write_member};
use super::outcome::CommandResponse;
use super::state::StoreState;

struct MembershipEditor<'a> {
    engine: &'a mut Engine,
    /// The cluster's members before this membership change is applied.
    members: &'a Members,
}

impl MembershipEditor<'_> {
    fn find(&self, id: u64) -> Result<&Member, Rejected> {
        self.members.get(MemberId(id)).ok_or(Rejected::MemberNotFound)
    }

    /// A member that replaces another may take over its peer URLs.
    fn add(&mut self, request: &MemberAdd) -> Result<(), RequestFailure> {
        let MemberAdd { id, ref peer_urls, is_learner, learners_max, auto_promotes, .. } = *request;
        // 0 is not a valid id, and the id of a removed member is never used again.
        if id == 0 || self.members.is_removed(MemberId(id)) {
            return Err(Rejected::MemberNotFound.into());
        }
        if self.members.get(MemberId(id)).is_some() {
            return Err(Rejected::MemberExists.into());
        }
        if self.members.is_peer_url_taken(request.replaces, peer_urls) {
            return Err(Rejected::PeerUrlExists.into());
        }
        // A replaced learner counts too. The proposer of a replacement sets `learners_max` above
        // the number of members.
        let learner_count = self.members.iter().filter(|member| member.is_learner).count() as u64;
        if is_learner && learner_count >= learners_max {
            return Err(Rejected::TooManyLearners.into());
        }
        if request.replaces != 0 {
            self.remove(request.replaces)?;
        }
        if let Some(directory_id) = DirectoryId::unless_zero(request.directory_id) {
            record_directory_id(self.engine, MemberId(id), directory_id)?;
        }
        let member = Member {
            id,
            peer_urls: peer_urls.clone(),
            is_learner,
            urd_auto_promote: is_learner && auto_promotes,
            ..Member::default()
        };
        write_member(self.engine, &member)?;
        Ok(())
    }

    /// Removes a member, unless it is the last voter: raft needs at least one.
    fn remove(&mut self, id: u64) -> Result<(), RequestFailure> {
        let member = self.find(id)?;
        if !member.is_learner && self.members.voters().count() == 1 {
            return Err(Rejected::LastVoter.into());
        }
        remove_member(self.engine, MemberId(id))?;
        Ok(())
    }

    fn promote(&mut self, id: u64) -> Result<(), RequestFailure> {
        let member = self.find(id)?;
        if !member.is_learner {
            return Err(Rejected::MemberNotLearner.into());
        }
        let member = Member { is_learner: false, urd_auto_promote: false, ..member.clone() };
        write_member(self.engine, &member)?;
        Ok(())
    }

    fn update_peer_urls(&mut self, request: &MemberUpdateRequest) -> Result<(), RequestFailure> {
        let member = self.find(request.id)?;
        if self.members.is_peer_url_taken(request.id, &request.peer_urls) {
            return Err(Rejected::PeerUrlExists.into());
        }
        let member = Member { peer_urls: request.peer_urls.clone(), ..member.clone() };
        write_member(self.engine, &member)?;
        Ok(())
    }

    fn raise_version(&mut self, version: Version) -> Checked<()> {
        if version > self.members.version() {
            self.engine.insert(keys::VERSION_KEY, &[version.0])?;
        }
        Ok(())
    }

    /// Enables a downgrade, or ends it if the request has no target.
    fn downgrade(&mut self, request: &Downgrade) -> Result<(), RequestFailure> {
        if request.target.is_empty() {
            self.engine.remove(keys::DOWNGRADE_KEY)?;
        } else if self.members.downgrade().is_some() {
            return Err(Rejected::DowngradeInProgress.into());
        } else {
            self.engine.insert(keys::DOWNGRADE_KEY, request.target.as_bytes())?;
        }
        Ok(())
    }

    /// Stores the name and the client URLs that a member announces after its start.
    fn publish_attributes(&mut self, published: &Member) -> Result<(), RequestFailure> {
        let member = self.find(published.id)?;
        let member = Member {
            name: published.name.clone(),
            client_urls: published.client_urls.clone(),
            ..member.clone()
        };
        write_member(self.engine, &member)?;
        Ok(())
    }
}

/// Applies a request about the members, the cluster version, the history or a downgrade.
pub(super) fn apply(
    engine: &mut Engine,
    state: &mut StoreState,
    command: &Command,
) -> Result<CommandResponse, RequestFailure> {
    let mut editor = MembershipEditor { engine, members: &state.members };
    match command {
        Command::MemberAdd(request) => editor.add(request)?,
        Command::MemberRemove(request) => editor.remove(request.id)?,
        Command::MemberPromote(request) => editor.promote(request.id)?,
        Command::MemberUpdate(request) => editor.update_peer_urls(request)?,
        Command::MemberPublish(member) => editor.publish_attributes(member)?,
        Command::ClusterVersion(request) => editor.raise_version(request.version())?,
        Command::Identify(request) => request.apply(editor.engine, editor.members.recorded())?,
        Command::Downgrade(request) => editor.downgrade(request)?,
        _ => unreachable!("invariant: the caller hands over requests about members"),
    }
    if let Command::Identify(request) = command {
        if let Some(now) = request.time() {
            state.close_gap(engine, now)?;
        }
        if request.passes_gap {
            state.pass_gap();
        }
    }
    state.reload_members(engine)?;
    Ok(response(state, command))
}

/// The response to a request that [`apply`] has accepted. `state` has its change.
fn response(state: &StoreState, command: &Command) -> CommandResponse {
    // Responses about members carry no revision. The API layer fills in the header.
    let header = None;
    let members = state.members.to_vec();
    match command {
        Command::MemberAdd(request) => {
            let member = state.members.get(MemberId(request.id)).cloned();
            CommandResponse::MemberAdd(MemberAddResponse { header, member, members })
        }
        Command::MemberRemove(_) => {
            CommandResponse::MemberRemove(MemberRemoveResponse { header, members })
        }
        Command::MemberPromote(_) => {
            CommandResponse::MemberPromote(MemberPromoteResponse { header, members })
        }
        Command::MemberUpdate(_) => {
            CommandResponse::MemberUpdate(MemberUpdateResponse { header, members })
        }
        Command::MemberPublish(_) => CommandResponse::MemberPublish,
        Command::Downgrade(request) => CommandResponse::Downgrade(DowngradeResponse {
            header: crate::encoding::header(state.meta.revision),
            version: request.version.clone(),
        }),
        // No client waits for these two, so they share a response without content.
        Command::ClusterVersion(_) | Command::Identify(_) => CommandResponse::ClusterVersion,
        _ => unreachable!("invariant: the caller hands over requests about members"),
    }
}
