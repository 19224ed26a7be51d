//! Takes messages and requests of other members from the transport. It responds itself if the
//! published data are enough, and hands everything else to the member.

use std::future::ready;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use crate::tasks::hashes::conversion::state::ConversionState;
use crate::tasks::hashes::conversion::statement;
use crate::tasks::hashes::hasher::Hasher;
use crate::tasks::member_reports;
use bytes::Bytes;
use prost::Message as _;
use raft::eraftpb::Message;
use tokio::sync::oneshot;
use urd_base::ids::{MemberId, Revision};
use urd_insight::member_report::ReportRequest;
use urd_member::PeerEvent;
use urd_member::admission::{AdmissionResponse, RunningMember};
use urd_member::peer_request::{PeerRequest, PeerRequestKind};
use urd_peer::{Handler, PeerRefusal, RefusalReason, ResponseFuture, SnapshotReader};
use urd_runtime as runtime;
use urd_shard::MemberShared;
use urd_shard::mesh::inbox::Inbox;
use urd_start::admission_io::announcements::Announcer;
use urd_start::admission_io::roster::Roster;
use urd_start::admission_io::wire;
use urd_start::member_list;
use urd_start::repair::restart::Restarter;

use super::rejoins::Rejoins;
use super::snapshots::SnapshotReceiver;

pub struct PeerService {
    pub inbox: Rc<Inbox>,
    pub shared: Arc<MemberShared>,
    pub snapshots: Rc<SnapshotReceiver>,
    pub hasher: Rc<Hasher>,
    pub conversion: Rc<ConversionState>,
    pub restarter: Arc<Restarter>,
    pub rejoins: Rc<Rejoins>,
    pub roster: Rc<Roster>,
    pub announcer: Rc<Announcer>,
}

impl Handler for PeerService {
    fn message(&self, message: Message) {
        self.inbox.push_peer(PeerEvent::Message(message));
    }

    fn unreachable(&self, peer: MemberId) {
        self.inbox.push_peer(PeerEvent::Unreachable(peer));
    }

    /// `from` is `None` for a process that is not a member.
    fn request(&self, from: Option<MemberId>, kind: u8, body: Bytes) -> ResponseFuture {
        let response = match (PeerRequestKind::from_byte(kind), from) {
            (Some(PeerRequestKind::Members), _) => self.list_members(&body),
            (Some(PeerRequestKind::Admission), _) => Ok(self.admission_response()),
            (Some(PeerRequestKind::Rejoin), _) => return self.respond_to_rejoin(body),
            (Some(PeerRequestKind::Differs), Some(_)) if self.conversion.is_unconfirmed() => {
                Err("this member is still comparing the data that it has converted from etcd")
            }
            // Another member has found that this member's data differ from a majority's.
            (Some(PeerRequestKind::Differs), Some(_)) => {
                self.restarter.stop_to_replace_data();
                Ok(Bytes::new())
            }
            (Some(PeerRequestKind::Hash), Some(_)) => return self.respond_with_hash(&body),
            (Some(PeerRequestKind::Report), Some(_)) => return self.respond_with_report(body),
            (Some(PeerRequestKind::Statement), Some(_)) => {
                let (shared, state) = (Arc::clone(&self.shared), Rc::clone(&self.conversion));
                return Box::pin(statement::respond(shared, state, body));
            }
            (Some(kind), Some(_)) => return self.forward_to_member(kind, body),
            (Some(_), None) => Err("only members may send this request"),
            (None, _) => Err("unknown kind of request"),
        };
        Box::pin(ready(response.map_err(str::to_owned)))
    }

    fn snapshot(&self, from: MemberId, header: Bytes, reader: SnapshotReader) {
        Rc::clone(&self.snapshots).receive(from, &header, reader);
    }

    fn refused(&self, refusal: &PeerRefusal) {
        if refusal.reason == RefusalReason::Removed {
            self.inbox.push_peer(PeerEvent::Removed);
        }
        // A process that is not a member yet gives this reason, too.
        if refusal.reason == RefusalReason::Stopping
            && let Some(member) = self.shared.publication.load().view.members().get(refusal.peer)
        {
            self.announcer.announce(member.clone(), self.admission_response());
        }
    }

    /// Whether to refuse connections of `member` because it was removed. Always false on a learner:
    /// a refusal stops `member`, and voters that do not know of the removal yet may still need its
    /// vote.
    fn was_removed(&self, member: MemberId) -> bool {
        let published = self.shared.publication.load();
        let is_learner = published.view.members().is_learner(self.shared.identity.member);
        published.view.members().is_removed(member) && !is_learner
    }

    fn leader(&self) -> Option<MemberId> {
        self.shared.publication.load().leader
    }
}

impl PeerService {
    fn respond_with_report(&self, body: Bytes) -> ResponseFuture {
        let shared = Arc::clone(&self.shared);
        let transport = self.rejoins.transport.get().and_then(Weak::upgrade);
        Box::pin(async move {
            let request = ReportRequest::decode(body).map_err(|error| error.to_string())?;
            let transport = transport.ok_or("the member is stopping")?;
            Ok(member_reports::respond(&shared, &transport, request).await.encode_to_vec().into())
        })
    }

    /// `body` contains only the request's format number.
    fn list_members(&self, body: &[u8]) -> Result<Bytes, &'static str> {
        if !member_list::is_request(body) {
            return Err("a request of another version");
        }
        let published = self.shared.publication.load();
        if published.view.members().is_empty() {
            return Err("this member has not joined the cluster yet");
        }
        Ok(member_list::encode_response(
            self.shared.identity.cluster,
            published.view.members().to_vec(),
        ))
    }

    /// What this member tells a newcomer about the cluster.
    fn admission_response(&self) -> Bytes {
        let published = self.shared.publication.load();
        let running =
            RunningMember::new(self.shared.identity, &self.roster.directory_identity(), &published);
        wire::encode_response(&AdmissionResponse::Running(running))
    }

    /// Serves `--auto-rejoin` in a detached task, so that its membership changes complete even if
    /// the requester gives up.
    fn respond_to_rejoin(&self, body: Bytes) -> ResponseFuture {
        let rejoins = Rc::clone(&self.rejoins);
        let (sender, response) = oneshot::channel();
        runtime::spawn_local(async { drop(sender.send(rejoins.respond(body).await)) }).detach();
        Box::pin(async { response.await.map_err(|_| "this member is stopping")? })
    }

    fn forward_to_member(&self, kind: PeerRequestKind, body: Bytes) -> ResponseFuture {
        let Some(request) = PeerRequest::decode(kind, body) else {
            return refuse("malformed request");
        };
        let (ticket, response) = self.inbox.expect_response();
        self.inbox.push_peer(PeerEvent::Request { ticket, request });
        Box::pin(async move {
            let response = response.await.map_err(|_| "this member is stopping".to_owned())?;
            Ok(response.encode())
        })
    }

    /// Hashes the key history up to the revision in `body`.
    fn respond_with_hash(&self, body: &[u8]) -> ResponseFuture {
        let Some(revision) = body.first_chunk::<8>().map(|bytes| i64::from_le_bytes(*bytes)) else {
            return refuse("malformed request for a hash");
        };
        let hash =
            self.hasher.hash(self.shared.publication.load().view.clone(), Revision(revision));
        Box::pin(async move { Ok(hash.await.map_err(|rejected| rejected.to_string())?.encode()) })
    }
}

fn refuse(reason: &'static str) -> ResponseFuture {
    Box::pin(ready(Err(reason.to_owned())))
}
