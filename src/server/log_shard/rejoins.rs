//! Serves the requests of newcomers: proposes what the [leader
//! decides](urd_member::admission::rejoin).

use std::cell::OnceCell;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::Mutex;
use urd_api::node::{LogAccess, StateAccess, Tasks};
use urd_base::ids::MemberId;
use urd_member::admission::rejoin::{RejoinChange, RejoinLeader, RejoinRequest};
use urd_peer::{DirectoryRecords, PeerTransport};
use urd_rpc::reply::response_to;
use urd_shard::ServerShard;
use urd_start::admission_io::roster::Roster;
use urd_start::member_list;
use urd_store::command::{BatchBuilder, Command, CommandKind};

/// The leader's side of a join.
pub struct Rejoins {
    shard: Rc<ServerShard>,
    roster: Rc<Roster>,
    /// Whether this member has `--auto-rejoin`. Otherwise it only records the directory of a
    /// member that has never served.
    may_replace_members: bool,
    pub transport: OnceCell<Weak<PeerTransport>>,
    /// Held while a request is handled.
    request_lock: Mutex<()>,
}

impl Rejoins {
    pub fn new(shard: &Rc<ServerShard>, roster: &Rc<Roster>, may_replace_members: bool) -> Self {
        Self {
            shard: Rc::clone(shard),
            roster: Rc::clone(roster),
            may_replace_members,
            transport: OnceCell::new(),
            request_lock: Mutex::new(()),
        }
    }

    /// Handles a newcomer's request to take a member's place. Returns the member list after the
    /// change, or the reason for refusing, in which "it" is this member.
    pub async fn respond(self: Rc<Self>, body: Bytes) -> Result<Bytes, String> {
        let _request_guard =
            self.request_lock.try_lock().map_err(|_| "it is already replacing a member")?;
        let request = RejoinRequest::decode(body).map_err(|error| error.to_string())?;
        match self.decide(&request)? {
            RejoinChange::Nothing => {}
            RejoinChange::Record(disk) => self.propose(&Command::Identify(disk)).await?,
            RejoinChange::Replace(add) => {
                let member = MemberId(add.replaces);
                tracing::warn!(%member, new.name = request.name, "replacing a member that has lost its data");
                self.propose(&Command::MemberAdd(add)).await?;
            }
        }
        let members = self.shard.published().view.members().to_vec();
        Ok(member_list::encode_response(self.shard.state().identity.cluster, members))
    }

    fn decide(&self, request: &RejoinRequest) -> Result<RejoinChange, String> {
        let published = self.shard.published();
        let own_id = self.shard.state().identity.member;
        let transport = self.transport.get().and_then(Weak::upgrade).ok_or("it is stopping")?;
        let members = published.view.members();
        let ids = members.iter().map(|member| MemberId(member.id));
        let connected: Vec<MemberId> = ids.filter(|id| transport.answers(*id)).collect();
        let leader_state = RejoinLeader {
            own: own_id,
            leads: published.leader == Some(own_id),
            rejoins: self.may_replace_members,
            members,
            handshake_identity: &self.roster.handshake_identity(),
            connected: &connected,
            unix_seconds: self.shard.unix_seconds(),
        };
        leader_state.plan_change(request).map_err(|refusal| refusal.to_string())
    }

    /// Waits for the outcome. `Identify` is an ordinary entry; a replacement is a membership change.
    async fn propose(&self, command: &Command) -> Result<(), String> {
        let response = if let Command::Identify(request) = command {
            let message = request.encode_to_vec().into();
            response_to(|reply| self.shard.propose(CommandKind::Identify, &message, reply)).await
        } else {
            response_to(|reply| {
                self.shard.reconfigure(BatchBuilder::of_command(command).finish(), reply)
            })
            .await
        };
        response.map(drop).map_err(|status| status.message.to_string())
    }
}
