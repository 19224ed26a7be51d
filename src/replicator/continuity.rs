//! Checks that the source still has the copied changes, whenever the copying resumes.
//!
//! A source that was restored or replaced can reach the copied revision again with other changes.
//! etcd reports no [history](super::history), so the keys that changed last are compared too. The
//! verdict is replicated, because a later compaction at the source destroys the evidence.

use std::collections::BTreeMap;
use std::time::Duration;

use urd_base::ids::Revision;
use urd_proto::etcdserverpb::{HashKvRequest, HashKvResponse, RangeRequest, RangeResponse};
use urd_proto::mvccpb::KeyValue;
use urd_rpc::method::Method;
use urd_store::migration::{Divergence, Step};
use urd_store::watch::{event, for_each_change};
use urd_store::{Checked, View};

use super::host::MigratingMember;
use super::interruption::Interruption;
use super::probes::{NEWEST, is_compacted};
use super::state::Replicator;

const COMPARED_REVISIONS: i64 = 8;
/// A larger value might never arrive in time on a slow link, so only its revision is compared.
const COMPARED_VALUE_BYTES_MAX: usize = 64 << 10;
/// Hashing reads all of the source's data.
const HASH_INTERVAL: Duration = Duration::from_secs(60);

impl<M: MigratingMember> Replicator<M> {
    pub(crate) async fn check_continuity(&self) -> Result<(), Interruption> {
        let record = self.progress_while_following()?;
        let copied = Revision(record.revision);
        let history = self.check_and_record_source_history().await;
        let outcome = match history {
            Ok(false) if record.divergence() == Divergence::History => {
                return Err(Interruption::Diverged { copied });
            }
            _ if record.divergence() == Divergence::Data => {
                if !(history.is_ok() && self.is_source_back(copied).await.unwrap_or(false)) {
                    return Err(Interruption::Diverged { copied });
                }
                Ok(())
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
        if divergence != record.divergence() {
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

    /// After a mismatch, only a hash of all data proves that the source has the copied changes
    /// again, as when it had started without its volume.
    async fn is_source_back(&self, copied: Revision) -> Result<bool, Interruption> {
        self.compare_with_source(copied).await?;
        if self.member.now() < self.next_hash_comparison.get() {
            return Ok(false);
        }
        self.next_hash_comparison.set(self.member.now() + HASH_INTERVAL);
        self.has_same_hash(copied).await
    }

    pub(crate) async fn has_same_hash(&self, copied: Revision) -> Result<bool, Interruption> {
        let hash_at = |Revision(revision)| {
            let request = HashKvRequest { revision };
            self.client.unary_within::<_, HashKvResponse>(HASH_INTERVAL, Method::HashKv, request)
        };
        let source = match hash_at(copied).await {
            // etcd 3.4 hashes its compacted revision only as the newest one.
            Err(status) if is_compacted(&status) => hash_at(NEWEST).await?,
            response => response?,
        };
        let local = self.fail_if_damaged(
            self.member.view().hash_kv_as_compacted(copied, Revision(source.compact_revision)),
        )?;
        Ok(local == Some(source.hash))
    }

    async fn compare_with_source(&self, copied: Revision) -> Result<(), Interruption> {
        self.check_readable(copied).await?;
        let samples = self.fail_if_damaged(last_changes(&self.member.view(), copied))?;
        for Sample { revision: Revision(revision), key, state: local } in
            samples.into_values().flatten()
        {
            let keys_only = local.as_ref().is_none_or(|it| it.value.is_empty());
            let request =
                RangeRequest { key: key.into(), revision, keys_only, ..Default::default() };
            let found: RangeResponse = match self.client.unary(Method::Range, request).await {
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
struct Sample {
    revision: Revision,
    key: Vec<u8>,
    state: Option<KeyValue>,
}

/// The first key that each of the last revisions has changed. A deleted key is also sampled before
/// its deletion, because a source that never had it lacks it too.
fn last_changes(view: &View, revision: Revision) -> Checked<BTreeMap<Revision, Vec<Sample>>> {
    let first = view.gaps().count_back(revision, COMPARED_REVISIONS - 1).max(view.compacted());
    let mut samples = BTreeMap::<Revision, Vec<Sample>>::new();
    for_each_change(view, first..revision.next(), usize::MAX, |change| {
        let revision = change.revision();
        let found = samples.entry(revision).or_default();
        if found.first().is_some_and(|it| it.key != change.key) {
            return Ok(0);
        }
        let sample = |revision, mut state: Option<KeyValue>| {
            if let Some(large) =
                state.as_mut().filter(|it| it.value.len() > COMPARED_VALUE_BYTES_MAX)
            {
                large.value = Default::default();
            }
            Sample { revision, key: change.key.to_vec(), state }
        };
        let event = event(view, change, change.is_delete())?;
        *found = vec![sample(revision, event.kv.filter(|_| !change.is_delete()))];
        let deleted = event.prev_kv.filter(|it| it.mod_revision < revision.0);
        found.extend(deleted.map(|it| sample(Revision(revision.0 - 1), Some(it))));
        Ok(0)
    })?;
    Ok(samples)
}
