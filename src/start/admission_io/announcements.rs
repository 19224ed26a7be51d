//! Lets a bootstrap peer join even if it cannot dial the others.
//!
//! When a running member finds a newcomer at a peer's address, it sends an unsolicited response to
//! [`AdmissionRequest::Status`]. The newcomer uses that in place of the reply that it could not
//! fetch.
//!
//! [`AdmissionRequest::Status`]: urd_member::admission::AdmissionRequest::Status

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use urd_base::identity::InitialMember;
use urd_client::tls::TlsIdentity;
use urd_member::admission::{AdmissionReply, AdmissionResponse, RunningMember};
use urd_member::peer_request::PeerRequestKind;
use urd_runtime as runtime;
use urd_store::members::Member;

use super::wire;

/// Most announcements that a newcomer keeps between two attempts.
const ANNOUNCEMENTS_MAX: usize = 64;

/// The running member's side.
pub struct Announcer {
    certificate: Arc<TlsIdentity>,
    /// The members to which an announcement is under way.
    busy: RefCell<BTreeSet<u64>>,
}

impl Announcer {
    pub fn new(certificate: &Arc<TlsIdentity>) -> Rc<Self> {
        Rc::new(Self { certificate: Arc::clone(certificate), busy: RefCell::default() })
    }

    /// Sends the encoded `status` to the address of `member`. A failure is ignored, since each
    /// refusal causes another attempt.
    pub fn announce(self: &Rc<Self>, member: Member, status: Bytes) {
        if !self.busy.borrow_mut().insert(member.id) {
            return;
        }
        let announcer = Rc::clone(self);
        runtime::spawn_local(async move {
            let kind = PeerRequestKind::Admission;
            wire::send(&member.peer_urls, kind, status, &announcer.certificate).await.ok();
            announcer.busy.borrow_mut().remove(&member.id);
        })
        .detach();
    }
}

/// The newcomer's side: the announcements since its last attempt, by their senders.
#[derive(Default)]
pub(super) struct Announcements(BTreeMap<u64, RunningMember>);

impl Announcements {
    pub(super) fn insert(&mut self, running: RunningMember) {
        if self.0.len() < ANNOUNCEMENTS_MAX {
            self.0.insert(running.member.0, running);
        }
    }

    /// Replaces the errors among `replies`, which are those of `peers`. A sender that has moved is
    /// found by its id among the `initial_members`.
    pub(super) fn fill_in(
        &self,
        initial_members: &[InitialMember],
        peers: &[Vec<String>],
        replies: &mut [AdmissionReply],
    ) {
        for (&id, running) in &self.0 {
            let listed = running.members.iter().filter(|it| it.id == id).map(|it| &it.peer_urls);
            let initial = initial_members.iter().filter(|it| it.id == id).map(|it| &it.peer_urls);
            let sender_urls: Vec<&String> = listed.chain(initial).flatten().collect();
            let is_sender = |urls: &Vec<String>| urls.iter().any(|url| sender_urls.contains(&url));
            if let Some(position) = peers.iter().position(is_sender)
                && replies[position].is_err()
            {
                replies[position] = Ok(AdmissionResponse::Running(running.clone()));
            }
        }
    }
}
