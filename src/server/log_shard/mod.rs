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
use urd_shard::mesh::inbox::{Inbox, LogSize};
use urd_shard::mesh::port::post_to_all;
use urd_system::stop::Stop;

use self::accepting::Accepting;
use self::end_recorder::EndRecorder;
use self::world::ServerWorld;
use crate::supervisor::LogShardReport;

/// Waits for an event, but not beyond `deadline`.
async fn wait_for_event(inbox: &Inbox, deadline: Option<Instant>) {
    let Some(deadline) = deadline else { return inbox.wait().await };
    runtime::within(deadline.saturating_duration_since(Instant::now()), inbox.wait()).await;
}

/// Raft's clock: a task that records a tick and wakes the log shard's loop in each `interval`.
async fn run_clock(inbox: Rc<Inbox>, interval: Duration) {
    loop {
        runtime::tick(interval).await;
        inbox.has_ticked.set(true);
        inbox.wake();
    }
}

/// Once in each heartbeat interval, updates the metrics, and records for systemd's watchdog since when a log write is pending.
struct TickMetrics {
    interval: Duration,
    last_tick_at: Instant,
    /// When the counters of peer traffic were last copied to the metrics.
    peer_metrics_updated_at: Instant,
}

impl TickMetrics {
    /// Creates the state of the updates of metrics that follow each raft tick. `interval` is the time between two ticks.
    fn new(interval: Duration) -> Self {
        Self { interval, last_tick_at: Instant::now(), peer_metrics_updated_at: Instant::now() }
    }

    /// Runs at each raft tick. Updates the metrics, the durable end of each log segment for the scrubber, and the age of a
    /// pending log write for systemd's watchdog.
    fn update(&mut self, member: &Member<ServerWorld>) {
        let now = Instant::now();
        let world = member.world();
        let since_last_tick = now.duration_since(self.last_tick_at);
        self.last_tick_at = now;
        let driver = member.driver();
        let shared = &world.shared;
        // A leader's heartbeat counts as late if more than two intervals have passed since the last one.
        if since_last_tick > 2 * self.interval && driver.node().leads() && !driver.node().is_alone()
        {
            shared.metrics.server.heartbeats_late.fetch_add(1, Ordering::Relaxed);
        }
        world.inbox.durable_segment_ends.replace(driver.writer().log().durable_parts());
        // How often this member has transferred leadership because of its disk.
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

/// Runs the log shard's loop until `stop` is set, every shard has drained and nothing is in flight; then closes the log.
///
/// `tick_interval` is the heartbeat interval. The shards drain when `stop` is set or asks to drain, or this member was removed
/// from the cluster. `report` gets each change of the serving state, and then `Stopping`.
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
    let mut deadline = None;
    let mut tick_metrics = TickMetrics::new(tick_interval);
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
        // Missed ticks count as one, so that raft's timeouts do not all expire after the process was paused.
        let has_ticked = inbox.has_ticked.take();
        if has_ticked {
            member.tick();
            tick_metrics.update(&member);
        }
        let next_pass = member.pass()?;
        // Record in a separate file how far the log is durable, so that the next start detects a truncated log. Ticks pace that
        // work.
        log_end_recorder.update(member.driver().writer().log().durable_end(), has_ticked);
        // Tasks that send snapshots adapt their pace to the log's growth, and to the size of its entries in memory
        // (`window_bytes`).
        inbox.log_size.set(LogSize {
            last_index: member.driver().node().last_index(),
            window_bytes: member.driver().node().window_bytes(),
        });
        // Work is left, so the next pass must not wait for an event.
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
            // The member's shutdown takes several passes, and returns its result after the last one.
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
