//! Applies entries.
//!
//! An entry may delete millions of keys, or compare them. So it can be applied in slices of [`work`], between which
//! the member responds to its peers. Nothing is published and no other entry is applied until its last slice, so the result does
//! not depend on where the slices end.

use std::collections::VecDeque;
use std::task::{Poll, ready};

use urd_base::error::Rejected;
use urd_base::ids::{Index, LeaseId, Revision, Term};
use urd_base::version::Feature;
use urd_engine::Residence;
use urd_proto::etcdserverpb::response_op::Response as Operation;
use urd_proto::etcdserverpb::{PutRequest, TxnRequest};

use super::alarm::{self, Raised};
use super::application::{Paused, Progress};
use super::auth::{self, Caller};
use super::command::{Batch, Command, LeaseExpiry};
use super::compressed::Values;
use super::lease_requests::Leases;
use super::meta::Meta;
use super::mvcc::{Writer, check_put};
use super::outcome::{Outcome, Response};
use super::prefetch::LookUp;
use super::store::Store;
use super::work::{self, at_once, spend};

impl Store {
    /// Applies one entry: its requests in order, with one outcome for each. Every entry is applied once and in the log's order.
    /// Readers see the changes after [`Store::publish`].
    pub fn apply(&mut self, index: Index, term: Term, batch: &Batch) -> Vec<Outcome> {
        at_once(|work| self.apply_slice(index, term, batch, work))
    }

    /// Applies a raft entry. Returns `Pending` when the budget `work` is spent: the next call must be for the same entry.
    pub fn apply_slice(
        &mut self,
        index: Index,
        term: Term,
        batch: &Batch,
        work: &mut usize,
    ) -> Poll<Vec<Outcome>> {
        let (mut outcomes, mut progress) = if let Some(paused) = self.application.paused.take() {
            assert_eq!(paused.index, index, "invariant: a paused entry is continued first");
            assert!(paused.outcomes.len() < batch.len(), "invariant: it paused in this batch");
            (paused.outcomes, paused.progress)
        } else {
            self.begin_entry(index, term, batch);
            (Vec::with_capacity(batch.len()), Progress::default())
        };
        for (command, caller) in batch.requests().skip(outcomes.len()) {
            if outcomes.len() >= self.application.looked_up && batch.len() > 1 {
                self.look_up(batch, outcomes.len());
            }
            let outcome = match *work {
                0 => Poll::Pending,
                _ => self.apply_command(index, (command, caller), &mut progress, work),
            };
            let Poll::Ready(outcome) = outcome else {
                self.application.paused = Some(Box::new(Paused { index, outcomes, progress }));
                return Poll::Pending;
            };
            debug_assert_eq!(progress.changes, 0, "invariant: a request ends its revision");
            debug_assert!(progress.drafting.is_empty(), "invariant: a response takes its reads");
            outcomes.push(outcome);
            progress = Progress::default();
        }
        assert_eq!(outcomes.len(), batch.len(), "invariant: each request has one outcome");
        self.end_entry(index, term);
        Poll::Ready(outcomes)
    }

    /// Accepts index look-ups that other threads have made for the next entry's puts. They save time, and change no outcome.
    pub fn offer(&mut self, mut look_ups: Vec<LookUp>) {
        look_ups.sort_unstable_by_key(|it| it.commands.start);
        self.application.look_ups = look_ups.into();
    }

    /// Gives the engine the index look-ups for the puts from command `first` on. Does the look-ups if no other thread has.
    fn look_up(&mut self, batch: &Batch, first: usize) {
        let offered = self.application.look_ups.pop_front_if(|it| it.commands.start == first);
        let LookUp { commands, found } = offered.unwrap_or_else(|| {
            LookUp::of(&self.engine, batch, first..batch.len(), Residence::Memory)
        });
        self.application.looked_up = commands.end;
        self.engine.adopt(found);
    }

    /// Whether an entry is applied in part. Until its end the store must not be published, compacted or replaced.
    pub fn is_applying(&self) -> bool {
        self.application.paused.is_some()
    }

    /// Applies the requests of an entry until the store has revision `until`, and skips the rest. Returns whether that revision
    /// is reached.
    pub fn apply_until(
        &mut self,
        index: Index,
        term: Term,
        batch: &Batch,
        until: Revision,
    ) -> bool {
        self.begin_entry(index, term, batch);
        for (command, caller) in batch.requests() {
            for part in command.revisions() {
                if self.state.meta.revision >= until {
                    break;
                }
                // The outcome is dropped: this is a replay, and the client got its response when the entry was first applied.
                let progress = &mut Progress::default();
                drop(at_once(|work| self.apply_command(index, (&part, caller), progress, work)));
            }
        }
        self.end_entry(index, term);
        self.state.meta.revision >= until
    }

    fn begin_entry(&mut self, index: Index, term: Term, batch: &Batch) {
        let Meta { applied, term: applied_term, .. } = self.state.meta;
        assert!(!self.is_applying(), "invariant: entry {index} begins after the last has ended");
        assert!(index > applied, "invariant: entry {index} comes after entry {applied}");
        assert!(
            term >= applied_term,
            "invariant: no entry goes back from term {applied_term}, but {index} has term {term}"
        );
        self.lease_changes.clear();
        self.auth_changes.clear();
        self.application.is_from_etcd = batch.origin().is_some();
        if let Some(origin) = batch.origin() {
            (0..origin.v2_changes.min(2)).for_each(|_| self.add_v2_event(None, false));
        }
    }

    fn end_entry(&mut self, index: Index, term: Term) {
        self.application.look_ups = VecDeque::new();
        self.application.looked_up = 0;
        self.state.meta.applied = index;
        self.state.meta.term = term;
        self.state.meta.check();
    }

    /// Rejects a request that an alarm, a running migration or missing permissions forbid.
    fn admit(&self, command: &Command, caller: Option<&Caller>) -> Result<(), Rejected> {
        if self.application.is_from_etcd && matches!(command, Command::V2(_)) {
            return Ok(());
        }
        if let Some(refusal) = self.state.alarms.refusal(command) {
            return Err(refusal);
        }
        if self.state.mirror.is_some() && !command.is_allowed_in_migration() {
            return Err(Rejected::Migrating);
        }
        if self.state.auth.is_enabled() {
            if matches!(command, Command::V2(request) if request.is_guest)
                && !self.state.v2.auth_enabled
            {
                return Err(Rejected::UserNameEmpty);
            }
            auth::permit(&self.state.auth, &self.engine, caller, command)?;
        }
        Ok(())
    }

    fn apply_command(
        &mut self,
        index: Index,
        (command, caller): (&Command, Option<&Caller>),
        progress: &mut Progress,
        work: &mut usize,
    ) -> Poll<Outcome> {
        if !std::mem::replace(&mut progress.is_admitted, true) {
            self.admit(command, caller)?;
        }
        let Progress { changes, drafting, .. } = progress;
        let response = match command {
            Command::Put(request) => return self.put(request, Values::Plain, progress, work),
            Command::CompressedPut(request) => {
                return self.put(request, Values::Marked, progress, work);
            }
            Command::Txn(request) => return self.txn(request, Values::Plain, progress, work),
            Command::CompressedTxn(request) => {
                return self.txn(request, Values::Marked, progress, work);
            }
            Command::DeleteRange(request) => {
                let response = ready!(self.write(Values::Plain, changes, |writer, _| {
                    drafting.delete(writer, request, work).map(Ok)
                }))?;
                std::mem::take(drafting).into_response(Operation::ResponseDeleteRange(response))
            }
            Command::LeaseRevoke(request) => {
                let revoked = self.lease(index, changes, |leases| leases.revoke(request, work));
                Response::LeaseRevoke(ready!(revoked)?)
            }
            Command::LeaseExpiry(request) => return self.expire(index, request, progress, work),
            Command::Mirror(request) => {
                return self.change_mirror(index, request, &mut progress.copied, work);
            }
            Command::V2(request) => {
                let data = (&mut self.engine, &mut self.state.v2);
                Response::V2(ready!(progress.v2.apply(data, request, work)))
            }
            Command::V2Expiry(request) => {
                let data = (&mut self.engine, &mut self.state.v2);
                Response::V2Expiry(ready!(progress.v2.expire(data, request, work)))
            }
            _ => {
                spend(work, work::OPERATION);
                return self.apply_short(index, command, changes);
            }
        };
        Poll::Ready(Ok(response))
    }

    /// Applies a request that always finishes in one call, such as a compaction, a lease grant or a membership change.
    fn apply_short(&mut self, index: Index, command: &Command, changes: &mut u32) -> Poll<Outcome> {
        Poll::Ready(match command {
            Command::Compaction(request) => self.compact(request).map(Response::Compaction),
            Command::LeaseGrant(request) => {
                let granted = self.lease(index, changes, |leases| leases.grant(request).into());
                ready!(granted).map(Response::LeaseGrant)
            }
            Command::LeaseCheckpoints(request) => ready!(self.lease(index, changes, |leases| {
                leases.checkpoint(request);
                Poll::Ready(Ok(Response::LeaseCheckpoints))
            })),
            Command::Alarm(request) => {
                let response = alarm::apply(&mut self.engine, self.state.meta.revision, request);
                self.state.alarms = Raised::read(&self.engine);
                Ok(Response::Alarm(response))
            }
            Command::MemberAdd(_)
            | Command::MemberRemove(_)
            | Command::MemberPromote(_)
            | Command::MemberUpdate(_)
            | Command::MemberPublish(_)
            | Command::ClusterVersion(_)
            | Command::Identify(_)
            | Command::Downgrade(_) => self.change_members(command),
            Command::Auth(request) => self.change_auth(request).map(Response::Auth),
            Command::Put(_)
            | Command::CompressedPut(_)
            | Command::Txn(_)
            | Command::CompressedTxn(_)
            | Command::DeleteRange(_)
            | Command::LeaseRevoke(_)
            | Command::LeaseExpiry(_)
            | Command::Mirror(_)
            | Command::V2(_)
            | Command::V2Expiry(_) => unreachable!("invariant: the caller applies it"),
        })
    }

    fn put(
        &mut self,
        request: &PutRequest,
        values: Values,
        progress: &mut Progress,
        work: &mut usize,
    ) -> Poll<Outcome> {
        let Progress { changes, drafting, .. } = progress;
        let response = ready!(self.write(values, changes, |writer, _| {
            check_put(writer.engine(), request)?;
            Poll::Ready(Ok(drafting.put(writer, request, work)))
        }))?;
        Poll::Ready(Ok(std::mem::take(drafting).into_response(Operation::ResponsePut(response))))
    }

    fn txn(
        &mut self,
        request: &TxnRequest,
        values: Values,
        progress: &mut Progress,
        work: &mut usize,
    ) -> Poll<Outcome> {
        let Progress { changes, drafting, txn, .. } = progress;
        let limits_compares = self.state.members.version().has(Feature::LimitedCompares)
            && !self.application.is_from_etcd;
        let response = ready!(self.write(values, changes, |writer, meta| {
            txn.apply((writer, drafting), (meta, limits_compares), request, work)
        }))?;
        Poll::Ready(Ok(std::mem::take(drafting).into_response(Operation::ResponseTxn(response))))
    }

    /// Revokes expired leases until `work` is spent. Each lease's keys are deleted in a separate revision.
    fn expire(
        &mut self,
        index: Index,
        request: &LeaseExpiry,
        progress: &mut Progress,
        work: &mut usize,
    ) -> Poll<Outcome> {
        while let Some(&id) = request.leases.get(progress.leases) {
            if *work == 0 {
                return Poll::Pending;
            }
            ready!(self.lease(index, &mut progress.changes, |leases| {
                leases.expire(LeaseId(id), Index(request.as_of), work).map(Ok)
            }))?;
            progress.leases += 1;
        }
        Poll::Ready(Ok(Response::LeaseExpiry))
    }

    fn lease<T>(
        &mut self,
        index: Index,
        changes: &mut u32,
        request: impl FnOnce(&mut Leases<'_, '_>) -> Poll<Result<T, Rejected>>,
    ) -> Poll<Result<T, Rejected>> {
        let mut lease_changes = std::mem::take(&mut self.lease_changes);
        let result = self.write(Values::Plain, changes, |writer, _| {
            request(&mut Leases { writer, index, changes: &mut lease_changes })
        });
        self.lease_changes = lease_changes;
        result
    }

    /// Runs `request`, which may change keys and may pause, and advances the store's revision once it has finished. `changes`
    /// carries the number of its key changes across pauses.
    fn write<T>(
        &mut self,
        values: Values,
        changes: &mut u32,
        request: impl FnOnce(&mut Writer<'_>, &Meta) -> Poll<Result<T, Rejected>>,
    ) -> Poll<Result<T, Rejected>> {
        if values == Values::Marked {
            self.mark_compressed();
        }
        let begin = self.state.meta.revision;
        let mut writer =
            Writer::new(&mut self.engine, &mut self.scratch, begin).resume(values, *changes);
        let result = request(&mut writer, &self.state.meta);
        *changes = writer.changes();
        let result = ready!(result);
        assert!(result.is_ok() || *changes == 0, "invariant: a rejected request changes no key");
        debug_assert!(
            *changes == 0 || writer.engine().change(writer.last_change().into()).is_some(),
            "invariant: the history has each revision that a request makes"
        );
        self.state.meta.revision = writer.revision();
        *changes = 0;
        Poll::Ready(result)
    }
}
