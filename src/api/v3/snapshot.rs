//! `Maintenance.Snapshot`: sends this member's data as a database file of etcd.
//!
//! Another thread encodes the snapshot from one view. It is at most two pieces ahead of the one
//! that the client reads, so a slow client costs the memory of three pieces and of the view's old
//! data. It gets the grants for both before it begins.

use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::FutureExt;
use prost::encoding::{WireType, encode_key, encode_varint};
use urd_base::error::Unavailable;
use urd_base::io_scheduler::copy_step;
use urd_base::progress::{OperationKind, Tracker};
use urd_base::race::after;
use urd_formats::etcd::export::{EtcdExport, ExportPlan};
use urd_memory::{Account, Kind};
use urd_proto::etcdserverpb::{ResponseHeader, SnapshotRequest, SnapshotResponse};
use urd_rpc::encoded::Encoded;
use urd_rpc::fair::Share;
use urd_rpc::reply::{Cancelled, Reply, ReplyStream, unless_cancelled};
use urd_rpc::status::{CANCELLED, Code, Status};
use urd_store::Checked;
use urd_store::migration::Phase;

use super::held_view::{HeldView, change_bytes};
use super::long_message::must_split;
use super::movable::Fixed;
use super::requests::decode;
use super::snapshot_barrier::{self, Freshness};
use crate::node::{
    ApiMeasurement, HostUpkeep, LeaderAccess, MaintenanceAccess, Tasks, fail_if_damaged,
    with_owned_state,
};

/// Number of records that the export for `Maintenance.Snapshot` reads in one step. Its thread does
/// other work between steps.
const SNAPSHOT_STEP_RECORDS: usize = 20_000;
/// The version that the responses report. The file itself has none, so that every etcd opens it.
const STORAGE_VERSION: &str = "3.6.0";
/// Protobuf's field number of `SnapshotResponse.blob`.
const BLOB_FIELD: u32 = 3;
/// Bytes reserved for the fields of a `SnapshotResponse` besides `blob`.
const HEAD_BYTES: usize = 128;
/// Memory of a download: the pieces that are encoded ahead, and the state of the export.
const DOWNLOAD_BYTES: usize = 3 << 20;

/// `Snapshot`: streams this member's data as a database file of etcd. It measures the file first,
/// since each response says how many bytes remain.
///
/// With `needs_leader`, the first response has a header. etcd sends none, so it tells `urdctl`
/// that the member has [caught up](snapshot_barrier).
pub(super) fn snapshot<N: MaintenanceAccess + LeaderAccess>(
    node: &Rc<N>,
    needs_leader: bool,
    message: &Bytes,
    reply: Box<dyn Reply>,
) {
    let accepts_stale = match decode::<SnapshotRequest>(message) {
        Ok(request) => request.urd_serializable && !needs_leader,
        Err(status) => return reply.fail(status),
    };
    node.spawn_with(|node| async move {
        let caught_up = Box::pin(snapshot_barrier::catch_up(&node, needs_leader, accepts_stale));
        let freshness = match unless_cancelled(&*reply, caught_up).await {
            Ok(freshness) => freshness,
            Err(status) => return reply.fail(status),
        };
        let share = reply.scheduler_share();
        let account = reply.account();
        let pinning = async { Ok(pin_newest_view(&*node, &account).await) };
        let held_view = match unless_cancelled(&*reply, pinning).await {
            Ok(held_view) => held_view,
            Err(status) => return reply.fail(status),
        };
        // The box keeps the calls that wait small.
        Box::pin(download(&node, &share, held_view, freshness, needs_leader, reply)).await;
    });
}

/// Waits for the memory of a download. If there is no room for the grant that it shares with other
/// responses, it waits for one of its own.
async fn pin_newest_view(node: &impl MaintenanceAccess, account: &Account) -> HeldView {
    // A download lasts as long as its client likes, so a further one must leave room for other calls.
    if node.upkeep().operations().running().iter().any(|(kind, _)| *kind == OperationKind::Backup) {
        let room_bytes = account.pool().grant_bytes_max(Kind::Work) / 16 * 15;
        drop(account.take(Kind::Work, room_bytes).await);
    }
    let mut shared = HeldView::new(node, account);
    if shared.try_share_pin(node, DOWNLOAD_BYTES) {
        return shared;
    }
    let mut grant = account.grant(Kind::Work);
    loop {
        // The store's changes have their own part of the memory limit, so a backup never fails for
        // their size.
        let bytes_max = grant.account().pool().grant_bytes_max(Kind::Work) / 8 * 7;
        let bytes = (DOWNLOAD_BYTES + change_bytes(&node.published())).min(bytes_max);
        if grant.try_resize(bytes) {
            return HeldView::with_pin(node, grant);
        }
        grant.shrink_to(0);
        grant.resize((2 * bytes).min(bytes_max)).await.ok();
    }
}

async fn download<N: MaintenanceAccess>(
    node: &Rc<N>,
    share: &Share,
    mut held_view: HeldView,
    freshness: Freshness,
    has_header: bool,
    reply: Box<dyn Reply>,
) {
    let view = node.published().view.clone();
    // Refuse a snapshot while a migration copies etcd's data. The copy may have restarted since
    // this call was admitted.
    if view.migration_record().is_some_and(|record| record.phase() == Phase::Copying) {
        let text = "etcdserver: not everything is copied yet from the cluster that is followed";
        return reply.fail(Status::new(Code::Unavailable, text));
    }
    if freshness == Freshness::Unknown {
        tracing::warn!(
            revision = view.revision().0,
            "sending a snapshot that may lack the latest writes, because this member cannot catch \
             up with a leader or with the cluster that it follows"
        );
    }
    let header = has_header.then(|| node.header_at(&node.published(), view.revision()));
    let metrics_guard =
        SnapshotInProgress { node: Rc::clone(node), snapshot_id: node.upkeep().snapshot_begun() };
    let node = &*metrics_guard.node;
    let tracker = node.upkeep().operations().begin(OperationKind::Backup);
    let plan = ExportPlan::new(view);
    let export = match measure(node, plan, &*reply).await {
        Ok(export) => export,
        Err(status) => return reply.fail(status),
    };
    let mut stream = reply.stream();
    match send(node, export, header, &mut *stream, share, &tracker, &mut held_view).await {
        Ok(()) => {
            if freshness == Freshness::Current {
                node.upkeep().measure(ApiMeasurement::BackedUp);
            }
            stream.finish(Status::OK);
        }
        Err(Some(status)) => stream.finish(status),
        Err(None) => {}
    }
}

/// A guard that counts a `Maintenance.Snapshot` call as under way until the guard is dropped.
struct SnapshotInProgress<N: MaintenanceAccess> {
    node: Rc<N>,
    snapshot_id: u64,
}

impl<N: MaintenanceAccess> Drop for SnapshotInProgress<N> {
    fn drop(&mut self) {
        self.node.upkeep().measure(ApiMeasurement::SnapshotEnded(self.snapshot_id));
    }
}

/// Computes the snapshot's size in steps, between which the worker thread does other work.
async fn measure<N: Tasks>(
    node: &N,
    mut plan: ExportPlan,
    reply: &dyn Reply,
) -> Result<EtcdExport, Status> {
    loop {
        let (is_measured, wait);
        let step = |plan: &mut ExportPlan| copy_step(|| plan.step(SNAPSHOT_STEP_RECORDS));
        (plan, (is_measured, wait)) = node.compute(with_owned_state(plan, step)).await;
        wait_for_disk(node, wait).await;
        let is_measured = fail_if_damaged(node, is_measured)?;
        if reply.cancelled() {
            return Err(CANCELLED);
        }
        if node.is_draining() {
            return Err(Unavailable::Stopped.into());
        }
        if is_measured {
            return Ok(node.compute(move || plan.finish()).await);
        }
    }
}

/// The error is the call's final status, or `None` if the client has gone.
async fn send<N: Tasks>(
    node: &N,
    export: EtcdExport,
    header: Option<ResponseHeader>,
    stream: &mut dyn ReplyStream,
    share: &Share,
    tracker: &Tracker,
    held_view: &mut HeldView,
) -> Result<(), Option<Status>> {
    let mut blob_bytes = export.next_bytes().unwrap_or(0) as u64;
    tracker.start(blob_bytes + export.remaining_after_next());
    let encode_next = |export: EtcdExport, header: Option<ResponseHeader>| {
        node.compute(with_owned_state(export, move |it| copy_step(|| next_message(it, header))))
    };
    let mut next_encoding = Box::pin(encode_next(export, header));
    loop {
        let (export, (message, wait)) = next_encoding.await;
        wait_for_disk(node, wait).await;
        let Some(message) = fail_if_damaged(node, message)? else { return Ok(()) };
        let next_blob_bytes = export.next_bytes().unwrap_or(0) as u64;
        // Another thread encodes the next message while this one waits for the client, and for its
        // turn among the large reads.
        next_encoding = Box::pin(encode_next(export, None));
        let free_bytes = wait_for_capacity(node, stream, held_view).await?;
        node.state().turns.wait_for_turn(share).await;
        if must_split(held_view.account(), &message, free_bytes) {
            send_in_parts(node, stream, share, held_view, message.payload()).await?;
        } else {
            stream.send(message);
        }
        tracker.advance(blob_bytes);
        blob_bytes = next_blob_bytes;
    }
}

/// The grant of the download covers `payload`, so the connection gets only what it can send.
async fn send_in_parts<N: Tasks>(
    node: &N,
    stream: &mut dyn ReplyStream,
    share: &Share,
    held_view: &mut HeldView,
    mut payload: &[u8],
) -> Result<(), Option<Status>> {
    stream.begin_message(u32::try_from(payload.len()).expect("invariant: a piece is bounded"));
    stream.preview_part(payload);
    while !payload.is_empty() {
        node.state().turns.wait_for_turn(share).await;
        let free_bytes = wait_for_capacity(node, stream, held_view).await?;
        let part;
        (part, payload) = payload.split_at(free_bytes.min(payload.len()));
        stream.send_part(Bytes::copy_from_slice(part));
    }
    Ok(())
}

async fn wait_for_disk(node: &impl Tasks, wait: Duration) {
    if !wait.is_zero() {
        node.sleep(wait).await;
    }
}

async fn wait_for_capacity<N: Tasks>(
    node: &N,
    stream: &mut dyn ReplyStream,
    held_view: &mut HeldView,
) -> Result<usize, Option<Status>> {
    let client_ready = poll_fn(|context| stream.poll_capacity(context).map_err(|Cancelled| None));
    let member_stopping = after(node.until_draining(), Err(Some(Unavailable::Stopped.into())));
    held_view.wait(node, &mut Fixed, client_ready.or(member_stopping)).await?
}

/// Encodes the snapshot's next chunk as a `SnapshotResponse`, without copying its `blob`. `None`
/// after the last chunk.
fn next_message(
    export: &mut EtcdExport,
    header: Option<ResponseHeader>,
) -> Checked<Option<Encoded>> {
    let Some(blob_bytes) = export.next_bytes() else { return Ok(None) };
    let mut message = Encoded::with_capacity(HEAD_BYTES + blob_bytes);
    message.append(&SnapshotResponse {
        header,
        remaining_bytes: export.remaining_after_next(),
        version: STORAGE_VERSION.to_owned(),
        ..SnapshotResponse::default()
    });
    let buffer = message.buffer();
    encode_key(BLOB_FIELD, WireType::LengthDelimited, buffer);
    encode_varint(blob_bytes as u64, buffer);
    buffer.reserve(blob_bytes);
    let blob_start = buffer.len();
    export.write_next(buffer)?;
    debug_assert_eq!(
        buffer.len() - blob_start,
        blob_bytes,
        "invariant: a blob has its announced length"
    );
    Ok(Some(message))
}
