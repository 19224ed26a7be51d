//! The loop of the log shard: runs the member's passes until it has ended.

mod accepting;
mod end_recorder;
pub(super) mod log_executor;
mod open_data;
mod peer_service;
mod rejoins;
mod snapshots;
mod world;

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use urd_base::ids::MemberId;
use urd_base::limits;
use urd_member::{Member, MemberEnd, MemberFailure};
use urd_runtime as runtime;
use urd_shard::mesh::ToShard;
use urd_shard::mesh::inbox::Inbox;
use urd_shard::mesh::port::post_to_all;
use urd_system::stop::Stop;

use self::accepting::Accepting;
use self::end_recorder::EndRecorder;
use self::world::ServerWorld;
use crate::supervisor::LogShardReport;

async fn wait_for_event(inbox: &Inbox, deadline: Option<Instant>) {
    let Some(deadline) = deadline else { return inbox.wait().await };
    runtime::within(deadline.saturating_duration_since(Instant::now()), inbox.wait()).await;
}

/// Raft's clock.
async fn run_clock(inbox: Rc<Inbox>, interval: Duration) {
    loop {
        runtime::tick(interval).await;
        inbox.has_ticked.set(true);
        inbox.wake();
    }
}

/// The bookkeeping done on each tick: metrics, the durable segment ends for the scrubber, and the
/// age of a pending log write for systemd's watchdog.
struct TickBookkeeping {
    interval: Duration,
    last_tick_at: Instant,
    peer_metrics_updated_at: Instant,
}

impl TickBookkeeping {
    fn new(interval: Duration) -> Self {
        Self { interval, last_tick_at: Instant::now(), peer_metrics_updated_at: Instant::now() }
    }

    fn update(&mut self, member: &Member<ServerWorld>) {
        let now = Instant::now();
        let world = member.world();
        let since_last_tick = now.duration_since(self.last_tick_at);
        self.last_tick_at = now;
        let driver = member.driver();
        let shared = &world.shared;
        // A leader's heartbeat counts as late if more than two intervals have passed since the last
        // one.
        if since_last_tick > 2 * self.interval && driver.node().leads() && !driver.node().is_alone()
        {
            shared.metrics.server.heartbeats_late.fetch_add(1, Ordering::Relaxed);
        }
        world.inbox.durable_segment_ends.replace(driver.writer().log().durable_parts());
        shared.metrics.disk.transfers.store(driver.disks().transfers(), Ordering::Relaxed);
        let write_age = self.interval * driver.disks().write_ticks();
        let write_started_at = if write_age.is_zero() { None } else { now.checked_sub(write_age) };
        shared.shards.progress.record_write(write_started_at);
        if now.duration_since(self.peer_metrics_updated_at) >= limits::PEER_COUNT_INTERVAL {
            self.peer_metrics_updated_at = now;
            let members = driver.published().members().iter();
            let traffic = members.filter_map(|it| world.transport.traffic(MemberId(it.id)));
            shared.metrics.peers.store(Arc::new(traffic.collect()));
        }
    }
}

/// Runs the log shard's loop until `stop` is set, every shard has drained and nothing is in flight;
/// then closes the log.
///
/// `tick_interval` is the heartbeat interval. The shards drain when `stop` is set or asks to drain,
/// or this member was removed from the cluster. `report` gets each change of the serving state, and
/// then `Stopping`.
///
/// # Errors
/// The member cannot go on, for example after a failed write to its log.
async fn run(
    mut member: Member<ServerWorld>,
    tick_interval: Duration,
    stop: &Stop,
    mut log_end_recorder: EndRecorder,
    accepting: &mut Accepting,
    report: impl Fn(LogShardReport),
) -> Result<MemberEnd, MemberFailure> {
    let inbox = Rc::clone(&member.world().inbox);
    runtime::spawn_local(run_clock(Rc::clone(&inbox), tick_interval)).detach();
    urd_base::io_scheduler::yield_to_shards();
    let mut deadline = None;
    let mut bookkeeping = TickBookkeeping::new(tick_interval);
    let mut events = VecDeque::new();
    let mut reported_state = member.serving_state();
    let mut is_draining = false;
    inbox.wake();
    loop {
        wait_for_event(&inbox, deadline).await;
        // Let the runnable tasks go first, so that their requests are handled in this pass.
        futures_lite::future::yield_now().await;
        inbox.take_events(&mut events);
        for event in events.drain(..) {
            member.receive(event)?;
        }
        // Missed ticks count as one, so that raft's timeouts do not all expire after the process
        // was paused.
        let has_ticked = inbox.has_ticked.take();
        if has_ticked {
            member.tick();
            bookkeeping.update(&member);
        }
        let next_pass = member.pass()?;
        log_end_recorder.update(member.driver().writer().log().durable_end(), has_ticked);
        if next_pass.is_now {
            inbox.wake_after_polling_io();
        }
        deadline = next_pass.at;
        if !is_draining {
            let state = member.serving_state();
            accepting.follow(state);
            if std::mem::replace(&mut reported_state, state) != state {
                report(LogShardReport::Changed(state));
            }
        }
        let is_stop_requested = stop.must_stop();
        let is_ending = is_stop_requested || member.is_removed();
        if !is_draining && (is_ending || stop.is_draining()) {
            is_draining = true;
            tracing::info!("stopping: no new connections, answering calls in flight");
            report(LogShardReport::Stopping);
            accepting.end();
            post_to_all(&member.world().ports, || ToShard::Drain);
        }
        if is_ending {
            // The member's shutdown takes several passes, and returns its result after the last
            // one.
            if let Some(end) = member.stop(is_stop_requested) {
                member.world().transport.stop().await;
                log_end_recorder.finish(member.driver().writer().log().durable_end());
                member.into_driver().close().await.map_err(MemberFailure::Close)?;
                return Ok(end);
            }
            if member.needs_pass() {
                inbox.wake();
            }
        }
    }
}
