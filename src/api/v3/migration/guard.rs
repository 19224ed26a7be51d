//! Undoes a switch from etcd if the member that ran it has stopped, and keeps etcd read-only after
//! a finished switch.

use std::rc::Rc;
use std::time::Duration;

use urd_client::Client;
use urd_rpc::status::Status;
use urd_store::migration::Phase;

use super::alarms;
use super::switch::{SWITCH_TIMEOUT, undo_switch};
use crate::node::LogAccess;

const ALARM_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Time after which the leader undoes an unfinished switch from etcd. The member that runs the
/// switch times out earlier.
const ABANDONED_AFTER: Duration = SWITCH_TIMEOUT.saturating_add(Duration::from_secs(3));

/// Runs on every member until the migration and the hold on etcd's leases have ended. Only the
/// leader acts.
pub async fn guard<N: LogAccess>(node: Rc<N>) {
    let Some(client) = node.state().migration.client().cloned() else { return };
    let mut has_warned = false;
    while !node.is_draining() {
        node.sleep(ALARM_CHECK_INTERVAL).await;
        let phase = node.state().migration.progress().phase;
        if phase.is_none() && node.published().view.lease_hold().is_none() {
            return;
        }
        if node.published().leader != Some(node.state().identity.member) {
            continue;
        }
        // Failed calls are ignored, because the replicator already reports an unreachable etcd.
        match phase {
            None => {
                let is_disarmed = keep_etcd_read_only(&client).await == Ok(false);
                if is_disarmed && !std::mem::replace(&mut has_warned, true) {
                    tracing::error!(
                        "the alarms of the switch were disarmed: etcd is accepting writes that \
                         this cluster does not receive"
                    );
                }
            }
            Some(Phase::Copying) => {}
            // Stop checking etcd once the aborted migration has no write-blocking alarms left
            // there. Later ones would come from another cluster's migration, and must stay.
            Some(Phase::Aborted)
                if alarms::raised_by_switch(&client)
                    .await
                    .is_ok_and(|raised| raised.is_empty()) =>
            {
                return;
            }
            Some(phase) => undo_abandoned(&node, &client, phase).await,
        }
    }
}

/// If etcd does not respond, the next check tries again.
async fn undo_abandoned<N: LogAccess>(node: &Rc<N>, client: &Client, phase: Phase) {
    let Ok(mut overdue_ids) = alarms::switch_member_ids(client).await else { return };
    let attempt_count = overdue_ids.len();
    overdue_ids.retain(|id| alarms::age(&**node, *id) > ABANDONED_AFTER);
    // A switch is abandoned if no attempt is recent. That includes having no alarms: they are
    // raised before the phase is set, so they were disarmed, and the switch cannot succeed.
    let is_abandoned = phase == Phase::Switching && overdue_ids.len() == attempt_count;
    // Also disarm the overdue alarms that an earlier attempt has left at etcd.
    if is_abandoned || !overdue_ids.is_empty() {
        tracing::warn!("rolling back an incomplete switch");
        undo_switch(node, client, &overdue_ids).await.ok();
    }
}

/// Raises the alarms again if one was disarmed and etcd accepts writes. Returns false if both were
/// disarmed, which is how an operator rolls back to etcd.
async fn keep_etcd_read_only(client: &Client) -> Result<bool, Status> {
    let raised = alarms::raised_by_switch(client).await?;
    if let [alarm] = &raised[..]
        && alarms::takes_writes(client).await?
        // Read etcd's alarms again: an operator may be running `etcdctl alarm disarm`, which
        // disarms them one by one.
        && alarms::raised_by_switch(client).await? == raised
    {
        tracing::error!(
            "etcd has accepted writes since one of its alarms was disarmed: blocking writes again"
        );
        alarms::raise_again(client, alarm.member_id).await?;
    }
    Ok(!raised.is_empty())
}
