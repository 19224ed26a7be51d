//! `urdctl migrate finish`: stops writes at etcd, and lets this cluster accept them.
//!
//! 1. Run the checks of `--dry-run`. If one fails, nothing changes.
//! 2. Raise [`alarms`] at etcd, which rejects all writes from then on.
//! 3. Set the phase [`Phase::Switching`]: members do not forward writes any more.
//! 4. Wait until this cluster has copied the last revision, and leases, users and compactions once
//!    more ([`MigrationProgress::is_settled`](crate::migration::MigrationProgress::is_settled)).
//! 5. Compare `HashKV` at the last revision on both sides. If that takes longer than
//!    [`HASH_PAUSE_MAX`], it is done after step 6: the checks have found the data equal, and both
//!    sides keep that revision.
//! 6. An entry ends the migration, and all members accept writes. It begins the
//!    [`hold`](super::hold) on etcd's leases.
//! 7. Replace the alarms by ones that no cluster owns, and so none disarms.
//!
//! After an error, an entry sets the phase back, and then the alarms are disarmed. If that entry
//! comes after the one that ends the migration, it is rejected and the alarms stay. So the two
//! clusters never accept writes at the same time.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::zip;
use prost::Message;
use urd_base::error::Rejected;
use urd_base::history::Timeline;
use urd_base::ids::Revision;
use urd_base::random;
use urd_base::version::Feature;
use urd_client::{CALL_TIMEOUT, Client, EndpointError};
use urd_proto::etcdserverpb::{
    AlarmType, HashKvRequest, HashKvResponse, RangeRequest, RangeResponse,
};
use urd_proto::urdpb::{Check, FinishResponse, Watchers};
use urd_rpc::fair::Share;
use urd_rpc::method::Method;
use urd_rpc::reply::response_to;
use urd_rpc::status::{Code, Status};
use urd_store::command::CommandKind;
use urd_store::migration::{End, Finish, MigrationRequest, Phase, SetPhase, Step, TakeOver};

use super::super::maintenance;
use super::alarms;
use super::common::{DIVERGED, NO_CLIENT, why_incomplete};
use crate::migration::watchers;
use crate::node::{LogAccess, MaintenanceAccess, StateAccess, Tasks, with_timeout};
use crate::quota;

pub(super) const SWITCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of the check that this cluster has etcd's newest revision.
const LAG_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a comparison of `HashKV` with etcd is retried while the two clusters have different
/// compacted revisions.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of `HashKV` at etcd.
const HASH_TIMEOUT: Duration = Duration::from_secs(60);
/// If `HashKV` takes longer than this during the checks, the final comparison runs after the
/// switch, so that it does not block clients' writes.
const HASH_PAUSE_MAX: Duration = Duration::from_millis(300);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) async fn finish<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    is_dry_run: bool,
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
    if is_dry_run {
        return Ok(FinishResponse { checks, ..FinishResponse::default() });
    }
    if let Some(Check { name, text, .. }) = checks.iter().find(|check| !check.passed) {
        return Err(precondition_error(&format!("{name}: {text}; etcd was not stopped")));
    }
    // Chosen this late so that earlier copies of this cluster's data do not know it.
    propose_step(node, Step::SwitchOwner(random_number()? as u32)).await?;
    let attempt_id = alarms::new_member_id(&**node);
    let on_timeout =
        || Err(precondition_error(&format!("it did not complete within {SWITCH_TIMEOUT:?}")));
    let begun = Instant::now();
    let compares_in_switch = hash_time <= HASH_PAUSE_MAX;
    let switching = switch(node, &client, attempt_id, compares_in_switch);
    let switched = with_timeout(&**node, SWITCH_TIMEOUT, switching, on_timeout).await;
    match switched {
        Ok(mut response) => {
            let FinishResponse { revision, pause_ms, .. } = response;
            tracing::info!(revision, pause_ms, "the migration is finished");
            // After a failure, the leader's guard tries again.
            alarms::disown(&client, &[attempt_id]).await.ok();
            warn_of_late_changes(&client, Revision(revision)).await;
            if !compares_in_switch {
                let (hash, check) =
                    compare_hashes_after_switch(node, &client, Revision(revision)).await;
                response.hash = hash;
                checks.push(check);
            }
            Ok(FinishResponse { checks, ..response })
        }
        Err(status) => {
            // `give_up` returns `Ok` only if the migration has ended after all, as when its last
            // entry was applied after a timeout.
            let Revision(revision) = give_up(node, &client, attempt_id, &status.message).await?;
            Ok(FinishResponse {
                checks,
                revision,
                pause_ms: elapsed_ms(begun),
                ..FinishResponse::default()
            })
        }
    }
}

/// An operator may have disarmed the alarms between their last check and their replacement.
/// This is no error, because a source that is Urd expires leases despite them.
async fn warn_of_late_changes(client: &Client, copied: Revision) {
    if newest_etcd_revision(client, CALL_TIMEOUT).await.is_ok_and(|newest| newest > copied) {
        tracing::warn!(
            "the source has changed during the switch, because leases expired or its alarms were \
             disarmed: look for lost writes there with `urdctl watch --prefix '' --rev {}`",
            copied.next()
        );
    }
}

fn random_number() -> Result<u64, Status> {
    random::unpredictable()
        .map_err(|error| Status::new(Code::Internal, format!("urd: get a random number: {error}")))
}

/// Undoes a failed switch, and returns the error for the operator. If the migration has ended
/// despite the failure, returns the last copied revision instead, or 0 if that is unknown.
async fn give_up<N: LogAccess>(
    node: &Rc<N>,
    client: &Client,
    attempt_id: u64,
    reason: &str,
) -> Result<Revision, Status> {
    tracing::warn!(%reason, "aborting the switch");
    let reason = reason.trim_start_matches("urd: ");
    match undo_switch(node, client, &[attempt_id]).await {
        // etcd stays read-only, so its newest revision is the last copied one. It is only
        // displayed, so an unreachable etcd must not make the finished migration look failed.
        Ok(UndoOutcome::MigrationEnded) => {
            Ok(newest_etcd_revision(client, CALL_TIMEOUT).await.unwrap_or_default())
        }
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
    client: &Client,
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
/// the switch.
async fn switch<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    client: &Client,
    attempt_id: u64,
    compares_hashes: bool,
) -> Result<FinishResponse, Status> {
    let begun = Instant::now();
    let undone_switches = node.published().view.migration_record().map(|it| it.undone_switches);
    alarms::raise(client, attempt_id).await?;
    let (phase_change, etcd_revision) =
        zip(set_phase(node, Phase::Switching), newest_etcd_revision(client, CALL_TIMEOUT)).await;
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
    check_writes_stopped(client, attempt_id).await?;
    take_over(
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
    let pause_ms = elapsed_ms(begun);
    Ok(FinishResponse { revision: revision.0, hash, pause_ms, ..FinishResponse::default() })
}

/// A write at etcd after the last copied revision would be missing in this cluster.
async fn check_writes_stopped(client: &Client, attempt_id: u64) -> Result<(), Status> {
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

fn elapsed_ms(begun: Instant) -> i64 {
    i64::try_from(begun.elapsed().as_millis()).unwrap_or(i64::MAX)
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
    client: &Client,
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
    let begun = Instant::now();
    while let Err(status) = alarms::disarm(client, attempt_ids).await {
        tracing::warn!(reason = %status.message, "cannot unblock writes in etcd yet");
        if begun.elapsed() > SWITCH_TIMEOUT {
            return Err(status);
        }
        node.sleep(RETRY_PAUSE).await;
    }
    Ok(UndoOutcome::Undone)
}

pub(super) async fn set_phase<N: LogAccess>(node: &Rc<N>, phase: Phase) -> Result<(), Status> {
    propose_step(node, Step::SetPhase(SetPhase { phase: phase.into() })).await
}

/// Ends the migration. If the cluster version allows it, the same entry begins a new timeline.
pub(super) async fn take_over<N: LogAccess>(
    node: &Rc<N>,
    end: End,
    undone_switches: Option<u32>,
) -> Result<(), Status> {
    if !node.published().view.members().version().has(Feature::Histories) {
        return propose_step(node, end.into()).await;
    }
    let Timeline(timeline) = Timeline::from_random(random_number()?);
    propose_step(node, Step::TakeOver(TakeOver { timeline, end: Some(end), undone_switches })).await
}

/// Returns once this member has applied the step.
pub(super) async fn propose_step<N: LogAccess>(node: &Rc<N>, step: Step) -> Result<(), Status> {
    let message = Bytes::from(MigrationRequest { step: Some(step) }.encode_to_vec());
    response_to(|reply| node.propose(CommandKind::Migration, &message, reply)).await.map(drop)
}

/// etcd's newest revision, from the header of a cheap linearizable read.
pub(super) async fn newest_etcd_revision(
    client: &Client,
    timeout: Duration,
) -> Result<Revision, Status> {
    let request = RangeRequest { key: "\0".into(), count_only: true, ..RangeRequest::default() };
    let response =
        client.unary_within::<_, RangeResponse>(timeout, Method::Range.path(), request).await?;
    Ok(Revision(response.header.map_or(0, |header| header.revision)))
}

/// Compares `HashKV` of etcd and of this cluster at a revision that both have. Returns the hash if
/// they agree.
async fn compare_hashes<N: MaintenanceAccess>(
    node: &Rc<N>,
    client: &Client,
    revision: Revision,
) -> Result<u32, Status> {
    let begun = Instant::now();
    loop {
        let at_revision = hash_both(node, client, revision).await;
        if let Ok(hashes) = &at_revision
            && hashes.agree()
        {
            return Ok(hashes.local.hash);
        }
        // Also hash at revision 0, meaning the newest: etcd's releases differ in how they hash a
        // just compacted revision.
        let at_newest = hash_both(node, client, Revision(0)).await?;
        let hashes = if at_newest.is_newest_on_both(revision) { at_newest } else { at_revision? };
        if hashes.agree() {
            return Ok(hashes.local.hash);
        }
        let HashPair { local, etcd } = hashes;
        // Different hashes are an error, unless this cluster still lacks etcd's last compaction,
        // which arrives a second late.
        if local.compact_revision == etcd.compact_revision || begun.elapsed() > COMPACTION_TIMEOUT {
            return Err(precondition_error(&format!(
                "the data differ at revision {revision}: HashKV is {} here and {} at etcd, and the compacted revisions are {} and {}",
                local.hash, etcd.hash, local.compact_revision, etcd.compact_revision
            )));
        }
        node.sleep(RETRY_PAUSE).await;
    }
}

/// The responses of this member and of etcd to the same `HashKV` request.
struct HashPair {
    local: HashKvResponse,
    etcd: HashKvResponse,
}

impl HashPair {
    fn agree(&self) -> bool {
        self.local.hash == self.etcd.hash
            && self.local.compact_revision == self.etcd.compact_revision
    }

    fn is_newest_on_both(&self, revision: Revision) -> bool {
        [self.local.header, self.etcd.header]
            .iter()
            .all(|header| header.is_some_and(|header| header.revision == revision.0))
    }
}

/// Runs `HashKV` at `revision` (0: the newest) on this member and on etcd.
async fn hash_both<N: MaintenanceAccess>(
    node: &Rc<N>,
    client: &Client,
    revision: Revision,
) -> Result<HashPair, Status> {
    let request = HashKvRequest { revision: revision.0 };
    // The default share is for internal work.
    let share = Share::default();
    let local = maintenance::hash_history(&**node, &share, revision);
    let etcd =
        client.unary_within::<_, HashKvResponse>(HASH_TIMEOUT, Method::HashKv.path(), request);
    let (local, etcd) = zip(local, etcd).await;
    Ok(HashPair { local: local?, etcd: etcd? })
}

pub(super) fn precondition_error(reason: &str) -> Status {
    Status::new(Code::FailedPrecondition, format!("urd: {reason}"))
}

/// Runs the checks that `urdctl migrate finish` needs to pass. Returns their results, and the time
/// that hashing the data took.
async fn run_checks<N: MaintenanceAccess>(node: &Rc<N>, client: &Client) -> (Vec<Check>, Duration) {
    let etcd_members = named_check("members of etcd", check_etcd_members(client).await);
    let mut hash_time = Duration::ZERO;
    if !etcd_members.passed {
        return (vec![etcd_members], hash_time);
    }
    let mut checks = vec![
        etcd_members,
        named_check("alarms of etcd", check_etcd_alarms(&**node, client).await),
        named_check("clients of etcd", Ok(describe_watchers(&watchers::count(client).await))),
        named_check("members of this cluster", check_own_members(&**node).await),
        named_check("quota", check_quota(node)),
    ];
    let error_text = |status: Status| status.message.into_owned();
    match newest_etcd_revision(client, CALL_TIMEOUT).await {
        Err(status) => checks.push(named_check("lag", Err(error_text(status)))),
        // Refuse an etcd that never had a key: its empty copy would look like a cluster whose
        // migration has not begun.
        Ok(Revision(..=1)) => checks.push(named_check(
            "data",
            Err("etcd has never had a key: start Urd without --migrate-from instead".to_owned()),
        )),
        Ok(revision) => {
            let lag = check_lag(&**node, revision).await;
            let has_caught_up = lag.is_ok();
            checks.push(named_check("lag", lag));
            if has_caught_up {
                let begun = Instant::now();
                let compared = compare_hashes(node, client, revision).await;
                hash_time = begun.elapsed();
                let text = |hash| format!("{hash} at revision {revision}, in {hash_time:?}");
                checks.push(named_check("HashKV", compared.map(text).map_err(error_text)));
            }
        }
    }
    (checks, hash_time)
}

/// A line of the report of `urdctl migrate finish`. The check has passed if `finding` is `Ok`.
pub(super) fn named_check(name: &str, finding: Result<String, String>) -> Check {
    Check {
        name: name.to_owned(),
        passed: finding.is_ok(),
        text: finding.unwrap_or_else(|text| text),
    }
}

/// Passes if at least one endpoint is usable.
async fn check_etcd_members(client: &Client) -> Result<String, String> {
    let mut usable = Vec::new();
    let mut unusable = Vec::new();
    for (endpoint, status) in client.statuses().await {
        match status {
            Ok(status) if status.urd_is_standby => {
                unusable.push(format!("{endpoint} is itself a standby, and must switch first"));
            }
            Ok(status) => usable.push(format!("{endpoint} has version {}", status.version)),
            Err(EndpointError::Learner) => unusable.push(format!("{endpoint} is a learner")),
            Err(reason) => unusable.push(format!("{endpoint} does not answer ({reason})")),
        }
    }
    if usable.is_empty() {
        return Err(unusable.join(", "));
    }
    Ok([usable, unusable].concat().join(", "))
}

async fn check_etcd_alarms<N: StateAccess>(node: &N, client: &Client) -> Result<String, String> {
    let alarms = alarms::all(client).await.map_err(|status| status.message.into_owned())?;
    if alarms::has_foreign_switch(node, &alarms) {
        return Err(
            "CORRUPT is raised by a switch to another cluster: leave it raised, unless you \
            are sure that no cluster has taken over"
                .to_owned(),
        );
    }
    if alarms.iter().any(|it| it.alarm() == AlarmType::Corrupt && alarms::is_raised_by_switch(it)) {
        return Err("CORRUPT is raised by an earlier switch: leave it to this cluster".to_owned());
    }
    if alarms.iter().any(|alarm| alarm.alarm() == AlarmType::Corrupt) {
        return Err("CORRUPT is raised: find out why, then run `etcdctl alarm disarm`".to_owned());
    }
    Ok(if alarms.is_empty() { "none" } else { "NOSPACE is raised" }.to_owned())
}

/// An endpoint with a `problem` could not be counted.
fn describe_watchers(endpoints: &[Watchers]) -> String {
    let are_all_counted = endpoints.iter().all(|endpoint| endpoint.problem.is_empty());
    // Subtract the watcher with which this cluster follows etcd.
    match endpoints.iter().map(|endpoint| endpoint.watchers).sum::<i64>() - 1 {
        ..=0 if are_all_counted => "no watchers".to_owned(),
        ..=0 => "its watchers cannot be counted; they get no events after the switch".to_owned(),
        count if are_all_counted => {
            format!("watchers that get no events after the switch: {count}")
        }
        count => format!("watchers that get no events after the switch: at least {count}"),
    }
}

/// A leader of an earlier release would not recognize the alarms, and would abort the switch.
async fn check_version<N: Tasks>(node: &N) -> Result<(), String> {
    // The version rises a moment after the last member has started.
    let begun = Instant::now();
    while !node.published().view.members().version().has(Feature::MigrationFences) {
        if begun.elapsed() > LAG_TIMEOUT {
            let version = Feature::MigrationFences.needs();
            return Err(format!("a switch needs cluster version {version}: upgrade all members"));
        }
        node.sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

async fn check_own_members<N: MaintenanceAccess>(node: &N) -> Result<String, String> {
    let published = node.published();
    let member_count = published.view.members().iter().count();
    let peers = node.upkeep().peer_traffic();
    let disconnected: Vec<String> = peers
        .iter()
        .filter(|peer| !peer.is_active)
        .map(|peer| format!("{:x}", peer.member.0))
        .collect();
    match (published.leader, disconnected.is_empty()) {
        (None, _) => Err("there is no leader".to_owned()),
        (Some(_), true) => {
            check_version(node).await.map(|()| format!("{member_count}, all connected"))
        }
        (Some(_), false) => Err(format!("not connected: {}", disconnected.join(", "))),
    }
}

fn check_quota<N: StateAccess>(node: &Rc<N>) -> Result<String, String> {
    let quota = node.state().limits.quota_bytes;
    let used = node.bytes_in_use();
    let text = format!("{used} bytes are in use, --quota-backend-bytes is {quota}");
    if quota::exceeds(quota, used, 1) { Err(text) } else { Ok(text) }
}

async fn check_lag<N: Tasks>(node: &N, revision: Revision) -> Result<String, String> {
    if node.state().migration.progress().has_diverged {
        return Err(DIVERGED.to_owned());
    }
    let begun = Instant::now();
    let arrived = node.state().migration.wait_for(|progress| progress.revision >= revision);
    let on_timeout = || node.state().migration.progress();
    let missing_revisions =
        revision.0 - with_timeout(node, LAG_TIMEOUT, arrived, on_timeout).await.revision.0;
    if missing_revisions > 0 {
        return Err(format!(
            "{missing_revisions} revisions of etcd are missing here after {LAG_TIMEOUT:?}"
        ));
    }
    Ok(format!("revision {revision} was here after {:?}", begun.elapsed()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_uncounted_endpoint_may_have_watchers() {
        let counted = |watchers| Watchers { watchers, ..Watchers::default() };
        let uncounted = || Watchers { problem: "timeout".to_owned(), ..Watchers::default() };
        assert_eq!(describe_watchers(&[counted(1), counted(0)]), "no watchers");
        assert!(describe_watchers(&[counted(1), uncounted()]).contains("cannot be counted"));
        assert!(describe_watchers(&[counted(3), uncounted()]).ends_with("at least 2"));
    }
}
