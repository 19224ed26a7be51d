//! Reaches a peer: at one of its recorded addresses, or else by a [callback](super::callbacks).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use urd_base::limits;
use urd_base::link::LinkFailure;
use urd_base::race::after;

use super::connection::FrameStream;
use super::error::RefusalReason;
use super::frame::{ConnectionPurpose, Welcome};
use super::handshake::{ConnectionEnd, Greeting, HandshakeReply};
use super::occupant::ProcessId;
use super::remote::{RemotePeer, RemotePeers, Standing};
use super::shared::TransportState;

/// How long an attempt to dial a peer runs alone, before this member also asks for a callback.
const CALLBACK_DELAY: Duration = Duration::from_millis(500);
/// Limits the callbacks being dialled to one peer, which needs one for each purpose.
const CALLBACKS_MAX: usize = 16;
/// How often the recorded address of a peer that has connected from elsewhere is checked.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A connection to a peer after its handshake, and the process at its other end.
type Connected = Result<(FrameStream, ProcessId), ConnectionEnd>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Dialled,
    CalledBack,
}

impl RemotePeer {
    /// Makes a connection for `purpose` by the route that works first. If none does, returns why
    /// dialling has failed.
    pub(super) async fn connect(
        &self,
        shared: &TransportState,
        purpose: ConnectionPurpose,
    ) -> Connected {
        let has_dial_failed = Cell::new(false);
        let dialling = async {
            let end = match self.dial(shared, purpose).await {
                Err(end) if !end.is_verdict_of_member() => end,
                decided => return decided,
            };
            has_dial_failed.set(true);
            // A callback may still come. However, the peer may be unable to dial too, so this
            // member keeps trying.
            let redialling = Box::pin(self.dial_until_connected(shared, purpose));
            let timeout = 2 * shared.options.handshake_timeout();
            let hopeless = or(self.callbacks.wait_until_impossible(), shared.host.sleep(timeout));
            or(after(hopeless, Err(end)), redialling).await
        };
        let calling_back = async {
            loop {
                self.callbacks.wait_until_possible().await;
                let is_dial_preferred =
                    self.occupant.borrow().is_at_recorded_address && !has_dial_failed.get();
                if is_dial_preferred {
                    shared.host.sleep(CALLBACK_DELAY).await;
                }
                if let Some(connected) = self.connect_by_callback(shared, purpose).await {
                    return connected;
                }
            }
        };
        or(dialling, calling_back).await
    }

    async fn dial(&self, shared: &TransportState, purpose: ConnectionPurpose) -> Connected {
        let addresses = self.addresses.borrow().clone();
        let greeting = Greeting {
            hello: shared.hello(self.id, purpose),
            introduction: &|| shared.introduction(),
        };
        let attempts = addresses.iter().map(|address| async move {
            let reply = shared.dialler().greet(address, greeting).await?;
            self.check_reply(shared, reply, Route::Dialled).await
        });
        let dialled = shared.dialler().first_success(attempts).await.map_err(ConnectionEnd::of_all);
        self.traffic.borrow_mut().dial_error =
            dialled.as_ref().err().map(ConnectionEnd::to_failure);
        dialled
    }

    async fn dial_until_connected(
        &self,
        shared: &TransportState,
        purpose: ConnectionPurpose,
    ) -> Connected {
        loop {
            shared.host.sleep(limits::PEER_RETRY_MAX).await;
            if let connected @ Ok(_) = self.dial(shared, purpose).await {
                return connected;
            }
        }
    }

    /// `None` if the peer does not call back.
    async fn connect_by_callback(
        &self,
        shared: &TransportState,
        purpose: ConnectionPurpose,
    ) -> Option<Connected> {
        let timeout = shared.options.handshake_timeout();
        // A callback that comes later, for example after a slow name lookup, serves the next
        // request.
        let stream = shared.host.within(timeout / 2, self.callbacks.request()).await??;
        let greeting = Greeting {
            hello: shared.hello(self.id, purpose),
            introduction: &|| shared.introduction(),
        };
        let reply = greeting.exchange(stream, "a callback".to_owned(), timeout).await.ok()?;
        Some(self.check_reply(shared, reply, Route::CalledBack).await)
    }

    /// Checks the peer's verdict, versions and identity, and records its process and directory ids.
    async fn check_reply(
        &self,
        shared: &TransportState,
        reply: HandshakeReply,
        route: Route,
    ) -> Connected {
        let HandshakeReply { stream, handshake_identity, verdict } = reply;
        if let Some(handshake_identity) = &handshake_identity {
            shared.records.meet(self.id, handshake_identity, route == Route::Dialled);
        }
        let handshake_identity = handshake_identity.unwrap_or_default();
        let comparison = shared.compare_identity(self.id, &handshake_identity);
        // If this member finds the mismatch too, it reports it, and ends its other connections with
        // the peer.
        if verdict.as_ref().is_err_and(|refusal| refusal.reason == RefusalReason::History)
            && let Err(mismatch) = comparison
        {
            self.disconnect_for_mismatch(shared, mismatch);
        }
        let Welcome { supported_versions, leader_priority, process } =
            verdict.map_err(ConnectionEnd::Refused)?;
        if route == Route::Dialled {
            self.found_at_recorded_address(process);
        }
        self.check_occupant(process)?;
        self.occupant.borrow_mut().is_at_recorded_address = route == Route::Dialled;
        self.leader_priority.set(leader_priority);
        self.supported_versions.set(Some(supported_versions));
        shared.check_versions(self.id, supported_versions).map_err(ConnectionEnd::other)?;
        if let Err(mismatch) = comparison {
            return Err(ConnectionEnd::other(self.disconnect_for_mismatch(shared, mismatch)));
        }
        self.record_disk(shared, &handshake_identity).await;
        Ok((stream, process))
    }

    /// Dials the peer at its request, and then serves the connection as if the peer had made it.
    pub(super) fn call_back(self: &Rc<Self>, shared: &Rc<TransportState>, peers: &Rc<RemotePeers>) {
        if self.callbacks.dialling.get() >= CALLBACKS_MAX {
            return;
        }
        self.callbacks.dialling.update(|count| count + 1);
        let peer = Rc::clone(self);
        let peers = Rc::clone(peers);
        shared.spawn(async move |shared| {
            let dialled = peer.dial(&shared, ConnectionPurpose::Callback).await;
            peer.callbacks.dialling.update(|count| count - 1);
            match dialled {
                Ok((stream, _)) => peers.serve_frames(stream, "a callback", None).await,
                Err(end) => tracing::debug!(member = %peer.id, "cannot call a member back: {end}"),
            }
        });
    }

    pub(super) async fn process_at_recorded_address(
        &self,
        shared: &TransportState,
    ) -> Result<ProcessId, ConnectionEnd> {
        let addresses = self.addresses.borrow().clone();
        shared.process_at(self.id, &addresses).await
    }

    /// Keeps checking the recorded address while the connected process is not known to be there.
    /// The real member may come back to it, and be unable to dial this one. Also removes an
    /// unlisted peer that has disconnected.
    pub(super) async fn watch_address(&self, shared: &TransportState, peers: &RemotePeers) {
        loop {
            shared.host.sleep_until(shared.host.next_tick(ADDRESS_CHECK_INTERVAL)).await;
            if self.standing.get() == Standing::Unlisted && !self.is_connected() {
                peers.by_id.borrow_mut().remove(&self.id);
                self.mark_removed();
            }
            match self.standing.get() {
                Standing::Listed if self.is_connected() => self.check_address(shared).await,
                Standing::Listed | Standing::Unlisted => {}
                Standing::Leaving | Standing::Removed => return,
            }
        }
    }

    /// Records whether a new connection would work. A firewall rule or an expired certificate
    /// spares the established ones. The result is only reported, and changes no connection.
    pub(super) async fn test_dial(&self, shared: &TransportState, timeout: Duration) {
        let dialling = Box::pin(self.process_at_recorded_address(shared));
        let error = match shared.host.within(timeout, dialling).await {
            Some(dialled) => dialled.err().map(|end| end.to_failure()),
            None => Some(LinkFailure::other(format!(
                "a new connection got no response within {timeout:?}"
            ))),
        };
        self.traffic.borrow_mut().dial_error = error;
    }

    async fn check_address(&self, shared: &TransportState) {
        if self.occupant.borrow().is_at_recorded_address {
            if self.traffic.borrow().dial_error.is_some() {
                self.test_dial(shared, shared.options.handshake_timeout()).await;
            }
            return;
        }
        let process = self.process_at_recorded_address(shared).await;
        self.traffic.borrow_mut().dial_error =
            process.as_ref().err().map(ConnectionEnd::to_failure);
        match process {
            Ok(process) => self.found_at_recorded_address(process),
            Err(end) => {
                let text = format!(
                    "member {} is connected, but cannot be reached at its peer URL: {end}. If it has moved, record its new URL \
                     with `member update`. Otherwise, check firewalls and DNS",
                    self.id
                );
                if shared.should_log(&text) {
                    tracing::warn!("{text}");
                }
            }
        }
    }
}
