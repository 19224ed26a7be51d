//! A member: its disk, which survives restarts, and its process, which does not.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use fastrand::Rng;
use urd_api::migration::source::SourceClient;
use urd_base::ids::{Index, MemberId};
use urd_engine::Engine;
use urd_member::raft::replay::ApplyObserver;
use urd_member::raft::{DriverOptions, Flow, entry};
use urd_member::repair::marker::Marker;
use urd_member::repair::{RepairCause, RestartFacts, StartStage};
use urd_proto::etcdserverpb::Member as Record;
use urd_store::Store;
use urd_wal::disk::memory::{MemoryDisk, Survival};
use urd_wal::{Log, LogPosition, OpenError, Recovered};

use super::damage::Damage;
use super::job::SimulatedJob;
use super::process::{MemberDriver, Process, ProcessEnd, ProcessStart};
use super::restarter::SimulatedRestarter;
use super::settings::{BLOCK, Canary, SEGMENT_BYTES_MIN, Settings, Time};
use super::sites::{Site, Sites};
use super::versions::choose;
use super::world::AppliedEntries;

/// Key of the record that begins with the index of the last applied entry.
const META_KEY: &[u8] = &[3];
/// Bytes of the entries in one message. They fit the smallest segment with their headers, which may
/// be twenty times as long. The product's own limits guarantee that for its segments.
const MESSAGE_BYTES: u64 = SEGMENT_BYTES_MIN as u64 / 32;

const FLUSH_POLLS: u32 = 100;
/// Far more polls than the slowest disk needs for a start.
const DRIVE_POLLS_MAX: u32 = 10_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// The process is killed. Its written data stay.
    Kill,
    /// The machine loses power. Data that are not durable may be lost.
    Power,
}

pub(super) enum StartResult {
    Runs,
    /// The machine lost power meanwhile.
    Lost,
    /// The process refuses the data on its disk, or the disk is full.
    Refused(String),
    /// The process has found damage that a repair may mend.
    Damaged(String),
}

impl StartResult {
    fn of_error(cause: Option<RepairCause>, error: impl Display) -> Self {
        match cause {
            Some(_) => Self::Damaged(error.to_string()),
            None => Self::Refused(error.to_string()),
        }
    }
}

pub(super) struct SimulatedMember {
    pub(super) id: u64,
    pub(super) disk: MemoryDisk,
    /// Distinguishes successive processes, so that events for an earlier one are dropped.
    pub(super) incarnation: u64,
    pub(super) process: Option<Process>,
    pub(super) jobs: BTreeMap<u64, SimulatedJob>,
    pub(super) wakes_at: Option<Time>,
    pub(super) paused_until: Time,
    /// Factor by which the disk is slower, and until when.
    pub(super) slow: (u64, Time),
    /// The disk does nothing until then.
    pub(super) stalled_until: Time,
    /// The disk is full or has failed.
    pub(super) is_disk_bad: bool,
    pub(super) damage: Damage,
    /// The disk has reported writes as durable that are not, since the last loss of power.
    pub(super) has_lied: bool,
    /// Such writes may be lost, and the member has not started since.
    pub(super) is_in_doubt: bool,
    /// Why the member cannot start any more.
    pub(super) unrecoverable: Option<String>,
    /// Only the newest program can read the data.
    pub(super) is_raised: bool,
    /// The member was removed from the cluster.
    pub(super) is_gone: bool,
    /// Clock drift in parts per million.
    pub(super) drift: i64,
    /// `--migrate-from`.
    pub(super) source: Option<SourceClient>,
    sites: Rc<Sites>,
}

impl SimulatedMember {
    pub(super) fn new(id: u64, settings: &Settings, sites: &Rc<Sites>, rng: &mut Rng) -> Self {
        let drift = i64::from(settings.drift);
        let too_fast = if settings.canary == Some(Canary::FastClocks) { 2_000_000 } else { 0 };
        let member = Self {
            id,
            disk: MemoryDisk::new(BLOCK),
            incarnation: 0,
            process: None,
            jobs: BTreeMap::new(),
            wakes_at: None,
            paused_until: 0,
            slow: (1, 0),
            stalled_until: 0,
            is_disk_bad: false,
            damage: Damage::default(),
            has_lied: false,
            is_in_doubt: false,
            unrecoverable: None,
            is_raised: false,
            is_gone: false,
            drift: rng.i64(-drift..=drift) + too_fast,
            source: None,
            sites: Rc::clone(sites),
        };
        member.set_up_disk(settings, rng);
        member
    }

    fn set_up_disk(&self, settings: &Settings, rng: &mut Rng) {
        self.disk.set_latency(settings.disk_polls, rng.u64(..));
        if self.sites.acts(Site::LateFlushes) {
            self.disk.set_flush_latency(FLUSH_POLLS);
        }
    }

    /// Whether the member's files are damaged or lack writes, or soon will.
    pub(super) fn is_damaged(&self) -> bool {
        let damage = &self.damage;
        let is_known = damage.needs_repair || damage.is_found();
        is_known || self.has_lied || self.is_in_doubt || damage.decay.is_pending(&self.disk)
    }

    /// False if a process runs whose files have decayed, unless a scrub has found them sound.
    pub(super) fn is_checked(&self) -> bool {
        let Some(process) = &self.process else { return true };
        let is_scrubbed = process.shards.scrubs.get().ended > 0 && !self.damage.is_found();
        is_scrubbed || !self.damage.has_decayed
    }

    /// Whether an earlier process has left a marker that asks for a repair.
    pub(super) fn has_marker(&self) -> bool {
        matches!(drive(&self.disk, Marker::find(&self.disk)), Some(Ok(Some(_))))
    }

    /// The monotonic clock.
    pub(super) fn clock(&self, origin: Instant, now: Time) -> Instant {
        let drifted = i128::from(now) * (1_000_000 + i128::from(self.drift)) / 1_000_000;
        origin + Duration::from_micros(u64::try_from(drifted).unwrap_or(0))
    }

    /// Closes the log after an orderly stop. Returns false if the machine lost power meanwhile.
    pub(super) fn close(&mut self) -> Result<bool, String> {
        let Some(process) = self.process.take() else { return Ok(true) };
        self.is_raised |= process.is_raised();
        self.damage.known_end.set(process.driver().writer().log().durable_end());
        let closed = drive(&self.disk, process.into_driver().close());
        closed.map_or(Ok(false), |closed| closed.map(|()| true).map_err(|it| it.to_string()))
    }

    /// Ends the process.
    pub(super) fn lose(&mut self, loss: Loss, settings: &Settings, rng: &mut Rng) {
        if let Some(process) = self.process.take() {
            self.is_raised |= process.is_raised();
            self.damage.known_end.set(process.driver().writer().log().durable_end());
        }
        self.damage.repair = None;
        self.damage.restarter = None;
        self.damage.failures = 0;
        self.damage.decay.detach();
        self.jobs.clear();
        self.incarnation += 1;
        self.wakes_at = None;
        self.paused_until = 0;
        self.is_disk_bad = false;
        let loses_power = loss == Loss::Power || self.disk.crashed();
        let before = self.has_lied.then(|| self.disk.copy());
        self.disk = match loss {
            Loss::Kill if !self.disk.crashed() => self.disk.after_kill(rng.u64(..)),
            Loss::Kill | Loss::Power => {
                let survival = Survival::ALL[rng.usize(..Survival::ALL.len())];
                self.disk.after_crash(survival, rng.u64(..))
            }
        };
        self.set_up_disk(settings, rng);
        self.disk.set_lying(self.has_lied);
        if loses_power && let Some(before) = before {
            self.has_lied = false;
            self.is_in_doubt = true;
            self.disk.set_lying(false);
            self.judge_lies(&before, settings);
        }
    }

    /// The member was removed from the cluster, and its data are deleted.
    pub(super) fn leave(&mut self) {
        self.is_gone = true;
        self.damage.end();
        self.process = None;
        self.jobs.clear();
        self.disk = MemoryDisk::new(BLOCK);
    }

    /// Marks the member as damaged if its log has lost entries that the disk had reported as
    /// durable. The log cannot always notice that itself. (A start notices if the checkpoint is
    /// older than the first entry of the log.)
    fn judge_lies(&mut self, before: &MemoryDisk, settings: &Settings) {
        let had = log_end(before.copy(), settings).and_then(Result::ok);
        match log_end(self.disk.copy(), settings) {
            Some(Ok(has)) if had.as_ref() == Some(&has) => {}
            Some(Ok(_)) => {
                self.unrecoverable = Some("its disk has lied, and its log cannot tell".to_owned())
            }
            Some(Err(reason)) => self.unrecoverable = Some(reason),
            None => {}
        }
    }

    /// Starts a process with the data on the disk.
    pub(super) fn start(
        &mut self,
        first: &[Record],
        settings: &Rc<Settings>,
        now: Instant,
        rng: &mut Rng,
    ) -> StartResult {
        self.incarnation += 1;
        let options = self.options(settings);
        let segment_bytes = if self.sites.acts(Site::SmallSegments) {
            settings.smallest_segment_bytes()
        } else {
            settings.usual_segment_bytes()
        };
        let has_peers = settings.members > 1;
        let facts =
            RestartFacts { failures: self.damage.failures, has_peers, ..Default::default() };
        let restarter = Rc::new(SimulatedRestarter::new(self.disk.clone(), facts));
        self.damage.restarter = Some(Rc::clone(&restarter));
        if settings.faults.decay > 0 {
            self.damage.decay.attach(&self.disk);
        }
        // A planted bug that loses the end of the log has to show in the data.
        let known_end = if settings.is_for_canary() {
            LogPosition::default()
        } else {
            self.damage.known_end.get()
        };
        let opening = Opening { id: self.id, first, settings, segment_bytes, has_peers, known_end };
        let opened = drive(&self.disk, opening.open(&self.disk, options, rng));
        match opened {
            None => StartResult::Lost,
            Some(Err(failure)) => failure,
            Some(Ok((driver, entries))) => {
                restarter.set_stage(StartStage::Opened);
                let is_newest =
                    self.is_raised || settings.users || settings.faults.outage.is_some();
                let start = ProcessStart {
                    id: self.id,
                    settings,
                    sites: &self.sites,
                    disk: self.disk.clone(),
                    restarter,
                    understands: choose(self.id, self.incarnation, is_newest, settings.seed),
                    learners_max: 1,
                    source: self.source.clone(),
                    now,
                    epoch: now,
                };
                match Process::new(start, driver, entries, rng) {
                    Ok(process) => {
                        self.is_in_doubt = false;
                        self.process = Some(process);
                        StartResult::Runs
                    }
                    Err(ProcessEnd::Damaged(reason)) => StartResult::Damaged(reason),
                    Err(end) => StartResult::Refused(format!("{end:?}")),
                }
            }
        }
    }

    fn options(&self, settings: &Settings) -> DriverOptions {
        let start = match settings.canary {
            Some(Canary::ReuseReadContext) => 1,
            _ => self.incarnation,
        };
        DriverOptions {
            member: MemberId(self.id),
            election_ticks: settings.election_ticks,
            pre_vote: settings.pre_vote,
            has_priority_zero: settings.priority(self.id) == 0,
            force_new_cluster: false,
            start_id: start,
            request_ticks: settings.patience / settings.tick,
            window_bytes: urd_base::limits::WINDOW_BYTES_MAX,
            window_entries: if self.sites.acts(Site::NoWindow) {
                0
            } else {
                settings.window_entries
            },
            flow: self.flow(),
            catch_up: settings.catch_up(),
        }
    }

    fn flow(&self) -> Flow {
        if self.sites.acts(Site::NarrowFlow) {
            return Flow {
                message_bytes: 0,
                appends_in_flight: 2,
                appends_from_disk: 1,
                apply_bytes: 1,
            };
        }
        Flow { message_bytes: MESSAGE_BYTES, ..Flow::default() }
    }
}

/// The last entry and the hard state of a log.
type LogEnd = (u64, Option<Vec<u8>>);

/// The end of the log on a disk, or why it cannot be opened.
fn log_end(disk: MemoryDisk, settings: &Settings) -> Option<Result<LogEnd, String>> {
    let options = urd_wal::LogOptions { segment_bytes: settings.usual_segment_bytes(), salt: 0 };
    let opened = drive(&disk, Log::open(disk.clone(), options))?;
    let opened = opened.map_err(|error| error.to_string());
    Some(opened.map(|(log, found)| (log.last_index(), found.hard_state)))
}

/// Runs a future that only waits for the disk. `None` if the machine loses power.
pub(super) fn drive<F: Future>(disk: &MemoryDisk, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..DRIVE_POLLS_MAX {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return Some(output);
        }
        if disk.crashed() {
            return None;
        }
    }
    panic!("a start or a stop waits for something other than its disk");
}

struct Opening<'a> {
    id: u64,
    first: &'a [Record],
    settings: &'a Settings,
    segment_bytes: u32,
    has_peers: bool,
    known_end: LogPosition,
}

impl Opening<'_> {
    async fn open(
        &self,
        disk: &MemoryDisk,
        options: DriverOptions,
        rng: &mut Rng,
    ) -> Result<(MemberDriver, AppliedEntries), StartResult> {
        let opened = urd_engine::open(disk).await;
        let mut engine =
            opened.map_err(|it| StartResult::of_error(RepairCause::of_engine(&it), it))?;
        engine.set_sizes(self.settings.scale.engine);
        let has_checkpoint = engine.statistics().checkpoint > 0;
        if self.settings.canary == Some(Canary::ApplyTwice) && has_checkpoint {
            forget_last(&mut engine);
        }
        let mut store = Store::open(engine)
            .map_err(|it| StartResult::of_error(RepairCause::of_store(&it), it))?;
        let options_of_log =
            urd_wal::LogOptions { segment_bytes: self.segment_bytes, salt: rng.u64(..) };
        let opened = Log::open_reaching(disk.clone(), options_of_log, self.known_end).await;
        let (mut log, mut recovered) = opened.map_err(|error| {
            let cause = match &error {
                OpenError::LostEnd(_) => RepairCause::of_missing_data(self.has_peers),
                other => RepairCause::of_log(other),
            };
            StartResult::of_error(cause, error)
        })?;
        match self.settings.canary {
            Some(Canary::LoseVote) => forget_vote(&mut recovered),
            Some(Canary::SkipTailCheck) => {
                append_stale(&mut log, rng).await.map_err(StartResult::Refused)?
            }
            _ => {}
        }
        let is_first = self.first.iter().any(|member| member.id == self.id);
        if !has_checkpoint && is_first && store.applied() == Index(0) {
            store.bootstrap(self.first).expect("a new store is in the heap");
        }
        let entries = AppliedEntries::default();
        let tap = Some(Box::new(entries.clone()) as Box<dyn ApplyObserver>);
        let driver = MemberDriver::open_with_observer(&options, log, &recovered, store, tap)
            .map_err(|it| StartResult::of_error(RepairCause::of_replay(&it, self.has_peers), it))?;
        Ok((driver, entries))
    }
}

/// [`Canary::ApplyTwice`].
fn forget_last(engine: &mut Engine) {
    let Some(mut numbers) = engine
        .get(META_KEY)
        .expect("runs with a planted bug have no decay")
        .map(|numbers| numbers.to_vec())
    else {
        return;
    };
    if let Some(applied) = numbers.first_chunk_mut::<8>() {
        *applied = (u64::from_be_bytes(*applied) - 1).to_be_bytes();
    }
    engine.insert(META_KEY, &numbers).expect("runs with a planted bug have no decay");
}

/// [`Canary::LoseVote`].
fn forget_vote(recovered: &mut Recovered) {
    let state = recovered.hard_state.as_deref().map(entry::decode_hard_state);
    if let Some(Ok(mut state)) = state {
        state.vote = 0;
        recovered.hard_state = Some(entry::encode_hard_state(&state).to_vec());
    }
}

/// [`Canary::SkipTailCheck`].
async fn append_stale(log: &mut Log<MemoryDisk>, rng: &mut Rng) -> Result<(), String> {
    let first = log.first_index();
    let last = log.last_index();
    if first >= last || rng.bool() {
        return Ok(());
    }
    let stale = rng.u64(first..last);
    let read = log.read(stale, stale + 1, 1).map_err(|error| error.to_string())?;
    let Some((_, payload)) = read.into_iter().next() else { return Ok(()) };
    let entry = urd_wal::NewEntry { index: last + 1, payload: [&payload[..], &[]] };
    let Ok(write) = log.append(None, &[entry]) else { return Ok(()) };
    let completed = write.done.await.map_err(|error| error.to_string())?;
    log.finish_write(completed);
    Ok(())
}
