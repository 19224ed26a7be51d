//! Records the history of a source that is Urd, and checks that its data continue those that were copied.
//!
//! A source that was restored can have the same cluster id, and reach the copied revision again with other changes. The copy is
//! then the only one of the changes after the backup, so it is neither continued nor replaced.

use urd_base::history::ClusterHistory;
use urd_base::ids::{Index, Revision};
use urd_base::version::Feature;
use urd_store::mirror::{Source, Step};

use super::{Follower, Interruption, MigratingMember, Position};

impl<M: MigratingMember> Follower<M> {
    /// Records the history of a source that is Urd: the random ids that tell its data from those of a restored or replaced
    /// cluster. Fails if the source does not have all changes that were copied.
    pub(super) async fn update_history(&self) -> Result<(), Interruption> {
        if !self.member.view().members().version().has(Feature::Histories) {
            return Ok(());
        }
        let status = self.status().await?;
        // A source that is a standby changes its history when it takes over, although its data go on.
        if status.urd_is_standby {
            return Ok(());
        }
        // An etcd reports no history.
        let Some(found) = ClusterHistory::decode(&status.urd_history) else { return Ok(()) };
        let view = self.member.view();
        let copied = Revision(view.mirror().ok_or(Interruption::Phase)?.revision);
        let source = self.intact(Source::read(view.snapshot()))?.unwrap_or_default();
        drop(view);
        let recorded = source.history();
        if let Some(recorded) = &recorded
            && copied > Revision(1)
            && !continues(&found, recorded, copied)
        {
            let recorded = Box::new(recorded.clone());
            return Err(Interruption::OtherHistory { found: Box::new(found), recorded, copied });
        }
        let newest = Position {
            timeline: found.timeline,
            index: Index(status.raft_applied_index),
            revision: Revision(status.header.unwrap_or_default().revision),
        };
        let index = self.copied_index(newest, copied);
        if recorded.as_ref() == Some(&found) && index <= source.index() {
            return Ok(());
        }
        self.propose_all([Step::Source(Source::new(&found, index))]).await
    }

    /// An index in the source's log up to which all changes are copied, or 0 if this call finds none. `newest` is the source's
    /// present position. The copy of a busy source is always behind that, so an earlier position is kept in `uncopied` until the
    /// `copied` revision reaches it.
    fn copied_index(&self, newest: Position, copied: Revision) -> Index {
        let earlier = self.uncopied.take().filter(|earlier| earlier.timeline == newest.timeline);
        if newest.revision <= copied {
            return newest.index;
        }
        let oldest = earlier.unwrap_or(newest);
        if oldest.revision <= copied {
            self.uncopied.set(Some(newest));
            return oldest.index;
        }
        self.uncopied.set(Some(oldest));
        Index(0)
    }
}

/// Whether data with the history `found` have all changes of `recorded` up to `revision`. A restore branches off to a new
/// timeline, so they do if they are on the same timeline, or if no branch since then begins before `revision`.
fn continues(found: &ClusterHistory, recorded: &ClusterHistory, revision: Revision) -> bool {
    if found.origin != recorded.origin {
        return false;
    }
    if found.timeline == recorded.timeline {
        return true;
    }
    let mut since =
        found.branches.iter().skip_while(|it| it.parent != recorded.timeline).peekable();
    since.peek().is_some() && since.all(|branch| branch.revision >= revision)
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
