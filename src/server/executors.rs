//! Starts the shards' executors and waits for them to exit.

use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use crate::tasks::archiving;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use urd_member::MemberEnd;
use urd_net as net;
use urd_shard::frontend::Frontend;
use urd_shard::mesh::uplink::Uplink;
use urd_shard::mesh::{LogShardEnd, ToLog, ToShard};
use urd_shard::observers::CallMonitors;
use urd_shard::table::LOG_SHARD;
use urd_shard::{MemberShared, new_shard};
use urd_start::{PreparedMember, RunError};
use urd_system::executor::{join, spawn};
use urd_system::service_manager::ServiceManager;
use urd_system::{SystemError, cpus};

use crate::log_shard::log_executor::LogExecutor;
use crate::options;
use crate::supervisor::{self, LogShardReport};

/// Flushes the audit log and the tracer when it is dropped.
struct FlushOnDrop<'a>(&'a CallMonitors);

impl Drop for FlushOnDrop<'_> {
    fn drop(&mut self) {
        self.0.flush();
    }
}

/// Runs the member until it stops. The log shard starts last, after the other shards and the
/// archiver.
pub fn serve(member: PreparedMember, manager: &ServiceManager) -> Result<MemberEnd, RunError> {
    let shared = Arc::new(options::member_shared(&member)?);
    let raft_options = options::raft_options(&member.config, shared.identity.member)?;
    let cpus = &shared.shards.cpus;
    let stop = member.stop.clone();
    let _flush_audit_log_and_traces = FlushOnDrop(&shared.monitors);
    let mut log_shard_channels = Vec::new();
    let mut threads = Vec::new();
    for id in 1..shared.shards.count() {
        let (to_shard, from_log) = unbounded_channel();
        let (to_log, from_shard) = unbounded_channel();
        log_shard_channels.push(LogShardEnd { to_shard, from_shard });
        let options = options::connection_options(&member.config, &shared.memory);
        let thread_shared = Arc::clone(&shared);
        let body = move || run_shard(id, thread_shared, options, to_log, from_log);
        threads.push(spawn_shard("urd-shard", id, cpus, body)?);
    }

    let (archiver, archive_queue) = archiving::start(&member.config, &shared, &stop)?.unzip();
    let restarter = Arc::clone(&member.restarter);
    let log_executor = LogExecutor { prepared: member, raft_options, shared: Arc::clone(&shared) };
    let (report_sender, report_receiver) = mpsc::channel();
    let body = move || async move {
        let ended = log_executor.run(log_shard_channels, archive_queue, &report_sender).await;
        // Sending fails only if the main thread has abandoned startup.
        report_sender.send(LogShardReport::Ended(ended)).ok();
    };
    threads.push(spawn_shard("urd-log", LOG_SHARD, cpus, body)?);

    let ended = supervisor::run(&report_receiver, manager, &shared, &restarter, &stop)?;
    for thread in threads {
        join(thread)?;
    }
    if let Some(archiver) = archiver {
        archiver.end();
    }
    Ok(ended)
}

/// Starts the executor of shard `id` on its CPU. The probe shard shares the last CPU.
fn spawn_shard<T: Future<Output = ()> + 'static>(
    name: &str,
    id: usize,
    cpus: &[usize],
    body: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<()>, SystemError> {
    let cpu = *cpus.get(id).or(cpus.last()).ok_or_else(cpus::no_cpu_error)?;
    spawn(name, cpu, body)
}

/// Runs any shard other than the log shard.
async fn run_shard(
    id: usize,
    shared: Arc<MemberShared>,
    options: net::Options,
    to_log: UnboundedSender<ToLog>,
    mut from_log: UnboundedReceiver<ToShard>,
) {
    let frontend = Frontend::start(new_shard(id, shared, Uplink::Mesh(to_log)), options);
    while let Some(message) = from_log.recv().await
        && !matches!(message, ToShard::End)
    {
        frontend.receive(message);
    }
}
