//! Checks that each deletion was made by a request with permission.
//!
//! The event of a deletion does not name its request. So there must be an allowed request that
//! deletes the key, in one of the entries between the last published view without the event and the
//! first one with it.

use std::collections::BTreeMap;

use bytes::Bytes;
use urd_proto::etcdserverpb::request_op::Request as Op;
use urd_proto::etcdserverpb::{DeleteRangeRequest, TxnRequest};
use urd_proto::mvccpb::Event;
use urd_proto::mvccpb::event::EventType;
use urd_store::auth::Caller;
use urd_store::command::Command;

use super::model::{AccessModel, is_in};

/// Why an entry may have deleted keys.
enum Cause {
    Range {
        key: Bytes,
        range_end: Bytes,
    },
    /// Keys of a lease that its caller may write.
    Revocation {
        lease: i64,
        caller: Option<Caller>,
        model: Box<AccessModel>,
    },
    /// All keys of an expired lease.
    Expiry {
        lease: i64,
    },
    /// Any key: the entry is unknown.
    Unseen,
}

impl Cause {
    /// Whether this explains the deletion of `key`, which was attached to `lease`; `None` if its
    /// lease is unknown.
    fn explains(&self, key: &[u8], lease: Option<i64>) -> bool {
        let is_attached = |to: i64| lease.is_none_or(|lease| lease == to);
        match self {
            Self::Range { key: from, range_end } => is_in(key, from, range_end),
            Self::Revocation { lease, caller, model } => {
                is_attached(*lease) && model.allows_revocation(caller.as_ref(), key)
            }
            Self::Expiry { lease } => is_attached(*lease),
            Self::Unseen => true,
        }
    }
}

#[derive(Default)]
pub(super) struct Deletions {
    /// By the index of the entry.
    causes: Vec<(u64, Cause)>,
    /// The revision of each published view, by its index.
    revisions: BTreeMap<u64, i64>,
    /// Deletions without permission.
    pub(super) refused: u64,
}

impl Deletions {
    /// A member has published a view.
    pub(super) fn published(&mut self, index: u64, revision: i64) {
        self.revisions.insert(index, revision);
    }

    /// An entry is unknown.
    pub(super) fn miss(&mut self, index: u64) {
        self.causes.push((index, Cause::Unseen));
    }

    /// The entry `index` has a request. With `is_allowed` its caller has permissions for all keys
    /// that it names.
    pub(super) fn record_request(
        &mut self,
        index: u64,
        command: &Command,
        caller: Option<&Caller>,
        model: &AccessModel,
        is_allowed: bool,
    ) {
        let mut ranges = Vec::new();
        match command {
            Command::DeleteRange(request) => ranges.push(request),
            Command::Txn(request) => add_ranges(request, &mut ranges),
            Command::LeaseRevoke(request) => {
                let caller = caller.cloned();
                let model = Box::new(model.clone());
                let cause = Cause::Revocation { lease: request.id, caller, model };
                self.causes.push((index, cause));
            }
            Command::LeaseExpiry(request) => {
                let expired = request.leases.iter();
                self.causes.extend(expired.map(|lease| (index, Cause::Expiry { lease: *lease })));
            }
            _ => {}
        }
        if is_allowed {
            let ranges = ranges.into_iter().cloned();
            let causes = ranges
                .map(|DeleteRangeRequest { key, range_end, .. }| Cause::Range { key, range_end });
            self.causes.extend(causes.map(|cause| (index, cause)));
        } else {
            self.refused += ranges.len() as u64;
        }
    }

    /// Looks for deletions that no allowed request explains.
    pub(super) fn judge(&self, events: &[(i64, Vec<Event>)]) -> Result<(), String> {
        let states: Vec<(u64, i64)> = self.revisions.iter().map(|(at, it)| (*at, *it)).collect();
        for (revision, events) in events {
            let first = states.partition_point(|(_, it)| it < revision);
            let before = first.checked_sub(1).map_or(0, |last| states[last].0);
            let Some((until, _)) = states.get(first) else { continue };
            let from = self.causes.partition_point(|(index, _)| *index <= before);
            let to = self.causes.partition_point(|(index, _)| index <= until);
            let deletions = events.iter().filter(|event| event.r#type() == EventType::Delete);
            for event in deletions {
                let key = event.kv.as_ref().map_or(&[][..], |kv| &kv.key);
                let lease = event.prev_kv.as_ref().map(|kv| kv.lease);
                if !self.causes[from..to].iter().any(|(_, cause)| cause.explains(key, lease)) {
                    return Err(format!(
                        "{} was deleted at revision {revision} without permission",
                        key.escape_ascii()
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Keys that a transaction may delete.
fn add_ranges<'a>(request: &'a TxnRequest, ranges: &mut Vec<&'a DeleteRangeRequest>) {
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Op::RequestDeleteRange(request)) => ranges.push(request),
            Some(Op::RequestTxn(nested)) => add_ranges(nested, ranges),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use urd_proto::authpb::permission::Type;
    use urd_proto::etcdserverpb::LeaseRevokeRequest;
    use urd_proto::mvccpb::KeyValue;
    use urd_store::command::LeaseExpiry;

    use super::*;

    /// The user `ann` may write `k1`.
    fn model() -> AccessModel {
        let mut model = AccessModel::new();
        model.is_enabled = true;
        model.users.insert("ann".to_owned(), ["red".to_owned()].into());
        let permission = ((Bytes::from("k1"), Bytes::new()), Type::Write.into());
        model.roles.insert("red".to_owned(), [permission].into());
        model
    }

    /// Whether the deletion of a key with lease 7 is explained by a request that `ann` made in the
    /// same entry.
    fn is_explained(command: &Command, caller: Option<&str>, key: &'static str) -> bool {
        let model = model();
        let mut deletions = Deletions::default();
        let caller = caller.map(|user| Caller { user: user.into(), revision: 1 });
        let is_allowed = model.allows(caller.as_ref(), command);
        deletions.published(4, 9);
        deletions.record_request(5, command, caller.as_ref(), &model, is_allowed);
        deletions.published(5, 10);
        let kv = |lease| KeyValue { key: key.into(), lease, ..KeyValue::default() };
        let r#type = EventType::Delete.into();
        let prev_kv = Some(kv(7));
        let event = Event { r#type, kv: Some(kv(0)), prev_kv };
        deletions.judge(&[(10, vec![event])]).is_ok()
    }

    #[test]
    fn only_allowed_requests_explain_a_deletion() {
        let key = Bytes::from("k1");
        let range_end = Bytes::from("k3");
        let one = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
        let both = DeleteRangeRequest { key, range_end, prev_kv: false };
        let one = Command::DeleteRange(one);
        let both = Command::DeleteRange(both);
        assert!(is_explained(&one, Some("ann"), "k1"));
        assert!(!is_explained(&one, Some("ann"), "k2"));
        assert!(!is_explained(&one, Some("bob"), "k1"));
        assert!(!is_explained(&one, None, "k1"));
        assert!(!is_explained(&both, Some("ann"), "k1"));
    }

    #[test]
    fn only_users_who_may_write_its_keys_revoke_a_lease() {
        let revoke = |id| Command::LeaseRevoke(LeaseRevokeRequest { id });
        assert!(is_explained(&revoke(7), Some("ann"), "k1"));
        assert!(!is_explained(&revoke(8), Some("ann"), "k1"));
        assert!(!is_explained(&revoke(7), Some("ann"), "k2"));
        assert!(!is_explained(&revoke(7), None, "k1"));
        let expiry = Command::LeaseExpiry(LeaseExpiry { as_of: 4, leases: vec![7] });
        assert!(is_explained(&expiry, None, "k2"));
    }
}
