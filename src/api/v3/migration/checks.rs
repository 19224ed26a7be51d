//! The checks that `urdctl migrate finish` must pass before it stops etcd's writes.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::zip;
use urd_base::etcd_release::EtcdRelease;
use urd_base::ids::Revision;
use urd_proto::etcdserverpb::{
    AlarmType, HashKvRequest, HashKvResponse, StatusRequest, StatusResponse,
};
use urd_proto::urdpb::{Check, Watchers};
use urd_rpc::fair::Share;
use urd_rpc::method::Method;
use urd_rpc::status::Status;

use super::super::maintenance;
use super::alarms;
use super::common::{
    DIVERGED, RETRY_PAUSE, newest_etcd_revision, precondition_error, why_incomplete,
};
use crate::migration::source::{CALL_TIMEOUT, PerEndpoint, SourceClient, UnusableEndpoint};
use crate::migration::users::AuthVersion;
use crate::migration::watchers;
use crate::node::{HostUpkeep, MaintenanceAccess, StateAccess, Tasks, with_timeout};
use crate::quota;

/// Timeout of the check that this cluster has etcd's newest revision.
const LAG_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a comparison of `HashKV` with etcd is retried while the two clusters have different
/// compacted revisions.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of `HashKV` at etcd.
const HASH_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the checks wait for changed users, which arrive in a snapshot.
const USERS_TIMEOUT: Duration = Duration::from_secs(20);
/// The largest database that a switch downloads while writes are stopped. It has to do so if etcd
/// does not report changed passwords.
const SNAPSHOT_IN_SWITCH_BYTES_MAX: i64 = 64 << 20;
/// Below this cluster version, a source that is Urd may go on expiring leases after its writes are
/// stopped, so that a lock could have two holders. etcd reports 0.
const SOURCE_VERSION_MIN: u32 = 13;

/// Compares `HashKV` of etcd and of this cluster at a revision that both have. Returns the hash if
/// they agree.
pub(super) async fn compare_hashes<N: MaintenanceAccess>(
    node: &Rc<N>,
    client: &SourceClient,
    revision: Revision,
) -> Result<u32, Status> {
    let begun = node.now();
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
        if local.compact_revision == etcd.compact_revision
            || node.now() - begun > COMPACTION_TIMEOUT
        {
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
    client: &SourceClient,
    revision: Revision,
) -> Result<HashPair, Status> {
    let request = HashKvRequest { revision: revision.0 };
    // The default share is for internal work.
    let share = Share::default();
    let local = maintenance::hash_history(&**node, &share, revision);
    let etcd = client.unary_within::<_, HashKvResponse>(HASH_TIMEOUT, Method::HashKv, request);
    let (local, etcd) = zip(local, etcd).await;
    Ok(HashPair { local: local?, etcd: etcd? })
}

/// Runs the checks that `urdctl migrate finish` needs to pass. Returns their results, and the time
/// that hashing the data took.
pub(super) async fn run_checks<N: MaintenanceAccess>(
    node: &Rc<N>,
    client: &SourceClient,
) -> (Vec<Check>, Duration) {
    let etcd_members = named_check("members of etcd", check_etcd_members(client).await);
    let mut hash_time = Duration::ZERO;
    if !etcd_members.passed {
        return (vec![etcd_members], hash_time);
    }
    let mut checks = vec![
        etcd_members,
        named_check("alarms of etcd", check_etcd_alarms(&**node, client).await),
        named_check("clients of etcd", Ok(describe_watchers(&watchers::count(client).await))),
        named_check("members of this cluster", check_own_members(&**node)),
        named_check("quota", check_quota(node)),
    ];
    if node.is_auth_enabled()
        && let Some(warning) = login_warning(client).await
    {
        checks.push(named_check("logins", Ok(warning)));
    }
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
                checks.push(named_check("users and passwords", check_users(&**node, client).await));
                let begun = node.now();
                let compared = compare_hashes(node, client, revision).await;
                hash_time = node.now() - begun;
                let text = |hash| format!("{hash} at revision {revision}, in {hash_time:?}");
                checks.push(named_check("HashKV", compared.map(text).map_err(error_text)));
                let hashes = client.link().hashes(revision, HASH_TIMEOUT).await;
                checks.push(named_check("copies of etcd", compare_source_members(&hashes)));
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

/// This cluster has copied a single member of the source, so its agreement with that member does
/// not show that the data are undamaged.
fn compare_source_members(hashes: &PerEndpoint<HashKvResponse>) -> Result<String, String> {
    let responses: Vec<_> =
        hashes.iter().filter_map(|(url, hash)| Some((url, hash.as_ref().ok()?))).collect();
    for (url, one) in &responses {
        // The hashes of members that are at different compactions cannot be compared.
        let differing = responses.iter().find(|(_, other)| {
            one.compact_revision == other.compact_revision && one.hash != other.hash
        });
        if let Some((other_url, _)) = differing {
            return Err(format!(
                "{url} and {other_url} have different data: replace the damaged member, and start \
                 this cluster again with empty data directories if HashKV then differs"
            ));
        }
    }
    Ok(format!("no difference at {} of {} endpoints", responses.len(), hashes.len()))
}

/// Passes if at least one endpoint is usable.
async fn check_etcd_members(client: &SourceClient) -> Result<String, String> {
    let mut usable = Vec::new();
    let mut unusable = Vec::new();
    for (endpoint, status) in client.link().statuses().await {
        match status {
            Ok(status) if status.urd_is_standby => {
                unusable.push(format!("{endpoint} is itself a standby, and must switch first"));
            }
            Ok(status) if (1..SOURCE_VERSION_MIN).contains(&status.urd_cluster_version) => {
                unusable.push(format!(
                    "{endpoint} has an old cluster version: upgrade all its members to Urd 0.5.0 or \
                     later, and retry a few seconds after that"
                ));
            }
            Ok(status) => usable.push(format!("{endpoint} has version {}", status.version)),
            Err(UnusableEndpoint::Learner) => unusable.push(format!("{endpoint} is a learner")),
            Err(UnusableEndpoint::Silent(reason)) => {
                unusable.push(format!("{endpoint} does not answer ({reason})"))
            }
        }
    }
    if usable.is_empty() {
        return Err(unusable.join(", "));
    }
    Ok([usable, unusable].concat().join(", "))
}

/// The switch compares the users again. This check keeps it from stopping etcd's writes for a
/// download that is too long.
async fn check_users<N: Tasks>(node: &N, client: &SourceClient) -> Result<String, String> {
    let error_text = |status: Status| status.message.into_owned();
    let begun = node.now();
    while let Some(version) = AuthVersion::of_source(client).await.map_err(error_text)? {
        if version == AuthVersion::of_copy(&node.published().view) {
            return Ok("up to date".to_owned());
        }
        if node.now() - begun > USERS_TIMEOUT {
            return Err("their last changes are still being copied: try again".to_owned());
        }
        node.sleep(5 * RETRY_PAUSE).await;
    }
    if node.published().view.auth().users().next().is_none() {
        return Ok("none".to_owned());
    }
    let status: StatusResponse =
        client.unary(Method::Status, StatusRequest {}).await.map_err(error_text)?;
    if status.db_size <= SNAPSHOT_IN_SWITCH_BYTES_MAX {
        return Ok("they will be copied again during the switch".to_owned());
    }
    Err("this etcd does not report changed passwords, and is too large to download during the \
         switch: upgrade it to 3.4.8 or later, and let its client URLs serve /metrics, or upgrade \
         it to 3.5"
        .to_owned())
}

async fn login_warning(client: &SourceClient) -> Option<String> {
    let status: StatusResponse = client.unary(Method::Status, StatusRequest {}).await.ok()?;
    status.version.parse::<EtcdRelease>().ok()?.login_warning()
}

async fn check_etcd_alarms<N: StateAccess>(
    node: &N,
    client: &SourceClient,
) -> Result<String, String> {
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

fn check_own_members<N: MaintenanceAccess>(node: &N) -> Result<String, String> {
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
        (Some(_), true) => Ok(format!("{member_count}, all connected")),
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
    let begun = node.now();
    // During a new copy, the store has its final revision before it has the data.
    let arrived =
        node.state().migration.wait_for(|it| it.revision >= revision && !it.is_incomplete());
    let on_timeout = || node.state().migration.progress();
    let progress = with_timeout(node, LAG_TIMEOUT, arrived, on_timeout).await;
    if let Some(reason) = why_incomplete(node) {
        return Err(reason.to_owned());
    }
    let missing_revisions = revision.0 - progress.revision.0;
    if missing_revisions > 0 {
        return Err(format!(
            "{missing_revisions} revisions of etcd are missing here after {LAG_TIMEOUT:?}"
        ));
    }
    Ok(format!("revision {revision} was here after {:?}", node.now() - begun))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_of_the_source_must_agree_at_one_compaction() {
        let compare = |members: &[(u32, i64)]| {
            let responses = members.iter().map(|&(hash, compact_revision)| {
                (
                    hash.to_string(),
                    Ok(HashKvResponse { hash, compact_revision, ..Default::default() }),
                )
            });
            let silent = (String::new(), Err(String::new()));
            compare_source_members(&responses.chain([silent]).collect())
        };
        assert_eq!(
            compare(&[(1, 5), (1, 5), (2, 6)]).unwrap(),
            "no difference at 3 of 4 endpoints"
        );
        assert!(compare(&[(3, 4), (1, 5), (2, 5)]).unwrap_err().starts_with("1 and 2 have"));
    }

    #[test]
    fn an_uncounted_endpoint_may_have_watchers() {
        let counted = |watchers| Watchers { watchers, ..Watchers::default() };
        let uncounted = || Watchers { problem: "timeout".to_owned(), ..Watchers::default() };
        assert_eq!(describe_watchers(&[counted(1), counted(0)]), "no watchers");
        assert!(describe_watchers(&[counted(1), uncounted()]).contains("cannot be counted"));
        assert!(describe_watchers(&[counted(3), uncounted()]).ends_with("at least 2"));
    }
}
