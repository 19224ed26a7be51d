//! Status requests to members, and the leader in their responses.

use std::time::Duration;

use urd_proto::etcdserverpb::{
    MemberRemoveRequest, MemberRemoveResponse, StatusRequest, StatusResponse,
};
use urd_runtime as runtime;

use crate::grpc::endpoint::Endpoint;
use crate::grpc::unary::{UnaryError, call};

pub async fn status(endpoint: &Endpoint, timeout: Duration) -> Result<StatusResponse, UnaryError> {
    call(endpoint, "/etcdserverpb.Maintenance/Status", &StatusRequest::default(), timeout).await
}

/// Requests the status of all members at the same time.
pub async fn statuses(
    endpoints: &[Endpoint],
    timeout: Duration,
) -> Vec<Result<StatusResponse, UnaryError>> {
    let start_request = |endpoint: &Endpoint| {
        let endpoint = endpoint.clone();
        runtime::spawn_local(async move { status(&endpoint, timeout).await })
    };
    let tasks: Vec<_> = endpoints.iter().map(start_request).collect();
    let mut responses = Vec::with_capacity(tasks.len());
    for task in tasks {
        responses.push(task.await);
    }
    responses
}

pub async fn remove(
    endpoint: &Endpoint,
    id: u64,
    timeout: Duration,
) -> Result<MemberRemoveResponse, UnaryError> {
    call(endpoint, "/etcdserverpb.Cluster/MemberRemove", &MemberRemoveRequest { id }, timeout).await
}

/// Whether a member reports that it is the leader.
pub fn is_leader(status: &StatusResponse) -> bool {
    let member = status.header.as_ref().map_or(0, |header| header.member_id);
    member != 0 && member == status.leader
}

/// The index of the leader in `statuses`, or `None` if no member reports that it leads. If several
/// do, the highest term wins: the others are deposed leaders.
pub fn leader<'a>(statuses: impl Iterator<Item = Option<&'a StatusResponse>>) -> Option<usize> {
    let term_and_index = |(index, status): (usize, Option<&StatusResponse>)| {
        status.filter(|status| is_leader(status)).map(|status| (status.raft_term, index))
    };
    statuses.enumerate().filter_map(term_and_index).max().map(|(_, index)| index)
}

#[cfg(test)]
mod tests {
    use urd_proto::etcdserverpb::ResponseHeader;

    use super::*;

    fn member(id: u64, leader: u64, raft_term: u64) -> StatusResponse {
        let header = Some(ResponseHeader { member_id: id, ..ResponseHeader::default() });
        StatusResponse { header, leader, raft_term, ..StatusResponse::default() }
    }

    #[test]
    fn leader_of_the_highest_term_wins() {
        let find = |members: &[StatusResponse]| leader(members.iter().map(Some));
        assert_eq!(find(&[member(1, 2, 5), member(2, 2, 5)]), Some(1));
        assert_eq!(find(&[member(1, 1, 5), member(2, 2, 6), member(3, 2, 6)]), Some(1));
        assert_eq!(find(&[member(1, 2, 5), member(3, 2, 5)]), None, "it is not among them");
        assert_eq!(find(&[member(0, 0, 5)]), None);
        assert_eq!(leader([None, Some(&member(7, 7, 1))].into_iter()), Some(1));
    }
}
