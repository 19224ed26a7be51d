//! The clients' requests, and what the real cluster has committed and acknowledged. Each put writes
//! a new key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use urd_base::ids::Index;
use urd_proto::etcdserverpb::{PutRequest, RangeRequest};
use urd_store::command::Command;
use urd_store::members::Members;
use urd_store::{CommandResponse, View};

use super::checks::{Checked, NetworkCheck};
use crate::calls::{CallId, ClientCall, ClientReply};

#[derive(Default)]
pub(super) struct WriteLedger {
    /// The last entry that any sound member has published, and the members as of that entry.
    pub(super) committed: Index,
    pub(super) members: Arc<Members>,
    /// No entry before this one has made the last change of the voters and learners.
    pub(super) members_changed_at: Index,
    /// The size of all values that clients have sent.
    pub(super) value_bytes: u64,
    /// The id of the next call.
    pub(super) next_call: CallId,
    /// The newest put and the newest read that have succeeded at each machine.
    pub(super) last_put: BTreeMap<usize, CallId>,
    pub(super) last_read: BTreeMap<usize, CallId>,
    /// Keys and their revisions, in the order of the responses.
    pub(super) acknowledged: Vec<(Bytes, i64)>,
    /// The keys that a forced recovery writes again, because it did not know them to be committed.
    rewritten: BTreeSet<Bytes>,
    /// How many writes were acknowledged before each pending read began.
    reads: BTreeMap<CallId, usize>,
}

impl WriteLedger {
    pub(super) fn observe(&mut self, view: &View) {
        if view.applied() > self.committed {
            if self.members.conf() != view.members().conf() {
                self.members_changed_at = Index(self.committed.0 + 1);
            }
            self.committed = view.applied();
            self.members = Arc::clone(view.members());
        }
    }

    /// A forced recovery goes on with `view`, and gives up the later writes.
    pub(super) fn roll_back_to(&mut self, view: &View) {
        self.acknowledged.retain(|(_, revision)| *revision <= view.revision().0);
        if let Some(confirmed) = view.gaps().confirmed() {
            let unconfirmed = self.acknowledged.iter().filter(|it| it.1 > confirmed.revision.0);
            self.rewritten.extend(unconfirmed.map(|(key, _)| key.clone()));
        }
        self.committed = Index(0);
        self.observe(view);
    }

    pub(super) fn put(&mut self, value_bytes: usize) -> (CallId, ClientCall) {
        let id = self.take_id();
        self.value_bytes += value_bytes as u64;
        let put = PutRequest {
            key: key_of(id),
            value: vec![0; value_bytes].into(),
            ..PutRequest::default()
        };
        (id, ClientCall::Write(Command::Put(put)))
    }

    pub(super) fn read_all(&mut self) -> (CallId, ClientCall) {
        let id = self.take_id();
        self.reads.insert(id, self.acknowledged.len());
        let all = Bytes::from_static(&[0]);
        let range = RangeRequest {
            key: all.clone(),
            range_end: all,
            keys_only: true,
            ..RangeRequest::default()
        };
        (id, ClientCall::Read(range))
    }

    fn take_id(&mut self) -> CallId {
        self.next_call += 1;
        self.next_call - 1
    }

    /// A sound member has responded.
    pub(super) fn end_call(&mut self, machine: usize, id: CallId, reply: ClientReply) -> Checked {
        match (reply, self.reads.remove(&id)) {
            (ClientReply::Written(CommandResponse::Put(response)), _) => {
                self.acknowledged.push((key_of(id), response.header.unwrap_or_default().revision));
                self.last_put.insert(machine, id);
            }
            (ClientReply::Read(response), Some(count)) => {
                let found: BTreeMap<_, _> =
                    response.kvs.iter().map(|it| (&it.key, it.mod_revision)).collect();
                let mut expected = self.acknowledged.iter().take(count);
                let is_kept = |(key, revision): &(Bytes, i64)| {
                    let is_rewritten = self.rewritten.contains(key);
                    found.get(key).is_some_and(|it| it == revision || is_rewritten && it > revision)
                };
                if let Some(lost) = expected.find(|it| !is_kept(it)) {
                    return NetworkCheck::Durability
                        .fail(format!("a read at machine {machine} lacks the write {lost:?}"));
                }
                self.last_read.insert(machine, id);
            }
            _ => {}
        }
        Ok(())
    }
}

fn key_of(id: CallId) -> Bytes {
    id.to_string().into()
}
