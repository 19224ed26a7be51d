//! `urdctl migrate finish`: stops writes at etcd, and lets this cluster accept them.
//!
//! 1. Run the [`checks`](super::checks) of `--dry-run`. If one fails, nothing changes.
//! 2. Raise [`alarms`] at etcd, which rejects all writes from then on.
//! 3. Set the phase [`Phase::Switching`]: members do not forward writes any more.
//! 4. Wait until this cluster has copied the last revision, and leases, users and compactions once
//!    more ([`MigrationProgress::is_settled`](crate::migration::MigrationProgress::is_settled)).
//! 5. Compare `HashKV` at the last revision on both sides. If that takes longer than
//!    [`HASH_PAUSE_MAX`], it is done after step 6: the checks have found the data equal, and both
//!    sides keep that revision.
//!    The alarms block neither changes of users nor etcd's v2 writes, so check both again, here and
//!    after step 7 ([`Unblocked`]).
//! 6. An entry ends the migration, and all members accept writes. It begins the
//!    [`hold`](super::hold) on etcd's leases.
//! 7. Replace the alarms by ones that no cluster owns, and so none disarms.
//!
//! After an error, an entry sets the phase back, and then the alarms are disarmed. If that entry
//! comes after the one that ends the migration, it is rejected and the alarms stay. So the two
//! clusters never accept writes at the same time.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::zip;
use prost::Message;
use urd_base::error::Rejected;
use urd_base::history::Timeline;
use urd_base::ids::Revision;
use urd_proto::etcdserverpb::AlarmType;
use urd_proto::urdpb::{Check, FinishRequest, FinishResponse};
use urd_rpc::reply::response_to;
use urd_rpc::status::Status;
use urd_store::command::CommandKind;
use urd_store::migration::{End, Finish, MigrationRequest, Phase, SetPhase, Step, Succession};

use super::alarms;
use super::checks::{compare_hashes, named_check, run_checks};
use super::common::{
    NO_CLIENT, RETRY_PAUSE, newest_etcd_revision, precondition_error, why_incomplete,
};
use super::v2_data::{self, Absence};
use crate::migration::source::{CALL_TIMEOUT, SourceClient};
use crate::migration::users::AuthVersion;
use crate::node::{LogAccess, MaintenanceAccess, with_timeout};

pub(super) const SWITCH_TIMEOUT: Duration = Duration::from_secs(10);
/// If `HashKV` takes longer than this during the checks, the final comparison runs after the
/// switch, so that it does not block clients' writes.
const HASH_PAUSE_MAX: Duration = Duration::from_millis(300);

pub(super) async fn finish<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    request: FinishRequest,
) -> Result<FinishResponse, Status> {
    match node.state().migration.progress().phase {
        Some(Phase::Following) => {}
        None => {
            return Err(precondition_error("no migration is under way: this cluster takes writes"));
        }
        Some(Phase::Switching) => {
            return Err(precondition_error("another `urdctl migrate finish` is under way"));
        }
        Some(_) => return Err(precondition_error(why_incomplete(&**node).unwrap_or("try again"))),
    }
    let client =
        node.state().migration.client().ok_or_else(|| precondition_error(NO_CLIENT))?.clone();
    let (mut checks, hash_time) = run_checks(node, &client).await;
    let mut unblocked = Unblocked::default();
    if request.without_v2 {
        checks.push(named_check("v2 data", Ok("left behind, if there are any".to_owned())));
    } else if checks.first().is_some_and(|members| members.passed) {
        let examined = v2_data::examine(node, &client).await.map_err(|problem| problem.to_string());
        unblocked.v2_absence = examined.clone().ok();
        checks.push(named_check("v2 data", examined.map(|_| "none".to_owned())));
    }
    if request.dry_run {
        return Ok(FinishResponse { checks, ..FinishResponse::default() });
    }
    if let Some(Check { name, text, .. }) = checks.iter().find(|check| !check.passed) {
        return Err(precondition_error(&format!("{name}: {text}; etcd was not stopped")));
    }
    // Chosen this late so that earlier copies of this cluster's data do not know it.
    propose_step(node, Step::SwitchOwner(node.random_number() as u32)).await?;
    let attempt_id = alarms::new_member_id(&**node);
    let on_timeout =
        || Err(precondition_error(&format!("it did not complete within {SWITCH_TIMEOUT:?}")));
    let begun = node.now();
    let compares_in_switch = hash_time <= HASH_PAUSE_MAX;
    let mut response = FinishResponse::default();
    let switching =
        switch(node, &client, attempt_id, compares_in_switch, &mut unblocked, &mut response);
    if let Err(status) = with_timeout(&**node, SWITCH_TIMEOUT, switching, on_timeout).await {
        give_up(node, &client, attempt_id, &status.message).await?;
        if response.revision == 0 {
            return Err(precondition_error("another caller has finished the migration"));
        }
    }
    let revision = Revision(response.revision);
    let pause_ms = i64::try_from((node.now() - begun).as_millis()).unwrap_or(i64::MAX);
    tracing::info!(revision = revision.0, pause_ms, "the migration is finished");
    if let Err(text) = confirm_last_revision(&client, attempt_id, revision).await {
        tracing::error!("{text}");
        checks.push(named_check("etcd after the switch", Err(text)));
    } else if let Err(status) = unblocked.confirm(node, &client).await {
        let reason = status.message.trim_start_matches("urd: ");
        let text = format!(
            "its users or v2 data may have changed just now: compare them before you stop it ({reason})"
        );
        tracing::error!("{text}");
        checks.push(named_check("etcd after the switch", Err(text)));
    }
    if !compares_in_switch {
        let (hash, check) = compare_hashes_after_switch(node, &client, revision).await;
        response.hash = hash;
        checks.push(check);
    }
    Ok(FinishResponse { checks, pause_ms, ..response })
}

/// What the switch knows of the source's data that no alarm protects.
#[derive(Default)]
struct Unblocked {
    /// The users that this cluster takes over with. `None` until the copy has settled.
    users: Option<AuthVersion>,
    /// `None` with `--without-v2`.
    v2_absence: Option<Absence>,
}

impl Unblocked {
    /// Fails if the source has changed.
    async fn confirm<N: LogAccess>(
        &mut self,
        node: &Rc<N>,
        client: &SourceClient,
    ) -> Result<(), Status> {
        if let Some(absence) = &self.v2_absence {
            let confirmed = absence.confirm(node, client).await;
            self.v2_absence = Some(confirmed.map_err(|it| precondition_error(&it.to_string()))?);
        }
        match self.users.zip(AuthVersion::of_source(client).await?) {
            Some((copied, current)) if copied != current => {
                Err(precondition_error("users, passwords or roles have changed at the source"))
            }
            _ => Ok(()),
        }
    }
}

/// Step 7, which the leader's guard repeats after a failure. An operator may have disarmed the
/// alarms since their last check, so etcd must still be at the `copied` revision.
async fn confirm_last_revision(
    client: &SourceClient,
    attempt_id: u64,
    copied: Revision,
) -> Result<(), String> {
    let newest = async {
        alarms::disown(client, &[attempt_id]).await?;
        newest_etcd_revision(client, CALL_TIMEOUT).await
    };
    let problem = match newest.await {
        Ok(newest) if newest <= copied => return Ok(()),
        Ok(_) => "etcd has changes that this cluster lacks".to_owned(),
        Err(status) => {
            format!("cannot confirm that etcd still refuses writes ({})", status.message)
        }
    };
    Err(format!(
        "{problem}: leave its alarms raised, and before you stop it, look for lost writes there \
         with `urdctl history --prefix '' --from-revision {}`",
        copied.next()
    ))
}

/// Undoes a failed switch, and returns the error for the operator. Succeeds only if the migration
/// has ended after all, as when its last entry was applied after a timeout.
async fn give_up<N: LogAccess>(
    node: &Rc<N>,
    client: &SourceClient,
    attempt_id: u64,
    reason: &str,
) -> Result<(), Status> {
    tracing::warn!(%reason, "aborting the switch");
    let reason = reason.trim_start_matches("urd: ");
    match undo_switch(node, client, &[attempt_id]).await {
        Ok(UndoOutcome::MigrationEnded) => Ok(()),
        Ok(UndoOutcome::Undone) => Err(precondition_error(&format!(
            "the switch was aborted, and no longer blocks etcd's writes: {reason}; `urdctl migrate finish --dry-run` \
             shows whether you can retry"
        ))),
        Err(status) => Err(precondition_error(&format!(
            "the switch was aborted: {reason}; etcd may refuse writes until this cluster reaches it again; see \
             docs/migrating/live.md before you run `etcdctl alarm disarm` there: {}",
            status.message
        ))),
    }
}

/// Compares `HashKV` here and at etcd, at the last copied `revision`. Returns the hash (0 on
/// failure), and the verdict.
async fn compare_hashes_after_switch<N: MaintenanceAccess>(
    node: &Rc<N>,
    client: &SourceClient,
    revision: Revision,
) -> (u32, Check) {
    let name = "HashKV after the switch";
    match compare_hashes(node, client, revision).await {
        Ok(hash) => (hash, named_check(name, Ok(format!("{hash} at revision {revision}")))),
        Err(status) => {
            tracing::error!(reason = %status.message, "cannot confirm that the data is equal after the migration");
            (0, named_check(name, Err(status.message.into_owned())))
        }
    }
}

/// Steps 2 to 6. `attempt_id` is the member id of the alarms. After an error, the caller must undo
/// the switch. `response` gets the revision and the hash just before step 6, which may take effect
/// although this call fails.
async fn switch<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    client: &SourceClient,
    attempt_id: u64,
    compares_hashes: bool,
    unblocked: &mut Unblocked,
    response: &mut FinishResponse,
) -> Result<(), Status> {
    let undone_switches = node.published().view.migration_record().map(|it| it.undone_switches);
    alarms::raise(client, attempt_id).await?;
    let last_revision = async {
        // A source that is Urd may have proposed a lease expiry just after the alarm. This probe
        // goes through its log, and so waits for that.
        alarms::takes_writes(client).await?;
        newest_etcd_revision(client, CALL_TIMEOUT).await
    };
    let (phase_change, etcd_revision) = zip(set_phase(node, Phase::Switching), last_revision).await;
    phase_change?;
    let revision = etcd_revision?;
    let migration = &node.state().migration;
    let has_left_switch = |phase| phase != Some(Phase::Switching);
    let settling = migration.wait_for(|progress| {
        has_left_switch(progress.phase) || progress.is_settled && progress.revision >= revision
    });
    let comparing = async {
        migration
            .wait_for(|progress| has_left_switch(progress.phase) || progress.revision >= revision)
            .await;
        if compares_hashes { compare_hashes(node, client, revision).await } else { Ok(0) }
    };
    let (progress, compared) = zip(settling, comparing).await;
    if has_left_switch(progress.phase) {
        return Err(precondition_error("it was ended by another caller"));
    }
    let hash = compared?;
    unblocked.users = Some(AuthVersion::of_copy(&node.published().view));
    unblocked.confirm(node, client).await?;
    check_writes_stopped(client, attempt_id).await?;
    (response.revision, response.hash) = (revision.0, hash);
    succeed_source(
        node,
        End::Finish(Finish { revision: revision.0, holds_leases: true }),
        undone_switches,
    )
    .await
    .map_err(|status| {
        let is_outdated = status == Rejected::MigrationMismatch.into();
        if is_outdated {
            precondition_error("it was undone, or the source has changed")
        } else {
            status
        }
    })?;
    migration.wait_for(|progress| progress.phase.is_none()).await;
    Ok(())
}

/// A write at etcd after the last copied revision would be missing in this cluster.
async fn check_writes_stopped(client: &SourceClient, attempt_id: u64) -> Result<(), Status> {
    let (raised, takes_writes) =
        zip(alarms::raised_by_switch(client), alarms::takes_writes(client)).await;
    let raised = raised?;
    // Each attempt raises its alarms before this check, so at most one of them passes it.
    if raised.iter().any(|it| it.alarm() == AlarmType::Corrupt && it.member_id != attempt_id) {
        return Err(precondition_error("another switch from the same etcd is under way"));
    }
    let alarm_count = raised.iter().filter(|alarm| alarm.member_id == attempt_id).count();
    if alarm_count != 2 {
        return Err(precondition_error("the alarm that blocks writes in etcd was disarmed"));
    }
    // A change of `NOSPACE` can make etcd 3.4 and 3.5 forget `CORRUPT`.
    if takes_writes? {
        return Err(precondition_error(
            "etcd accepts writes despite the alarm, because another one was raised or disarmed",
        ));
    }
    Ok(())
}

pub(super) enum UndoOutcome {
    Undone,
    /// Nothing was undone, because this cluster takes writes already.
    MigrationEnded,
}

/// Undoes a switch from etcd: returns to [`Phase::Following`], and then disarms the alarms of
/// `attempt_ids`, which block etcd's writes.
///
/// # Errors
/// etcd does not respond, so the alarms may still be raised.
pub(super) async fn undo_switch<N: LogAccess>(
    node: &Rc<N>,
    client: &SourceClient,
    attempt_ids: &[u64],
) -> Result<UndoOutcome, Status> {
    while let Err(status) = set_phase(node, Phase::Following).await {
        match node.published().view.migration_record().map(|record| record.phase()) {
            None => return Ok(UndoOutcome::MigrationEnded),
            Some(Phase::Aborted) => break,
            Some(_) => tracing::warn!(reason = %status.message, "cannot roll back the switch yet"),
        }
        node.sleep(RETRY_PAUSE).await;
    }
    let begun = node.now();
    while let Err(status) = alarms::disarm(client, attempt_ids).await {
        tracing::warn!(reason = %status.message, "cannot unblock writes in etcd yet");
        if node.now() - begun > SWITCH_TIMEOUT {
            return Err(status);
        }
        node.sleep(RETRY_PAUSE).await;
    }
    Ok(UndoOutcome::Undone)
}

pub(super) async fn set_phase<N: LogAccess>(node: &Rc<N>, phase: Phase) -> Result<(), Status> {
    propose_step(node, Step::SetPhase(SetPhase { phase: phase.into() })).await
}

/// Ends the migration, and begins a new timeline in the same entry.
pub(super) async fn succeed_source<N: LogAccess>(
    node: &Rc<N>,
    end: End,
    undone_switches: Option<u32>,
) -> Result<(), Status> {
    let Timeline(timeline) = Timeline::from_random(node.random_number());
    propose_step(node, Step::Succession(Succession { timeline, end: Some(end), undone_switches }))
        .await
}

/// Returns once this member has applied the step.
pub(super) async fn propose_step<N: LogAccess>(node: &Rc<N>, step: Step) -> Result<(), Status> {
    let message = Bytes::from(MigrationRequest { step: Some(step) }.encode_to_vec());
    response_to(|reply| node.propose(CommandKind::Migration, &message, reply)).await.map(drop)
}
