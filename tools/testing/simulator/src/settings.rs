//! The settings of a run, drawn from its seed.

use fastrand::Rng;
use urd_member::raft::CatchUpLimits;

use super::scale::Scale;
use super::sequel::Sequel;
use super::sites;
use super::v2::HISTORY;
use super::violation::ClusterChecker;

pub(super) const BLOCK: u32 = 4096;
pub(super) const SEGMENT_BYTES_MIN: u32 = 16 * BLOCK;
/// Every proposal must fit a segment, and a varied transaction may have many long values. For the
/// product's sizes, `urd_base::limits` asserts that.
const VARIED_SEGMENT_BYTES_MIN: u32 = 256 << 10;
/// `--max-txn-ops`. The background load's transactions have up to this many puts.
pub(super) const TXN_OPS: usize = 48;

/// A run with more requests gets no load. The checkers hash all data every few entries, so it would
/// take too long.
const REQUESTS_WITH_LOAD_MAX: u64 = 6000;

/// Microseconds since the run began.
pub type Time = u64;

pub const MILLISECOND: Time = 1_000;
pub const SECOND: Time = 1_000_000;

/// A bug that the simulator plants, to show that a seed finds it. The product's code does not know
/// of these: each changes what goes through an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Canary {
    /// Shortly before a loss of power, the disk reports writes as durable before they are.
    AckBeforeDurable,
    /// A member reuses the IDs of read indexes and proposals after a restart.
    ReuseReadContext,
    /// A member forgets its vote at a restart.
    LoseVote,
    /// A member's checkpoint has an applied index that is too low by one.
    ApplyTwice,
    /// An entry from an earlier use of a segment is accepted at the end of the log.
    SkipTailCheck,
    /// A watcher gets the events of one revision in two responses.
    SplitRevision,
    /// A member serves linearizable reads without a read index.
    StaleRead,
    /// All clocks of members run three times too fast, so that leases end early.
    FastClocks,
    /// A write that was refused because of the quota is applied all the same.
    CarryOutRefused,
    /// A member serves reads without checking permissions.
    ReadWithoutPermission,
    /// New data are published one pass after the reads that wait for them are resumed.
    RespondBeforePublish,
    /// A member that has lost its log takes any member's snapshot, and votes before it has caught
    /// up.
    VoteTooEarly,
    /// A member that suspects a peer grants every request for its vote.
    VoteOnSuspicion,
    /// A member that takes itself for the leader serves linearizable reads without asking a
    /// majority.
    ReadAtDeposedLeader,
    /// A lock call that has ended deletes its key even if another call has written it since.
    LateLockCleanup,
    /// A standby does not see the alarms of another standby's switch.
    IgnoreOtherSwitch,
    /// A standby cannot compare its last changes with the source's.
    SkipSamples,
    /// A standby's member installs a download that it began in an earlier term.
    StaleDownload,
    /// The source lets leases expire after a switch has stopped its writes.
    ExpireDespiteAlarm,
    /// Starting members hold their clients back without telling the leader's clock of leases.
    HiddenStartup,
    /// A standby takes the leases that the source still renews for expired.
    ReleaseHeldLeases,
}

impl Canary {
    /// Whether the bug makes members end because their logs contradict the leader's.
    pub(super) fn splits_logs(self) -> bool {
        matches!(self, Self::VoteTooEarly | Self::VoteOnSuspicion)
    }

    /// The checkers of the promise that the bug breaks. One of them must find it.
    #[must_use]
    pub fn checkers(self) -> &'static [ClusterChecker] {
        use ClusterChecker::{
            Copies, EqualData, Leases, Linearizability, Locks, OneLeader, OneWriter, Permissions,
            Responses, Watches,
        };
        match self {
            // A lost entry shows as other data at its index, or as a lost write.
            Self::AckBeforeDurable | Self::VoteTooEarly => &[EqualData, Linearizability],
            Self::ApplyTwice | Self::SkipTailCheck => &[EqualData, Linearizability],
            Self::LoseVote => &[OneLeader],
            // The member votes twice in a term, or for a candidate that lacks committed entries.
            Self::VoteOnSuspicion => &[OneLeader, EqualData, Linearizability],
            // A client gets the outcome of an earlier process's proposal, or an old read index.
            Self::ReuseReadContext => &[Responses, Linearizability],
            Self::StaleRead
            | Self::CarryOutRefused
            | Self::RespondBeforePublish
            | Self::ReadAtDeposedLeader => &[Linearizability],
            Self::SplitRevision => &[Watches],
            Self::FastClocks | Self::HiddenStartup => &[Leases],
            Self::LateLockCleanup | Self::ReleaseHeldLeases => &[Locks],
            Self::IgnoreOtherSwitch | Self::ExpireDespiteAlarm => &[OneWriter],
            Self::SkipSamples | Self::StaleDownload => &[Copies],
            Self::ReadWithoutPermission => &[Permissions],
        }
    }
}

/// Delays and losses of messages.
#[derive(Clone, Debug)]
pub struct Links {
    pub delay_min: Time,
    /// The longest delay of a message that is not late.
    pub delay_max: Time,
    /// Lost messages per thousand.
    pub lost: u32,
    /// Messages per thousand that arrive twice, the second time up to [`Links::late_max`] later.
    pub doubled: u32,
    /// Messages per thousand that are delayed by up to [`Links::late_max`].
    pub late: u32,
    pub late_max: Time,
    /// Whether messages may overtake each other.
    pub reorder: bool,
    /// How many of 200 client responses are lost with their connection.
    pub lost_replies: u32,
}

/// Relative frequency of each fault; 0 for never.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Average time between two faults; 0 for no faults.
    pub interval: Time,
    /// A process is killed. Its written data stay.
    pub kill: u32,
    /// One member loses power.
    pub power: u32,
    /// One member loses power within the next operations of its disk.
    pub power_at: u32,
    /// All members lose power.
    pub blackout: u32,
    /// A process is paused.
    pub pause: u32,
    /// All links of one member are cut, in both directions.
    pub isolate: u32,
    /// The links between two groups of members are cut.
    pub split: u32,
    /// One link is cut, in one direction.
    pub cut: u32,
    /// One link delays all messages, in one direction.
    pub clog: u32,
    /// One disk is slow.
    pub slow: u32,
    /// All disks stall for 10 to 30 ticks, as if the members shared one. Settings drawn from a seed
    /// never have it.
    pub stall: u32,
    /// The leader's disk stalls for at least 30 ticks, while the other disks keep working.
    pub stall_leader: u32,
    /// One disk is full.
    pub full: u32,
    /// One operation of a disk fails.
    pub fail: u32,
    /// Files of a member are damaged, cut short or removed while it is down.
    pub damage: u32,
    /// Whether that damage always removes all files.
    pub wipes: bool,
    /// A bit flips on every member.
    pub damage_all: u32,
    /// Bits flip in a file of a running member.
    pub decay: u32,
    /// A disk reports writes as durable, and loses them with its power.
    pub lie: u32,
    /// The alarm NOSPACE is raised.
    pub no_space: u32,
    /// Leadership is transferred.
    pub transfer: u32,
    /// A member is replaced.
    pub replace: u32,
    pub defragment: u32,
    /// A process gets SIGTERM.
    pub stop: u32,
    /// Some members lose their connections to the leader, although it runs.
    pub suspect: u32,
    /// A fault of the leader, after which all members with a sound machine must be led again in
    /// time.
    pub outage: Option<Outage>,
    /// The percentage of votes after which the voter is killed immediately.
    pub votes: u32,
    /// Whether a lost process restarts within a millisecond.
    pub back_at_once: bool,
}

/// A fault of the leader whose pause is bounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    Killed,
    Frozen,
    /// The leader sends, but receives nothing.
    Deaf,
    /// The leader receives nothing from one follower, nor that from the leader.
    CutFromOne,
}

#[derive(Clone, Debug)]
pub struct Settings {
    pub seed: u64,
    pub members: u64,
    /// Heartbeat interval.
    pub tick: Time,
    /// Election timeout, in heartbeat intervals.
    pub election_ticks: usize,
    pub pre_vote: bool,
    /// Size of a segment of the log.
    pub segment_bytes: u32,
    /// Entries after which a checkpoint is due.
    pub checkpoint_entries: u64,
    /// Applied entries that are kept in memory.
    pub window_entries: usize,
    /// Requests in one entry.
    pub batch_max: usize,
    /// Clock drift in parts per million.
    pub drift: u32,
    /// Longest time between two polls of a job.
    pub disk_delay: Time,
    /// Polls that a write may take.
    pub disk_polls: u32,
    pub clients: u32,
    pub watchers: u32,
    pub keys: u32,
    /// Average time between a response and the client's next request.
    pub think: Time,
    /// How long a client waits for a response.
    pub patience: Time,
    /// Duration of the time with faults.
    pub duration: Time,
    /// How long a restarted process prepares before it admits clients, as for a corruption check.
    pub startup: Time,
    pub links: Links,
    pub faults: Faults,
    pub canary: Option<Canary>,
    /// The planted bug for which the settings were made, even in the run that leaves it out.
    pub sharpened_for: Option<Canary>,
    pub space: Space,
    pub scale: Scale,
    pub sites: sites::Odds,
    /// Whether clients are users whose roles change. Then all members run the newest program.
    pub users: bool,
    /// Whether a client beside each member changes v2's keys.
    pub has_v2_clients: bool,
    pub sequel: Option<Sequel>,
    /// Whether a second cluster runs afterwards, whose clients compete for a lock.
    pub has_lockers: bool,
}

/// The quota, and the size of the data.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    /// `--quota-backend-bytes`; 0 for none.
    pub quota_bytes: i64,
    /// `--auto-disarm`: members disarm the alarm, and not the operator.
    pub auto_disarm: bool,
    /// Upper bound of the padding of values, in bytes.
    pub padding: usize,
    /// `--v2-history`.
    pub v2_history: u64,
}

impl Default for Space {
    fn default() -> Self {
        Self { quota_bytes: 0, auto_disarm: false, padding: 1, v2_history: HISTORY }
    }
}

impl Space {
    fn of(rng: &mut Rng) -> Self {
        match rng.u32(0..4) {
            0 => Self::small(rng),
            _ => Self::default(),
        }
    }

    /// A quota that is used up now and then. It is larger than the data that remain after all keys
    /// were deleted and compacted.
    fn small(rng: &mut Rng) -> Self {
        let pages = rng.i64(24..50);
        Self {
            quota_bytes: pages * 4096,
            auto_disarm: pages % 2 == 0,
            padding: rng.usize(1000..4000),
            v2_history: rng.u64(1..50),
        }
    }

    /// Whether there is a quota.
    pub(super) fn is_bounded(&self) -> bool {
        self.quota_bytes > 0
    }
}

impl Settings {
    pub(super) fn is_for_canary(&self) -> bool {
        self.sharpened_for.is_some()
    }

    /// Work that a pass spends on applying entries. With the lower values, most entries take
    /// several passes.
    pub(super) fn apply_work(&self) -> usize {
        *pick(&mut Rng::with_seed(self.seed ^ 0x0051_1ce5), &[600, 3000, 4 << 20, 4 << 20])
    }

    /// Memory of unwritten changes after which a checkpoint begins. With the lower value, members
    /// wait for their checkpoints. In half of those runs, only some members have it.
    pub(super) fn heap_bytes(&self, member: u64) -> u64 {
        let is_small = self.seed % 8 == 5 && self.faults.kill > 0 && !self.is_for_canary();
        let is_spared = self.seed % 16 == 13 && (self.seed / 16 + member).is_multiple_of(3);
        if is_small && !is_spared { 16 << 10 } else { self.scale.bounds.heap_bytes }
    }

    /// Entries after which a checkpoint is due. Files that decay are written often, so that they
    /// have data which are still read.
    pub(super) fn entries_between_checkpoints(&self) -> u64 {
        if self.faults.decay > 0 {
            self.checkpoint_entries.min(30)
        } else {
            self.checkpoint_entries
        }
    }

    /// Whether the members have `--election-timeout`, and so tolerate a longer silence.
    pub(super) fn has_given_timeout(&self) -> bool {
        self.seed % 5 == 4 && self.faults.outage.is_none()
    }

    /// A member's `--leader-priority`. They differ in a quarter of the runs with several kinds of
    /// faults.
    pub(super) fn priority(&self, member: u64) -> u32 {
        let differ = self.seed % 4 == 3 && self.faults.kill > 0 && !self.is_for_canary();
        if differ { Rng::with_seed(self.seed ^ member << 32).u32(0..3) } else { 1 }
    }

    #[must_use]
    pub fn of(seed: u64, canary: Option<Canary>) -> Self {
        let mut rng = Rng::with_seed(seed ^ 0x5e77_1265);
        let tick = *pick(&mut rng, &[10, 20, 50, 100]) * MILLISECOND;
        let mut settings = Self {
            seed,
            members: *pick(&mut rng, &[1, 2, 3, 3, 3, 5]),
            tick,
            election_ticks: rng.usize(5..15),
            pre_vote: rng.u32(0..4) > 0,
            segment_bytes: 1 << rng.u32(14..20),
            checkpoint_entries: rng.u64(5..300),
            window_entries: *pick(&mut rng, &[1, 8, 50, 1000]),
            batch_max: *pick(&mut rng, &[1, 3, 100]),
            drift: *pick(&mut rng, &[0, 100, 20_000]),
            disk_delay: rng.u64(50..2_000),
            disk_polls: rng.u32(1..4),
            clients: rng.u32(2..8),
            watchers: rng.u32(1..4),
            keys: rng.u32(2..12),
            think: rng.u64(2..40) * MILLISECOND,
            patience: 40 * tick,
            duration: rng.u64(60..300) * tick,
            startup: if canary.is_none() && seed % 16 == 6 { 3 * SECOND } else { 0 },
            links: Links::of(&mut rng, tick),
            faults: Faults::of(&mut rng, tick),
            canary,
            sharpened_for: canary,
            space: Space::default(),
            scale: Scale::default(),
            sites: sites::Odds::new(),
            users: canary == Some(Canary::ReadWithoutPermission),
            sequel: if canary.is_none() { Sequel::of(seed) } else { None },
            has_v2_clients: true,
            has_lockers: canary.is_none() && Rng::with_seed(seed ^ 0x10c4).u32(0..8) == 0,
        };
        settings.faults.draw_later_kinds(&mut rng);
        // Planted bugs are found sooner without these.
        if canary.is_none() {
            settings.space = Space::of(&mut rng);
            settings.sites = sites::draw(&mut rng);
            settings.users = rng.u32(0..3) == 0;
            settings.scale = Scale::of(seed);
            settings.faults.decay = if seed % 3 == 1 { 40 } else { 0 };
        }
        if u64::from(settings.clients) * settings.duration / settings.think > REQUESTS_WITH_LOAD_MAX
        {
            settings.scale.load = None;
        }
        settings.faults.stall_leader = Rng::with_seed(!seed).u32(0..4);
        settings.faults.suspect = if canary.is_none() { (seed % 7) as u32 } else { 0 };
        settings.faults.damage_all =
            if canary.is_none() { (seed % 5).saturating_sub(2) as u32 } else { 0 };
        settings.segment_bytes = settings.segment_bytes.max(SEGMENT_BYTES_MIN);
        if let Some(canary) = canary {
            settings.sharpen(canary);
        }
        settings
    }

    pub(super) fn smallest_segment_bytes(&self) -> u32 {
        if self.scale.is_varied { VARIED_SEGMENT_BYTES_MIN } else { SEGMENT_BYTES_MIN }
    }

    pub(super) fn usual_segment_bytes(&self) -> u32 {
        self.segment_bytes.max(self.smallest_segment_bytes())
    }

    /// In half of the seeds, a member that lags behind the window gets a snapshot.
    pub(super) fn catch_up(&self) -> CatchUpLimits {
        let mut rng = Rng::with_seed(self.seed ^ 0xca7c);
        CatchUpLimits {
            entries: self.window_entries + *pick(&mut rng, &[0, 0, 100, 100_000]),
            log_bytes: u64::from(self.segment_bytes) * *pick(&mut rng, &[0, 2, 1000, 1000]),
        }
    }

    /// Many clients write large values, with a small quota.
    pub(super) fn fill_up(&mut self) {
        self.space = Space {
            quota_bytes: 24 * 4096,
            auto_disarm: self.seed.is_multiple_of(2),
            padding: 4000,
            v2_history: 10,
        };
        self.clients = 20;
        self.think = 2 * MILLISECOND;
        self.disk_delay = 50;
        self.disk_polls = 1;
    }

    /// Three members and one slow client, so that a run has many faults and elections for its cost.
    fn elect_often(&mut self, faults: Faults) {
        self.members = 3;
        self.clients = 1;
        self.tick = 100 * MILLISECOND;
        self.think = 2 * self.tick;
        self.patience = 10 * self.tick;
        self.duration = 200 * self.tick;
        self.election_ticks = 5;
        self.pre_vote = true;
        self.links.delay_max = self.tick / 4;
        self.links.lost = 0;
        self.links.late = 0;
        self.faults = Faults { interval: 5 * self.tick, ..faults };
    }

    /// All members lose power, and then take longer to admit clients than many leases last.
    pub(super) fn start_slowly(&mut self) {
        self.elect_often(Faults { blackout: 3, pause: 1, stop: 1, ..Faults::default() });
        self.faults.interval = 50 * self.tick;
        self.think = self.tick / 4;
        self.startup = 5 * SECOND;
    }

    /// A short run without faults.
    fn shorten(&mut self) {
        self.tick = 10 * MILLISECOND;
        self.patience = 40 * self.tick;
        self.duration = 40 * self.tick;
        self.faults = Faults::default();
        self.links.delay_max = self.links.delay_min + 100;
        self.links.late = 0;
        self.links.lost = 0;
    }

    /// More of the load and the faults that reveal the planted bug, so that a few seeds find it.
    fn sharpen(&mut self, canary: Canary) {
        let none = Faults::default();
        let interval = 4 * self.tick;
        match canary {
            Canary::AckBeforeDurable => {
                self.members = 1;
                self.faults = Faults { power_at: 1, interval, back_at_once: true, ..none };
            }
            Canary::ReuseReadContext => {
                self.members = 3;
                self.faults = Faults { kill: 20, clog: 10, isolate: 0, interval, ..self.faults };
                self.links.doubled = self.links.doubled.max(50);
                self.links.late_max = 20 * self.tick;
            }
            Canary::LoseVote => {
                self.elect_often(Faults { kill: 1, votes: 90, back_at_once: true, ..none });
                // Late messages let two candidates campaign in one term.
                self.pre_vote = false;
                self.links.reorder = true;
                self.links.late = 600;
                self.links.late_max = 6 * self.tick;
            }
            Canary::VoteTooEarly => {
                self.elect_often(Faults {
                    damage: 3,
                    wipes: true,
                    cut: 1,
                    back_at_once: true,
                    ..none
                });
            }
            Canary::VoteOnSuspicion => {
                self.elect_often(Faults { kill: 2, suspect: 2, cut: 1, ..none })
            }
            Canary::ReadAtDeposedLeader => {
                self.members = 3;
                self.pre_vote = true;
                self.faults = Faults { suspect: 20, isolate: 10, interval, ..none };
            }
            Canary::ApplyTwice | Canary::SkipTailCheck => {
                self.faults = Faults { kill: 20, power: 10, interval, ..self.faults };
            }
            Canary::StaleRead | Canary::RespondBeforePublish => {
                self.shorten();
                self.members = 3;
                self.clients = 10;
                self.think = MILLISECOND;
            }
            Canary::CarryOutRefused => {
                self.shorten();
                self.members = 1;
                self.fill_up();
            }
            Canary::HiddenStartup => self.start_slowly(),
            Canary::SplitRevision => self.shorten(),
            Canary::LateLockCleanup => {
                // The lockers' cluster draws its own faults, as in any seed.
                self.duration = 0;
                self.has_lockers = true;
            }
            Canary::IgnoreOtherSwitch
            | Canary::SkipSamples
            | Canary::StaleDownload
            | Canary::ExpireDespiteAlarm
            | Canary::ReleaseHeldLeases => {
                self.shorten();
                self.duration = 0;
                self.sequel = Some(Sequel::Standby);
            }
            Canary::FastClocks | Canary::ReadWithoutPermission => {}
        }
    }
}

impl Links {
    fn of(rng: &mut Rng, tick: Time) -> Self {
        let is_bad = rng.bool();
        let delay_min = rng.u64(50..500);
        Self {
            delay_min,
            delay_max: delay_min + rng.u64(100..tick / 2),
            lost: if is_bad { rng.u32(0..100) } else { 0 },
            doubled: if is_bad { rng.u32(0..50) } else { 0 },
            late: if is_bad { rng.u32(0..30) } else { 0 },
            late_max: tick * rng.u64(1..30),
            reorder: rng.bool(),
            lost_replies: 1,
        }
    }
}

impl Faults {
    fn of(rng: &mut Rng, tick: Time) -> Self {
        let mut weight = || if rng.u32(0..3) == 0 { 0 } else { rng.u32(1..10) };
        Self {
            kill: weight(),
            power: weight(),
            power_at: weight(),
            blackout: weight() / 3,
            pause: weight(),
            isolate: weight(),
            split: weight(),
            cut: weight(),
            clog: weight(),
            slow: weight(),
            stall: 0,
            stall_leader: 0,
            full: weight() / 2,
            fail: weight() / 2,
            damage: weight(),
            wipes: false,
            damage_all: 0,
            decay: 0,
            lie: 0,
            no_space: 0,
            transfer: weight(),
            replace: weight(),
            defragment: weight(),
            stop: weight(),
            suspect: 0,
            outage: None,
            votes: weight() * 2,
            back_at_once: false,
            interval: if rng.u32(0..12) == 0 { 0 } else { tick * rng.u64(2..30) },
        }
    }

    /// Whether the leader's disk stalls, and nothing else happens.
    pub(super) fn only_stalls_leader(&self) -> bool {
        let Self { interval, stall_leader, .. } = *self;
        *self == Self { interval, stall_leader, ..Self::default() }
    }

    /// New kinds are drawn last, so that the other settings of a seed stay the same.
    fn draw_later_kinds(&mut self, rng: &mut Rng) {
        let mut weight = || if rng.bool() { 0 } else { rng.u32(1..5) };
        self.lie = weight();
        self.no_space = weight();
    }
}

fn pick<'a, T>(rng: &mut Rng, choices: &'a [T]) -> &'a T {
    &choices[rng.usize(..choices.len())]
}
