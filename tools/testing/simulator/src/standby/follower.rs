//! Proposes the steps of a migration while its member leads, and those of the operator who
//! completes it.
//!
//! The real implementation in `urd_api::migration` needs sockets, files and real time. This one
//! proposes the same steps in the same order, with as many in flight, but in much smaller entries.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use tokio::sync::oneshot;
use urd_api::node::{StateAccess, Tasks};
use urd_api::shard::Shard;
use urd_base::ids::{Index, Revision, Term};
use urd_base::version::SUPPORTED_VERSIONS;
use urd_rpc::reply::callback;
use urd_store::View;
use urd_store::command::CommandKind;
use urd_store::migration::{
    Begin, Change, Changes, Clear, Copied, End, Finish, Leases, MigratedCompaction, MigratedLease,
    MigrationRecord, MigrationRequest, Phase, Release, SetPhase, Settled, Source, SourceSnapshot,
    StandbyFailover, Step, TakeOver,
};

use super::super::contents::{self, SOUND};
use super::source::{BUMP, SourceCluster, SourceStage, ttl};
use crate::host::SteppedHost;

const IN_FLIGHT_MAX: usize = 4;
const PAUSE: Duration = Duration::from_millis(100);

/// A proposal has failed, or the member no longer leads.
struct Interrupted;

pub(crate) struct Follower {
    shard: Rc<Shard<SteppedHost>>,
    source: Rc<RefCell<SourceCluster>>,
    /// The term in which the current attempt began.
    term: Term,
    /// Each receives whether its step was applied.
    in_flight: VecDeque<oneshot::Receiver<bool>>,
    /// Upper bound of the changes in one step, in bytes.
    step_bytes: usize,
    rng: Rng,
}

impl Follower {
    /// Starts a task that ends with the process of `shard`.
    pub(crate) fn spawn(
        shard: &Rc<Shard<SteppedHost>>,
        source: &Rc<RefCell<SourceCluster>>,
        mut rng: Rng,
    ) {
        let mut follower = Self {
            shard: Rc::clone(shard),
            source: Rc::clone(source),
            term: Term(0),
            in_flight: VecDeque::new(),
            step_bytes: rng.usize(200..3000),
            rng,
        };
        shard.spawn(async move {
            loop {
                follower.term = follower.shard.published().term;
                if follower.leads() && follower.work().await.is_err() {
                    follower.in_flight.clear();
                }
                follower.shard.sleep(PAUSE).await;
            }
        });
    }

    fn view(&self) -> View {
        self.shard.published().view.clone()
    }

    fn migration_record(&self) -> Result<MigrationRecord, Interrupted> {
        self.view().migration_record().copied().ok_or(Interrupted)
    }

    fn leads(&self) -> bool {
        let published = self.shard.published();
        published.leader == Some(self.shard.state().identity.member)
            && published.view.term() == published.term
    }

    /// Takes the steps that the phase and the source's stage need now.
    async fn work(&mut self) -> Result<(), Interrupted> {
        let view = self.view();
        if view.members().version() < SUPPORTED_VERSIONS.highest {
            return Ok(());
        }
        let Some(record) = view.migration_record().copied() else {
            if view.revision() == Revision(1) {
                return self.propose_all([Step::Begin(Begin { cluster_id: 1 })]).await;
            }
            return self.release_leases(&view).await;
        };
        let stage = self.source.borrow().stage;
        if record.phase() == Phase::Copying {
            return self.copy_snapshot().await;
        }
        if stage == SourceStage::Lost {
            let failover =
                StandbyFailover { revision: record.revision, raised: record.revision + BUMP };
            return self.take_over(End::Failover(failover), None).await;
        }
        if record.revision < self.source.borrow().compacted {
            self.clear().await?;
            return self.copy_snapshot().await;
        }
        self.copy_news(record.revision).await?;
        if stage == SourceStage::Stopped {
            self.switch(record).await?;
        }
        Ok(())
    }

    async fn copy_snapshot(&mut self) -> Result<(), Interrupted> {
        let revision = self.source.borrow().revision;
        let compacted = self.source.borrow().compacted;
        let snapshot = SourceSnapshot { revision, compacted };
        let users = self.source.borrow().users.clone();
        let leases = self.source.borrow().leases();
        let history = self.source.borrow().last.members().history().cloned();
        self.propose_all(history.map(|it| Step::Source(Source::new(&it, Index(0))))).await?;
        self.propose_all([Step::Users(users)]).await?;
        if !self.migration_record()?.can_continue_from(snapshot) {
            self.clear().await?;
        }
        let after = self.migration_record()?.revision;
        let set = leases.into_iter().map(lease).collect();
        let mut steps =
            vec![Step::Snapshot(snapshot), Step::Leases(Leases { set, gone: Vec::new() })];
        steps.extend(self.steps_of_changes(after, snapshot));
        self.propose_all(steps).await?;
        self.propose_all([Step::Copied(Copied {})]).await
    }

    async fn clear(&mut self) -> Result<(), Interrupted> {
        let first = Clear { up_to: self.view().revision().0, is_last: false };
        self.propose_all([first, Clear { up_to: 0, is_last: true }].map(Step::Clear)).await
    }

    /// Copies the changes `after` a revision, then the compaction and the leases.
    async fn copy_news(&mut self, after: i64) -> Result<(), Interrupted> {
        let revision = self.source.borrow().revision;
        let compacted = self.source.borrow().compacted;
        let leases = self.source.borrow().leases();
        self.propose_all(self.steps_of_changes(after, SourceSnapshot { revision, compacted }))
            .await?;
        let view = self.view();
        if compacted > view.compacted().0 {
            self.propose_all([Step::Compaction(MigratedCompaction { revision: compacted })])
                .await?;
        }
        let known = contents::leases(&view);
        let is_new = |id: &i64| known.get(id) != Some(&(ttl(*id), 0));
        let set: Vec<_> = leases.iter().copied().filter(is_new).map(lease).collect();
        let gone: Vec<_> = known.keys().copied().filter(|id| !leases.contains(id)).collect();
        if set.is_empty() && gone.is_empty() {
            return Ok(());
        }
        self.propose_all([Step::Leases(Leases { set, gone })]).await
    }

    /// The next step of a switch. `record` is the progress before the last comparison
    /// with the stopped source.
    async fn switch(&mut self, record: MigrationRecord) -> Result<(), Interrupted> {
        let set_phase = |phase: Phase| Step::SetPhase(SetPhase { phase: phase.into() });
        let revision = self.source.borrow().revision;
        let step = match record.phase() {
            Phase::Following if record.switch_owner == 0 => Step::SwitchOwner(self.rng.u32(1..)),
            Phase::Following => set_phase(Phase::Switching),
            // The switch fails, and the operator tries again.
            _ if self.rng.u32(0..4) == 0 => set_phase(Phase::Following),
            _ if !record.is_settled => Step::Settled(Settled {}),
            _ => {
                let end = End::Finish(Finish { revision, holds_leases: true });
                if let Some(undone) = record.undone_switches.checked_sub(1) {
                    let late = self.take_over(end, Some(undone)).await;
                    assert!(late.is_err(), "an undone attempt has taken over");
                }
                return self.take_over(end, Some(record.undone_switches)).await;
            }
        };
        self.propose_all([step]).await
    }

    async fn take_over(
        &mut self,
        end: End,
        undone_switches: Option<u32>,
    ) -> Result<(), Interrupted> {
        let timeline = self.rng.u64(1..);
        self.propose_all([Step::TakeOver(TakeOver { timeline, end: Some(end), undone_switches })])
            .await
    }

    async fn release_leases(&mut self, view: &View) -> Result<(), Interrupted> {
        let held = view.held_leases().expect(SOUND).into_iter().map(|id| id.0);
        let leases: Vec<_> = held.filter(|id| self.source.borrow().expired.contains(id)).collect();
        let ends_hold = self.source.borrow().stage == SourceStage::ShutDown;
        if view.lease_hold().is_none() || (leases.is_empty() && !ends_hold) {
            return Ok(());
        }
        self.propose_all([Step::Release(Release { leases, ends_hold })]).await
    }

    /// The changes `after` a revision in a `state` of the source. A step has whole revisions, or a
    /// part of a large one.
    fn steps_of_changes(&self, after: i64, state: SourceSnapshot) -> Vec<Step> {
        let mut changes = self.source.borrow().changes.kept(state.revision, state.compacted);
        changes.retain(|change| change.revision > after);
        let mut groups: Vec<Changes> = Vec::new();
        let mut after = after;
        for revision in changes.chunk_by(|one, other| one.revision == other.revision) {
            let changes = revision.to_vec();
            let source_revision = state.revision;
            let next = Changes { after, changes, source_revision, ..Changes::default() };
            after = revision[0].revision;
            match groups.last_mut() {
                Some(last) if last.encoded_len() + next.encoded_len() <= self.step_bytes => {
                    last.changes.extend(next.changes);
                }
                _ => groups.push(next),
            }
        }
        groups.into_iter().flat_map(|group| self.split(group)).map(Step::Changes).collect()
    }

    /// Splits a revision that is too large for one step into parts, and a change that is too large
    /// for a part into pieces.
    fn split(&self, whole: Changes) -> Vec<Changes> {
        if whole.encoded_len() <= self.step_bytes {
            return vec![whole];
        }
        let Changes { after, source_revision, .. } = whole;
        let empty = Changes { after, source_revision, has_more: true, ..Changes::default() };
        let mut parts = vec![empty.clone()];
        for change in whole.changes {
            let bytes = change.encoded_len();
            let last = parts.last_mut().expect("there is a part");
            if bytes > self.step_bytes {
                let large = Changes { changes: vec![change], ..Changes::default() }.encode_to_vec();
                let pieces = large.chunks(self.step_bytes).map(Bytes::copy_from_slice);
                parts.extend(pieces.map(|piece| Changes { piece, ..empty.clone() }));
                parts.push(empty.clone());
            } else if last.encoded_len() + bytes <= self.step_bytes {
                last.changes.push(change);
            } else {
                parts.push(Changes { changes: vec![change], ..empty.clone() });
            }
        }
        let count = parts.len();
        for (number, part) in parts.iter_mut().enumerate() {
            part.part = number as u32;
            part.has_more = number + 1 < count;
        }
        parts
    }

    /// Proposes the steps in their order, and waits until all are applied.
    async fn propose_all(
        &mut self,
        steps: impl IntoIterator<Item = Step>,
    ) -> Result<(), Interrupted> {
        for mut step in steps {
            if !self.leads() {
                return Err(Interrupted);
            }
            self.wait_for_outcomes(IN_FLIGHT_MAX - 1).await?;
            if let Step::Changes(request) = &mut step {
                request.changes.iter_mut().for_each(Change::compress);
            }
            let message = Bytes::from(MigrationRequest { step: Some(step) }.encode_to_vec());
            let (sender, receiver) = oneshot::channel();
            let reply = callback(|outcome| {
                sender.send(outcome.is_ok()).ok();
            });
            self.shard.propose_as_leader(self.term, CommandKind::Migration, &message, reply);
            self.in_flight.push_back(receiver);
        }
        self.wait_for_outcomes(0).await
    }

    /// Waits until only `left` proposals are under way.
    async fn wait_for_outcomes(&mut self, left: usize) -> Result<(), Interrupted> {
        while self.in_flight.len() > left
            && let Some(oldest) = self.in_flight.pop_front()
        {
            if oldest.await != Ok(true) {
                return Err(Interrupted);
            }
        }
        Ok(())
    }
}

fn lease(id: i64) -> MigratedLease {
    MigratedLease { id, ttl: ttl(id), remaining: 0 }
}
