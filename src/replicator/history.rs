//! Records the history of a source that is Urd, and checks that its data continue those that were
//! copied.
//!
//! A source that was restored can have the same cluster id, and reach the copied revision again
//! with other changes. The copy is then the only one of the changes after the backup, so it is
//! neither continued nor replaced.

use urd_base::history::ClusterHistory;
use urd_base::ids::{Index, Revision};
use urd_store::migration::{Source, Step};

use super::host::MigratingMember;
use super::interruption::Interruption;
use super::state::{Position, Replicator};

impl<M: MigratingMember> Replicator<M> {
    /// Also records the index in the source's log up to which all changes are copied. Fails if the
    /// source lacks changes that were already copied. Returns false if it has no history to check.
    pub(crate) async fn check_and_record_source_history(&self) -> Result<bool, Interruption> {
        let status = self.source_status().await?;
        // Skip a source that itself still follows another cluster: it gets a new history when it
        // stops following, although it keeps its data.
        if status.urd_is_standby {
            return Ok(false);
        }
        // An etcd reports no history.
        let Some(source_history) = ClusterHistory::decode(&status.urd_history) else {
            return Ok(false);
        };
        let view = self.member.view();
        let copied_revision =
            Revision(view.migration_record().ok_or(Interruption::PhaseChanged)?.revision);
        let source_record =
            self.fail_if_damaged(Source::read(view.snapshot()))?.unwrap_or_default();
        drop(view);
        let recorded_history = source_record.history();
        // Revision 1 is that of an empty store, which any history continues.
        if let Some(recorded_history) = &recorded_history
            && copied_revision > Revision(1)
            && !continues(&source_history, recorded_history, copied_revision)
        {
            return Err(Interruption::OtherHistory {
                found: Box::new(source_history),
                recorded: Box::new(recorded_history.clone()),
                copied: copied_revision,
            });
        }
        let source_position = Position {
            timeline: source_history.timeline,
            index: Index(status.raft_applied_index),
            revision: Revision(status.header.unwrap_or_default().revision),
        };
        let copied_index = self.copied_index(source_position, copied_revision);
        if recorded_history.as_ref() == Some(&source_history)
            && copied_index <= source_record.index()
        {
            return Ok(true);
        }
        self.propose_all([Step::Source(Source::new(&source_history, copied_index))]).await?;
        Ok(true)
    }

    /// An index in the source's log up to which all changes are copied, or 0 if this call finds
    /// none. `source_position` is where the source is now. The copy of a busy source always lags
    /// that, so an earlier position is kept in `uncopied_position` until `copied_revision` reaches
    /// it.
    fn copied_index(&self, source_position: Position, copied_revision: Revision) -> Index {
        // Indexes from before a restore belong to another log.
        let earlier = self
            .uncopied_position
            .take()
            .filter(|earlier| earlier.timeline == source_position.timeline);
        if source_position.revision <= copied_revision {
            return source_position.index;
        }
        let oldest = earlier.unwrap_or(source_position);
        if oldest.revision <= copied_revision {
            self.uncopied_position.set(Some(source_position));
            return oldest.index;
        }
        self.uncopied_position.set(Some(oldest));
        Index(0)
    }
}

/// Whether data with the history `found` have all changes of `recorded` up to `revision`. A restore
/// branches off to a new timeline, so they do if they are on the same timeline, or if no branch
/// since then begins before `revision`.
fn continues(found: &ClusterHistory, recorded: &ClusterHistory, revision: Revision) -> bool {
    if found.origin != recorded.origin {
        return false;
    }
    if found.timeline == recorded.timeline {
        return true;
    }
    let mut later_branches =
        found.branches.iter().skip_while(|branch| branch.parent != recorded.timeline).peekable();
    later_branches.peek().is_some() && later_branches.all(|branch| branch.revision >= revision)
}

#[cfg(test)]
mod tests {
    use urd_base::history::{Origin, Timeline};

    use super::*;

    #[test]
    fn a_source_continues_the_copy_unless_it_has_branched_before_its_end() {
        let first = ClusterHistory::new(Origin(1), Timeline(1));
        let second = first.branch(Timeline(2), Index(20), Revision(10));
        assert!(continues(&first, &first, Revision(99)));
        assert!(continues(&second, &first, Revision(10)));
        assert!(!continues(&second, &first, Revision(11)));
        assert!(!continues(&first, &second, Revision(11)), "an ancestor");
        let sibling = first.branch(Timeline(3), Index(20), Revision(10));
        assert!(!continues(&sibling, &second, Revision(11)));
        assert!(!continues(&ClusterHistory::new(Origin(2), Timeline(1)), &first, Revision(1)));
        let third = second.branch(Timeline(3), Index(40), Revision(30));
        assert!(continues(&third, &second, Revision(30)));
        assert!(!continues(&third, &first, Revision(30)));
    }
}
