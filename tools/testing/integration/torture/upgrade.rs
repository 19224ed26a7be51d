//! A rolling upgrade instead of faults. Each member restarts with the other release on the same
//! data, and is later rolled back. At least one member always runs the older release, so the
//! cluster version does not rise and a rollback stays possible.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use urd_runtime::Timer;
use urd_tools::member::name;

use crate::cluster::{Cluster, SETTLE_TIMEOUT};
use crate::record::Record;

/// Time with load after each replacement. Requests that were sent before its end belong to it.
const CALM: Duration = Duration::from_millis(500);

const OLDER: &str = "the older";

/// What the replacements have cost so far.
#[derive(Default)]
struct Total {
    failed: usize,
    longest_wait: Duration,
    /// Replacements with more failed requests than a change of the leader explains: one of each
    /// client.
    unexplained: Vec<String>,
}

/// Replaces all members of `cluster`, which run `old`, by `new` and back: the followers first, the
/// leader last. Returns the replacements that cost too much.
pub(crate) async fn run(
    cluster: &mut Cluster,
    record: &Arc<Record>,
    old: &Path,
    new: &Path,
) -> Result<Vec<String>, String> {
    let leader = cluster.leader().await.ok_or("no member leads")?;
    let mut order: Vec<usize> = (0..cluster.members.len()).collect();
    order.sort_by_key(|nth| *nth == leader);
    let mut total = Total::default();
    let mut before = None;
    for nth in order {
        replace(cluster, record, nth, "the newer", new, &mut total).await?;
        if let Some(before) = before.replace(nth) {
            replace(cluster, record, before, OLDER, old, &mut total).await?;
        }
    }
    if let Some(last) = before {
        replace(cluster, record, last, OLDER, old, &mut total).await?;
    }
    let waited = total.longest_wait.as_secs_f64() * 1e3;
    println!("{} failed requests, the longest wait took {waited:.0} ms", total.failed);
    Ok(total.unexplained)
}

/// Replaces the program of a member, and measures what that costs.
async fn replace(
    cluster: &mut Cluster,
    record: &Arc<Record>,
    nth: usize,
    release: &str,
    program: &Path,
    total: &mut Total,
) -> Result<(), String> {
    let role = if cluster.leader().await == Some(nth) { "leader" } else { "follower" };
    let begun = record.now();
    let term = cluster.term().await;
    cluster.stop(nth).await?;
    cluster.programs[nth] = program.to_owned();
    cluster.launch(nth)?;
    cluster.wait_until_healthy(SETTLE_TIMEOUT).await?;
    Timer::new(CALM).await;
    let cost = record.cost_since(begun);
    let failed = cost.failed;
    let waited = cost.longest_wait.as_secs_f64() * 1e3;
    let member = name(nth);
    record.fault(&format!(
        "{member}, a {role}, has {release} program: {failed} failed requests, the longest wait took {waited:.0} ms"
    ));
    total.failed += failed;
    total.longest_wait = total.longest_wait.max(cost.longest_wait);
    let elections = cluster.term().await.saturating_sub(term);
    let elections = usize::try_from(elections).unwrap_or(usize::MAX);
    if failed > elections.saturating_mul(cost.clients) {
        total.unexplained.push(format!(
            "{member}: {failed} requests of {} clients failed in {elections} changes of the leader",
            cost.clients
        ));
    }
    Ok(())
}
