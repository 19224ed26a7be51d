//! Publishes a member's name and client URLs through the log, at each start at which they have
//! changed.
//!
//! The member accepts clients only after that, so that its first client finds it complete in the
//! list of members.

use std::rc::Rc;
use std::time::Duration;

use prost::Message;
use urd_api::node::{LogAccess, StateAccess};
use urd_base::ids::MemberId;
use urd_proto::etcdserverpb::Member;
use urd_rpc::reply::response_to;
use urd_runtime as runtime;
use urd_shard::ServerShard;
use urd_store::View;
use urd_store::command::CommandKind;

const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub fn lists_name_and_client_urls(view: &View, own_member: &Member) -> bool {
    view.members().get(MemberId(own_member.id)).is_some_and(|member| {
        member.name == own_member.name && member.client_urls == own_member.client_urls
    })
}

/// While this member starts, proposes its name and client URLs whenever its record in the member
/// list differs. One check is not enough: entries that it applies while it catches up may set the
/// name of an earlier start.
pub async fn run(shard: Rc<ServerShard>) {
    let own_member = &shard.host().shared.startup.advertised;
    while shard.is_starting() {
        let published = shard.published();
        // A joining member must wait until it is in its own list of members before it publishes its
        // name and URLs.
        let is_member = published.view.members().get(MemberId(own_member.id)).is_some();
        if is_member
            && published.leader.is_some()
            && !lists_name_and_client_urls(&published.view, own_member)
        {
            let message = own_member.encode_to_vec().into();
            match response_to(|reply| shard.propose(CommandKind::MemberPublish, &message, reply))
                .await
            {
                Ok(_) => {
                    tracing::info!(name = own_member.name, clients = ?own_member.client_urls, "published")
                }
                Err(status) => {
                    tracing::warn!("cannot publish name and URLs yet: {}", status.message)
                }
            }
        }
        runtime::sleep(RETRY_PAUSE).await;
    }
}
