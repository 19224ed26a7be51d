//! Finds v2 keys and v2 users at the source. etcd's snapshots and watches omit them, so a migration
//! does not copy them, and a switch must not leave them behind unnoticed.
//!
//! Urd reports in its status whether it has any. etcd is asked through its v2 API.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use urd_base::etcd_release::EtcdRelease;
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};
use urd_rpc::method::Method;
use urd_rpc::status::Status;
use urd_store::migration::Phase;

use crate::migration::source::{CALL_TIMEOUT, HttpAnswer, PAGE_TIMEOUT, SourceClient, gauge};
use crate::node::LogAccess;

const MONITOR_INTERVAL: Duration = Duration::from_secs(10);
/// etcd 3.6 has removed the v2 API.
const LAST_MINOR_WITH_V2: u32 = 5;
/// Another watcher may leave just as ours arrives, which spoils the count.
const WATCH_ATTEMPTS: usize = 3;

/// How the source was found to have no v2 data.
#[derive(Clone)]
pub(super) enum Absence {
    /// It serves no v2 API.
    NoApi,
    /// It is Urd, and says so.
    Reported,
    /// The v2 API of this endpoint showed none at this v2 index.
    Examined { endpoint: String, index: u64 },
}

#[derive(Debug, thiserror::Error)]
pub(super) enum V2Problem {
    #[error(
        "the source has {0}, which a switch would leave behind. To keep its v2 data, use a rolling \
         migration from etcd, or restore a snapshot of Urd. Otherwise delete the data at the \
         source, or add --without-v2"
    )]
    Found(&'static str),
    #[error(
        "cannot tell whether the source has v2 data, which a switch would leave behind ({0}). If \
         it has none that you need, add --without-v2"
    )]
    Unknown(String),
}

impl From<Status> for V2Problem {
    fn from(status: Status) -> Self {
        Self::Unknown(status.message.into_owned())
    }
}

pub(super) async fn examine<N: LogAccess>(
    node: &Rc<N>,
    client: &SourceClient,
) -> Result<Absence, V2Problem> {
    let status: StatusResponse = client.unary(Method::Status, StatusRequest {}).await?;
    if status.urd_reports_v2_data {
        return reported(&status);
    }
    let mut outcome = Ok(Absence::NoApi);
    // `--enable-v2` may be set on only some members.
    for (endpoint, status) in client.link().statuses().await {
        if status.is_ok_and(|status| may_serve_v2(&status)) {
            match (V2Api { node, client, endpoint: &endpoint }).examine(None).await {
                Ok(Absence::NoApi) => {}
                Err(V2Problem::Unknown(reason)) => outcome = Err(V2Problem::Unknown(reason)),
                decided => return decided,
            }
        }
    }
    outcome
}

impl Absence {
    /// Repeats the examination as of a linearizable read. This is quick unless v2 was written to.
    pub(super) async fn confirm<N: LogAccess>(
        &self,
        node: &Rc<N>,
        client: &SourceClient,
    ) -> Result<Self, V2Problem> {
        match self {
            Self::NoApi => Ok(Self::NoApi),
            Self::Reported => reported(&current_status(client).await?),
            Self::Examined { endpoint, index } => {
                V2Api { node, client, endpoint }.examine(Some(*index)).await
            }
        }
    }
}

/// Lets `urdctl doctor` and the leader's log report v2 data while the source still exists.
pub(super) async fn monitor<N: LogAccess>(node: &Rc<N>, client: &SourceClient) {
    let migration = &node.state().migration;
    let mut absence: Option<Absence> = None;
    loop {
        node.sleep(MONITOR_INTERVAL).await;
        if migration.progress().phase != Some(Phase::Following)
            || node.published().leader != Some(node.state().identity.member)
        {
            continue;
        }
        let outcome = match absence.take() {
            Some(examined @ Absence::Examined { .. }) => examined.confirm(node, client).await,
            _ => examine(node, client).await,
        };
        let has_data = matches!(outcome, Err(V2Problem::Found(_)));
        if !migration.replace_source_has_v2_data(has_data) && has_data {
            tracing::warn!("the source has v2 data, which this cluster does not copy");
        }
        absence = outcome.ok();
    }
}

fn reported(status: &StatusResponse) -> Result<Absence, V2Problem> {
    if status.urd_has_v2_data {
        Err(V2Problem::Found("v2 keys or users"))
    } else {
        Ok(Absence::Reported)
    }
}

/// A status is local to a member, so that member must have answered a linearizable read before.
async fn current_status(client: &SourceClient) -> Result<StatusResponse, Status> {
    loop {
        let read = RangeRequest { key: "\0".into(), count_only: true, ..RangeRequest::default() };
        let read: RangeResponse = client.unary(Method::Range, read).await?;
        let status: StatusResponse = client.unary(Method::Status, StatusRequest {}).await?;
        if read.header.map(|it| it.member_id) == status.header.map(|it| it.member_id) {
            return Ok(status);
        }
    }
}

fn may_serve_v2(status: &StatusResponse) -> bool {
    status.urd_cluster_version != 0
        || !status.version.parse::<EtcdRelease>().is_ok_and(|it| it.minor > LAST_MINOR_WITH_V2)
}

struct V2Api<'a, N> {
    node: &'a Rc<N>,
    client: &'a SourceClient,
    endpoint: &'a str,
}

impl<N: LogAccess> V2Api<'_, N> {
    /// `empty_at` is a v2 index at which there were no data.
    async fn examine(&self, empty_at: Option<u64>) -> Result<Absence, V2Problem> {
        let root = self.get("/v2/keys/?quorum=true").await?;
        if root.status == 404 {
            return Ok(Absence::NoApi);
        }
        if self.parse(&root)?["node"]["nodes"].get(0).is_some() {
            return Err(V2Problem::Found("v2 keys"));
        }
        let index = root.header("x-etcd-index").and_then(|it| it.parse().ok());
        let index = index.ok_or_else(|| self.unknown("reports no v2 index"))?;
        if empty_at != Some(index) {
            let users = self.parse(&self.get("/v2/auth/users").await?)?;
            let roles = self.parse(&self.get("/v2/auth/roles").await?)?;
            // The role `root` always exists.
            if users["users"].get(0).is_some() || roles["roles"].get(1).is_some() {
                return Err(V2Problem::Found("v2 users or roles"));
            }
            self.look_for_hidden_keys(empty_at.unwrap_or(0), index).await?;
        }
        Ok(Absence::Examined { endpoint: self.endpoint.to_owned(), index })
    }

    /// Listings omit the names that begin with `_`, but the history of events has them.
    async fn look_for_hidden_keys(&self, mut after: u64, last: u64) -> Result<(), V2Problem> {
        let mut checked_names = BTreeSet::new();
        while after < last {
            let Some(event) = self.event_after(after).await? else { break };
            let index = event["node"]["modifiedIndex"].as_u64().filter(|index| *index > after);
            after = index.ok_or_else(|| self.unknown("has sent an invalid v2 event"))?;
            let name = event["node"]["key"].as_str().and_then(|key| key.split('/').nth(1));
            if let Some(name) = name.filter(|name| name.starts_with('_'))
                && checked_names.insert(name.to_owned())
            {
                let path = format!("/v2/keys/{}", utf8_percent_encode(name, NON_ALPHANUMERIC));
                let answer = self.get(&path).await?;
                if answer.status != 404 {
                    self.parse(&answer)?;
                    return Err(V2Problem::Found("hidden v2 keys"));
                }
            }
        }
        Ok(())
    }

    /// `None` if the remaining events are etcd's own, such as those of its members. The watch then
    /// gets no event, but neither does one that is lost or delayed, so silence proves nothing.
    async fn event_after(&self, index: u64) -> Result<Option<Value>, V2Problem> {
        let path = format!("/v2/keys/?wait=true&recursive=true&waitIndex={}", index + 1);
        for _ in 0..WATCH_ATTEMPTS {
            let watch = async { self.get(&path).await.map(Some) };
            let silence = async {
                self.node.sleep(PAGE_TIMEOUT).await;
                Ok(None)
            };
            match or(watch, silence).await? {
                Some(answer) if answer.status == 400 => {
                    return Err(self.unknown("has had too many v2 writes to rule out hidden keys"));
                }
                Some(answer) => return self.parse(&answer).map(Some),
                None if self.is_proven_to_wait(&path).await? => return Ok(None),
                None => {}
            }
        }
        Err(self.unknown("has not confirmed the search for hidden keys"))
    }

    /// Whether etcd has no event for the watch at `path`. It counts each watch request, but counts a
    /// watcher only after it has searched its history in vain, and then sends the response's head.
    /// So ours is among the counted requests, and is waiting if all of them have become watchers.
    async fn is_proven_to_wait(&self, path: &str) -> Result<bool, V2Problem> {
        let requests_before = self.watch_requests().await?;
        let watchers_before = self.watchers().await?;
        let watch =
            self.client.link().begin_page(self.endpoint.to_owned(), path.to_owned()).await?;
        let new_watchers = self.watchers().await?.saturating_sub(watchers_before);
        let new_requests = self.watch_requests().await?.saturating_sub(requests_before);
        Ok(watch.status == 200 && new_requests > 0 && new_watchers == new_requests)
    }

    async fn watch_requests(&self) -> Result<u64, V2Problem> {
        let page = self.get("/metrics").await?;
        gauge(&page.body, "etcd_debugging_store_watch_requests_total")
            .ok_or_else(|| self.unknown("does not count its v2 watches at /metrics"))
    }

    async fn watchers(&self) -> Result<u64, V2Problem> {
        let statistics = self.parse(&self.get("/v2/stats/store").await?)?;
        statistics["watchers"].as_u64().ok_or_else(|| self.unknown("reports no v2 watchers"))
    }

    async fn get(&self, path: &str) -> Result<HttpAnswer, Status> {
        self.client.link().page(Some(self.endpoint.to_owned()), path.to_owned(), CALL_TIMEOUT).await
    }

    fn parse(&self, answer: &HttpAnswer) -> Result<Value, V2Problem> {
        match answer.status {
            200 => serde_json::from_slice(&answer.body).map_err(|_| self.unknown("sends no JSON")),
            401 => Err(self.unknown("requires a login for v2")),
            status => Err(self.unknown(&format!("responds with HTTP status {status}"))),
        }
    }

    fn unknown(&self, reason: &str) -> V2Problem {
        V2Problem::Unknown(format!("{} {reason}", self.endpoint))
    }
}
