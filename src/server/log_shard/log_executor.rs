//! The log shard's executor: opens the data, connects the log shard with the other shards and members, and runs it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_lite::future::{or, pending, zip};
use urd_base::ids::Index;
use urd_base::version::UNDERSTOOD;
use urd_base::{limits, url};
use urd_client::tls::Identity;
use urd_formats::archive::Queue;
use urd_member::{Bounds, End, Member, Quota, Settings, raft};
use urd_proto::etcdserverpb::Member as ProtoMember;
use urd_runtime::channel::{ReceivingEnd, SendingEnd};
use urd_runtime::{self as runtime, Task};
use urd_store::View;

use super::end_recorder::EndRecorder;
use super::inbox::Inbox;
use super::peer_service::PeerService;
use super::snapshots::Receiver;
use super::world::{self, ServerWorld};
use crate::api::quota;
use crate::config::Config;
use crate::net::accept;
use crate::peer::Transport;
use crate::server::error::RunError;
use crate::server::hashes::hasher::Hasher;
use crate::server::hashes::{corruption, initial_check};
use crate::server::listeners::frontend::Frontend;
use crate::server::listeners::listen::{Listeners, Listening};
use crate::server::listeners::peer_port;
use crate::server::listeners::placement::Placement;
use crate::server::log_shard;
use crate::server::mesh::port::Port;
use crate::server::mesh::uplink::Uplink;
use crate::server::mesh::{Outbox, ToLog, ToShard};
use crate::server::repair::rejoin::Rejoins;
use crate::server::repair::scrubber::Scrubber;
use crate::server::shard::{Shard, Shared};
use crate::server::start::claim::Claim;
use crate::server::start::early_probes::EarlyProbes;
use crate::server::start::open_data::{Data, MemberDriver};
use crate::server::start::supervisor::Report;
use crate::server::start::{member_list, options};
use crate::server::tasks::{auto_compaction, member_reports, migration, publish, sampling};
use crate::system::memory_pressure::Prefetcher;
use crate::system::stop::Stop;

/// The index at which a new cluster's store begins, before any entry.
const FIRST_STATE: Index = Index(1);

pub struct LogExecutor {
    pub config: Config,
    pub raft: raft::Options,
    pub claim: Claim,
    pub shared: Arc<Shared>,
    pub listeners: Listeners,
    /// Answers probes until the data are open.
    pub early_probes: Option<EarlyProbes>,
    /// The certificate for connections with other members.
    pub peer_identity: Arc<Identity>,
    /// Number of open connections of each shard.
    pub connections: Vec<Arc<AtomicUsize>>,
    pub cpus: Vec<usize>,
    pub stop: Stop,
    pub reports: mpsc::Sender<Report>,
    /// Takes applied entries if the member has an archive.
    pub archive: Option<Queue>,
}

/// The log shard's end of the channels with another shard.
pub type LogEnd = (SendingEnd<ToShard>, ReceivingEnd<ToLog>);

impl LogExecutor {
    pub async fn run(mut self, log_ends: Vec<LogEnd>) -> Result<End, RunError> {
        lower_blocking_work(self.cpus.clone()).await;
        let inbox = Rc::new(Inbox::new(Prefetcher::new(&self.cpus)));
        let local = Shard::new(0, Arc::clone(&self.shared), Uplink::Local(Rc::clone(&inbox)));
        self.start_proposing(&local);
        let connections = self.connections.first().map(Arc::clone).unwrap_or_default();
        let frontend = Frontend::start(
            Rc::clone(&local),
            options::net(&self.config, &self.shared),
            connections,
        );
        let mut ports = vec![Rc::new(Port::Local(Rc::clone(&frontend)))];
        ports.extend(connect_shards(&inbox, log_ends).await);

        let Data { mut driver, disk } = self.open_data().await?;
        migration::begin(&local, &driver.publish(), &self.config.state_dir())?;
        self.warn_of_flags(&driver);
        self.report(Report::Opened);

        let recorder = EndRecorder::start(
            &self.config.state_dir(),
            driver.writer().log().durable_end(),
            &self.cpus,
        );
        let hasher = Rc::new(Hasher::new(&self.cpus));
        let (transport, peer_ports) =
            self.connect_peers((&inbox, &local), disk.clone(), &frontend, &driver, &hasher);
        self.start_checks(&local, &inbox, &transport, &hasher);
        let is_checked = Cell::new(!self.config.initial_corrupt_check || self.claim.is_first);
        let opened = (!is_checked.get()).then(|| driver.publish());
        let check = check_data(&local, Rc::clone(&transport), &hasher, opened, &is_checked);
        if self.shared.limits.console {
            sampling::start(&self.shared, &transport);
            member_reports::start(&self.shared, &transport);
        }

        let world = self.world(inbox, &ports, transport, &driver, &disk);
        let defragmentations = Arc::clone(&self.shared.defragment);
        let settings = self.member_settings();
        let member = Member::new(world, settings, driver, disk, defragmentations)?;
        let (tick, stop) = (self.config.heartbeat_interval, self.stop.flag());
        let placement = Rc::new(Placement::new(std::mem::take(&mut self.connections)));
        drop(self.early_probes.take());
        // As in etcd, metrics and probes do not wait for a leader, and clients do.
        let metrics = std::mem::take(&mut self.listeners.metrics);
        let clients = Rc::new(RefCell::new(accept_clients(metrics, &ports, &placement)));
        let on_ready = {
            let listeners = std::mem::take(&mut self.listeners.clients);
            let (clients, ports) = (Rc::clone(&clients), ports.clone());
            let (reports, shared) = (self.reports.clone(), Arc::clone(&self.shared));
            move || {
                shared.is_serving.store(true, Ordering::Relaxed);
                clients.borrow_mut().extend(accept_clients(listeners, &ports, &placement));
                // The receiver has gone if the start was given up.
                reports.send(Report::Ready).ok();
            }
        };
        let drained = ports.clone();
        let on_stop = move || {
            tracing::info!("stopping: no new connections, answering calls in flight");
            self.report(Report::Stopping);
            clients.borrow_mut().clear();
            drained.iter().for_each(|port| port.post(ToShard::Drain));
        };
        let passes = log_shard::run(member, tick, stop, recorder, &is_checked, on_ready, on_stop);
        let ended = or(async { Ok(passes.await?) }, check).await;
        ports.iter().for_each(|port| port.post(ToShard::End));
        peer_port::finish(peer_ports).await;
        ended
    }

    fn world(
        &self,
        inbox: Rc<Inbox>,
        ports: &[Rc<Port>],
        transport: Rc<Transport>,
        driver: &MemberDriver,
        disk: &runtime::Disk,
    ) -> ServerWorld {
        ServerWorld {
            disk: disk.clone(),
            inbox,
            shared: Arc::clone(&self.shared),
            ports: ports.to_vec(),
            transport,
            data_dir: self.config.state_dir(),
            last: Cell::default(),
            learners: RefCell::new(world::learners(driver.members())),
        }
    }

    async fn open_data(&mut self) -> Result<Data, RunError> {
        let config = &self.config;
        let alone = config.force_new_cluster.then(|| ProtoMember {
            peer_ur_ls: url::texts(&config.initial_advertise_peer_urls),
            ..self.shared.advertised.clone()
        });
        let archive = self.archive.take();
        let own = &self.claim.identity;
        let mut data = Data::open(config, &self.raft, own, archive, alone, &self.cpus).await?;
        data.driver.log().let_writes_wait_for_space();
        Ok(data)
    }

    /// Starts the tasks that propose without a client: compactions, and this member's name and URLs.
    fn start_proposing(&self, local: &Rc<Shard>) {
        let compacting = auto_compaction::run(Rc::clone(local), self.config.auto_compaction);
        runtime::spawn_local(compacting).detach();
        let own = self.shared.advertised.clone();
        let publishing = publish::run(Rc::clone(local), own);
        runtime::spawn_local(publishing).detach();
    }

    fn report(&self, report: Report) {
        // The receiver has gone if the start was given up.
        self.reports.send(report).ok();
    }

    /// Warns if flags that only a first start uses differ from those of the first start. Such a mistake may be the reason why
    /// this member has no leader.
    fn warn_of_flags(&self, driver: &MemberDriver) {
        let (flags, own) = (&self.claim.first_flags, self.shared.identity.member);
        let warnings = if driver.node().last_index() > FIRST_STATE {
            flags.warnings(own, &driver.members().to_vec())
        } else {
            Vec::from_iter(flags.warning_without_quorum())
        };
        for warning in warnings {
            tracing::warn!("{warning}");
        }
    }

    /// Starts the connections with other members. Also returns the tasks that accept incoming ones.
    fn connect_peers(
        &mut self,
        (inbox, local): (&Rc<Inbox>, &Rc<Shard>),
        disk: runtime::Disk,
        frontend: &Rc<Frontend>,
        driver: &MemberDriver,
        hasher: &Rc<Hasher>,
    ) -> (Rc<Transport>, Vec<Task<()>>) {
        let rejoins = self.config.auto_rejoin.then(|| Rc::new(Rejoins::new(local)));
        let service = PeerService {
            rejoins: rejoins.clone(),
            stop: self.stop.clone(),
            inbox: Rc::clone(inbox),
            shared: Arc::clone(&self.shared),
            snapshots: Receiver::new(disk, Arc::clone(&self.shared)),
            hasher: Rc::clone(hasher),
        };
        let ids @ (_, own) = (self.shared.identity.cluster, self.shared.identity.member);
        let options = options::peer(&self.config, ids, self.raft.start_id, &self.peer_identity);
        let transport = Transport::start(options, Rc::new(service));
        rejoins.inspect(|it| _ = it.transport.set(Rc::downgrade(&transport)));
        transport.set_peers(&match (driver.members().is_empty(), &self.claim.running) {
            (true, Some(running)) => member_list::peers(running.members.iter(), own),
            _ => member_list::peers(driver.members().iter(), own),
        });
        let listeners = std::mem::take(&mut self.listeners.peers);
        let accepting = peer_port::accept_all(listeners, &transport, Some(frontend));
        (transport, accepting)
    }

    /// Starts the tasks that look for damaged files, and for data that differ between members.
    fn start_checks(
        &self,
        local: &Rc<Shard>,
        inbox: &Rc<Inbox>,
        transport: &Rc<Transport>,
        hasher: &Rc<Hasher>,
    ) {
        corruption::start((local, &self.stop), transport, hasher, &self.config);
        let scrubber = Scrubber {
            shard: Rc::clone(local),
            transport: Rc::clone(transport),
            hasher: Rc::clone(hasher),
            inbox: Rc::clone(inbox),
            config: self.config.clone(),
            identity: self.claim.identity.clone(),
            stop: self.stop.clone(),
            pool: runtime::Pool::in_background("urd-scrub", 1, self.cpus.clone()),
        };
        runtime::spawn_local(scrubber.run()).detach();
    }

    fn member_settings(&self) -> Settings {
        let config = &self.config;
        // In a new cluster no member can go back to an older release, so the cluster version is raised at once.
        let upgrade_after = match self.claim.begins_cluster() {
            true => Duration::ZERO,
            false => limits::HEALTH_INTERVAL,
        };
        let heap_bytes = limits::checkpoint_heap_bytes(self.shared.memory.limit());
        Settings {
            member: self.shared.identity.member,
            shards: self.cpus.len(),
            understands: UNDERSTOOD.highest,
            request_timeout: self.shared.limits.request_timeout(),
            election_timeout: config.election_timeout,
            strict_reconfig_check: config.strict_reconfig_check,
            promotes_learners: config.promotes_learners,
            priority: config.leader_priority,
            v2_history: config.v2_history,
            checkpoint_entries: config.snapshot_count,
            quota: Quota {
                bytes: config.quota_bytes,
                request_cost: quota::cost_max(config.max_request_bytes, config.max_txn_ops),
                disarms: config.auto_disarm,
            },
            upgrade_after,
            slow_request: config.monitoring.slow_request,
            bounds: Bounds { heap_bytes, ..Bounds::default() },
        }
    }
}

/// Runs the initial check if there are `opened` data for it, and then sets `is_checked`.
/// Completes only if the check fails.
async fn check_data(
    local: &Rc<Shard>,
    transport: Rc<Transport>,
    hasher: &Hasher,
    opened: Option<View>,
    is_checked: &Cell<bool>,
) -> Result<End, RunError> {
    if let Some(opened) = opened {
        initial_check::run(local, &transport, hasher, opened).await?;
        is_checked.set(true);
    }
    pending().await
}

/// Connects the other shards, in the order of their numbers.
async fn connect_shards(inbox: &Rc<Inbox>, log_ends: Vec<LogEnd>) -> Vec<Rc<Port>> {
    let mut ports = Vec::new();
    for (to_shard, at_log) in log_ends {
        let (outbox, mut receiver) = zip(Outbox::connect(to_shard), at_log.connect()).await;
        ports.push(Rc::new(Port::Mesh(outbox)));
        let inbox = Rc::clone(inbox);
        runtime::spawn_local(async move {
            while let Some(message) = receiver.recv().await {
                inbox.push_request(message);
            }
        })
        .detach();
    }
    ports
}

/// Accepts connections of clients until the tasks are dropped, and hands each one to a shard.
fn accept_clients(
    listeners: Vec<Listening>,
    ports: &[Rc<Port>],
    placement: &Rc<Placement>,
) -> Vec<Task<()>> {
    let accepting = listeners.into_iter().map(|(bound, options)| {
        let (ports, placement) = (ports.to_vec(), Rc::clone(placement));
        runtime::spawn_local(accept(bound.listen(), move |accepted| {
            let port = ports.get(placement.place()).expect("invariant: every shard has a port");
            port.post(ToShard::Connection(accepted, options.clone()));
        }))
    });
    accepting.collect()
}

/// Lowers the priority of the executor's thread for blocking work, so that it does not delay the shards.
async fn lower_blocking_work(cpus: Vec<usize>) {
    if let Err(error) = runtime::spawn_blocking(move || runtime::make_background(&cpus)).await {
        tracing::info!(%error, "blocking work runs at the shards' own priority");
    }
}
