//! Runs the repair at a start: opens the peer port, and makes attempts until one succeeds.

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft::eraftpb::Message;
use urd_base::ids::{Index, MemberId};
use urd_base::limits;
use urd_base::link::REPAIRING_RESPONSE;
use urd_base::progress::{self, OperationKind, Operations};
use urd_base::throttle::Throttle;
use urd_config::Config;
use urd_formats::archive;
use urd_member::peer_request::{PeerRequest, PeerRequestKind};
use urd_member::repair::marker::Marker;
use urd_member::repair::{
    Repair, RepairFiles, RepairServices, SalvagedPieces, Setback, WantedPiece,
};
use urd_member::snapshots::{self, ArrivedSnapshot};
use urd_peer::{
    self as peer, Anonymous, DirectoryRecords, Handler, PeerRefusal, PeerTransport, RefusalReason,
    ResponseFuture, SnapshotReader,
};
use urd_proto::etcdserverpb::Member;
use urd_rpc::Scope;
use urd_runtime as runtime;
use urd_store::history::Recorded;
use urd_system::stop::POLL_INTERVAL;

use super::kept_files;
use super::known_members::KnownMembers;
use crate::admission_io::disk_file;
use crate::admission_io::roster::Roster;
use crate::bootstrap::to_member_message;
use crate::comparison::record::ConversionRecord;
use crate::context::StartContext;
use crate::data_dir::{self, StoredIdentity, io_error, log_end};
use crate::discovery;
use crate::error::RunError;
use crate::listeners::listen::{self, Listening};
use crate::listeners::peer_port;
use crate::member_list::{self, MemberList};

/// The member's status text during a repair, for peers and for systemd.
const REPAIR_STATUS: &str = urd_insight::starting::NotReady::Repairing.text();
/// A file that describes the last repaired damage. Its modification time is that of the repair.
pub const REPAIRED_FILE: &str = "repaired";
/// The subdirectory that keeps a member's old files for inspection, after its data differed from
/// the majority's.
const DIFFERING_DIR: &str = "differing";
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
/// The pause between two attempts doubles with each snapshot that could not be received, as on a
/// full disk, up to this long.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// Time before failed repair attempts are logged. Early failures are normal: the other members may
/// be electing a leader.
const WARNING_DELAY: Duration = Duration::from_secs(5);
/// Number of election timeouts for which a repair waits for a leader's snapshot, before it accepts
/// one from any member.
const LEADER_WAIT_ELECTIONS: u32 = 4;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) enum RepairEnd {
    /// The files are intact, so the member can start.
    Repaired,
    /// The cluster has removed this member.
    Removed,
}

/// Whether an earlier process has left a marker file that asks for a repair.
pub(crate) fn is_repair_due(config: &Config) -> bool {
    let markers = [Marker::Check, Marker::Replace, Marker::Differs];
    markers.iter().any(|marker| config.engine_dir().join(marker.file_name()).exists())
}

/// The cluster's members without opening the store: from the file `members`, or else the initial
/// ones.
fn known_members(config: &Config, identity: &StoredIdentity) -> Vec<Member> {
    let first = || identity.initial_members.iter().map(to_member_message).collect();
    KnownMembers::read(&config.state_dir()).map_or_else(first, |it| it.members())
}

/// Whether other members exist to repair files from. An empty list of known members counts as
/// having peers, since it means that this member has joined an existing cluster.
pub(crate) fn has_peers(config: &Config, identity: &StoredIdentity) -> bool {
    known_members(config, identity).len() != 1 && !config.force_new_cluster
}

/// Repairs the member's files.
///
/// # Errors
/// The member has no peers and cannot repair its files alone, or a signal has arrived.
pub(crate) fn run(
    config: &Config,
    identity: &StoredIdentity,
    start: StartContext<'_>,
) -> Result<RepairEnd, RunError> {
    let StartContext { certificates, cpus, stop, manager, .. } = start;
    // Either directory may be lost.
    data_dir::create_private_dir(&config.engine_dir())?;
    data_dir::create_private_dir(&config.log_dir())?;
    keep_differing_files(config)?;
    ConversionRecord::note_repair(&config.state_dir())?;
    let mut members = known_members(config, identity);
    // Without the saved list, the initial members may be outdated. They still serve if no peer
    // sends a newer list.
    if KnownMembers::read(&config.state_dir()).is_none()
        && let Ok(list) = discovery::request_members(config, &certificates.peer, stop)
        && list.cluster.0 == identity.cluster_id
    {
        members = list.members;
    }
    // A member that goes on alone takes no data from the others.
    if config.force_new_cluster {
        members.clear();
    }
    let seed = urd_base::random::unpredictable().map_err(RunError::Random)?;
    let options = peer_port::transport_options(config, identity.ids(), seed, &certificates.peer);
    let session = Session {
        config: config.clone(),
        // This member takes no part in raft meanwhile, so its peers count it as not connected.
        options: peer::TransportOptions { skips_raft_connections: true, ..options },
        initial_index: if identity.initial_members.is_empty() { Index(0) } else { Index(1) },
        cpus: cpus.to_vec(),
        members,
    };
    let listeners = listen::open(Scope::Peers, config, certificates, stop)?;
    let report_to_service_manager = || {
        manager.starting(REPAIR_STATUS);
        manager.ping_watchdog();
    };
    start.run_on_executor("urd-repair", move || session.run(listeners), report_to_service_manager)
}

/// If this member's data differ from the majority's, keeps its files for inspection in a directory
/// that `urdutl` reads. Then renames the marker file, so that the repair replaces the data, and a
/// later start does not overwrite the kept files. The repair goes on if they cannot be kept, since
/// the majority has the valid data.
fn keep_differing_files(config: &Config) -> Result<(), RunError> {
    let state = config.state_dir();
    let marker = config.engine_dir().join(Marker::Differs.file_name());
    if !marker.exists() {
        return Ok(());
    }
    let kept_dir = state.join(DIFFERING_DIR);
    match kept_files::keep(config, &kept_dir, /* reuses_log */ false) {
        Ok(()) => {
            tracing::warn!("the divergent data is kept in {}: remove it later", kept_dir.display())
        }
        Err(error) => tracing::warn!(%error, "cannot keep the data in {}", kept_dir.display()),
    }
    let renamed = fs::rename(&marker, config.engine_dir().join(Marker::Replace.file_name()));
    renamed.map_err(|source| io_error("rename", &marker, source))?;
    Ok(data_dir::sync(&config.engine_dir())?)
}

struct Session {
    config: Config,
    options: peer::TransportOptions,
    /// The index at which this member's store began: 1 for an initial member, and 0 for one that
    /// has joined.
    initial_index: Index,
    cpus: Vec<usize>,
    members: Vec<Member>,
}

impl Session {
    async fn run(self, listeners: Vec<Listening>) -> Result<RepairEnd, RunError> {
        let files = self.open_files().await?;
        let started_at = Instant::now();
        let store_disk = files.store.clone();
        tracing::info!("reading all files, to find the damage");
        let mut repair =
            Repair::begin(files).await.map_err(|it| RunError::Repair(it.to_string()))?;
        let damage = repair.damage();
        match &damage {
            Some(damage) => tracing::warn!("repairing: {damage}"),
            None => tracing::info!("the files have no damage now"),
        }
        // Other damaged members may ask this one for its intact pieces meanwhile.
        let service =
            Rc::new(RepairService { pieces: repair.pieces(), ..RepairService::default() });
        let records = self.directory_records()?;
        let recorded = Recorded { log: records.handshake_identity().log, ..Recorded::default() };
        let transport = PeerTransport::start(
            self.options.clone(),
            Rc::new(peer::RuntimeHost),
            Rc::clone(&service) as _,
            records,
        );
        let accept_tasks = peer_port::accept_all(listeners, &transport, None);
        let repair_peers = RepairPeers {
            own_id: self.options.member,
            transport,
            service,
            disk: store_disk,
            config: self.config.clone(),
            recorded,
            peer_ids: RefCell::default(),
            leader_deadline: Instant::now() + self.config.election_timeout * LEADER_WAIT_ELECTIONS,
            retry_pause: Cell::new(RETRY_PAUSE_MIN),
        };
        repair_peers.set_members(&self.members);
        let ended = self.repeat_attempts(&mut repair, &repair_peers, started_at).await;
        if let (Ok(RepairEnd::Repaired), Some(damage)) = (&ended, damage) {
            tracing::info!(took = ?started_at.elapsed(), "repaired the files");
            // The scrubber reports the time of this file as that of the last repair.
            fs::write(self.config.state_dir().join(REPAIRED_FILE), damage + "\n").ok();
        }
        peer_port::stop_accepting(accept_tasks).await;
        ended
    }

    /// Attempts the `repair` until it succeeds, or the cluster has removed this member. Without
    /// peers, the first failed attempt is an error.
    async fn repeat_attempts(
        &self,
        repair: &mut Repair<runtime::Disk>,
        repair_peers: &RepairPeers,
        started_at: Instant,
    ) -> Result<RepairEnd, RunError> {
        let mut warnings = Throttle::starting_at(started_at + WARNING_DELAY, WARNING_INTERVAL);
        while let Err(setback) = repair.attempt(repair_peers).await {
            if repair_peers.service.is_removed.get() {
                return Ok(RepairEnd::Removed);
            }
            if repair_peers.peers().is_empty() {
                return Err(self.unrepairable_error(setback, repair.damage()));
            }
            if warnings.admit() {
                tracing::error!(
                    "the repair waits: {setback}. See docs/operating/repair.md if this persists"
                );
            }
            runtime::sleep(repair_peers.retry_pause.get()).await;
            repair_peers.update_members().await;
        }
        Ok(RepairEnd::Repaired)
    }

    /// Anonymous if the directory has no stored identity.
    fn directory_records(&self) -> Result<Rc<dyn DirectoryRecords>, RunError> {
        let state_dir = self.config.state_dir();
        Ok(match disk_file::read(&state_dir)? {
            Some(record) => {
                Roster::new(self.options.member, state_dir, record, /* open_member */ None)
            }
            None => Rc::new(Anonymous),
        })
    }

    async fn open_files(&self) -> Result<RepairFiles<runtime::Disk>, RunError> {
        let open = async |path: PathBuf| {
            let opened = runtime::open_disk(&path, &self.cpus).await;
            opened.map_err(|source| RunError::from(io_error("open", &path, source)))
        };
        let store = open(self.config.engine_dir()).await?;
        let log = open(self.config.log_dir()).await?;
        let log_options =
            urd_wal::LogOptions { segment_bytes: limits::SEGMENT_BYTES, salt: self.options.seed };
        // The recorded end is only a lower bound, so an unreadable record counts as position 0.
        let known_end = log_end::read(&self.config.state_dir()).unwrap_or_default().position;
        Ok(RepairFiles {
            store,
            log,
            log_options,
            engine_sizes: urd_engine::EngineSizes::PRODUCTION,
            known_end,
            first: self.initial_index,
        })
    }

    /// The error for a failed repair of a member without peers. If data are lost, it names the
    /// backup to restore.
    fn unrepairable_error(&self, setback: Setback, damage: Option<String>) -> RunError {
        let (Setback::Lacks(_), Some(damage)) = (&setback, damage) else {
            return RunError::Repair(setback.to_string());
        };
        let restore_advice = restore_advice(&self.config);
        let marker_pattern = self.config.engine_dir().join("repair.*");
        let others = if self.config.force_new_cluster {
            "--force-new-cluster takes no data from other members, so start without it if they \
             are running. Otherwise"
        } else {
            "No other member has this data"
        };
        RunError::Repair(format!(
            "{damage}. {others}: move the data directory away, and {restore_advice}. If only values are damaged, the member may \
             still start: to read what is left, remove {}",
            marker_pattern.display()
        ))
    }
}

fn restore_advice(config: &Config) -> String {
    let Some(place) = config.archive.as_ref().map(|archive| archive.destination.to_string()) else {
        return "restore the newest backup with `urdutl snapshot restore`".to_owned();
    };
    let source = archive::ArchiveSource::open(Path::new(&place), None).ok();
    match source.and_then(|source| source.newest_span()) {
        Some(span) => format!(
            "restore revision {} of {} with `urdutl restore --archive '{place}'`",
            span.end().revision,
            span.end().time
        ),
        None => format!("restore it with `urdutl restore --archive '{place}'`"),
    }
}

/// Serves peers during a repair: accepts snapshots, sends intact data to other damaged members, and
/// drops raft's messages.
#[derive(Default)]
struct RepairService {
    pieces: Rc<SalvagedPieces>,
    /// The newest incoming snapshot: its sender, its header, and the reader of its chunks.
    incoming_snapshot: RefCell<Option<(MemberId, Bytes, SnapshotReader)>>,
    is_removed: Cell<bool>,
}

impl Handler for RepairService {
    fn message(&self, _: Message) {}

    fn unreachable(&self, _: MemberId) {}

    /// Serves only other damaged members. An empty response means that this member lacks the wanted
    /// piece.
    fn request(&self, from: Option<MemberId>, kind: u8, body: Bytes) -> ResponseFuture {
        let request =
            PeerRequestKind::from_byte(kind).and_then(|kind| PeerRequest::decode(kind, body));
        let response = match (from, request) {
            (Some(_), Some(PeerRequest::Repair(_damaged_member, wanted))) => {
                Ok(self.pieces.get(wanted).unwrap_or_default())
            }
            _ => Err(REPAIRING_RESPONSE.to_owned()),
        };
        Box::pin(async { response })
    }

    /// Keeps the snapshot for `RepairPeers::receive`. An earlier one is dropped, because the repair
    /// only waits for the one that it requested last.
    fn snapshot(&self, from: MemberId, header: Bytes, reader: SnapshotReader) {
        self.incoming_snapshot.replace(Some((from, header, reader)));
    }

    fn refused(&self, refusal: &PeerRefusal) {
        if refusal.reason == RefusalReason::Removed {
            self.is_removed.set(true);
        }
    }

    /// Always false: the list of removed members is in the store, which is not open during a
    /// repair.
    fn was_removed(&self, _: MemberId) -> bool {
        false
    }
}

/// The other members, from which a repair gets intact data.
struct RepairPeers {
    own_id: MemberId,
    transport: Rc<PeerTransport>,
    service: Rc<RepairService>,
    /// The store's directory.
    disk: runtime::Disk,
    config: Config,
    /// As much as is known without the store.
    recorded: Recorded,
    peer_ids: RefCell<Vec<MemberId>>,
    /// The deadline until which the repair waits for the other members to elect a leader.
    leader_deadline: Instant,
    retry_pause: Cell<Duration>,
}

impl RepairPeers {
    fn set_members(&self, members: &[Member]) {
        let peers = member_list::peers(members.iter(), self.own_id);
        self.peer_ids.replace(peers.iter().map(|peer| peer.id).collect());
        self.transport.set_peers(&peers);
    }

    /// Fetches the list of members from a running peer: the leader may have joined after this
    /// member stored its list.
    async fn update_members(&self) {
        for peer in self.peers() {
            let body = Bytes::from_static(member_list::REQUEST);
            let list = self
                .transport
                .request(peer, PeerRequestKind::Members as u8, body, REQUEST_TIMEOUT)
                .await;
            if let Some(list) = list.ok().and_then(|list| MemberList::decode(&list).ok()) {
                return self.set_members(&list.members);
            }
        }
    }
}

impl RepairServices for RepairPeers {
    type Disk = runtime::Disk;

    fn peers(&self) -> Vec<MemberId> {
        self.peer_ids.borrow().clone()
    }

    fn expects_leader(&self) -> bool {
        // In a cluster of two, no leader can be elected while this member is under repair, so do
        // not wait for one.
        self.peer_ids.borrow().len() > 1 && Instant::now() < self.leader_deadline
    }

    async fn request(&self, peer: MemberId, wanted: WantedPiece) -> Option<Bytes> {
        // Drop a snapshot that an earlier request has caused.
        self.service.incoming_snapshot.take();
        let (kind, body) = PeerRequest::Repair(self.own_id, wanted).encode();
        let response = self.transport.request(peer, kind as u8, body, REQUEST_TIMEOUT).await;
        response.ok().filter(|body| !body.is_empty())
    }

    /// Waits for the snapshot that was requested from `peer`, and writes it to disk. A failed
    /// transfer doubles the pause before the next attempt, since the disk may be full.
    async fn receive(&self, peer: MemberId) -> Result<ArrivedSnapshot<runtime::Disk>, String> {
        let deadline = Instant::now() + limits::PEER_STALL_MAX;
        let (header, mut reader) = loop {
            match self.service.incoming_snapshot.take() {
                Some((from, header, reader)) if from == peer => break (header, reader),
                _ if Instant::now() >= deadline => return Err("it has not begun".to_owned()),
                _ => runtime::sleep(POLL_INTERVAL).await,
            }
        };
        let message = urd_member::raft::message::snapshot_message(&header, peer, self.own_id)?;
        let operations = Operations::default();
        let tracker = operations.begin(OperationKind::SnapshotReceive(peer));
        tracker.start(0);
        let log_progress = async {
            loop {
                runtime::sleep(progress::LOG_INTERVAL / 10).await;
                for line in operations.take_log_lines(Instant::now()) {
                    tracing::info!("{line}");
                }
            }
        };
        let progress = |done, total| tracker.correct(done, total);
        let receive = async {
            let next_chunk = async |reply| {
                reader.set_reply(reply);
                let chunk = reader.next().await.map_err(|error| error.to_string());
                chunk.inspect(|chunk| tracker.count_chunk(chunk.as_deref()))
            };
            let received =
                snapshots::receive(self.disk.clone(), message, false, next_chunk, progress).await?;
            let arrived = reader.keep_alive_during(received.verify()).await?;
            let saving = kept_files::save_if_in_doubt(&self.config, &self.recorded, arrived);
            reader.keep_alive_during(saving).await
        };
        let arrived = futures_lite::future::or(receive, log_progress).await;
        // Report the outcome to the sender, if it is still connected.
        reader.finish(arrived.as_ref().map(drop).map_err(String::clone)).await.ok();
        if arrived.is_err() {
            self.retry_pause.update(|pause| (2 * pause).min(RETRY_PAUSE_MAX));
        }
        arrived
    }

    fn forget_log_end(&self) -> Result<(), String> {
        log_end::remove(&self.config.state_dir()).map_err(|error| error.to_string())
    }
}
