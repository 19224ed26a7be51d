//! Scans for what takes the space: `urdpb.Diagnostics.Usage`, which `urdctl du` calls.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use urd_base::error::Unavailable;
use urd_base::limits;
use urd_proto::etcdserverpb::RangeRequest;
use urd_proto::keys::prefix_end;
use urd_proto::urdpb::{UsageRequest, UsageResponse};
use urd_rpc::encoded::Encoded;
use urd_rpc::fair::Share;
use urd_rpc::reply::{Reply, unless_cancelled};
use urd_rpc::status::{Code, Status};
use urd_store::usage::{HistorySize, UsageScan};

use super::answers::respond_in_task;
use super::kv::check_range_permission;
use super::maintenance::run_in_turns;
use super::requests::decode;
use crate::node::Tasks;

/// For each shard, and one more for root. The rankings of one scan can take several megabytes.
const USAGE_SCANS_MAX: usize = 3;

pub(super) fn usage<N: Tasks>(node: &Rc<N>, message: Bytes, reply: Box<dyn Reply>) {
    respond_in_task(node, reply, async move |node, reply| {
        let request: UsageRequest = decode(&message)?;
        let view = node.published().view.clone();
        let key = request.prefix.clone().max(Bytes::from_static(&[0]));
        let range =
            RangeRequest { key, range_end: prefix_end(&request.prefix), ..Default::default() };
        check_range_permission(&view, reply, &range)?;
        if !(1..=limits::USAGE_ROWS_MAX).contains(&request.limit) {
            let text = format!("urd: the limit must be from 1 to {}", limits::USAGE_ROWS_MAX);
            return Err(Status::new(Code::InvalidArgument, text));
        }
        let scans = &node.state().usage_scans;
        let is_root = view.auth().check_root(reply.caller()).is_ok();
        if scans.get() >= USAGE_SCANS_MAX + usize::from(is_root) || reply.congested() {
            return Err(Unavailable::TooManyRequests.into());
        }
        // v2 has its own users, so only v3's root is trusted with its names.
        let hides_v2 = !is_root || view.v2_auth_enabled() && !view.auth().is_enabled();
        let mut scan = UsageScan::new(view, request);
        let step = move || scan.step(limits::HASH_SLICE_BYTES);
        let _running = RunningScan::begin(scans);
        let usage =
            unless_cancelled(reply, run_in_turns(&**node, &reply.scheduler_share(), step)).await;
        let mut usage = usage?;
        if let Some(quota) = usage.quota.as_mut().filter(|_| hides_v2) {
            quota.v2_directories.clear();
        }
        Ok(Encoded::new(&usage))
    });
}

pub struct SpaceUse {
    /// A lower bound, if the scan is incomplete.
    pub history: HistorySize,
    /// `None` if the scan has run out of time.
    pub usage: Option<UsageResponse>,
}

/// What takes the space, as far as a scan finds out within `time`. `None` if too many scans run.
pub async fn measure_space<N: Tasks>(node: &N, time: Duration) -> Option<SpaceUse> {
    let scans = &node.state().usage_scans;
    if scans.get() >= USAGE_SCANS_MAX {
        return None;
    }
    let request = UsageRequest { limit: 1, ..UsageRequest::default() };
    let mut scan = UsageScan::new(node.published().view.clone(), request);
    let deadline = Instant::now() + time;
    let step = move || {
        let usage = scan.step(limits::HASH_SLICE_BYTES)?;
        let is_over = usage.is_some() || Instant::now() >= deadline;
        Ok(is_over.then(|| SpaceUse { history: scan.history(), usage }))
    };
    let _running = RunningScan::begin(scans);
    run_in_turns(node, &Share::default(), step).await.ok()
}

/// Counts a scan until it ends or is cancelled.
struct RunningScan<'a>(&'a Cell<usize>);

impl<'a> RunningScan<'a> {
    fn begin(scans: &'a Cell<usize>) -> Self {
        scans.update(|count| count + 1);
        Self(scans)
    }
}

impl Drop for RunningScan<'_> {
    fn drop(&mut self) {
        self.0.update(|count| count - 1);
    }
}
