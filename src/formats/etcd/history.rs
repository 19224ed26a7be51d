//! The [history](urd_base::history) of a snapshot's data, in the bucket `urdHistory`.
//!
//! | key | value |
//! |---|---|
//! | `history` | the encoded [`ClusterHistory`] |
//! | `index` | the last raft entry in the snapshot, as a [`number`](buckets::number) |
//! | `revision` | the revision after that entry, as a [`number`](buckets::number) |
//! | `gaps` | the encoded [`Gaps`], if there are any |
//!
//! etcd keeps a bucket that it does not know. So the snapshots of an etcd that was restored from
//! Urd's have it too, and it still names the place at which the data left the timeline. etcd's own
//! index in the bucket `meta` does not.

use urd_base::history::{ClusterHistory, Timeline};
use urd_base::ids::{Index, Revision};
use urd_base::limits::NUMBER_MAX;
use urd_store::gaps::Gaps;
use urd_store::{Store, View};

use super::EtcdFileError;
use super::bolt::read::Database;
use super::buckets::{self, URD_HISTORY, refused};

const GAPS: &[u8] = b"gaps";
const HISTORY: &[u8] = b"history";
const INDEX: &[u8] = b"index";
const REVISION: &[u8] = b"revision";

/// The place in a history at which a snapshot was taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taken {
    pub history: ClusterHistory,
    pub index: Index,
    pub revision: Revision,
}

impl Taken {
    /// `None` for a snapshot of etcd, or of a cluster without a history.
    pub fn read(database: &Database) -> Result<Option<Self>, EtcdFileError> {
        let Some(history) = database.get(URD_HISTORY, HISTORY)? else { return Ok(None) };
        let history = ClusterHistory::decode(history);
        let number = |key| {
            let number = database.get(URD_HISTORY, key)?.and_then(buckets::number);
            let number = number.filter(|number| *number <= NUMBER_MAX);
            number.ok_or_else(|| refused(URD_HISTORY, key, "not a number in range"))
        };
        Ok(Some(Self {
            history: history.ok_or_else(|| refused(URD_HISTORY, HISTORY, "not a history"))?,
            index: Index(number(INDEX)?),
            revision: Revision(number(REVISION)?.cast_signed()),
        }))
    }
}

/// Gives a store that was built from `database` a pending timeline, which branches off where the
/// snapshot was taken, and the snapshot's gaps. Does nothing if the snapshot records no history.
pub fn restore(database: &Database, store: &mut Store) -> Result<(), EtcdFileError> {
    let Some(Taken { history, index, revision }) = Taken::read(database)? else { return Ok(()) };
    if let Some(gaps) = database.get(URD_HISTORY, GAPS)? {
        let gaps =
            Gaps::decode(gaps).ok_or_else(|| refused(URD_HISTORY, GAPS, "not a list of gaps"));
        store.restore_gaps(&gaps?)?;
    }
    let history = match history.timeline {
        // The data are those of a restore that has never started, so they have their branch
        // already.
        Timeline::PENDING => history,
        _ => history.branch(Timeline::PENDING, index, revision),
    };
    Ok(store.restore_history(&history)?)
}

/// The contents of the bucket. `None` if `view` has no history.
pub(super) fn entries(view: &View) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut entries = vec![
        (HISTORY.to_vec(), view.members().history()?.encode()),
        (INDEX.to_vec(), view.applied().0.to_be_bytes().to_vec()),
        (REVISION.to_vec(), view.last_written_revision().0.to_be_bytes().to_vec()),
    ];
    if !view.gaps().closed().is_empty() || view.gaps().confirmed().is_some() {
        entries.push((GAPS.to_vec(), view.gaps().encode()));
    }
    Some(entries)
}
