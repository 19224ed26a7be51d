//! The alarms that stop writes at etcd during the switch to this cluster (`urdctl migrate finish`).
//!
//! `CORRUPT` makes etcd reject all writes. Reads, watches, renewals of leases, `HashKV` and snapshots continue there.
//!
//! etcd 3.4 and 3.5 obey only the last change of the alarms: when the first `NOSPACE` is raised or the last one is disarmed, they
//! forget `CORRUPT`. So a switch raises `NOSPACE` first. Then no other `NOSPACE` is the first or the last one.
//!
//! Each attempt has separate alarms, so that undoing an attempt does not affect a later one. Their member id has
//! [`URD_ID_PREFIX`] in its upper half and the time in its lower half.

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

/// Marks the alarms that Urd raises at etcd to stop its writes: their made-up member ids begin with "urd" and a zero byte.
const URD_ID_PREFIX: u64 = 0x7572_6400_0000_0000;
const UPPER_HALF_MASK: u64 = 0xffff_ffff_0000_0000;

/// A made-up member id for the alarms with which one run of `urdctl migrate finish` stops etcd's writes. The fixed upper half
/// tells them from etcd's own alarms, and the time in the lower half from those of other runs.
pub(super) fn new_member_id<N: Tasks>(node: &N) -> u64 {
    URD_ID_PREFIX | u64::from(timestamp_ms(node))
}

/// The age of the alarms that Urd raised at etcd under the made-up `member_id`, whose lower half is a timestamp.
pub(super) fn age<N: Tasks>(node: &N, member_id: u64) -> Duration {
    let age_ms = timestamp_ms(node).wrapping_sub(member_id as u32).cast_signed();
    // A negative age counts as 0: the member that raised the alarm may have a clock that is ahead.
    Duration::from_millis(u64::try_from(age_ms).unwrap_or(0))
}

/// The lower 32 bits of the Unix time in milliseconds. A migration stops etcd's writes with alarms, and stores this time in their
/// member id, so that any leader can tell when they are overdue and disarm them.
fn timestamp_ms<N: Tasks>(node: &N) -> u32 {
    (node.unix_nanoseconds() / 1_000_000) as u32
}

/// All alarms of etcd.
pub(super) async fn all(client: &Client) -> Result<Vec<AlarmMember>, Status> {
    Ok(send_alarm_request(client, ASK_TIMEOUT, AlarmRequest::default()).await?.alarms)
}

/// The alarms that `urdctl migrate finish` has raised at etcd to stop its writes. They are recognized by their made-up member
/// ids, whose upper half is `URD_ID_PREFIX`.
pub(super) async fn raised_by_switch(client: &Client) -> Result<Vec<AlarmMember>, Status> {
    let mut alarms = all(client).await?;
    alarms.retain(|alarm| alarm.member_id & UPPER_HALF_MASK == URD_ID_PREFIX);
    Ok(alarms)
}

/// The distinct member ids of the alarms that `urdctl migrate finish` has raised at etcd.
pub(super) async fn switch_member_ids(client: &Client) -> Result<Vec<u64>, Status> {
    let raised = raised_by_switch(client).await?;
    let mut member_ids: Vec<u64> = raised.iter().map(|alarm| alarm.member_id).collect();
    member_ids.sort_unstable();
    member_ids.dedup();
    Ok(member_ids)
}

/// Stops writes at etcd by raising its `CORRUPT` alarm. `member_id` is made up, and identifies this attempt. etcd 3.4 and 3.5
/// forget `CORRUPT` when their first `NOSPACE` is raised later, so `with_nospace` raises one before. Set it only if this cluster
/// has `Feature::MigrationHold`: older releases of Urd would not disarm `NOSPACE`.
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

/// Stops etcd's writes again after one of the migration's alarms was disarmed: raises `NOSPACE`, then `CORRUPT` anew. `CORRUPT`
/// is disarmed in between and raised last, because etcd 3.4 and 3.5 obey only the last change of the alarms.
pub(super) async fn raise_again(client: &Client, member_id: u64) -> Result<(), Status> {
    change_alarm(client, AlarmAction::Activate, AlarmType::Nospace, member_id).await?;
    change_alarm(client, AlarmAction::Deactivate, AlarmType::Corrupt, member_id).await?;
    change_alarm(client, AlarmAction::Activate, AlarmType::Corrupt, member_id).await
}

/// Disarms etcd's `NOSPACE` and `CORRUPT` alarms of `member_ids`. An alarm that is not raised causes no error.
pub(super) async fn disarm(client: &Client, member_ids: &[u64]) -> Result<(), Status> {
    for member_id in member_ids {
        change_alarm(client, AlarmAction::Deactivate, AlarmType::Nospace, *member_id).await?;
        change_alarm(client, AlarmAction::Deactivate, AlarmType::Corrupt, *member_id).await?;
    }
    Ok(())
}

/// Whether etcd accepts any writes, that is, does not obey a `CORRUPT` alarm, with which a migration stops them. Under `NOSPACE`
/// it still accepts deletions. The test changes nothing: it revokes lease 0, which never exists.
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

/// Raises or disarms one alarm at etcd, under the member id `member_id`.
async fn change_alarm(
    client: &Client,
    action: AlarmAction,
    alarm: AlarmType,
    member_id: u64,
) -> Result<(), Status> {
    let request = AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
    send_alarm_request(client, CALL_TIMEOUT, request).await.map(drop)
}

/// Sends an `Alarm` request to etcd.
async fn send_alarm_request(
    client: &Client,
    timeout: Duration,
    request: AlarmRequest,
) -> Result<AlarmResponse, Status> {
    Ok(client.unary_within(timeout, Method::Alarm.path(), request).await?)
}
