//! Replicates a running etcd: the leader copies its data, and then every later change, to the raft
//! log.
//!
//! ```text
//! etcd ── Snapshot ──> temporary file ──> `copy`    ──┐
//! etcd ── Watch ────────────────────────> `watch`   ──┼─> `entries` ──> raft log
//! etcd ── leases, users, compactions ───> `compare` ──┘
//! ```
//!
//! Every member has a thread for [`run`], but only the leader's copies anything. The progress is
//! replicated ([`MigrationRecord`](urd_store::migration::MigrationRecord)), so a new leader
//! continues where the log ends. After an error, copying resumes from the newest view. Each
//! attempt belongs to one term, because another leader may have made what it has read outdated.
//!
//! If etcd has compacted revisions that are not copied yet, `new_copy` replaces the copy.
//! `store::migration` applies all changes of a revision together: they are in one entry, or in
//! several that it buffers until the last one arrives.
//!
//! `continuity` stops the copying when the source's data no longer continue what was copied.
//! After the switch, `hold` releases the leases that have expired at etcd.

mod compare;
mod continuity;
mod copy;
mod entries;
mod gaps;
mod history;
mod hold;
mod host;
mod interruption;
mod new_copy;
mod probes;
mod proposals;
mod state;
mod watch;

use std::cell::Cell;

use futures_lite::future::or;
use urd_base::ids::{LeaseId, Term};
use urd_store::View;
use urd_store::migration::{Begin, Phase, Step};

pub use self::host::{MigratingMember, MigrationMeasurement, SnapshotFiles, leading_term};
use self::interruption::Interruption;
use self::state::{LEADER_CHECK_INTERVAL, PAUSE_MAX, PAUSE_MIN, Replicator};
use urd_api::migration::is_empty;
use urd_api::migration::source::SourceClient;

/// Copies from etcd until the migration has ended, then lets each migrated lease expire once it has
/// expired at etcd. Returns early if the member stops.
pub async fn run(member: impl MigratingMember, client: SourceClient) {
    let replicator = Replicator {
        next_hash_comparison: Cell::new(member.now()),
        member,
        client,
        term: Cell::new(Term(0)),
        wants_fragments: Cell::new(false),
        next_lease_to_check: Cell::new(LeaseId(i64::MIN)),
        uncopied_position: Cell::new(None),
        measured_copy: Cell::new(None),
    };
    replicator.remove_leftover();
    let mut pause = PAUSE_MIN;
    let mut failures = 0_u32;
    while !replicator.member.is_stopping() {
        if is_finished(&replicator.member.view()) {
            tracing::info!("the migration is finished: this cluster accepts writes");
            return replicator.release_leases().await;
        }
        let begun = replicator.member.now();
        let Some(outcome) = replicator.within_one_term(replicator.run_phase()).await else {
            replicator.member.sleep(LEADER_CHECK_INTERVAL).await;
            continue;
        };
        match outcome {
            Ok(()) | Err(Interruption::NotLeading | Interruption::PhaseChanged) => {}
            Err(Interruption::MigrationAborted) => return,
            Err(interruption) => {
                // After a long attempt the error counts as a new one: it gets a warning and the
                // shortest pause.
                if replicator.member.now() - begun > 2 * PAUSE_MAX {
                    pause = PAUSE_MIN;
                    failures = 0;
                }
                failures += 1;
                replicator.record_failure(&interruption);
                match failures {
                    1 => tracing::warn!(%interruption, "cannot follow etcd; retrying"),
                    _ => tracing::debug!(%interruption, failures, "cannot follow etcd"),
                }
                replicator.member.sleep(pause).await;
                pause = (2 * pause).min(PAUSE_MAX);
            }
        }
    }
}

/// Whether the migration has succeeded. Its record is written before any data, and only a finish
/// removes it, not an abort. So without a record, an empty store means that the migration has not
/// begun.
fn is_finished(view: &View) -> bool {
    view.migration_record().is_none() && !is_empty(view)
}

impl<M: MigratingMember> Replicator<M> {
    /// Returns `None` if this member does not lead, or if its term ends before `attempt` does.
    async fn within_one_term<T>(&self, attempt: impl Future<Output = T>) -> Option<T> {
        self.term.set(self.member.leading_term()?);
        let term_ended = async {
            while self.leads() {
                self.member.sleep(LEADER_CHECK_INTERVAL).await;
            }
            None
        };
        or(term_ended, async { Some(attempt.await) }).await.filter(|_| self.leads())
    }

    /// After `Ok`, call again for the next phase.
    async fn run_phase(&self) -> Result<(), Interruption> {
        let view = self.member.view();
        let Some(record) = view.migration_record().copied() else {
            return if is_finished(&view) { Ok(()) } else { self.begin_migration().await };
        };
        // A view pins memory and files, and this cluster may follow its source for an unlimited
        // time.
        drop(view);
        match record.phase() {
            Phase::Copying if record.steps_to_install().is_empty() => self.make_first_copy().await,
            Phase::Copying => self.install_new_copy(&record).await,
            Phase::Following | Phase::Switching => self.follow().await,
            Phase::Aborted => Err(Interruption::MigrationAborted),
        }
    }

    /// Keeps copying etcd's changes until an interruption. If etcd has compacted changes that are
    /// not copied yet, stages a new copy, and returns `Ok`.
    async fn follow(&self) -> Result<(), Interruption> {
        let Err(interruption) = async {
            // Open the watch first. If the source is replaced after the check, that ends the watch.
            let watch = self.open_watch().await?;
            self.check_continuity().await?;
            or(self.copy_changes(watch), self.copy_compactions_leases_and_users()).await
        }
        .await;
        match interruption {
            Interruption::Compacted => self.stage_new_copy().await,
            other => Err(other),
        }
    }

    /// Proposes the migration's first entry, which names etcd's cluster.
    async fn begin_migration(&self) -> Result<(), Interruption> {
        let status = self.source_status().await?;
        let cluster_id = status.header.map_or(0, |header| header.cluster_id);
        tracing::info!(
            cluster = format!("{cluster_id:x}"),
            version = status.version,
            db_bytes = status.db_size,
            "following etcd"
        );
        self.propose_all([Step::Begin(Begin { cluster_id })]).await
    }
}

#[cfg(test)]
mod tests;
