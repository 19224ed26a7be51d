//! The log shard's executor: opens the data, connects the log shard with the other shards and
//! members, and runs it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use crate::tasks::archiving::confirm_currency;
use crate::tasks::hashes::comparer::Comparer;
use crate::tasks::hashes::conversion::state::ConversionState;
use crate::tasks::hashes::hasher::Hasher;
use crate::tasks::hashes::initial_check;
use crate::tasks::{migration, root_password, spawn};
use futures_lite::future::{or, pending};
use urd_api::quota;
use urd_base::ids::Index;
use urd_base::version::SUPPORTED_VERSIONS;
use urd_base::{limits, url};
use urd_formats::archive::ArchiveQueue;
use urd_member::admission::{AddressHash, DirectoryIdentity};
use urd_member::{FailoverSettings, Member, MemberEnd, MemberSettings, Quota, WorkBounds, raft};
use urd_peer::{PeerTransport, RuntimeHost};
use urd_proto::etcdserverpb::Member as ProtoMember;
use urd_runtime::{self as runtime, Task};
use urd_shard::frontend::Frontend;
use urd_shard::mesh::inbox::Inbox;
use urd_shard::mesh::port::{Port, post_to_all};
use urd_shard::mesh::uplink::Uplink;
use urd_shard::mesh::{LogShardEnd, ToShard};
use urd_shard::table::LOG_SHARD;
use urd_shard::{MemberShared, ServerShard, new_shard};
use urd_start::admission_io::announcements::Announcer;
use urd_start::admission_io::disk_file;
use urd_start::admission_io::roster::{OpenMember, Roster};
use urd_start::listeners::peer_port;
use urd_start::{PreparedMember, RunError, force_once, member_list, survivor};
use urd_store::View;
use urd_system::memory_pressure::Prefetcher;

use super::accepting::Accepting;
use super::end_recorder::EndRecorder;
use super::open_data::{OpenedData, ServerDriver};
use super::peer_service::PeerService;
use super::rejoins::Rejoins;
use super::snapshots::{SnapshotReceiver, SnapshotSender};
use super::world::{self, ServerWorld};
use crate::options;
use crate::supervisor::LogShardReport;

/// The raft index at which a new cluster's store begins, before any entry.
const BOOTSTRAP_INDEX: Index = Index(1);

/// The inputs of the log shard's thread, prepared before any executor starts.
pub struct LogExecutor {
    pub prepared: PreparedMember,
    pub raft_options: raft::DriverOptions,
    pub shared: Arc<MemberShared>,
}

impl LogExecutor {
    /// Runs the log shard until the member stops. `reports` go to the main thread.
    pub async fn run(
        mut self,
        shard_channels: Vec<LogShardEnd>,
        archive: Option<ArchiveQueue>,
        reports: &mpsc::Sender<LogShardReport>,
    ) -> Result<MemberEnd, RunError> {
        // Sending fails only if the main thread has abandoned startup.
        let report = |change| drop(reports.send(change));
        let shared = Arc::clone(&self.shared);
        lower_blocking_thread_priority(shared.shards.cpus.clone()).await;
        let inbox = Rc::new(Inbox::new(Prefetcher::new(&shared.shards.cpus)));
        let local_shard =
            new_shard(LOG_SHARD, Arc::clone(&shared), Uplink::Local(Rc::clone(&inbox)));
        // Their proposals wait in `inbox` until the loop starts.
        spawn::proposing_tasks(&local_shard, &self.prepared.config);
        let frontend = Frontend::start(
            Rc::clone(&local_shard),
            options::connection_options(&self.prepared.config, &shared.memory),
        );
        let shard_ports = connect_shards(&frontend, &inbox, shard_channels);

        let OpenedData { mut driver, disk } = self.open_data(archive.clone()).await?;
        // `publish` creates the view of the replayed entries that `published` returns below.
        migration::begin(&local_shard, &driver.publish(), &self.prepared.config.state_dir())?;
        let roster = self.open_roster(&driver)?;
        root_password::begin(&local_shard, driver.published(), &self.prepared.config)?;
        self.warn_of_changed_flags(&driver);
        report(LogShardReport::Opened);

        let log_end = driver.writer().log().durable_end();
        let log_end_recorder =
            EndRecorder::start(&self.prepared.config.state_dir(), log_end, &shared.shards.cpus);
        let hasher =
            Rc::new(Hasher::new(&shared.shards.cpus, Arc::clone(&self.prepared.restarter)));
        let peer_service =
            self.peer_service(&inbox, &shard_ports, &local_shard, &disk, &hasher, &roster);
        let conversion = Rc::clone(&peer_service.conversion);
        let (transport, peer_accept_tasks) = self.connect_peers(peer_service, &frontend, &driver);
        runtime::spawn_local(Rc::clone(&roster).verify_address(Rc::downgrade(&transport))).detach();
        let comparer = self.comparer(&transport, hasher, conversion);
        spawn::periodic_corruption_checks(&local_shard, &self.prepared, &comparer, &inbox, &roster);
        // The initial corruption check is skipped at a first start, which has no data to compare.
        let needs_initial_check =
            self.prepared.config.initial_corrupt_check && !self.prepared.claim.is_first_start;
        let has_passed_initial_check = Rc::new(Cell::new(!needs_initial_check));
        let startup_view = needs_initial_check.then(|| driver.publish());
        let initial_check =
            run_initial_check(&local_shard, &comparer, startup_view, &has_passed_initial_check);
        spawn::reporting_tasks(&shared, &transport);
        if let Some(queue) = archive {
            runtime::spawn_local(confirm_currency(Rc::clone(&local_shard), queue)).detach();
        }

        let world = ServerWorld {
            has_passed_initial_check: Rc::clone(&has_passed_initial_check),
            ..self.world(inbox, &shard_ports, transport, &driver, &disk, roster)
        };
        let defragmentations = Arc::clone(&shared.defragmentations);
        let member = Member::new(world, self.member_settings(), driver, disk, defragmentations)?;
        // Stop the thread that answered health probes during startup. A shard takes over its
        // listeners.
        let waiting_clients = self.prepared.early_probes.finish();
        // As in etcd, serve metrics and health probes at once. Clients wait until the member has
        // caught up.
        let mut accepting = Accepting::start(
            waiting_clients,
            self.prepared.listeners.clients,
            self.prepared.metrics_listeners,
            &shard_ports,
            &shared,
        );
        let member_loop = super::run(
            member,
            self.prepared.config.heartbeat_interval,
            &self.prepared.stop,
            log_end_recorder,
            &mut accepting,
            report,
        );
        // The initial corruption check runs beside the loop, and completes only if it fails.
        let ended = or(async { Ok(member_loop.await?) }, initial_check).await;
        drop(accepting);
        post_to_all(&shard_ports, || ToShard::End);
        peer_port::stop_accepting(peer_accept_tasks).await;
        ended
    }

    fn world(
        &self,
        inbox: Rc<Inbox>,
        ports: &Rc<[Port]>,
        transport: Rc<PeerTransport>,
        driver: &ServerDriver,
        disk: &runtime::Disk,
        roster: Rc<Roster>,
    ) -> ServerWorld {
        ServerWorld {
            roster,
            snapshots: Rc::new(SnapshotSender {
                inbox: Rc::clone(&inbox),
                transport: Rc::clone(&transport),
                disk: disk.clone(),
                restarter: Arc::clone(&self.prepared.restarter),
                operations: self.shared.metrics.operations.clone(),
            }),
            inbox,
            shared: Arc::clone(&self.shared),
            ports: Rc::clone(ports),
            transport,
            has_passed_initial_check: Rc::default(),
            last_published: Cell::default(),
            notifier: RefCell::default(),
            known_alarms: RefCell::default(),
            log_window: urd_base::io_scheduler::LogWindow::new(std::time::Instant::now()).into(),
            urgency: Cell::default(),
            known_learners: RefCell::new(world::learner_ids(driver.members())),
        }
    }

    /// Opens the checkpoint and the log. With `--force-new-cluster`, this member becomes the only
    /// one. The peer URLs of its flags count only if the store has none for it.
    async fn open_data(&self, archive: Option<ArchiveQueue>) -> Result<OpenedData, RunError> {
        let config = &self.prepared.config;
        let mut data =
            OpenedData::open(&self.prepared, &self.raft_options, archive, self.bounds()).await?;
        if config.force_new_cluster {
            let peer_urls = url::texts(&config.initial_advertise_peer_urls);
            let own_member = ProtoMember { peer_urls, ..self.shared.startup.advertised.clone() };
            data.force_new_cluster(&own_member).await?;
            // If `--survivor-file` has asked for this, a kill from now on must not lead to another
            // forced start.
            if survivor::must_force_new_cluster(config) {
                survivor::mark_name_used(config);
            }
        }
        if self.prepared.has_force_flag {
            force_once::spend(&config.state_dir())?;
        }
        Ok(data)
    }

    /// Updates the stored directory identity with the ids that the store has recorded.
    fn open_roster(&self, driver: &ServerDriver) -> Result<Rc<Roster>, RunError> {
        let own_id = self.shared.identity.member;
        let state_dir = self.prepared.config.state_dir();
        let record = DirectoryIdentity::of_running(
            self.prepared.claim.directory_identity.clone(),
            own_id,
            driver.members().recorded(),
        );
        self.prepared.claim.assert_invariants(&record, driver.members().recorded());
        disk_file::write(&state_dir, &record)?;
        if let Some(history) = driver.members().history() {
            tracing::info!(origin = %history.origin, timeline = %history.timeline, disk = %record.directory_id, "opened the data");
        }
        let open_member = OpenMember {
            publication: Arc::clone(&self.shared.publication),
            metrics: Arc::clone(&self.shared.metrics),
            advertised: AddressHash::of(&url::texts(
                &self.prepared.config.initial_advertise_peer_urls,
            )),
        };
        Ok(Roster::new(own_id, state_dir, record, Some(open_member)))
    }

    /// Warns if bootstrap flags such as `--initial-cluster` have changed since the member's first
    /// start. The new values are ignored, which may explain why this member has no leader.
    fn warn_of_changed_flags(&self, driver: &ServerDriver) {
        let flags = &self.prepared.claim.first_flags;
        let own_id = self.shared.identity.member;
        // A log that ends at the bootstrap index has no entry of any leader: this member has never
        // been in a quorum.
        let warnings = if driver.node().last_index() > BOOTSTRAP_INDEX {
            flags.warnings(own_id, &driver.members().to_vec())
        } else {
            Vec::from_iter(flags.warning_without_quorum())
        };
        for warning in warnings {
            tracing::warn!("{warning}");
        }
    }

    fn peer_service(
        &self,
        inbox: &Rc<Inbox>,
        ports: &Rc<[Port]>,
        local_shard: &Rc<ServerShard>,
        disk: &runtime::Disk,
        hasher: &Rc<Hasher>,
        roster: &Rc<Roster>,
    ) -> PeerService {
        let conversion = Rc::new(ConversionState::read(self.prepared.config.state_dir()));
        PeerService {
            announcer: Announcer::new(&self.prepared.peer_certificate),
            rejoins: Rc::new(Rejoins::new(local_shard, roster, self.prepared.config.auto_rejoin)),
            roster: Rc::clone(roster),
            inbox: Rc::clone(inbox),
            shared: Arc::clone(&self.shared),
            snapshots: SnapshotReceiver::new(
                Rc::clone(inbox),
                Rc::clone(ports),
                Arc::clone(&self.shared),
                disk.clone(),
                self.prepared.config.clone(),
                Rc::clone(&conversion),
            ),
            conversion,
            hasher: Rc::clone(hasher),
            restarter: Arc::clone(&self.prepared.restarter),
        }
    }

    /// Starts the connections with other members. Also returns the tasks that accept incoming ones.
    fn connect_peers(
        &mut self,
        service: PeerService,
        frontend: &Rc<Frontend>,
        driver: &ServerDriver,
    ) -> (Rc<PeerTransport>, Vec<Task<()>>) {
        let own_id = self.shared.identity.member;
        let mut options = peer_port::transport_options(
            &self.prepared.config,
            self.shared.identity,
            self.raft_options.start_id,
            &self.prepared.peer_certificate,
        );
        let planned_bytes = self.shared.memory_plan.peer_queue as usize;
        options.queue_bytes_max = options.queue_bytes_max.min(planned_bytes);
        let rejoins = Rc::clone(&service.rejoins);
        let roster = Rc::clone(&service.roster);
        let transport =
            PeerTransport::start(options, Rc::new(RuntimeHost), Rc::new(service), roster);
        // The transport owns the service, so the service refers back to it only weakly.
        rejoins.transport.get_or_init(|| Rc::downgrade(&transport));
        // A member that joins has no members in its store yet, so it uses the list that the running
        // cluster has sent.
        let peers = match &self.prepared.claim.running_members {
            Some(running) if driver.members().is_empty() => {
                member_list::peers(running.members.iter(), own_id)
            }
            _ => member_list::peers(driver.members().iter(), own_id),
        };
        transport.set_peers(&peers);
        let listeners = std::mem::take(&mut self.prepared.listeners.peers);
        let accept_tasks =
            peer_port::accept_all(listeners, &transport, Some(Rc::<Frontend>::clone(frontend)));
        (transport, accept_tasks)
    }

    fn comparer(
        &self,
        transport: &Rc<PeerTransport>,
        hasher: Rc<Hasher>,
        conversion: Rc<ConversionState>,
    ) -> Comparer {
        Comparer {
            own_id: self.shared.identity.member,
            request_timeout: self.shared.limits.request_timeout(),
            transport: Rc::clone(transport),
            hasher,
            conversion,
            restarter: Arc::clone(&self.prepared.restarter),
        }
    }

    fn bounds(&self) -> WorkBounds {
        let heap_bytes = limits::checkpoint_heap_bytes(self.shared.memory_plan.store_changes);
        let lease_bytes = self.shared.memory_plan.leases;
        let memory_limit = self.shared.memory_plan.limit;
        WorkBounds { heap_bytes, lease_bytes, memory_limit, ..WorkBounds::default() }
    }

    fn member_settings(&self) -> MemberSettings {
        let config = &self.prepared.config;
        // The leader waits before raising the cluster version, as it does before a membership
        // change. A new cluster need not wait, because no member can roll back to an older release.
        let upgrade_after = if self.prepared.claim.begins_cluster() {
            Duration::ZERO
        } else {
            limits::HEALTH_INTERVAL
        };
        MemberSettings {
            member: self.shared.identity.member,
            shards: self.shared.shards.cpus.len(),
            understands: SUPPORTED_VERSIONS,
            request_timeout: self.shared.limits.request_timeout(),
            election_timeout: config.election_timeout,
            strict_reconfig_check: config.strict_reconfig_check,
            promotes_learners: config.promotes_learners,
            failover: FailoverSettings {
                priority: config.leader_priority,
                heartbeat_interval: config.heartbeat_interval,
                silence_min: config.silence_min(),
                checkpoints_leases: config.checkpoints_leases,
                sheds_clients: config.sheds_clients,
                takes_clients: !config.is_arbiter,
                // After a take-over from etcd all members start together, so the first election
                // need not wait for a timeout.
                campaigns_at_start: self.prepared.has_taken_over,
            },
            v2_history: config.v2_history,
            checkpoint_entries: config.snapshot_count,
            quota: Quota {
                bytes: config.quota_bytes,
                request_cost: quota::cost_max(config.max_request_bytes, config.max_txn_ops),
                disarms: config.auto_disarm,
            },
            upgrade_after,
            // The start id is random, so it doubles as the member's seed.
            random: self.raft_options.start_id,
            slow_request: config.monitoring.slow_request,
            bounds: self.bounds(),
        }
    }
}

/// Compares `startup_view`, if given, with the other members' data. Returns only if the check
/// fails; otherwise sets `has_passed` and stays pending.
async fn run_initial_check(
    shard: &Rc<ServerShard>,
    comparer: &Comparer,
    startup_view: Option<View>,
    has_passed: &Cell<bool>,
) -> Result<MemberEnd, RunError> {
    if let Some(startup_view) = startup_view {
        initial_check::run(shard, comparer, startup_view).await?;
        has_passed.set(true);
    }
    pending().await
}

/// Returns a port for each shard, indexed by shard number.
fn connect_shards(
    local_frontend: &Rc<Frontend>,
    inbox: &Rc<Inbox>,
    shard_channels: Vec<LogShardEnd>,
) -> Rc<[Port]> {
    let mut ports = vec![Port::Local(Rc::clone(local_frontend))];
    for LogShardEnd { to_shard, mut from_shard } in shard_channels {
        ports.push(Port::Mesh(to_shard));
        let inbox = Rc::clone(inbox);
        runtime::spawn_local(async move {
            while let Some(message) = from_shard.recv().await {
                inbox.push_request(message);
            }
        })
        .detach();
    }
    ports.into()
}

/// Lowers the priority of the executor's thread for blocking work, and lets it run on any of `cpus`
/// instead of only the executor's, so that it does not delay the shards.
async fn lower_blocking_thread_priority(cpus: Vec<usize>) {
    if let Err(error) = runtime::spawn_blocking(move || runtime::make_background(&cpus)).await {
        tracing::info!(%error, "cannot lower the priority of blocking work: it runs at the same priority as the \
             shards");
    }
}
