//! The log shard's executor: opens the data, connects the log shard with the other shards and members, and runs it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_lite::future::{or, pending};
use urd_api::quota;
use urd_base::ids::Index;
use urd_base::version::UNDERSTOOD;
use urd_base::{limits, url};
use urd_client::tls::TlsIdentity;
use urd_config::Config;
use urd_formats::archive::ArchiveQueue;
use urd_member::admission::DiskRecord;
use urd_member::{FailoverSettings, Member, MemberEnd, MemberSettings, Quota, WorkBounds, raft};
use urd_peer::Transport;
use urd_proto::etcdserverpb::Member as ProtoMember;
use urd_runtime::{self as runtime, Task};
use urd_store::View;
use urd_system::memory_pressure::Prefetcher;
use urd_system::stop::Stop;

use super::accepting::Accepting;
use super::end_recorder::EndRecorder;
use super::inbox::Inbox;
use super::peer_service::PeerService;
use super::snapshots::{SnapshotReceiver, SnapshotSender};
use super::world::{self, ServerWorld};
use crate::admission::disk_file;
use crate::admission::rejoins::Rejoins;
use crate::admission::roster::{OpenMember, Roster};
use crate::error::RunError;
use crate::hashes::comparer::Comparer;
use crate::hashes::hasher::Hasher;
use crate::hashes::{corruption, initial_check};
use crate::listeners::frontend::Frontend;
use crate::listeners::listen::Listeners;
use crate::listeners::peer_port;
use crate::log_shard;
use crate::mesh::port::{Port, post_to_all};
use crate::mesh::uplink::Uplink;
use crate::mesh::{LogShardEnd, ToShard};
use crate::repair::scrubber::Scrubber;
use crate::shard::{MemberShared, Shard, new_shard};
use crate::start::claim::IdentityClaim;
use crate::start::early_probes::EarlyProbes;
use crate::start::open_data::{MemberDriver, OpenedData};
use crate::start::supervisor::LogShardReport;
use crate::start::{member_list, options};
use crate::tasks::{auto_compaction, member_reports, migration, publish, root_password, sampling};

/// The raft index at which a new cluster's store begins, before any entry.
const FIRST_STATE: Index = Index(1);

/// The inputs of the log shard's thread, such as configuration and listeners, prepared before any executor starts.
pub struct LogExecutor {
    pub config: Config,
    pub raft: raft::DriverOptions,
    pub claim: IdentityClaim,
    pub shared: Arc<MemberShared>,
    pub listeners: Listeners,
    /// Answers health probes until the checkpoint and the log are open.
    pub early_probes: Option<EarlyProbes>,
    /// The certificate for connections with other members.
    pub peer_identity: Arc<TlsIdentity>,
    pub stop: Stop,
    /// Whether this start has converted the data of an etcd.
    pub has_taken_over: bool,
}

impl LogExecutor {
    /// Runs the log shard until the member has ended. `archive` takes the applied entries, if the member has an archive.
    pub async fn run(
        mut self,
        log_ends: Vec<LogShardEnd>,
        archive: Option<ArchiveQueue>,
        reports: &mpsc::Sender<LogShardReport>,
    ) -> Result<MemberEnd, RunError> {
        // Sending fails only if the main thread has given up the start, so the error is ignored.
        let report = |report| drop(reports.send(report));
        let shared = Arc::clone(&self.shared);
        lower_blocking_work(shared.shards.cpus.clone()).await;
        let inbox = Rc::new(Inbox::new(Prefetcher::new(&shared.shards.cpus)));
        let local = new_shard(0, Arc::clone(&shared), Uplink::Local(Rc::clone(&inbox)));
        self.start_proposing(&local);
        let frontend =
            Frontend::start(Rc::clone(&local), options::net(&self.config, &shared.memory));
        let ports = connect_shards(&frontend, &inbox, log_ends);

        let OpenedData { mut driver, disk } = self.open_data(archive).await?;
        migration::begin(&local, &driver.publish(), &self.config.state_dir())?;
        let roster = self.open_roster(&driver)?;
        root_password::begin(&local, driver.published(), &self.config)?;
        self.warn_of_flags(&driver);
        report(LogShardReport::Opened);

        let end = driver.writer().log().durable_end();
        let recorder = EndRecorder::start(&self.config.state_dir(), end, &shared.shards.cpus);
        let hasher = Rc::new(Hasher::new(&shared.shards.cpus, Arc::clone(&shared.restarter)));
        let service = self.peer_service(&inbox, &local, &disk, &hasher, &roster);
        let (transport, peer_ports) = self.connect_peers(service, &frontend, &driver);
        let comparer = self.comparer(&transport, hasher);
        self.start_checks(&local, &comparer, &inbox);
        let is_checked = Cell::new(!self.config.initial_corrupt_check || self.claim.is_first);
        let opened = if is_checked.get() { None } else { Some(driver.publish()) };
        let check = check_data(&local, &comparer, opened, &is_checked);
        if shared.limits.console {
            runtime::spawn_local(sampling::run(Arc::clone(&shared), Rc::clone(&transport)))
                .detach();
            runtime::spawn_local(member_reports::run(Arc::clone(&shared), Rc::clone(&transport)))
                .detach();
        }

        let world = self.world(inbox, &ports, transport, &driver, &disk, roster);
        let defragmentations = Arc::clone(&shared.defragmentations);
        let member = Member::new(world, self.member_settings(), driver, disk, defragmentations)?;
        let tick = self.config.heartbeat_interval;
        let stop = &self.stop;
        drop(self.early_probes);
        // As in etcd, serve metrics and health probes at once. Clients are accepted only when a leader is known.
        let accepting = Accepting::start(self.listeners, &ports, &shared);
        let passes = log_shard::run(member, tick, stop, recorder, &is_checked, &accepting, report);
        let ended = or(async { Ok(passes.await?) }, check).await;
        drop(accepting);
        post_to_all(&ports, || ToShard::End);
        peer_port::finish(peer_ports).await;
        ended
    }

    /// Bundles all I/O through which the member acts: its event queue, the channels to the shards (`ports`), peers and disk.
    fn world(
        &self,
        inbox: Rc<Inbox>,
        ports: &Rc<[Port]>,
        transport: Rc<Transport>,
        driver: &MemberDriver,
        disk: &runtime::Disk,
        roster: Rc<Roster>,
    ) -> ServerWorld {
        ServerWorld {
            roster,
            snapshots: Rc::new(SnapshotSender {
                inbox: Rc::clone(&inbox),
                transport: Rc::clone(&transport),
                disk: disk.clone(),
                restarter: Arc::clone(&self.shared.restarter),
            }),
            inbox,
            shared: Arc::clone(&self.shared),
            ports: Rc::clone(ports),
            transport,
            state_dir: self.config.state_dir(),
            last: Cell::default(),
            learners: RefCell::new(world::learners(driver.members())),
        }
    }

    /// Opens the checkpoint and the log. With `--force-new-cluster`, this member becomes the only one, with the URLs of its
    /// flags.
    async fn open_data(&self, archive: Option<ArchiveQueue>) -> Result<OpenedData, RunError> {
        let config = &self.config;
        let alone = if config.force_new_cluster {
            let peer_ur_ls = url::texts(&config.initial_advertise_peer_urls);
            Some(ProtoMember { peer_ur_ls, ..self.shared.startup.advertised.clone() })
        } else {
            None
        };
        let cpus = &self.shared.shards.cpus;
        OpenedData::open(config, &self.raft, &self.claim, archive, alone, cpus).await
    }

    /// Writes the file that has the random ids of this member's raft log and of each member's data directory (its disk), from
    /// the file's former content and the ids in the store. With the returned `Roster`, handshakes refuse a peer that has another
    /// log, or another disk than before.
    fn open_roster(&self, driver: &MemberDriver) -> Result<Rc<Roster>, RunError> {
        let own = self.shared.identity.member;
        let state_dir = self.config.state_dir();
        let record =
            DiskRecord::of_running(self.claim.record.clone(), own, driver.members().recorded());
        disk_file::write(&state_dir, &record)?;
        if let Some(history) = driver.members().history() {
            tracing::info!(origin = %history.origin, timeline = %history.timeline, disk = %record.disk, "opened the data");
        }
        let member = OpenMember {
            publication: Arc::clone(&self.shared.publication),
            metrics: Arc::clone(&self.shared.metrics),
        };
        Ok(Roster::new(own, state_dir, record, Some(member)))
    }

    /// Starts the tasks that propose without a client: compactions, and this member's name and URLs.
    fn start_proposing(&self, local: &Rc<Shard>) {
        let compacting = auto_compaction::run(Rc::clone(local), self.config.auto_compaction);
        runtime::spawn_local(compacting).detach();
        let own = self.shared.startup.advertised.clone();
        let publishing = publish::run(Rc::clone(local), own);
        runtime::spawn_local(publishing).detach();
    }

    /// Warns if bootstrap flags such as `--initial-cluster` have changed since the member's first start. The new values are
    /// ignored, which may explain why this member has no leader.
    fn warn_of_flags(&self, driver: &MemberDriver) {
        let flags = &self.claim.first_flags;
        let own = self.shared.identity.member;
        let warnings = if driver.node().last_index() > FIRST_STATE {
            flags.warnings(own, &driver.members().to_vec())
        } else {
            Vec::from_iter(flags.warning_without_quorum())
        };
        for warning in warnings {
            tracing::warn!("{warning}");
        }
    }

    /// Builds the handler of the other members' messages, requests and snapshots. `local` is the shard of this executor.
    fn peer_service(
        &self,
        inbox: &Rc<Inbox>,
        local: &Rc<Shard>,
        disk: &runtime::Disk,
        hasher: &Rc<Hasher>,
        roster: &Rc<Roster>,
    ) -> PeerService {
        PeerService {
            rejoins: Rc::new(Rejoins::new(local, roster, self.config.auto_rejoin)),
            roster: Rc::clone(roster),
            stop: self.stop.clone(),
            inbox: Rc::clone(inbox),
            shared: Arc::clone(&self.shared),
            snapshots: SnapshotReceiver::new(
                Rc::clone(inbox),
                Arc::clone(&self.shared),
                disk.clone(),
            ),
            hasher: Rc::clone(hasher),
        }
    }

    /// Starts the connections with other members. Also returns the tasks that accept incoming ones.
    fn connect_peers(
        &mut self,
        service: PeerService,
        frontend: &Rc<Frontend>,
        driver: &MemberDriver,
    ) -> (Rc<Transport>, Vec<Task<()>>) {
        let own = self.shared.identity.member;
        let options = options::peer(
            &self.config,
            self.shared.identity,
            self.raft.start_id,
            &self.peer_identity,
        );
        let rejoins = Rc::clone(&service.rejoins);
        let roster = Rc::clone(&service.roster);
        let transport = Transport::start(options, Rc::new(service), roster);
        rejoins.transport.get_or_init(|| Rc::downgrade(&transport));
        // A member that joins has no members in its store yet, so it uses the list that the running cluster has sent.
        let peers = match &self.claim.running {
            Some(running) if driver.members().is_empty() => {
                member_list::peers(running.members.iter(), own)
            }
            _ => member_list::peers(driver.members().iter(), own),
        };
        transport.set_peers(&peers);
        let listeners = std::mem::take(&mut self.listeners.peers);
        let accepting = peer_port::accept_all(listeners, &transport, Some(frontend));
        (transport, accepting)
    }

    fn comparer(&self, transport: &Rc<Transport>, hasher: Rc<Hasher>) -> Comparer {
        Comparer {
            own: self.shared.identity.member,
            request_timeout: self.shared.limits.request_timeout(),
            transport: Rc::clone(transport),
            hasher,
        }
    }

    /// Starts the tasks that look for damaged files, and for data that differ between members.
    fn start_checks(&self, local: &Rc<Shard>, comparer: &Comparer, inbox: &Rc<Inbox>) {
        corruption::start(local, comparer, &self.stop, &self.config);
        let scrubber = Scrubber {
            shard: Rc::clone(local),
            comparer: comparer.clone(),
            inbox: Rc::clone(inbox),
            config: self.config.clone(),
            identity: self.claim.identity.clone(),
            stop: self.stop.clone(),
            pool: runtime::Pool::in_background("urd-scrub", 1, self.shared.shards.cpus.clone()),
        };
        runtime::spawn_local(scrubber.run()).detach();
    }

    fn member_settings(&self) -> MemberSettings {
        let config = &self.config;
        // In a new cluster no member can go back to an older release, so the cluster version is raised at once.
        let upgrade_after = match self.claim.begins_cluster() {
            true => Duration::ZERO,
            false => limits::HEALTH_INTERVAL,
        };
        let heap_bytes = limits::checkpoint_heap_bytes(self.shared.memory.limit());
        MemberSettings {
            member: self.shared.identity.member,
            shards: self.shared.shards.cpus.len(),
            understands: UNDERSTOOD.highest,
            request_timeout: self.shared.limits.request_timeout(),
            election_timeout: config.election_timeout,
            strict_reconfig_check: config.strict_reconfig_check,
            promotes_learners: config.promotes_learners,
            failover: FailoverSettings {
                priority: config.leader_priority,
                heartbeat_interval: config.heartbeat_interval,
                silence_min: config.silence_min(),
                sheds_clients: config.sheds_clients,
                takes_clients: !config.is_arbiter,
                campaigns_at_start: self.has_taken_over,
            },
            v2_history: config.v2_history,
            checkpoint_entries: config.snapshot_count,
            quota: Quota {
                bytes: config.quota_bytes,
                request_cost: quota::cost_max(config.max_request_bytes, config.max_txn_ops),
                disarms: config.auto_disarm,
            },
            upgrade_after,
            random: self.raft.start_id,
            slow_request: config.monitoring.slow_request,
            bounds: WorkBounds { heap_bytes, ..WorkBounds::default() },
        }
    }
}

/// Runs the initial corruption check, if `opened` is given: compares that view, taken at the start, with the other members' data.
/// Returns only if the check fails. If it passes, sets `is_checked` and stays pending.
async fn check_data(
    shard: &Rc<Shard>,
    comparer: &Comparer,
    opened: Option<View>,
    is_checked: &Cell<bool>,
) -> Result<MemberEnd, RunError> {
    if let Some(opened) = opened {
        initial_check::run(shard, comparer, opened).await?;
        is_checked.set(true);
    }
    pending().await
}

/// Connects the log shard's channels with the other shards. Returns a sending handle for each shard, indexed by its number.
fn connect_shards(own: &Rc<Frontend>, inbox: &Rc<Inbox>, ends: Vec<LogShardEnd>) -> Rc<[Port]> {
    let mut ports = vec![Port::Local(Rc::clone(own))];
    for (to_shard, mut receiver) in ends {
        ports.push(Port::Mesh(to_shard));
        let inbox = Rc::clone(inbox);
        runtime::spawn_local(async move {
            while let Some(message) = receiver.recv().await {
                inbox.push_request(message);
            }
        })
        .detach();
    }
    ports.into()
}

/// Lowers the priority of the executor's thread for blocking work, so that it does not delay the shards.
async fn lower_blocking_work(cpus: Vec<usize>) {
    if let Err(error) = runtime::spawn_blocking(move || runtime::make_background(&cpus)).await {
        tracing::info!(%error, "blocking work runs at the shards' own priority");
    }
}
