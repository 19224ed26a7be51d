//! Checks that the source still has the copied changes, whenever the copying resumes.
//!
//! A source that was restored or replaced can reach the copied revision again with other changes.
//! etcd reports no [history](super::history), so the keys that changed last are compared too. The
//! verdict is replicated, because a later compaction at the source destroys the evidence.

use std::collections::BTreeMap;

use urd_base::ids::Revision;
use urd_base::version::Feature;
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse};
use urd_proto::mvccpb::KeyValue;
use urd_rpc::method::Method;
use urd_store::migration::Step;
use urd_store::watch::{event, for_each_change};
use urd_store::{Checked, View};

use super::{Interruption, MigratingMember, Replicator};

const COMPARED_REVISIONS: i64 = 8;
/// A larger value might never arrive in time on a slow link, so only its metadata are compared.
const COMPARED_VALUE_BYTES_MAX: usize = 64 << 10;

impl<M: MigratingMember> Replicator<M> {
    pub(super) async fn check_continuity(&self) -> Result<(), Interruption> {
        use Interruption::{Compacted, Diverged, Lost, OtherHistory};
        let record = self.progress_while_following()?;
        let copied = Revision(record.revision);
        let outcome = self.compare_with_source(copied).await;
        let has_diverged = match outcome {
            // The source may be back with its own data, as after a forgotten mount.
            Ok(()) => false,
            Err(Lost { .. } | OtherHistory { .. } | Diverged { .. }) => true,
            Err(Compacted) if record.has_diverged => return Err(Diverged { copied }),
            Err(_) => return outcome,
        };
        if has_diverged != record.has_diverged
            && self.member.view().members().version().has(Feature::MigrationFences)
        {
            self.propose_all([Step::Diverged(has_diverged)]).await?;
        }
        outcome
    }

    async fn compare_with_source(&self, copied: Revision) -> Result<(), Interruption> {
        self.check_and_record_source_history().await?;
        self.check_readable(copied).await?;
        let keys = self.fail_if_damaged(last_changed_keys(&self.member.view(), copied))?;
        for (key, local) in keys {
            let keys_only = local.as_ref().is_none_or(|it| it.value.is_empty());
            let request = RangeRequest {
                key: key.into(),
                revision: copied.0,
                keys_only,
                ..Default::default()
            };
            let found: RangeResponse = self.client.unary(Method::Range.path(), request).await?;
            let state = |it: &KeyValue| (it.mod_revision, it.value.clone());
            if found.kvs.first().map(state) != local.as_ref().map(state) {
                return Err(Interruption::Diverged { copied });
            }
        }
        Ok(())
    }
}

/// The first key of each of the last revisions, with its state at `revision`.
fn last_changed_keys(
    view: &View,
    revision: Revision,
) -> Checked<BTreeMap<Vec<u8>, Option<KeyValue>>> {
    let first = Revision(revision.0 + 1 - COMPARED_REVISIONS).max(view.compacted());
    let mut keys = BTreeMap::new();
    let mut previous = None;
    for_each_change(view, first..revision.next(), usize::MAX, |change| {
        let is_first = previous.replace(change.revision()) != Some(change.revision());
        if is_first || keys.contains_key(change.key) {
            let mut state = event(view, change, false)?.kv.filter(|_| !change.is_delete());
            if let Some(large) =
                state.as_mut().filter(|it| it.value.len() > COMPARED_VALUE_BYTES_MAX)
            {
                large.value = Default::default();
            }
            keys.insert(change.key.to_vec(), state);
        }
        Ok(0)
    })?;
    Ok(keys)
}
