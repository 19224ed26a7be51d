//! The states that clusters have had, and which follows from which.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use urd_base::history::ClusterHistory;
use urd_base::ids::{Index, LeaseId, Revision};
use urd_store::View;

/// Identifies the data after an entry. It does not depend on how far the engine's background work
/// has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DataDigest {
    pub index: Index,
    digest: u64,
}

impl DataDigest {
    pub fn of(view: &View) -> Self {
        let mut hasher = DefaultHasher::new();
        view.term().hash(&mut hasher);
        view.revision().hash(&mut hasher);
        view.hash_kv(Revision(0))
            .expect("the files are sound")
            .ok()
            .map(|kv| (kv.hash, kv.compact_revision))
            .hash(&mut hasher);
        view.v2_hash().expect("the files are sound").hash(&mut hasher);
        view.auth().revision().hash(&mut hasher);
        view.auth().users().for_each(|user| user.name().hash(&mut hasher));
        view.auth().roles().for_each(|role| role.name().hash(&mut hasher));
        view.for_each_lease(LeaseId(i64::MIN), usize::MAX, |id, _| id.hash(&mut hasher))
            .expect("the files are sound");
        view.members().history().map(ClusterHistory::encode).hash(&mut hasher);
        Self { index: view.applied(), digest: hasher.finish() }
    }
}

/// Each state with those that came directly before it.
#[derive(Default)]
pub struct DigestGraph(BTreeMap<DataDigest, BTreeSet<DataDigest>>);

impl DigestGraph {
    /// Records that a cluster has had `view`, after `before`. Record the state after every entry.
    /// Returns the new state.
    pub fn record(&mut self, before: Option<DataDigest>, view: &View) -> DataDigest {
        let state = DataDigest::of(view);
        self.0.entry(state).or_default().extend(before);
        state
    }

    pub fn has(&self, state: DataDigest) -> bool {
        self.0.contains_key(&state)
    }

    /// Whether `later` is `earlier`, or has come from it.
    pub fn leads_to(&self, earlier: DataDigest, later: DataDigest) -> bool {
        let mut seen = BTreeSet::from([later]);
        let mut open = vec![later];
        while let Some(state) = open.pop() {
            let before = self.0.get(&state).into_iter().flatten();
            for before in before.filter(|it| it.index >= earlier.index) {
                if seen.insert(*before) {
                    open.push(*before);
                }
            }
        }
        seen.contains(&earlier)
    }
}
