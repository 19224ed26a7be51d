//! The alarms that stop writes at etcd during the switch to this cluster (`urdctl migrate finish`).
//!
//! `CORRUPT` makes etcd reject all writes. Reads, watches, lease renewals, `HashKV` and snapshots
//! continue there.
//!
//! etcd 3.4 and 3.5 obey only the last change of the alarms: when the first `NOSPACE` is raised or
//! the last one is disarmed, they forget `CORRUPT`. So a switch raises `NOSPACE` first. Then no
//! other `NOSPACE` is the first or the last one.
//!
//! Each attempt raises its alarms under its own made-up member id, so that undoing one attempt does
//! not affect a later one. The upper half of the id is [`URD_ID_PREFIX`], which tells them from
//! etcd's own alarms. The lower half is a timestamp, from which any leader can tell that they are
//! overdue.

use std::time::Duration;

use urd_base::error::Rejected;
use urd_client::{CALL_TIMEOUT, Client};
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, LeaseRevokeRequest, LeaseRevokeResponse,
};
use urd_rpc::method::Method;
use urd_rpc::status::Status;

use super::common::ASK_TIMEOUT;
use crate::node::Tasks;

/// "urd" and a zero byte.
const URD_ID_PREFIX: u64 = 0x7572_6400_0000_0000;
const UPPER_HALF_MASK: u64 = 0xffff_ffff_0000_0000;

pub(crate) fn is_raised_by_switch(alarm: &AlarmMember) -> bool {
    alarm.member_id & UPPER_HALF_MASK == URD_ID_PREFIX
}

pub(super) fn new_member_id<N: Tasks>(node: &N) -> u64 {
    URD_ID_PREFIX | u64::from(timestamp_ms(node))
}

pub(super) fn age<N: Tasks>(node: &N, member_id: u64) -> Duration {
    let age_ms = timestamp_ms(node).wrapping_sub(member_id as u32).cast_signed();
    // A negative age counts as 0: the member that raised the alarm may have a clock that is ahead.
    Duration::from_millis(u64::try_from(age_ms).unwrap_or(0))
}

/// The lower 32 bits of the Unix time in milliseconds.
fn timestamp_ms<N: Tasks>(node: &N) -> u32 {
    (node.unix_nanoseconds() / 1_000_000) as u32
}

pub(super) async fn all(client: &Client) -> Result<Vec<AlarmMember>, Status> {
    Ok(send_alarm_request(client, ASK_TIMEOUT, AlarmRequest::default()).await?.alarms)
}

pub(super) async fn raised_by_switch(client: &Client) -> Result<Vec<AlarmMember>, Status> {
    let mut alarms = all(client).await?;
    alarms.retain(is_raised_by_switch);
    Ok(alarms)
}

pub(super) async fn switch_member_ids(client: &Client) -> Result<Vec<u64>, Status> {
    let raised = raised_by_switch(client).await?;
    let mut member_ids: Vec<u64> = raised.iter().map(|alarm| alarm.member_id).collect();
    member_ids.sort_unstable();
    member_ids.dedup();
    Ok(member_ids)
}

/// Stops etcd's writes. Set `with_nospace` only if the cluster has `Feature::MigrationHold`,
/// because older releases would not disarm `NOSPACE`.
pub(super) async fn raise(
    client: &Client,
    member_id: u64,
    with_nospace: bool,
) -> Result<(), Status> {
    if with_nospace {
        change_alarm(client, AlarmAction::Activate, AlarmType::Nospace, member_id).await?;
    }
    change_alarm(client, AlarmAction::Activate, AlarmType::Corrupt, member_id).await
}

/// Stops etcd's writes again after one alarm was disarmed. `CORRUPT` is disarmed and raised anew,
/// so that it is the last change.
pub(super) async fn raise_again(client: &Client, member_id: u64) -> Result<(), Status> {
    change_alarm(client, AlarmAction::Activate, AlarmType::Nospace, member_id).await?;
    change_alarm(client, AlarmAction::Deactivate, AlarmType::Corrupt, member_id).await?;
    change_alarm(client, AlarmAction::Activate, AlarmType::Corrupt, member_id).await
}

/// Disarming an alarm that is not raised is no error.
pub(super) async fn disarm(client: &Client, member_ids: &[u64]) -> Result<(), Status> {
    for member_id in member_ids {
        change_alarm(client, AlarmAction::Deactivate, AlarmType::Nospace, *member_id).await?;
        change_alarm(client, AlarmAction::Deactivate, AlarmType::Corrupt, *member_id).await?;
    }
    Ok(())
}

/// Whether etcd accepts any writes; under `NOSPACE` alone it still accepts deletions. The probe
/// changes nothing, because it revokes lease 0, which never exists.
pub(super) async fn takes_writes(client: &Client) -> Result<bool, Status> {
    let path = Method::LeaseRevoke.path();
    let request = LeaseRevokeRequest { id: 0 };
    let revoked = client.unary_within::<_, LeaseRevokeResponse>(ASK_TIMEOUT, path, request).await;
    match revoked.map_err(Status::from) {
        Err(status) if status == Rejected::Corrupt.into() => Ok(false),
        Err(status) if status != Rejected::LeaseNotFound.into() => Err(status),
        _ => Ok(true),
    }
}

async fn change_alarm(
    client: &Client,
    action: AlarmAction,
    alarm: AlarmType,
    member_id: u64,
) -> Result<(), Status> {
    let request = AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
    send_alarm_request(client, CALL_TIMEOUT, request).await.map(drop)
}

async fn send_alarm_request(
    client: &Client,
    timeout: Duration,
    request: AlarmRequest,
) -> Result<AlarmResponse, Status> {
    Ok(client.unary_within(timeout, Method::Alarm.path(), request).await?)
}
