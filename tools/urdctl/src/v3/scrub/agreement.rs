//! Compares the members after their scrubs: their histories, and `HashKV` at a revision that all of
//! them have.

use std::rc::Rc;
use std::time::{Duration, Instant};

use urd_base::error::Rejected;
use urd_base::history::{ClusterHistory, Origin, Timeline};
use urd_proto::etcdserverpb::{HashKvRequest, HashKvResponse, StatusRequest};
use urd_proto::urdpb::ScrubResponse;

use crate::failure::Failure;
use crate::go;
use crate::output::print_report;
use crate::v3::client::Client;
use crate::v3::methods::{REPAIR_HASH_KV, STATUS};

/// Attempts to get hashes of the same revisions. A compaction between two members' hashes spoils
/// one.
const ATTEMPTS_MAX: usize = 8;
/// Pause before another attempt, and between two status requests to a lagging member.
const PAUSE: Duration = Duration::from_millis(100);

/// A member whose scrub has found no damage.
pub(super) struct Scrubbed {
    pub(super) endpoint: String,
    pub(super) is_learner: bool,
    pub(super) response: ScrubResponse,
}

impl Scrubbed {
    /// The member's origin and timeline. `None` if its cluster has no history yet.
    fn history(&self) -> Option<ClusterHistory> {
        let origin = Origin::unless_zero(self.response.origin)?;
        Some(ClusterHistory::new(origin, Timeline(self.response.timeline)))
    }
}

pub(super) async fn client_of(
    cluster: &Client,
    endpoint: &str,
    is_learner: bool,
) -> Result<Client, Failure> {
    if is_learner { cluster.for_learner(endpoint).await } else { cluster.for_endpoint(endpoint) }
}

/// Prints and returns whether the members agree: their data have the same origin and timeline, and
/// the same `HashKV`. A lagging member has `catch_up_timeout` to reach the others' revision.
pub(super) async fn compare_members(
    cluster: &Client,
    members: &[Scrubbed],
    catch_up_timeout: Duration,
) -> Result<bool, Failure> {
    if members.len() < 2 {
        return Ok(true);
    }
    if let Some(difference) = different_histories(members) {
        print_report(difference)?;
        return Ok(false);
    }
    let hashes = match comparable_hashes(cluster, members, catch_up_timeout).await {
        Ok(hashes) => hashes,
        Err(failure) => {
            eprintln!("cannot compare the members: {failure}");
            return Ok(false);
        }
    };
    let Some(HashKvResponse { hash, hash_revision, .. }) = hashes.first() else { return Ok(true) };
    if hashes.iter().all(|other| other.hash == *hash) {
        let count = members.len();
        print_report(format!(
            "{count} members agree: HashKV is {hash} at revision {hash_revision}\n"
        ))?;
        return Ok(true);
    }
    print_report(format!("the members' keys differ at revision {hash_revision}:\n"))?;
    for (member, response) in members.iter().zip(&hashes) {
        print_report(format!("  {} has HashKV {}\n", member.endpoint, response.hash))?;
    }
    Ok(false)
}

/// Lists each member's history, unless all known ones are equal.
fn different_histories(members: &[Scrubbed]) -> Option<String> {
    let mut histories = members.iter().filter_map(Scrubbed::history);
    let first = histories.next()?;
    if histories.all(|history| history == first) {
        return None;
    }
    let line =
        |member: &Scrubbed| Some(format!("  {} has {}\n", member.endpoint, member.history()?));
    let lines: String = members.iter().filter_map(line).collect();
    Some(format!("the members belong to different histories:\n{lines}"))
}

/// Each member's `HashKV`, all with the same hash revision and compact revision. Retries if a write
/// or a compaction intervenes.
async fn comparable_hashes(
    cluster: &Client,
    members: &[Scrubbed],
    catch_up_timeout: Duration,
) -> Result<Vec<HashKvResponse>, Failure> {
    let mut clients = Vec::new();
    for member in members {
        clients.push(Rc::new(client_of(cluster, &member.endpoint, member.is_learner).await?));
    }
    for attempt in 0..ATTEMPTS_MAX {
        let shared_revision = await_common_revision(&clients, catch_up_timeout).await?;
        // For the revision of the last compaction, a member returns the hash that it saved then, or
        // a new one if it has restarted since. These two are not comparable. So every second
        // attempt uses revision 0: the newest, which is always hashed anew.
        let revision = if attempt.is_multiple_of(2) { shared_revision } else { 0 };
        if let Some(hashes) = hash_all(members, &clients, revision).await?
            && hashes.iter().all(|hash| have_same_revisions(hash, &hashes[0]))
        {
            return Ok(hashes);
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(Failure::error(format!(
        "their compacted revisions differed in {ATTEMPTS_MAX} attempts; `urdctl endpoint hashkv --cluster -w json` shows them"
    )))
}

fn have_same_revisions(one: &HashKvResponse, other: &HashKvResponse) -> bool {
    one.hash_revision == other.hash_revision && one.compact_revision == other.compact_revision
}

/// Finds the highest revision of any member, and waits until all have it.
async fn await_common_revision(
    clients: &[Rc<Client>],
    catch_up_timeout: Duration,
) -> Result<i64, Failure> {
    let mut highest_revision = 0;
    for client in clients {
        highest_revision = highest_revision.max(current_revision(client).await?);
    }
    for client in clients {
        let waiting_since = Instant::now();
        while current_revision(client).await? < highest_revision {
            if waiting_since.elapsed() > catch_up_timeout {
                return Err(Failure::error(format!(
                    "{} has not reached revision {highest_revision} within --command-timeout={}",
                    client.endpoint(),
                    go::GoDuration(catch_up_timeout)
                )));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
    Ok(highest_revision)
}

async fn current_revision(client: &Client) -> Result<i64, Failure> {
    let status = client.call(&STATUS, &StatusRequest {}).await;
    let status = status.map_err(|failure| failure.context(&client.endpoint()))?;
    Ok(status.header.unwrap_or_default().revision)
}

/// Has all members hash `revision` at the same time. `None` if one of them has compacted it.
async fn hash_all(
    members: &[Scrubbed],
    clients: &[Rc<Client>],
    revision: i64,
) -> Result<Option<Vec<HashKvResponse>>, Failure> {
    let mut tasks = Vec::new();
    for client in clients {
        let client = Rc::clone(client);
        // A learner may refuse etcd's `HashKV`.
        tasks.push(tokio::task::spawn_local(async move {
            client.call_within(None, &REPAIR_HASH_KV, &HashKvRequest { revision }).await
        }));
    }
    let mut hashes = Vec::new();
    for (member, task) in members.iter().zip(tasks) {
        match task.await.map_err(Failure::error)? {
            Ok(hash) => hashes.push(hash),
            Err(failure) if failure.is(Rejected::Compacted) => {}
            Err(failure) => return Err(failure.context(&member.endpoint)),
        }
    }
    if hashes.len() < members.len() {
        return Ok(None);
    }
    Ok(Some(hashes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(origin: u64, timeline: u64) -> Scrubbed {
        let response = ScrubResponse { origin, timeline, ..ScrubResponse::default() };
        Scrubbed { endpoint: format!("m{origin}{timeline}"), is_learner: false, response }
    }

    #[test]
    fn another_origin_or_timeline_is_a_difference() {
        assert_eq!(different_histories(&[member(1, 2), member(1, 2)]), None);
        assert_eq!(different_histories(&[member(0, 0), member(1, 2)]), None, "no history yet");
        assert!(different_histories(&[member(1, 2), member(3, 2)]).is_some());
        let text = different_histories(&[member(0, 0), member(1, 2), member(1, 3)]).unwrap();
        assert!(text.contains("m13 has origin 0000000000000001, timeline 0000000000000003"));
    }
}
