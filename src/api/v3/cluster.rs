//! `etcdserverpb.Cluster`: the member list, and membership changes.
//!
//! A request is validated here. The leader checks that the cluster keeps a quorum
//! (`raft::membership`), and the store checks the rest when the change is applied
//! (`store::members`). As in etcd, the responses have no revision.

use std::borrow::Cow;
use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use urd_base::error::Rejected;
use urd_base::ids::{MemberId, Revision};
use urd_base::url;
use urd_proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberListResponse, MemberUpdateRequest,
};
use urd_rpc::encoded::Encoded;
use urd_rpc::reply::Reply;
use urd_rpc::status::{Code, Status};
use urd_store::command::{Command, CommandKind, MemberAdd};
use urd_store::members::Members;

use super::kv::check_size;
use super::requests::decode;
use crate::member_changes::{new_voter, reconfigure};
use crate::node::{LogAccess, StateAccess};
use crate::read::WaitingRead;

const AUTO_PROMOTE_NEEDS_LEARNER: Status = Status {
    code: Code::InvalidArgument,
    message: Cow::Borrowed("etcdserver: urdAutoPromote is for learners: set isLearner, too"),
};

pub fn member_add<N: LogAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let validated = decode::<MemberAddRequest>(message).and_then(|request| {
        check_size(node, message)?;
        let mut peer_urls = checked_urls(&request.peer_urls)?;
        peer_urls.sort_unstable();
        if request.urd_auto_promote && !request.is_learner {
            return Err(AUTO_PROMOTE_NEEDS_LEARNER);
        }
        Ok(Command::MemberAdd(MemberAdd {
            is_learner: request.is_learner,
            auto_promotes: request.urd_auto_promote,
            ..new_voter(&**node, peer_urls)
        }))
    });
    reconfigure(node, validated, reply);
}

pub fn member_remove<N: LogAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    reconfigure(node, decode(message).map(Command::MemberRemove), reply);
}

pub fn member_promote<N: LogAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    reconfigure(node, decode(message).map(Command::MemberPromote), reply);
}

/// Proposes `MemberUpdate` as an ordinary entry, since it changes no voter or learner. As in etcd,
/// the URLs are not sorted.
pub fn member_update<N: LogAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let validated = decode::<MemberUpdateRequest>(message).and_then(|request| {
        check_size(node, message)?;
        checked_update(request, node.published().view.members())
    });
    match validated {
        Ok(request) => {
            node.propose(CommandKind::MemberUpdate, &request.encode_to_vec().into(), reply)
        }
        Err(status) => reply.fail(status),
    }
}

/// Validates the peer URLs of a `MemberUpdate`. As in etcd, "member not found" takes precedence
/// over invalid URLs. With valid URLs an unknown id passes, because `members` may be outdated: the
/// store checks the id later.
fn checked_update(
    request: MemberUpdateRequest,
    members: &Members,
) -> Result<MemberUpdateRequest, Status> {
    match checked_urls(&request.peer_urls) {
        Ok(peer_urls) => Ok(MemberUpdateRequest { peer_urls, ..request }),
        Err(_) if members.get(MemberId(request.id)).is_none() => {
            Err(Rejected::MemberNotFound.into())
        }
        Err(status) => Err(status),
    }
}

fn checked_urls(peer_urls: &[String]) -> Result<Vec<String>, Status> {
    if peer_urls.iter().any(|url| urd_settings::url_credentials::are_in(url)) {
        return Err(Rejected::MemberBadUrls.into());
    }
    url::peer_urls(peer_urls).map_err(|_| Rejected::MemberBadUrls.into())
}

pub fn member_list<N: LogAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    match decode::<MemberListRequest>(message) {
        Ok(request) if request.linearizable => {
            node.queue_linearizable_read(WaitingRead::MemberList(reply))
        }
        Ok(_) => answer_member_list(node, reply),
        Err(status) => reply.fail(status),
    }
}

pub fn answer_member_list<N: StateAccess>(node: &Rc<N>, reply: Box<dyn Reply>) {
    let published = node.published();
    let header = node.header_at(&published, Revision(0));
    let members = published.view.members().to_vec();
    reply.unary(Encoded::new(&MemberListResponse { header: Some(header), members }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_member_can_be_updated() {
        let update = |url: &str| {
            let request = MemberUpdateRequest { id: 7, peer_urls: vec![url.to_owned()] };
            checked_update(request, &Members::default())
        };
        assert_eq!(update("http://10.0.0.7:2380").unwrap().id, 7);
        assert_eq!(update("nowhere").unwrap_err(), Status::from(Rejected::MemberNotFound));
    }
}
