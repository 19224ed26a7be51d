//! The main thread's work while the executors run: it relays the log shard's reports to the service
//! manager, and aborts startup on a signal.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use urd_member::MemberEnd;
use urd_member::repair::StartStage;
use urd_member::serving::ServingState;
use urd_shard::MemberShared;
use urd_start::RunError;
use urd_start::repair::restart::Restarter;
use urd_system::SystemError;
use urd_system::service_manager::ServiceManager;
use urd_system::stop::{POLL_INTERVAL, Stop};

/// How long to wait for a report once the member is ready, if there is no watchdog to ping.
const IDLE_WAIT: Duration = Duration::from_secs(3600);

/// A change of the log shard's state, reported to the main thread. Reports arrive in the order of
/// the variants.
pub enum LogShardReport {
    /// The checkpoint and the log are open. From now on the log shard, not the main thread, reacts
    /// to SIGTERM and SIGINT.
    Opened,
    Changed(ServingState),
    /// The log shard is stopping, after a signal or because this member was removed from the
    /// cluster.
    Stopping,
    Ended(Result<MemberEnd, RunError>),
}

/// Runs until the log shard exits. Pings the watchdog as long as all shards and the disk make
/// progress.
///
/// # Errors
/// The log shard's error, or [`RunError::Stopped`] if a signal arrived before the log was open. In
/// that case the log shard's thread is still running.
pub fn run(
    reports: &Receiver<LogShardReport>,
    manager: &ServiceManager,
    shared: &MemberShared,
    restarter: &Restarter,
    stop: &Stop,
) -> Result<MemberEnd, RunError> {
    let is_open = || restarter.stage() >= StartStage::Opened;
    let is_ready = || restarter.stage() == StartStage::Serving;
    loop {
        let watchdog_period = if is_ready() { manager.watchdog() } else { None };
        let report_timeout = match watchdog_period {
            Some(period) => period / 4,
            None if is_ready() => IDLE_WAIT,
            None => POLL_INTERVAL,
        };
        match reports.recv_timeout(report_timeout) {
            Ok(LogShardReport::Opened) => restarter.set_stage(StartStage::Opened),
            Ok(LogShardReport::Changed(ServingState::Serving)) if is_ready() => {
                tracing::info!("serving clients again");
                manager.set_status("serving clients again");
            }
            Ok(LogShardReport::Changed(ServingState::Serving)) => {
                assert!(is_open(), "invariant: the data are open before the member is ready");
                restarter.set_stage(StartStage::Serving);
                let clients = &shared.startup.advertised.client_urls;
                tracing::info!(member = %shared.identity.member, ?clients, "ready to serve client requests");
                manager.ready(&format!("serving clients at {}", clients.join(",")));
            }
            Ok(LogShardReport::Changed(state)) if state.has_yielded() => {
                tracing::error!("{state}");
                manager.set_status(&state.to_string());
            }
            Ok(LogShardReport::Changed(_)) => {}
            // The process itself asked to stop or drain. It is about to restart, which the service
            // manager must not see as a stop.
            Ok(LogShardReport::Stopping)
                if (stop.must_stop() || stop.is_draining()) && !stop.is_signalled() => {}
            Ok(LogShardReport::Stopping) => {
                // A signal always sets `must_stop`. Without it, the only cause left is the member's
                // removal from the cluster.
                if !stop.must_stop() {
                    // A removed member exits successfully. Report it ready first, or systemd may
                    // count a failed start.
                    manager.ready("removed from the cluster");
                }
                manager.stopping("answering calls in flight");
            }
            Ok(LogShardReport::Ended(ended)) => return ended,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                let what = "the log shard's thread ended".into();
                return Err(SystemError::Executor { what }.into());
            }
        }
        // The watchdog keeps running while a member restarts itself for a repair. `had_opened_data`
        // is about the run before that.
        if !is_ready() && restarter.had_opened_data() {
            manager.ping_watchdog();
        }
        // `starting` does nothing once the member is ready. After the data are open, the log shard
        // handles signals.
        if is_open() {
            let state = shared.publication.load().serving;
            if !state.may_serve() {
                manager.starting(&state.to_string());
            }
        } else {
            stop.check()?;
            manager.starting("reading the checkpoint and the log");
        }
        if let Some(period) = watchdog_period
            && shared.shards.progress.is_steady(Instant::now(), period / 2)
        {
            manager.ping_watchdog();
        }
    }
}
