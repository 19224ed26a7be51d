//! The listening side of a handshake: decides whether to accept a connection.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use urd_base::ids::{ClusterId, MemberId};
use urd_base::limits;
use urd_base::race::after;
use urd_member::admission::{HandshakeIdentity, IdentityMismatch};

use super::address::PeerEndpoint;
use super::connection::{BrokenConnection, FrameStream};
use super::error::RefusalReason;
use super::frame::{self, ConnectionPurpose, Hello, PeerFrameKind};
use super::occupant::ProcessId;
use super::remote::{RemotePeer, RemotePeers, Standing};

const NON_MEMBER_CONNECTIONS_MAX: usize = 64;
/// Limits the peers that are not in this member's list.
const UNLISTED_PEERS_MAX: usize = 32;
/// How long a new process waits while this member asks who is at the recorded address.
const ADDRESS_CHECK_TIMEOUT: Duration = Duration::from_millis(1500);
/// The longest wait with slow name lookups. It spans a resolver's usual 5 s for a dead
/// name server.
const ADDRESS_LOOKUP_MAX: Duration = Duration::from_secs(7);

const _: () = assert!(HandshakeIdentity::BYTES_MAX <= limits::UNKNOWN_PEER_REQUEST_BYTES_MAX);

/// The refusal to send to the dialling side.
pub(super) type Refused = (RefusalReason, String);

/// The process whose connection was accepted.
pub(super) enum Caller {
    Member(Rc<RemotePeer>, ProcessId),
    NonMember,
}

impl RemotePeers {
    /// Decides whether to accept a connection. Two members first exchange identities, and an
    /// accepted member's directory id is recorded.
    pub(super) async fn admit(
        self: &Rc<Self>,
        hello: &Hello,
        stream: &mut FrameStream,
    ) -> Result<Caller, Refused> {
        self.check_cluster(hello)?;
        // This precedes the identities, so that a peer that knows no such frame can read the remedy.
        self.shared
            .check_versions(hello.from, hello.supported_versions)
            .map_err(|text| (RefusalReason::Version, text))?;
        if !hello.is_from_member() {
            return self.check_hello(hello).map(|()| Caller::NonMember);
        }
        let introduction = self.exchange_identities(stream).await;
        let (process, identity) =
            introduction.map_err(|broken| (RefusalReason::Malformed, broken.to_string()))?;
        // A clone is refused before its identity is judged, so that it leaves no trace.
        let mut is_at_recorded_address = false;
        if hello.from == self.shared.options.member {
            // A wrong peer URL, such as one with `localhost`, may have led this member to itself.
            self.check_hello(hello)?;
            return Err(self.refuse_clone(hello.from, process, &identity));
        }
        if let Some(peer) = self.get(hello.from) {
            if !self.counts_as(&peer, process).await {
                return Err(self.refuse_clone(peer.id, process, &identity));
            }
            is_at_recorded_address = peer.occupant.borrow().is_at_recorded_address;
        }
        self.shared.records.meet(hello.from, &identity, is_at_recorded_address);
        let comparison = self.shared.compare_identity(hello.from, &identity);
        // Check the membership only if the raft logs agree, as they do if just one of the two has a
        // new disk. A member with another log must not be refused as removed: it would stop, and
        // its data would seem worthless.
        if matches!(comparison, Ok(()) | Err(IdentityMismatch::Disk { .. })) {
            self.check_hello(hello)?;
            if self.get(hello.from).is_none() && !self.may_have_missed(&identity) {
                let text = format!("member {} is not known here", hello.from);
                return Err((RefusalReason::Unknown, text));
            }
        }
        comparison.map_err(|mismatch| {
            (RefusalReason::History, self.shared.report_mismatch(hello.from, mismatch))
        })?;
        let peer = self.get(hello.from).unwrap_or_else(|| {
            tracing::info!(member = %hello.from, "accepting a member that was added while this one was offline");
            self.add(hello.from, Vec::new(), Standing::Unlisted)
        });
        if !self.counts_as(&peer, process).await {
            return Err(self.refuse_clone(peer.id, process, &identity));
        }
        peer.record_disk(&self.shared, &identity).await;
        Ok(Caller::Member(peer, process))
    }

    /// Sends this member's identity, and reads the dialling member's process id and identity.
    async fn exchange_identities(
        &self,
        (reader, writer): &mut FrameStream,
    ) -> Result<(ProcessId, HandshakeIdentity), BrokenConnection> {
        let timeout = self.shared.options.handshake_timeout();
        writer
            .write_frame(PeerFrameKind::HandshakeIdentity, &self.shared.encode_identity(), timeout)
            .await?;
        reader.body_bytes_max = limits::UNKNOWN_PEER_REQUEST_BYTES_MAX;
        let (PeerFrameKind::Process, body) = reader.read_frame_within(timeout).await? else {
            return Err(BrokenConnection::unexpected_frame());
        };
        let process = frame::decode_process(&body)?;
        let (PeerFrameKind::HandshakeIdentity, body) = reader.read_frame_within(timeout).await?
        else {
            return Err(BrokenConnection::unexpected_frame());
        };
        Ok((process, frame::decode_identity(&body)?))
    }

    /// Finds out whether `process` counts as `peer`.
    async fn counts_as(&self, peer: &RemotePeer, process: ProcessId) -> bool {
        if peer.occupant.borrow().is(process) {
            return true;
        }
        let claimed_at = self.shared.host.now();
        let asking = Box::pin(peer.process_at_recorded_address(&self.shared));
        let at_address =
            or(async { asking.await.ok() }, after(self.address_check_expired(peer), None)).await;
        if let Some(at_address) = at_address {
            peer.found_at_recorded_address(at_address);
        } else if peer.is_connected() && !peer.occupant.borrow().is(process) {
            // The connections of a machine that has lost power stay open, so only a pong proves
            // that the occupant runs.
            self.shared.host.sleep_until(claimed_at + ADDRESS_CHECK_TIMEOUT).await;
        }
        let has_sent_pong = peer.is_connected() && peer.liveness.last_pong.get() > Some(claimed_at);
        let counts =
            peer.occupant.borrow_mut().claim(process, at_address.is_some() || has_sent_pong);
        peer.wake_connections();
        counts
    }

    /// Refuses a second process with the id `member`. Only its applied index counts, for the vote
    /// floor.
    fn refuse_clone(
        &self,
        member: MemberId,
        process: ProcessId,
        identity: &HandshakeIdentity,
    ) -> Refused {
        if self.shared.compare_identity(member, identity).is_ok() {
            self.shared.vote_floor.raise(identity.nonces.applied, self.shared.host.now());
        }
        let text = format!(
            "process {process} is a clone of member {member}: another process is running as that \
             member, or did so at the same time as this one. Stop the clone. To keep it instead, \
             stop the other process, restart this one, and record its URL with `member update`. \
             See docs/operating/network.md"
        );
        (RefusalReason::Duplicate, text)
    }

    /// Waits for [`ADDRESS_CHECK_TIMEOUT`], plus the time that a lookup of the peer's names takes.
    /// Otherwise a slow resolver would make the real member seem gone, and let a clone in. If the
    /// caller gives up meanwhile, its next attempt finds the verdict. All attempts share the time
    /// for lookups, so a dead resolver causes one delay, and not one at every restart of the peer.
    async fn address_check_expired(&self, peer: &RemotePeer) {
        let host = &self.shared.host;
        let began_at = host.now();
        host.sleep(ADDRESS_CHECK_TIMEOUT).await;
        let unresolved_since = peer.unresolved_since.get().unwrap_or(began_at);
        peer.unresolved_since.set(Some(unresolved_since));
        let addresses = peer.addresses.borrow().clone();
        let lookups = async {
            let mut is_resolved = false;
            for address in &addresses {
                if let PeerEndpoint::Tcp { host: name, port } = &address.endpoint {
                    is_resolved |= host.resolve(name, *port).await.is_ok();
                }
            }
            is_resolved
        };
        let expired = after(host.sleep_until(unresolved_since + ADDRESS_LOOKUP_MAX), false);
        if or(expired, lookups).await {
            peer.unresolved_since.set(None);
        }
    }

    /// Whether the unknown sender of `identity` may have been added by an entry that this member
    /// lacks. The sender may then need this member's vote, or be its leader. With a listed leader
    /// there is no such need: that leader will send the entry.
    fn may_have_missed(&self, identity: &HandshakeIdentity) -> bool {
        let own_id = self.shared.options.member;
        let is_listed = |id| id == own_id || self.get(id).is_some_and(|peer| peer.is_listed());
        let unlisted_peers = self.by_id.borrow().values().filter(|peer| !peer.is_listed()).count();
        !self.shared.options.skips_raft_connections
            && identity.nonces.applied > self.shared.records.handshake_identity().nonces.applied
            && !self.shared.handler.leader().is_some_and(is_listed)
            && unlisted_peers < UNLISTED_PEERS_MAX
    }

    /// Refuses all connections while this member stops, and members of other clusters. Member id 0
    /// means a process that is not a member yet, and cluster id 0 one that would join any cluster.
    fn check_cluster(&self, hello: &Hello) -> Result<(), Refused> {
        if self.shared.is_stopping.get() {
            return Err((RefusalReason::Stopping, "this member is stopping".to_owned()));
        }
        let names_cluster = hello.is_from_member() || hello.cluster != ClusterId(0);
        if names_cluster && ![hello.cluster, ClusterId(0)].contains(&self.shared.options.cluster) {
            let own_cluster = self.shared.options.cluster;
            let text =
                format!("this is a member of cluster {own_cluster}, not of {}", hello.cluster);
            return Err((RefusalReason::Cluster, text));
        }
        if hello.is_from_member() && self.shared.options.member == MemberId(0) {
            // With the reason `Stopping`, neither side logs a warning, and the member dials again
            // later.
            return Err((RefusalReason::Stopping, "this process is not a member yet".to_owned()));
        }
        Ok(())
    }

    /// Checks the ids of a process of this cluster, or of one that is not a member.
    fn check_hello(&self, hello: &Hello) -> Result<(), Refused> {
        let own_id = self.shared.options.member;
        // Check the sender's removal before the addressee's id (`hello.to`). A removed member must
        // learn of its removal even if it meant to reach a former member that had this member's
        // URL.
        if hello.is_from_member() && self.shared.handler.was_removed(hello.from) {
            let text = format!("member {} was removed from the cluster", hello.from);
            return Err((RefusalReason::Removed, text));
        }
        // The addressee 0 means whichever member listens at this address.
        if hello.to != MemberId(0) && hello.to != own_id {
            let text = format!("this is member {own_id}, not {}", hello.to);
            // Keep etcd's wording: container entrypoint scripts delete the member's data when they
            // find this text in its log. As in etcd, it is logged only if the sender is a known
            // member.
            const ID_MISMATCH: &str = "ignored streaming request; ID mismatch";
            if self.get(hello.from).is_some() && self.shared.should_log(ID_MISMATCH) {
                tracing::warn!("remote-peer-id" = %hello.from, "{ID_MISMATCH}: {text}");
            }
            return Err((RefusalReason::WrongMember, text));
        }
        if !hello.is_from_member() {
            if hello.purpose != ConnectionPurpose::Request {
                let text = "only members may open this kind of connection".to_owned();
                return Err((RefusalReason::NotAllowed, text));
            }
            if Rc::strong_count(&self.shared.non_member_connections) > NON_MEMBER_CONNECTIONS_MAX {
                let text = "too many connections from processes that are not members".to_owned();
                return Err((RefusalReason::Busy, text));
            }
        }
        Ok(())
    }
}
