//! The loop of the log shard: runs the member's passes until it has ended.

pub(super) mod accepting;
mod end_recorder;
pub(super) mod inbox;
pub(super) mod log_executor;
pub(super) mod peer_service;
pub(super) mod snapshots;
pub(super) mod world;

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use urd_base::ids::MemberId;
use urd_base::limits;
use urd_member::{Member, MemberEnd, MemberFailure};
use urd_runtime as runtime;
use urd_system::stop::Stop;

use self::accepting::Accepting;
use self::end_recorder::EndRecorder;
use self::inbox::Inbox;
use self::world::ServerWorld;
use super::mesh::ToShard;
use super::mesh::port::post_to_all;
use super::start::supervisor::LogShardReport;
use super::tasks::publish::is_published;
use super::tasks::root_password;

/// How the member treats its clients. A member that stops before it is ready skips `Served`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Clients {
    /// Their connections wait until the member is ready.
    Waiting,
    Served,
    /// The member accepts no connections, and answers the calls in flight.
    Draining,
}

/// Waits for an event, but not beyond `deadline`.
async fn wait(inbox: &Inbox, deadline: Option<Instant>) {
    let Some(deadline) = deadline else { return inbox.wait().await };
    runtime::within(deadline.saturating_duration_since(Instant::now()), inbox.wait()).await;
}

/// Starts raft's clock: a task that counts a tick and wakes the log shard's loop in each `interval`. Returns the counter.
fn start_clock(inbox: &Rc<Inbox>, interval: Duration) -> Rc<Cell<u32>> {
    let ticks = Rc::new(Cell::new(0));
    let inbox = Rc::clone(inbox);
    let counted = Rc::clone(&ticks);
    runtime::spawn_local(async move {
        loop {
            runtime::tick(interval).await;
            counted.set(counted.get() + 1);
            inbox.wake();
        }
    })
    .detach();
    ticks
}

/// Once in each heartbeat interval, updates the metrics, and records for systemd's watchdog since when a log write is pending.
struct Heartbeat {
    interval: Duration,
    last: Instant,
    /// When the counters of peer traffic were last copied to the metrics.
    counted: Instant,
}

impl Heartbeat {
    fn new(interval: Duration) -> Self {
        Self { interval, last: Instant::now(), counted: Instant::now() }
    }

    /// Runs at each raft tick. Updates the metrics, the log's durable parts for the scrubber, and the age of a pending log write
    /// for systemd's watchdog.
    fn beat(&mut self, member: &Member<ServerWorld>) {
        let now = Instant::now();
        let world = member.world();
        let passed = now.duration_since(self.last);
        self.last = now;
        let driver = member.driver();
        let shared = &world.shared;
        // A leader's heartbeat counts as late if more than two intervals have passed since the last one.
        if passed > 2 * self.interval && driver.node().leads() && !driver.node().is_alone() {
            shared.metrics.server.heartbeats_late.fetch_add(1, Ordering::Relaxed);
        }
        world.inbox.log_parts.replace(driver.writer().log().durable_parts());
        shared.metrics.disk.transfers.store(driver.disks().transfers(), Ordering::Relaxed);
        let waited = self.interval * driver.disks().write_ticks();
        let begun = if waited.is_zero() { None } else { now.checked_sub(waited) };
        shared.shards.progress.record_write(begun);
        if now.duration_since(self.counted) >= limits::PEER_COUNT_INTERVAL {
            self.counted = now;
            let members = driver.published().members().iter();
            let traffic = members.filter_map(|it| world.transport.traffic(MemberId(it.id)));
            shared.metrics.peers.store(Arc::new(traffic.collect()));
        }
    }
}

/// Runs the log shard's loop until `stop` is set, every shard has drained and nothing is in flight; then closes the log.
///
/// `tick` is the heartbeat interval. Clients are admitted once the member can serve them and the initial corruption check has
/// passed or is skipped (`is_checked`). The shards drain when `stop` is set or asks to drain, or this member was removed from the
/// cluster. `report` gets each of the two changes at most once.
///
/// # Errors
/// The member cannot go on, for example after a failed write to its log.
pub async fn run(
    mut member: Member<ServerWorld>,
    tick: Duration,
    stop: &Stop,
    mut recorder: EndRecorder,
    is_checked: &Cell<bool>,
    accepting: &Accepting,
    report: impl Fn(LogShardReport),
) -> Result<MemberEnd, MemberFailure> {
    let inbox = Rc::clone(&member.world().inbox);
    let ticks = start_clock(&inbox, tick);
    let mut deadline = None;
    let mut heartbeat = Heartbeat::new(tick);
    let mut events = VecDeque::new();
    let mut clients = Clients::Waiting;
    inbox.wake();
    loop {
        wait(&inbox, deadline).await;
        // Let the runnable tasks go first, so that their requests are handled in this pass.
        futures_lite::future::yield_now().await;
        inbox.swap(&mut events);
        for event in events.drain(..) {
            member.receive(event)?;
        }
        // Missed ticks count as one, so that raft's timeouts do not all expire after the process was paused.
        let has_ticked = ticks.take() > 0;
        if has_ticked {
            member.tick();
            heartbeat.beat(&member);
        }
        let next = member.pass()?;
        recorder.update(member.driver().writer().log().durable_end(), has_ticked);
        inbox.log.set((member.driver().node().last_index(), member.driver().node().window_bytes()));
        if next.is_now {
            inbox.wake_after_arrivals();
        }
        deadline = next.at;
        if clients == Clients::Waiting && is_checked.get() && is_ready(&member) {
            clients = Clients::Served;
            member.world().shared.startup.complete();
            accepting.admit_clients();
            report(LogShardReport::Ready);
        }
        let is_signalled = stop.is_set();
        let is_ending = is_signalled || member.is_removed();
        if clients != Clients::Draining && (is_ending || stop.is_draining()) {
            clients = Clients::Draining;
            tracing::info!("stopping: no new connections, answering calls in flight");
            report(LogShardReport::Stopping);
            accepting.end();
            post_to_all(&member.world().ports, || ToShard::Drain);
        }
        if is_ending {
            if let Some(end) = member.stop(is_signalled) {
                member.world().transport.stop().await;
                recorder.finish(member.driver().writer().log().durable_end());
                member.into_driver().close().await.map_err(MemberFailure::Close)?;
                return Ok(end);
            }
            if member.needs_pass() {
                inbox.wake();
            }
        }
    }
}

/// Whether clients can be served: there is a leader, the cluster knows this member's name and URLs, and authentication is enabled
/// if the member requires it.
fn is_ready(member: &Member<ServerWorld>) -> bool {
    let shared = &member.world().shared;
    member.can_serve()
        && is_published(&shared.publication.load(), &shared.startup.advertised)
        && !root_password::is_due(shared)
}
