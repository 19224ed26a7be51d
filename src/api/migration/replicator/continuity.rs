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
use urd_store::migration::{Divergence, Step};
use urd_store::watch::{event, for_each_change};
use urd_store::{Checked, View};

use super::{Interruption, MigratingMember, Replicator, is_compacted};

const COMPARED_REVISIONS: i64 = 8;
/// A larger value might never arrive in time on a slow link, so only its revision is compared.
const COMPARED_VALUE_BYTES_MAX: usize = 64 << 10;

impl<M: MigratingMember> Replicator<M> {
    pub(super) async fn check_continuity(&self) -> Result<(), Interruption> {
        let record = self.progress_while_following()?;
        let copied = Revision(record.revision);
        if record.divergence() == Divergence::Data {
            return Err(Interruption::Diverged { copied });
        }
        let outcome = match self.check_and_record_source_history().await {
            Ok(false) if record.divergence() == Divergence::History => {
                return Err(Interruption::Diverged { copied });
            }
            Ok(_) => self.compare_with_source(copied).await,
            Err(interruption) => Err(interruption),
        };
        let divergence = match outcome {
            Ok(()) | Err(Interruption::Compacted) => Divergence::None,
            Err(Interruption::OtherHistory { .. }) => Divergence::History,
            Err(Interruption::Lost { .. } | Interruption::Diverged { .. }) => Divergence::Data,
            Err(_) => return outcome,
        };
        if divergence != record.divergence()
            && self.member.view().members().version().has(Feature::MigrationFences)
        {
            self.propose_all([Step::Diverged(divergence.into())]).await?;
            match &outcome {
                Err(reason) if divergence != Divergence::None => {
                    tracing::error!(%reason, "this cluster no longer follows its source");
                }
                _ => tracing::info!("the source is back with the data that was copied from it"),
            }
        }
        outcome
    }

    async fn compare_with_source(&self, copied: Revision) -> Result<(), Interruption> {
        self.check_readable(copied).await?;
        let samples = self.fail_if_damaged(last_changes(&self.member.view(), copied))?;
        for (Revision(revision), (key, local)) in samples {
            let keys_only = local.as_ref().is_none_or(|it| it.value.is_empty());
            let request =
                RangeRequest { key: key.into(), revision, keys_only, ..Default::default() };
            let found: RangeResponse = match self.client.unary(Method::Range.path(), request).await
            {
                Err(status) if is_compacted(&status) => continue,
                response => response?,
            };
            // A response without values may omit other fields too.
            let state = |it: &KeyValue| {
                (it.mod_revision, (!keys_only).then(|| (it.version, it.value.clone())))
            };
            if found.kvs.first().map(state) != local.as_ref().map(state) {
                return Err(Interruption::Diverged { copied });
            }
        }
        Ok(())
    }
}

/// A key, and its state at the end of a revision.
type Sample = (Vec<u8>, Option<KeyValue>);

/// The first key that each of the last revisions has changed.
fn last_changes(view: &View, revision: Revision) -> Checked<BTreeMap<Revision, Sample>> {
    let first = Revision(revision.0 + 1 - COMPARED_REVISIONS).max(view.compacted());
    let mut samples = BTreeMap::<Revision, Sample>::new();
    for_each_change(view, first..revision.next(), usize::MAX, |change| {
        if samples.get(&change.revision()).is_none_or(|(key, _)| key == change.key) {
            let mut state = event(view, change, false)?.kv.filter(|_| !change.is_delete());
            if let Some(large) =
                state.as_mut().filter(|it| it.value.len() > COMPARED_VALUE_BYTES_MAX)
            {
                large.value = Default::default();
            }
            samples.insert(change.revision(), (change.key.to_vec(), state));
        }
        Ok(0)
    })?;
    Ok(samples)
}
