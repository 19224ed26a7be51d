//! Learns endpoints from the list of members, so that a client outlives the members that it was
//! configured with.

use std::rc::Rc;
use std::time::Duration;

use urd_base::url::Url;
use urd_proto::etcdserverpb::{MemberListRequest, MemberListResponse};

use super::endpoints::Endpoints;
use super::{CALL_TIMEOUT, Client};

const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";

impl Client {
    /// Requests the member list now and after each `interval`, until the process ends. The client
    /// URLs of voters become endpoints, after the configured ones. The current connection is kept.
    pub fn sync_endpoints(&self, interval: Duration) {
        self.spawn_on_thread(async move |endpoints: Rc<Endpoints>| {
            let mut is_failing = false;
            loop {
                let request = MemberListRequest { linearizable: true };
                let listed = endpoints.unary(CALL_TIMEOUT, MEMBER_LIST, request).await;
                let was_failing = std::mem::replace(&mut is_failing, listed.is_err());
                match listed {
                    Ok(list) => learn_endpoints(&endpoints, &list),
                    // Log only the first failure of a series.
                    Err(_) if was_failing => {}
                    Err(status) => tracing::warn!(
                        reason = status.message(),
                        "cannot list the members; keeping the known endpoints"
                    ),
                }
                tokio::time::sleep(interval).await;
            }
        });
    }
}

fn learn_endpoints(endpoints: &Endpoints, list: &MemberListResponse) {
    let voters = list.members.iter().filter(|member| !member.is_learner);
    let urls = voters.flat_map(|member| &member.client_urls);
    if let Some(all_urls) =
        endpoints.policy.set_learned_endpoints(urls.filter_map(|url| Url::parse(url).ok()))
    {
        tracing::info!(endpoints = ?all_urls, "updated the endpoints after a membership change");
    }
}
