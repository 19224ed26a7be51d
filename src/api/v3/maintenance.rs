//! `urdpb.Repair`, and `etcdserverpb.Maintenance` without [`Snapshot`](super::snapshot) and
//! [`Downgrade`](super::downgrade).

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use urd_base::error::Unavailable;
use urd_base::history::ClusterHistory;
use urd_base::ids::{MemberId, Revision};
use urd_base::limits;
use urd_base::version::ETCD_VERSION;
use urd_member::defragmentation::DefragmentationStatus;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, ResponseHeader, StatusRequest, StatusResponse,
};
use urd_proto::urdpb::{ScrubRequest, ScrubResponse};
use urd_rpc::encoded::Encoded;
use urd_rpc::fair::Share;
use urd_rpc::method::Method;
use urd_rpc::reply::{Reply, unless_cancelled};
use urd_rpc::status::{CANCELLED, Status};
use urd_store::command::CommandKind;
use urd_store::{Checked, CompactionHash, HashScan, StoreHash};

use super::answers::respond_in_task;
use super::requests::decode;
use crate::node::{
    ApiMeasurement, ApiNode, HostUpkeep, LeaderAccess, LogAccess, MaintenanceAccess, MeasuredRead,
    StateAccess, Tasks, linearizable, run_read_step,
};
use crate::scrubs::ScrubState;

const DEFRAGMENTATION_POLL_INTERVAL: Duration = Duration::from_millis(10);
const SCRUB_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Serves `Defragment`, `Hash`, `HashKV`, `MoveLeader` and `Scrub`, each in a separate
/// task, since they take long.
pub(super) fn call<N: ApiNode>(
    node: &Rc<N>,
    method: Method,
    message: Bytes,
    reply: Box<dyn Reply>,
) {
    respond_in_task(node, reply, async move |node, reply| match method {
        Method::Defragment => defragment(&**node, decode(&message)?, reply).await,
        Method::Hash => hash(&**node, decode(&message)?, reply).await,
        Method::HashKv | Method::RepairHashKv => hash_kv(&**node, decode(&message)?, reply).await,
        Method::MoveLeader => move_leader(&**node, decode(&message)?).await,
        _ => scrub(&**node, decode(&message)?, reply).await,
    });
}

/// `Status`, from this member's own state. Besides etcd's alarms and "no leader", `errors` lists an
/// incomplete copy of etcd, and a full or slow disk.
pub fn status<N: StateAccess>(node: &N, message: &Bytes) -> Result<Encoded, Status> {
    let StatusRequest {} = decode(message)?;
    let published = node.published();
    let members = published.view.members();
    let leader = published.leader.map_or(0, |leader| leader.0);
    let mut errors: Vec<String> =
        published.view.alarms(AlarmType::None).iter().map(describe_alarm).collect();
    if leader == 0 {
        errors.insert(0, "etcdserver: no leader".to_owned());
    }
    if node.state().migration.is_incomplete() {
        errors.push(Status::from(Unavailable::Incomplete).message.into_owned());
    }
    if published.is_disk_full {
        errors.push(Status::from(Unavailable::DiskFull).message.into_owned());
    }
    if published.slow_disks.contains(&node.state().identity.member) {
        errors.push("etcdserver: the member's disk is slow".to_owned());
    }
    Ok(Encoded::new(&StatusResponse {
        // Until the first write after a recovery, operators compare this with their backup.
        header: Some(node.header_at(&published, published.view.last_written_revision())),
        version: ETCD_VERSION.to_owned(),
        db_size: saturating_i64(published.sizes.bytes),
        leader,
        raft_index: published.committed.0,
        raft_term: published.term.0,
        raft_applied_index: published.view.applied().0,
        errors,
        db_size_in_use: saturating_i64(published.sizes.bytes_in_use),
        is_learner: node.is_learner(),
        storage_version: members.etcd_version().to_owned(),
        db_size_quota: node.state().limits.quota_bytes,
        downgrade_info: Some(DowngradeInfo {
            enabled: members.downgrade().is_some(),
            target_version: members.downgrade().unwrap_or_default().to_owned(),
        }),
        urd_cluster_version: members.version().0.into(),
        // A cluster that follows this one notices a restore or a replacement by a change of
        // `urd_history`. It skips that check while this cluster itself follows another (a standby),
        // since the end of that also changes the history.
        urd_history: members.history().map(ClusterHistory::encode).unwrap_or_default().into(),
        urd_is_standby: node.state().migration.is_on(),
        urd_reports_v2_data: true,
        // A damaged member must still report its status, and cannot rule out such data.
        urd_has_v2_data: published.view.v2_has_data().unwrap_or(true),
        urd_gaps: published.view.gaps().encode_if_any().into(),
    }))
}

/// Describes an alarm as etcd's logs do.
fn describe_alarm(alarm: &AlarmMember) -> String {
    format!("memberID:{} alarm:{}", alarm.member_id, alarm.alarm().as_str_name())
}

fn saturating_i64(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// `Alarm`. Raising or disarming an alarm goes through the log, and listing the alarms is a
/// linearizable read.
pub fn alarm<N: LogAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let request = match decode::<AlarmRequest>(message) {
        Ok(request) => request,
        Err(status) => return reply.fail(status),
    };
    if request.action() != AlarmAction::Get {
        return node.propose(CommandKind::Alarm, message, reply);
    }
    respond_in_task(node, reply, async move |node, _| {
        linearizable(node).await?;
        let published = node.published();
        let header = node.header(&published);
        let alarms = published.view.alarms(request.alarm());
        Ok(Encoded::new(&AlarmResponse { header: Some(header), alarms }))
    });
}

/// `Defragment`: returns free space to the file system without blocking requests. As in etcd, the
/// response has no header.
async fn defragment<N: MaintenanceAccess>(
    node: &N,
    _: DefragmentRequest,
    reply: &dyn Reply,
) -> Result<Encoded, Status> {
    let defragmentation_number = node.defragment();
    while !reply.cancelled() {
        if node.is_draining() {
            return Err(Unavailable::Stopped.into());
        }
        match node.upkeep().defragmentation_status(defragmentation_number) {
            DefragmentationStatus::Done => return Ok(Encoded::new(&DefragmentResponse::default())),
            DefragmentationStatus::DiskFull => return Err(Unavailable::DiskFull.into()),
            DefragmentationStatus::Running => node.sleep(DEFRAGMENTATION_POLL_INTERVAL).await,
        }
    }
    Err(CANCELLED)
}

/// `Scrub`: responds after a complete scrub, or as soon as damage is known. Concurrent calls share
/// the next scrub. The response also has the cluster's history and this member's conflicts, which
/// show whether the members' data belong together.
async fn scrub<N: Tasks + MaintenanceAccess>(
    node: &N,
    _: ScrubRequest,
    reply: &dyn Reply,
) -> Result<Encoded, Status> {
    let scrub_number = node.state().scrubs.request();
    while !reply.cancelled() {
        let ScrubState {
            ended: last_ended_scrub,
            bytes: scrubbed_bytes,
            damage,
            repaired: last_repair_time,
            ..
        } = node.state().scrubs.get();
        if last_ended_scrub >= scrub_number || damage.is_some() {
            let published = node.published();
            let history = published.view.members().history();
            let now = Duration::from_nanos(node.unix_nanoseconds().unsigned_abs());
            return Ok(Encoded::new(&ScrubResponse {
                header: Some(node.header(&published)),
                bytes: scrubbed_bytes,
                damage: damage.unwrap_or_default(),
                origin: history.map_or(0, |history| history.origin.0),
                timeline: history.map_or(0, |history| history.timeline.0),
                conflicts: node.upkeep().conflicts().into_iter().map(|(_, text)| text).collect(),
                // Counted from 1970 if the member has never repaired its files.
                milliseconds_since_repair: now.saturating_sub(last_repair_time).as_millis() as u64,
            }));
        }
        if node.is_draining() {
            return Err(Unavailable::Stopped.into());
        }
        node.sleep(SCRUB_POLL_INTERVAL).await;
    }
    Err(CANCELLED)
}

/// `Hash` of the whole store.
async fn hash<N: MaintenanceAccess>(
    node: &N,
    _: HashRequest,
    reply: &dyn Reply,
) -> Result<Encoded, Status> {
    let hashing = async {
        let share = reply.scheduler_share();
        let _place = node.state().slow_readers.hashing.enter(&(&share).into()).await;
        let published = node.published();
        let start = Instant::now();
        let mut scan = StoreHash::new(published.view.clone());
        let step = move || scan.step(limits::HASH_SLICE_BYTES);
        let hash = run_in_turns(node, &share, step).await?;
        node.upkeep().measure(ApiMeasurement::Read(MeasuredRead::Hash, start.elapsed()));
        Ok(Encoded::new(&HashResponse { header: Some(node.header(&published)), hash }))
    };
    unless_cancelled(reply, hashing).await
}

async fn hash_kv<N: MaintenanceAccess>(
    node: &N,
    request: HashKvRequest,
    reply: &dyn Reply,
) -> Result<Encoded, Status> {
    let revision = Revision(request.revision);
    let mut hash =
        unless_cancelled(reply, hash_history(node, &reply.scheduler_share(), revision)).await?;
    if revision == Revision(0) {
        // Report the same revision as `Status`. Both ends of a gap have the same hash.
        let written = node.published().view.gaps().count_back(Revision(hash.hash_revision), 0);
        hash.hash_revision = written.0;
        hash.header = hash.header.map(|header| ResponseHeader { revision: written.0, ..header });
    }
    Ok(Encoded::new(&hash))
}

/// Hashes the keys' history up to `revision`, or all of it if that is 0. The hash equals that of an
/// etcd with the same history. If `revision` was the target of a recent compaction, returns the
/// hash that was saved at that compaction.
pub(super) async fn hash_history<N: MaintenanceAccess>(
    node: &N,
    share: &Share,
    revision: Revision,
) -> Result<HashKvResponse, Status> {
    let _place = node.state().slow_readers.hashing.enter(&share.into()).await;
    let published = node.published();
    let start = Instant::now();
    let run =
        |mut scan: HashScan| run_in_turns(node, share, move || scan.step(limits::HASH_SLICE_BYTES));
    let hash = match node.upkeep().compaction_hash(revision) {
        Some(CompactionHash::Known(hash)) => hash,
        Some(CompactionHash::Pending(scan)) => run(*scan).await?,
        None => run(HashScan::new(published.view.clone(), revision)?).await?,
    };
    node.upkeep().measure(ApiMeasurement::Read(MeasuredRead::HashKv, start.elapsed()));
    Ok(HashKvResponse {
        header: Some(node.header(&published)),
        hash: hash.hash,
        compact_revision: hash.compact_revision.0,
        hash_revision: hash.revision.0,
    })
}

/// Calls `step` once per turn, until it returns a result.
pub(super) async fn run_in_turns<N: Tasks, T: Send + 'static>(
    node: &N,
    share: &Share,
    mut step: impl FnMut() -> Checked<Option<T>> + Send + 'static,
) -> Result<T, Status> {
    loop {
        let result;
        (step, result) = run_read_step(node, step, |step| step()).await?;
        if let Some(result) = result {
            return Ok(result);
        }
        node.state().turns.wait_for_turn(share).await;
    }
}

/// `MoveLeader`: responds once the target member leads. As in etcd, the response has no header.
async fn move_leader<N: LeaderAccess>(
    node: &N,
    request: MoveLeaderRequest,
) -> Result<Encoded, Status> {
    node.move_leader(MemberId(request.target_id))
        .await
        .unwrap_or(Err(Unavailable::Stopped.into()))?;
    Ok(Encoded::new(&MoveLeaderResponse::default()))
}
