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
//! not affect a later one. The id is `"sw" 16 bits | owner 24 | timestamp 24`. Several clusters can
//! follow one source, and each may disarm only its own alarms: another may have taken over.

use std::time::Duration;

use urd_base::error::Rejected;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, LeaseRevokeRequest, LeaseRevokeResponse,
};
use urd_rpc::method::Method;
use urd_rpc::status::Status;

use super::common::ASK_TIMEOUT;
use crate::migration::source::{CALL_TIMEOUT, SourceClient};
use crate::node::{StateAccess, Tasks};

const MARK: u64 = u16::from_be_bytes(*b"sw") as u64;
/// The upper half of the ids that releases before 0.4 raised. A source keeps the alarms of a
/// finished switch, so they must still be recognized. They name no owner, so nobody disarms them.
const OWNERLESS_MARK: u64 = u32::from_be_bytes(*b"urd\0") as u64;
const FIELD_BITS: u32 = 24;
const FIELD_MASK: u64 = (1 << FIELD_BITS) - 1;
/// The id of a finished switch. No cluster has the owner 0, and so none disarms these alarms.
const FINISHED_ID: u64 = MARK << (2 * FIELD_BITS);

/// By a switch to any cluster.
pub fn is_raised_by_switch(alarm: &AlarmMember) -> bool {
    alarm.member_id >> (2 * FIELD_BITS) == MARK || alarm.member_id >> 32 == OWNERLESS_MARK
}

fn own_prefix<N: StateAccess>(node: &N) -> u64 {
    let view = &node.published().view;
    let held = view.lease_hold().map(|it| it.switch_owner);
    let owner = view.migration_record().map(|it| it.switch_owner).or(held).map_or(0, u64::from);
    (MARK << FIELD_BITS) | (owner & FIELD_MASK).max(1)
}

pub(super) fn new_member_id<N: Tasks>(node: &N) -> u64 {
    (own_prefix(node) << FIELD_BITS) | (unix_ms(node) & FIELD_MASK)
}

/// The member ids of this cluster's attempts.
pub(super) fn own_attempts<N: StateAccess>(node: &N, alarms: &[AlarmMember]) -> Vec<u64> {
    let mut ids: Vec<u64> = alarms.iter().map(|alarm| alarm.member_id).collect();
    ids.retain(|id| id >> FIELD_BITS == own_prefix(node));
    ids.sort_unstable();
    ids.dedup();
    ids
}

/// Whether another cluster is taking over from etcd, or has done so.
pub(super) fn has_foreign_switch<N: StateAccess>(node: &N, alarms: &[AlarmMember]) -> bool {
    alarms.iter().any(|it| {
        it.alarm() == AlarmType::Corrupt
            && is_raised_by_switch(it)
            && it.member_id >> FIELD_BITS != own_prefix(node)
    })
}

fn unix_ms<N: Tasks>(node: &N) -> u64 {
    (node.unix_nanoseconds() / 1_000_000).cast_unsigned()
}

pub(super) async fn all(client: &SourceClient) -> Result<Vec<AlarmMember>, Status> {
    Ok(send_alarm_request(client, ASK_TIMEOUT, AlarmRequest::default()).await?.alarms)
}

pub(super) async fn raised_by_switch(client: &SourceClient) -> Result<Vec<AlarmMember>, Status> {
    let mut alarms = all(client).await?;
    alarms.retain(is_raised_by_switch);
    Ok(alarms)
}

/// Stops etcd's writes.
pub(super) async fn raise(client: &SourceClient, member_id: u64) -> Result<(), Status> {
    change_alarm(client, AlarmAction::Activate, AlarmType::Nospace, member_id).await?;
    change_alarm(client, AlarmAction::Activate, AlarmType::Corrupt, member_id).await
}

/// Replaces the alarms of a finished switch, because an older copy of this cluster's data would
/// take them for an abandoned one. etcd is never without either kind.
pub(super) async fn disown(client: &SourceClient, member_ids: &[u64]) -> Result<(), Status> {
    raise(client, FINISHED_ID).await?;
    disarm(client, member_ids).await?;
    // If `NOSPACE` was disarmed by hand, the new one was the first, and so the last change.
    if takes_writes(client).await? {
        raise_again(client, FINISHED_ID).await?;
    }
    Ok(())
}

/// Stops etcd's writes again after one alarm was disarmed. `CORRUPT` is disarmed and raised anew,
/// so that it is the last change.
pub(super) async fn raise_again(client: &SourceClient, member_id: u64) -> Result<(), Status> {
    change_alarm(client, AlarmAction::Activate, AlarmType::Nospace, member_id).await?;
    change_alarm(client, AlarmAction::Deactivate, AlarmType::Corrupt, member_id).await?;
    change_alarm(client, AlarmAction::Activate, AlarmType::Corrupt, member_id).await
}

/// Disarming an alarm that is not raised is no error.
pub(super) async fn disarm(client: &SourceClient, member_ids: &[u64]) -> Result<(), Status> {
    for member_id in member_ids {
        change_alarm(client, AlarmAction::Deactivate, AlarmType::Nospace, *member_id).await?;
        change_alarm(client, AlarmAction::Deactivate, AlarmType::Corrupt, *member_id).await?;
    }
    Ok(())
}

/// Whether etcd accepts any writes; under `NOSPACE` alone it still accepts deletions. The probe
/// changes nothing, because it revokes lease 0, which never exists.
pub(super) async fn takes_writes(client: &SourceClient) -> Result<bool, Status> {
    let request = LeaseRevokeRequest { id: 0 };
    let revoked = client
        .unary_within::<_, LeaseRevokeResponse>(ASK_TIMEOUT, Method::LeaseRevoke, request)
        .await;
    match revoked {
        Err(status) if status == Rejected::Corrupt.into() => Ok(false),
        Err(status) if status != Rejected::LeaseNotFound.into() => Err(status),
        _ => Ok(true),
    }
}

async fn change_alarm(
    client: &SourceClient,
    action: AlarmAction,
    alarm: AlarmType,
    member_id: u64,
) -> Result<(), Status> {
    let request = AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
    send_alarm_request(client, CALL_TIMEOUT, request).await.map(drop)
}

async fn send_alarm_request(
    client: &SourceClient,
    timeout: Duration,
    request: AlarmRequest,
) -> Result<AlarmResponse, Status> {
    client.unary_within(timeout, Method::Alarm, request).await
}
