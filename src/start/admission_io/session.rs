//! Drives a [`Newcomer`] at startup until it reaches a decision: serves the peer port, sends its
//! requests and stores its record.
//!
//! No shard exists yet, so the record is written with blocking calls. That also keeps a response
//! from overtaking the write.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use prost::Message as _;
use raft::eraftpb::Message;
use urd_base::identity::{BootstrapWith, MemberIdentity};
use urd_base::ids::MemberId;
use urd_base::limits::PEER_RETRY_MAX;
use urd_base::random;
use urd_base::throttle::Throttle;
use urd_client::tls::TlsIdentity;
use urd_config::{Config, DEFAULT_PEER_URL};
use urd_member::admission::rejoin::RejoinRequest;
use urd_member::admission::{
    AdmissionReply, AdmissionRequest, AdmissionResponse, Admitted, DirectoryIdentity, Newcomer,
    NewcomerPlan, NewcomerRole, NewcomerStep, RunningMember, Wait,
};
use urd_member::peer_request::PeerRequestKind;
use urd_peer::{
    Anonymous, Handler, PeerRefusal, PeerTransport, ResponseFuture, RuntimeHost, SnapshotReader,
};
use urd_runtime as runtime;
use urd_system::SystemError;
use urd_system::stop::Stop;

use super::announcements::Announcements;
use super::{disk_file, wire};
use crate::context::StartContext;
use crate::data_dir::{DataDirError, DirectoryPin};
use crate::error::RunError;
use crate::listeners::listen::{self, Listening};
use crate::listeners::peer_port;
use crate::member_list::MemberList;
use crate::resolver::CachingResolver;
use crate::{bootstrap, discovery};

pub const STATUS: &str = "asking the other members of the cluster";
/// The pause between two attempts grows from the first of these to the second.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// Longer than any pause between two attempts of a running member to reach a peer.
const PATIENCE: Duration = PEER_RETRY_MAX.saturating_add(Duration::from_millis(500));
/// Time before the first warning: the members of a new cluster rarely start at the same moment.
const WARNING_DELAY: Duration = Duration::from_secs(1);
/// The same warning is repeated after this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest time between two different warnings.
const WARNING_PAUSE: Duration = Duration::from_secs(5);

/// How a session has ended.
pub enum Decision {
    /// The caller must store the record before the member runs.
    Admitted(Admitted, Box<DirectoryIdentity>),
    /// For a member that would restore a backup: whether the cluster runs.
    IsClusterRunning(bool),
}

pub fn newcomer_plan(config: &Config, role: NewcomerRole) -> NewcomerPlan {
    NewcomerPlan {
        identity: config.identity(),
        bootstrap_peers: config.initial_members(),
        role,
        bootstrap_with: config.bootstrap_with,
        rejoins: config.auto_rejoin,
        expects_data: false,
        patience: PATIENCE,
    }
}

/// Asks the other initial members whether the cluster runs, for a member that would restore a
/// backup otherwise.
///
/// # Errors
/// A port fails, or a signal has arrived.
pub fn is_cluster_running(config: &Config, start: StartContext<'_>) -> Result<bool, RunError> {
    // The protocol needs an id for this data directory. A temporary one will do, since this member
    // only asks.
    let record = DirectoryIdentity::new(disk_file::random_directory_id(&config.state_dir())?);
    let decision = run(config, newcomer_plan(config, NewcomerRole::Restorer), record, start)?;
    // A restore beside a running cluster would make a second one, so only an explicit "no" permits
    // it.
    Ok(!matches!(decision, Decision::IsClusterRunning(false)))
}

/// Runs admission until this member has joined or bootstrapped a cluster. A restorer only finds out
/// whether one is running. `record` may contain a bootstrap vote from an earlier attempt.
///
/// # Errors
/// The member must not join, a port or the directory fails, or a signal has arrived.
pub fn run(
    config: &Config,
    mut plan: NewcomerPlan,
    record: DirectoryIdentity,
    start: StartContext<'_>,
) -> Result<Decision, RunError> {
    let StartContext { certificates, stop, manager, .. } = start;
    // No other machine can dial the default URL.
    let bootstraps_alone = matches!(&plan.bootstrap_peers[..], [sole]
        if sole.peer_urls == [DEFAULT_PEER_URL] || plan.bootstrap_with == BootstrapWith::Majority);
    if bootstraps_alone {
        plan.patience = Duration::ZERO;
    }
    // The id of a new raft log is drawn from this seed.
    let random = random::unpredictable().map_err(RunError::Random)?;
    let newcomer = Newcomer::new(plan, record, random);
    let session = Session {
        config: config.clone(),
        data_dir: start.data_dir.clone(),
        certificate: Arc::clone(&certificates.peer),
        stop: stop.clone(),
    };
    if bootstraps_alone {
        return session.decide_alone(newcomer);
    }
    let listeners = open_peer_listeners(config, start)?;
    tracing::info!("asking the other members for the member list");
    let is_restored = newcomer.record().restored_from.is_some();
    let session = move || session.run(newcomer, listeners);
    start.early_probes.awaiting_peers(is_restored, || {
        start.run_on_executor("urd-admission", session, || manager.starting(STATUS))
    })
}

/// Opens the client listeners too, so that a member that cannot listen fails before it helps to
/// bootstrap a cluster. `start` keeps the listeners, and the caller gets duplicates of the peer
/// ones.
fn open_peer_listeners(
    config: &Config,
    start: StartContext<'_>,
) -> Result<Vec<Listening>, RunError> {
    let copies = listen::duplicate(&start.open_listeners(config)?.peers);
    Ok(copies
        .map_err(|error| SystemError::Executor { what: format!("serve the peers: {error}") })?)
}

#[derive(Clone)]
struct Session {
    config: Config,
    data_dir: DirectoryPin,
    certificate: Arc<TlsIdentity>,
    stop: Stop,
}

impl Session {
    /// A member that neither asks nor waits for others needs no executor.
    fn decide_alone(&self, mut newcomer: Newcomer) -> Result<Decision, RunError> {
        let mut step = newcomer.begin();
        // There are no peers, so each request completes immediately without replies.
        while let NewcomerStep::Ask { .. } = step {
            step = newcomer.receive(Vec::new(), Duration::ZERO, |_| None);
        }
        match step {
            NewcomerStep::Admitted(admitted) => {
                Ok(Decision::Admitted(admitted, Box::new(newcomer.record().clone())))
            }
            NewcomerStep::Restore => Ok(Decision::IsClusterRunning(false)),
            _ => Err(RunError::NothingToJoin { reasons: String::new() }),
        }
    }

    /// Serves other newcomers on the peer port until `newcomer` has decided.
    async fn run(
        self,
        newcomer: Newcomer,
        listeners: Vec<Listening>,
    ) -> Result<Decision, RunError> {
        // Id 0 means a process that is not a member yet.
        let identity =
            MemberIdentity { cluster: newcomer.cluster().unwrap_or_default(), member: MemberId(0) };
        let service = Rc::new(NewcomerService {
            newcomer: RefCell::new(newcomer),
            announcements: RefCell::default(),
            data_dir: self.data_dir.clone(),
            state_dir: self.config.state_dir(),
        });
        // The seed only affects reconnection jitter, and this transport never dials.
        let options = peer_port::transport_options(&self.config, identity, 0, &self.certificate);
        let transport = PeerTransport::start(
            options,
            Rc::new(RuntimeHost),
            Rc::clone(&service) as _,
            Rc::new(Anonymous),
        );
        let accept_tasks = peer_port::accept_all(listeners, &transport, /* http */ None);
        let decided = self.decide(&service).await;
        peer_port::stop_accepting(accept_tasks).await;
        decided
    }

    /// Performs the I/O of each `NewcomerStep`, and retries until there is a decision.
    async fn decide(&self, service: &NewcomerService) -> Result<Decision, RunError> {
        let started_at = Instant::now();
        let mut warnings = WaitWarnings {
            throttle: Throttle::starting_at(started_at + WARNING_DELAY, WARNING_PAUSE),
            last_warning: None,
        };
        let mut step = service.newcomer.borrow_mut().begin();
        // Why `--initial-cluster` does not fit the running cluster, and why peers did not respond.
        let mut flags_error = None;
        let mut peer_errors = Vec::new();
        loop {
            self.data_dir.check()?;
            match step {
                NewcomerStep::Ask { peers, request } => {
                    // All other requests are part of the bootstrap Paxos, so our own vote must be
                    // durable first.
                    if request != AdmissionRequest::Status {
                        service.persist_record()?;
                    }
                    let replies = self.ask(service, &peers, &request, started_at).await;
                    peer_errors = replies.iter().filter_map(|reply| reply.clone().err()).collect();
                    let find_own_id = |running: &RunningMember| {
                        self.find_own_id(running).map_err(|error| flags_error = Some(error)).ok()
                    };
                    step = service.newcomer.borrow_mut().receive(
                        replies,
                        started_at.elapsed(),
                        find_own_id,
                    );
                    continue;
                }
                // The cluster will store this directory's id, so it must be durable first.
                NewcomerStep::Rejoin { peers, request } => {
                    service.persist_record()?;
                    if self.request_rejoin(&peers, &request, &mut warnings).await {
                        service.newcomer.borrow_mut().granted(&request);
                    }
                }
                NewcomerStep::Wait(wait) => self.warn_of_wait(&wait, &mut warnings),
                NewcomerStep::Admitted(admitted) => {
                    let record = Box::new(service.newcomer.borrow().record().clone());
                    return Ok(Decision::Admitted(admitted, record));
                }
                NewcomerStep::Restore => return Ok(Decision::IsClusterRunning(false)),
                NewcomerStep::SkipRestore => return Ok(Decision::IsClusterRunning(true)),
                NewcomerStep::NothingToJoin => {
                    discovery::refuse_etcd_peers(&self.config, &self.certificate, &self.stop)?;
                    return Err(RunError::NothingToJoin { reasons: peer_errors.join("; ") });
                }
                NewcomerStep::KnownWithOtherDirectory(member) => {
                    return Err(RunError::AlreadyBootstrapped(member));
                }
                NewcomerStep::NotInCluster(running) => {
                    let cluster = member_list_of(&running).to_string();
                    return Err(flags_error.unwrap_or(RunError::NotAMember { cluster }));
                }
            }
            let pause = (started_at.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX);
            // Without jitter, two bootstrap peers would keep interrupting each other's attempts.
            runtime::sleep(pause.mul_f64(0.5 + fastrand::f64())).await;
            step = service.newcomer.borrow_mut().begin();
        }
    }

    /// Sends `request` to all `peers` at once, and returns their replies in the same order.
    async fn ask(
        &self,
        service: &NewcomerService,
        peers: &[Vec<String>],
        request: &AdmissionRequest,
        started_at: Instant,
    ) -> Vec<AdmissionReply> {
        let requests = peers.iter().enumerate().map(|(position, urls)| async move {
            (position, wire::ask(urls, request, &self.certificate).await)
        });
        let mut requests: FuturesUnordered<_> = requests.collect();
        let mut replies = vec![Err("it has not responded yet".to_owned()); peers.len()];
        let initial_members = self.config.initial_members();
        while !requests.is_empty()
            && !service.newcomer.borrow_mut().has_enough_replies(&replies, started_at.elapsed())
        {
            if let Some(Some((position, reply))) = runtime::within(PAUSE_MAX, requests.next()).await
            {
                replies[position] = reply;
            }
            service.announcements.borrow().fill_in(&initial_members, peers, &mut replies);
        }
        service.announcements.take();
        replies
    }

    /// Tries one peer after another, because only the leader can grant the request. Returns whether
    /// it has.
    async fn request_rejoin(
        &self,
        peers: &[Vec<String>],
        request: &RejoinRequest,
        warnings: &mut WaitWarnings,
    ) -> bool {
        let mut reasons = Vec::new();
        for urls in peers {
            match wire::send(
                urls,
                PeerRequestKind::Rejoin,
                request.encode_to_vec().into(),
                &self.certificate,
            )
            .await
            {
                Ok(_) => return true,
                Err(reason) => reasons.push(format!("{}: {reason}", urls.join(","))),
            }
        }
        let reasons = reasons.join("; ");
        let text = if request.keeps_id {
            format!(
                "this member waits: the cluster has not recorded its data directory yet: {reasons}. \
                 Start the members that are down. If none is, replace this one with `member remove` \
                 and `member add`"
            )
        } else {
            format!(
                "--auto-rejoin cannot replace the former member yet: {reasons}. That needs a \
                 leader that also runs with --auto-rejoin. Only if quorum is permanently lost, \
                 start a member that has data with --force-new-cluster"
            )
        };
        if warnings.admit(&text) {
            tracing::warn!("{text}");
        }
        false
    }

    fn find_own_id(&self, running: &RunningMember) -> Result<MemberId, RunError> {
        bootstrap::find_own_id(
            &member_list_of(running),
            &self.config,
            &CachingResolver::new(&self.stop),
        )
    }

    /// Logs why this starting member still waits for the others, unless the wait is brief or was
    /// logged recently. With the first warning, a thread checks whether the others run etcd.
    fn warn_of_wait(&self, wait: &Wait, warnings: &mut WaitWarnings) {
        let is_first_warning = warnings.last_warning.is_none();
        let text = format!("this member waits: {wait}");
        if *wait == Wait::Briefly || !warnings.admit(&text) {
            return;
        }
        tracing::warn!(error = wait.cluster_mismatch(), "{text}");
        if is_first_warning {
            // A peer that still runs etcd may be the next one to change to Urd, so this is only a
            // warning.
            let Self { config, certificate, stop, .. } = self.clone();
            let warn_if_peers_run_etcd = move || {
                if let Err(error @ RunError::MemberIsEtcd { .. }) =
                    discovery::refuse_etcd_peers(&config, &certificate, &stop)
                {
                    tracing::warn!("{error}");
                }
            };
            urd_base::thread::spawn("urd-start", warn_if_peers_run_etcd).ok();
        }
    }
}

fn member_list_of(running: &RunningMember) -> MemberList {
    MemberList { cluster: running.cluster, members: running.members.clone() }
}

/// Paces the warnings of a newcomer that waits.
struct WaitWarnings {
    throttle: Throttle,
    /// The time and the text of the last warning.
    last_warning: Option<(Instant, String)>,
}

impl WaitWarnings {
    /// Whether to log `text` now. If so, records it as logged.
    fn admit(&mut self, text: &str) -> bool {
        let now = Instant::now();
        let is_repeated = |(logged_at, last_text): &(Instant, String)| {
            last_text == text && now < *logged_at + WARNING_INTERVAL
        };
        if self.last_warning.as_ref().is_some_and(is_repeated) || !self.throttle.admit() {
            return false;
        }
        self.last_warning = Some((now, text.to_owned()));
        true
    }
}

/// Serves other newcomers. The transport refuses members, since this process has no id yet.
struct NewcomerService {
    newcomer: RefCell<Newcomer>,
    announcements: RefCell<Announcements>,
    data_dir: DirectoryPin,
    state_dir: PathBuf,
}

impl NewcomerService {
    fn persist_record(&self) -> Result<(), DataDirError> {
        self.data_dir.check()?;
        disk_file::write(&self.state_dir, self.newcomer.borrow().record())
    }

    fn respond(&self, kind: u8, body: &[u8]) -> Result<Bytes, String> {
        if PeerRequestKind::from_byte(kind) != Some(PeerRequestKind::Admission) {
            return Err("this member has not joined the cluster yet".to_owned());
        }
        if let Ok(AdmissionResponse::Running(running)) = wire::decode_response(body) {
            self.newcomer.borrow_mut().hear_from(&running);
            self.announcements.borrow_mut().insert(running);
            return Ok(Bytes::new());
        }
        let response = self.newcomer.borrow_mut().respond(&wire::decode_request(body)?);
        // The response contains our bootstrap vote, which must be durable before it is sent.
        if let AdmissionResponse::BootstrapPeer(_) = response {
            self.persist_record().map_err(|error| error.to_string())?;
        }
        Ok(wire::encode_response(&response))
    }
}

impl Handler for NewcomerService {
    fn message(&self, _: Message) {}

    fn unreachable(&self, _: MemberId) {}

    fn request(&self, _: Option<MemberId>, kind: u8, body: Bytes) -> ResponseFuture {
        let response = self.respond(kind, &body);
        Box::pin(async { response })
    }

    fn snapshot(&self, _: MemberId, _: Bytes, _: SnapshotReader) {}

    fn refused(&self, _: &PeerRefusal) {}

    fn was_removed(&self, _: MemberId) -> bool {
        false
    }
}
