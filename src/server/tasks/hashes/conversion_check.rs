//! A member that has converted etcd's data compares its keys with the other members'.
//!
//! Each member converts alone, so raft does not guarantee that their data are equal. etcd's members
//! may have differed already, as they can after a restart under an alarm.

use std::fs;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use urd_api::node::{StateAccess, linearizable};
use urd_base::ids::Revision;
use urd_runtime as runtime;
use urd_shard::ServerShard;
use urd_store::View;

use super::comparer::Comparer;
use super::corruption::raise_corrupt_alarm;
use crate::tasks::member_reports;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// Each attempt makes the members read all keys, so the pause doubles up to this.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Compares until the result is certain, if the file `marker` exists. Removes it if a majority has
/// this member's data.
pub async fn run(shard: Rc<ServerShard>, comparer: Comparer, marker: PathBuf) {
    if !marker.exists() {
        return;
    }
    while shard.is_starting() || linearizable(&shard).await.is_err() {
        runtime::sleep(POLL_INTERVAL).await;
    }
    let revision = || shard.published().view.revision();
    let caught_up = revision();
    let mut pause = FIRST_PAUSE;
    while shard.published().view.members().len() > 1 {
        runtime::sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
        let view = shard.published().view.clone();
        let Some(compared) = revision_of_majority(&comparer, &view).await else { continue };
        let Some(poll) = comparer.poll(&view, compared).await else { continue };
        let has_all_responded = poll.hashes.len() == view.members().len();
        drop(view);
        match poll.majority {
            Some(hash) if hash != poll.own_hash => {
                return comparer.restarter.stop_to_replace_data();
            }
            Some(_) if compared > caught_up => break,
            // Members that differ only in etcd's last write agree on the revisions before it.
            Some(_) => {
                while revision() == caught_up {
                    runtime::tick(POLL_INTERVAL).await;
                }
            }
            None if has_all_responded => {
                tracing::error!(
                    "the members have converted different data from etcd: raising the CORRUPT alarm"
                );
                return raise_corrupt_alarm(&shard, comparer.own_id);
            }
            None => {}
        }
    }
    // If the marker stays, the next start merely compares again.
    runtime::spawn_blocking(move || fs::remove_file(marker).ok()).await;
}

/// The newest revision that both `view` and a majority of the voters have. A member with a write too
/// many is always ahead of the others.
async fn revision_of_majority(comparer: &Comparer, view: &View) -> Option<Revision> {
    let mut revisions = Vec::new();
    for voter in view.members().voter_ids() {
        if voter == comparer.own_id {
            revisions.push(view.revision());
        } else if let Ok(report) = member_reports::request(&comparer.transport, voter).await {
            revisions.push(Revision(report.revision));
        }
    }
    revisions.sort_unstable();
    let of_majority = revisions.into_iter().rev().nth(view.members().voters().count() / 2)?;
    Some(of_majority.min(view.revision()))
}
