//! `--target-leader`: follows the leader during a run.

use std::time::Duration;

use prost::Message;
use urd_proto::etcdserverpb::{StatusRequest, StatusResponse};
use urd_tools::grpc::connection::Keep;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::unary::framed;
use urd_tools::members;
use urd_tools::report::LeaderChange;
use urd_tools::runtime::{Timer, within};

use super::thread::{Method, ScenarioThread};
use crate::record::SECOND_NS;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Moves the thread's connections whenever another of `members` leads. They are empty without
/// `--target-leader`. Never returns.
pub(crate) async fn follow_leader<T>(thread: &ScenarioThread, members: &[Endpoint]) -> T {
    if members.is_empty() {
        return std::future::pending().await;
    }
    let mut authority = &thread.first_endpoint.authority;
    let mut leader_id = own_status(thread).await.filter(members::is_leader).map(|it| it.leader);
    loop {
        Timer::new(CHECK_INTERVAL).await;
        // `--survive-failover` may have moved the connection, so the id is compared as well.
        let status = own_status(thread).await.filter(members::is_leader);
        if status.is_some_and(|status| leader_id == Some(status.leader)) {
            continue;
        }
        let statuses = members::statuses(members, STATUS_TIMEOUT).await;
        let Some(nth) = members::leader(statuses.iter().map(|it| it.as_ref().ok())) else {
            continue;
        };
        let leader = &members[nth];
        leader_id = statuses[nth].as_ref().ok().map(|status| status.leader);
        if leader.authority == *authority {
            continue;
        }
        let Ok(dial) = leader.dial(&Method::PATHS, thread.connections.dial(0).timeout) else {
            continue;
        };
        if thread.connections.move_to(dial).await.is_ok() {
            authority = &leader.authority;
            if thread.index == 0 {
                let second = thread.schedule.elapsed_ns().unwrap_or(0) / SECOND_NS;
                let change = LeaderChange { second, endpoint: authority.clone() };
                thread.measurements.borrow_mut().leader_changes.push(change);
            }
        } else {
            leader_id = None;
        }
    }
}

/// Uses a connection of the load, because a new one would cost the leader a handshake.
async fn own_status(thread: &ScenarioThread) -> Option<StatusResponse> {
    let channel = thread.channel(0);
    let call = channel.call(Method::Status.path_index(), framed(&StatusRequest {}), Keep::Message);
    StatusResponse::decode(&*within(STATUS_TIMEOUT, call).await?.outcome.ok()?.message).ok()
}
