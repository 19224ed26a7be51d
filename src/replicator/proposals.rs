//! Proposes the steps of a migration in their order, with a few in flight.

use std::collections::VecDeque;

use prost::Message;
use tokio::sync::oneshot;
use urd_base::ids::{Revision, Term};
use urd_store::migration::{Change, MigrationRequest, StagedStep, Step};

use super::host::MigratingMember;
use super::interruption::Interruption;

const PENDING_STEPS_MAX: usize = 4;

pub(crate) struct Proposals<'a, M> {
    member: &'a M,
    term: Term,
    /// The steps that have no outcome yet, the oldest first.
    pending: VecDeque<oneshot::Receiver<Result<(), String>>>,
    /// If the steps are staged: the revision of the copy that they replace, and their count so far.
    staging: Option<(Revision, u32)>,
}

impl<'a, M: MigratingMember> Proposals<'a, M> {
    pub(crate) fn new(member: &'a M, term: Term) -> Self {
        Self { member, term, pending: VecDeque::new(), staging: None }
    }

    /// Stages the steps instead of applying them, as the replacement of the copy at `revision`.
    pub(crate) fn replacing(self, revision: Revision) -> Self {
        Self { staging: Some((revision, 0)), ..self }
    }

    /// Proposes a step, once fewer than [`PENDING_STEPS_MAX`] are pending.
    pub(crate) async fn add(&mut self, mut step: Step) -> Result<(), Interruption> {
        if self.member.leading_term() != Some(self.term) {
            return Err(Interruption::NotLeading);
        }
        // Propose `Copied`, the end of the snapshot, only after all earlier steps have succeeded.
        // The store would accept it after a refused or lost step, too, and take the missing
        // revisions for compacted.
        if matches!(step, Step::Copied(_)) {
            self.wait_for_all().await?;
        }
        while self.pending.len() >= PENDING_STEPS_MAX {
            self.wait_for_oldest().await?;
        }
        if let Step::Changes(request) = &mut step {
            request.changes.iter_mut().for_each(Change::compress);
        }
        let mut request = MigrationRequest { step: Some(step) };
        if let Some((Revision(replaces), count)) = &mut self.staging {
            let staged =
                StagedStep { replaces: *replaces, number: *count, request: Some(request.into()) };
            request = MigrationRequest { step: Some(Step::Stage(staged)) };
            *count += 1;
        }
        let (bytes, bytes_max) = (request.encoded_len(), self.member.request_bytes_max());
        if bytes > bytes_max {
            let text = format!("{bytes} bytes in one request; at most {bytes_max} fit");
            return Err(Interruption::Refused(text));
        }
        self.pending.push_back(self.member.propose(self.term, request.encode_to_vec().into()));
        Ok(())
    }

    /// Does not wait for the outcomes of the last steps.
    pub(crate) async fn add_all(
        &mut self,
        steps: impl IntoIterator<Item = Step>,
    ) -> Result<(), Interruption> {
        for step in steps {
            self.add(step).await?;
        }
        Ok(())
    }

    async fn wait_for_oldest(&mut self) -> Result<(), Interruption> {
        let Some(oldest) = self.pending.front_mut() else { return Ok(()) };
        let outcome = oldest.await;
        self.pending.pop_front();
        match outcome {
            Ok(outcome) => outcome.map_err(Interruption::Refused),
            Err(_) => Err(Interruption::Refused("the member is stopping".to_owned())),
        }
    }

    /// Fails at the first refused proposal. Dropping the future loses no outcome.
    pub(crate) async fn wait_for_all(&mut self) -> Result<(), Interruption> {
        while !self.pending.is_empty() {
            self.wait_for_oldest().await?;
        }
        Ok(())
    }
}
