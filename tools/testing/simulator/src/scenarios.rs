//! Known bugs, of etcd and of Urd, each as the load and the faults that revealed it. The checkers
//! are the same as for seeds.
//!
//! The names of etcd's bugs begin with the number of the report. Two of them, 18055 and 20271,
//! replaced a file during another replacement or a defragmentation. Urd does one of these at a
//! time, and runs the scenarios all the same.

use urd_engine::EngineSizes;

use super::scale::{LoadShape, Scale};
use super::sequel::Sequel;
use super::settings::{Faults, Links, MILLISECOND, Outage, SECOND, Settings, Space};
use super::sites;

#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    pub name: &'static str,
    /// Changes the settings that were drawn from a seed.
    shape: fn(&mut Settings),
}

impl Scenario {
    const fn new(name: &'static str, shape: fn(&mut Settings)) -> Self {
        Self { name, shape }
    }

    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        ALL.iter().find(|scenario| scenario.name == name)
    }

    #[must_use]
    pub fn settings(&self, seed: u64) -> Settings {
        let mut settings = Settings::of(seed, None);
        settings.links = Links { lost: 0, doubled: 0, late: 0, ..settings.links };
        settings.faults = Faults { interval: 5 * settings.tick, ..Faults::default() };
        settings.members = 3;
        settings.startup = 0;
        settings.space = Space::default();
        settings.scale = Scale::default();
        settings.sites = sites::Odds::new();
        settings.users = false;
        settings.sequel = None;
        settings.has_lockers = false;
        (self.shape)(&mut settings);
        settings
    }
}

pub const ALL: &[Scenario] = &[
    Scenario::new("13766-revisions-differ-after-a-crash-under-load", |settings| {
        busy(settings);
        settings.faults.kill = 5;
        settings.faults.power = 5;
        settings.checkpoint_entries = 10;
    }),
    Scenario::new("14370-one-member-loses-a-write-in-a-crash", |settings| {
        busy(settings);
        settings.members = 1;
        settings.faults.power = 5;
        settings.faults.power_at = 5;
    }),
    Scenario::new("members-start-slowly", Settings::start_slowly),
    Scenario::new("14685-a-crash-in-a-defragmentation", |settings| {
        settings.faults.defragment = 10;
        settings.faults.power_at = 5;
        settings.faults.kill = 5;
    }),
    Scenario::new("15220-progress-is-reported-ahead-of-events", |settings| {
        busy(settings);
        settings.watchers = 6;
    }),
    Scenario::new("15271-a-watch-goes-back-in-time-behind-a-partition", |settings| {
        settings.watchers = 6;
        settings.window_entries = 1;
        settings.faults.isolate = 10;
        settings.faults.split = 5;
    }),
    Scenario::new("17247-a-transaction-is-reported-twice", |settings| {
        busy(settings);
        settings.watchers = 6;
        settings.batch_max = 100;
        settings.faults.transfer = 5;
    }),
    Scenario::new("17529-a-starved-watch-loses-events", |settings| {
        busy(settings);
        settings.watchers = 6;
        settings.faults.pause = 10;
    }),
    Scenario::new("17780-revisions-go-back-after-a-crash-in-a-compaction", |settings| {
        settings.members = 1;
        settings.faults.kill = 5;
        settings.faults.power_at = 5;
        settings.checkpoint_entries = 5;
    }),
    Scenario::new("18089-a-watch-lacks-a-deletion-that-was-compacted", |settings| {
        settings.watchers = 6;
        settings.keys = 2;
    }),
    Scenario::new("18055-one-state-after-another", |settings| {
        settings.window_entries = 1;
        settings.faults.isolate = 10;
        settings.faults.kill = 3;
    }),
    Scenario::new("18667-a-transaction-reads-what-is-compacted", |settings| {
        settings.faults.pause = 5;
        settings.faults.slow = 5;
    }),
    Scenario::new("19179-a-watch-from-the-compacted-revision-lacks-its-deletion", |settings| {
        settings.watchers = 6;
        settings.keys = 2;
        settings.faults.kill = 5;
    }),
    Scenario::new("20221-a-watch-of-the-future-at-a-member-that-lags", |settings| {
        settings.watchers = 6;
        settings.faults.cut = 5;
        settings.faults.clog = 5;
        settings.faults.kill = 5;
    }),
    Scenario::new("20221-progress-of-the-future-at-a-member-that-lags", |settings| {
        settings.watchers = 6;
        settings.faults.slow = 10;
        settings.faults.pause = 5;
    }),
    Scenario::new("20271-a-state-arrives-in-a-defragmentation", |settings| {
        settings.window_entries = 1;
        settings.faults.defragment = 20;
        settings.faults.isolate = 10;
    }),
    Scenario::new("20418-a-leader-that-was-paused-serves-stale-reads", |settings| {
        busy(settings);
        settings.faults.pause = 10;
        settings.faults.transfer = 2;
        settings.links.late = 50;
        settings.links.doubled = 50;
    }),
    Scenario::new("all-have-just-taken-over-a-state", |settings| {
        busy(settings);
        settings.window_entries = 1;
        settings.links.lost = 100;
        settings.faults.isolate = 10;
        settings.faults.split = 5;
        settings.faults.kill = 5;
    }),
    Scenario::new("changes-of-members-are-forgotten-in-a-blackout", |settings| {
        settings.faults.replace = 10;
        settings.faults.blackout = 10;
        settings.faults.split = 5;
        settings.checkpoint_entries = 300;
    }),
    Scenario::new("the-leader-of-two-leaves-while-the-other-writes", |settings| {
        busy(settings);
        settings.members = 2;
        settings.batch_max = 1;
        settings.disk_delay = 2_000;
        settings.faults.replace = 10;
        settings.faults.transfer = 3;
    }),
    Scenario::new("the-other-of-two-hangs-while-the-leader-is-removed", |settings| {
        busy(settings);
        settings.members = 2;
        settings.faults.replace = 10;
        settings.faults.pause = 10;
        settings.faults.clog = 5;
        settings.faults.isolate = 5;
        settings.faults.kill = 3;
    }),
    Scenario::new("the-last-write-of-a-log-is-damaged", |settings| {
        settings.clients = 2;
        settings.think = 40 * settings.tick;
        settings.faults.damage = 10;
        settings.faults.kill = 3;
    }),
    Scenario::new("files-are-damaged", |settings| {
        settings.faults.damage = 10;
        settings.faults.isolate = 2;
        settings.faults.kill = 2;
    }),
    Scenario::new("files-decay-while-members-run", |settings| {
        settings.checkpoint_entries = 20;
        settings.space.padding = 2000;
        settings.faults.decay = 10;
        settings.faults.isolate = 2;
        settings.faults.kill = 1;
        settings.faults.defragment = 1;
    }),
    Scenario::new("all-members-are-damaged", |settings| {
        busy(settings);
        settings.faults.damage_all = 1;
        settings.faults.interval = settings.duration / 6;
    }),
    Scenario::new("a-disk-lies", |settings| {
        busy(settings);
        settings.faults.lie = 10;
        settings.faults.power = 5;
        settings.faults.blackout = 3;
    }),
    Scenario::new("a-disk-that-all-share-stalls", |settings| {
        // The default timeouts: 1 s for elections, 7 s for clients.
        settings.tick = 100 * MILLISECOND;
        settings.election_ticks = 10;
        settings.patience = 70 * settings.tick;
        settings.faults.stall = 1;
        settings.faults.interval = 20 * settings.tick;
        settings.links.lost_replies = 0;
        settings.duration = 300 * settings.tick;
        // With a small window followers get snapshots, and do not learn the outcome of requests
        // that these contain.
        settings.window_entries = 1000;
    }),
    Scenario::new("the-leaders-disk-stalls", |settings| {
        settings.clients = 4;
        settings.think = 10 * MILLISECOND;
        settings.tick = 10 * MILLISECOND;
        settings.election_ticks = 10;
        settings.patience = 70 * settings.tick;
        settings.duration = 300 * settings.tick;
        settings.faults.stall_leader = 1;
        settings.faults.interval = 30 * settings.tick;
        // Writes and messages take less than a tick.
        settings.disk_delay = 200;
        settings.disk_polls = 1;
        settings.segment_bytes = 1 << 20;
        settings.links.delay_min = 100;
        settings.links.delay_max = 1000;
        settings.window_entries = 1000;
    }),
    Scenario::new("the-leader-is-killed", |settings| outage(settings, Outage::Killed)),
    Scenario::new("the-leader-is-frozen", |settings| outage(settings, Outage::Frozen)),
    Scenario::new("the-leader-is-deaf", |settings| outage(settings, Outage::Deaf)),
    Scenario::new("the-leader-is-cut-from-a-follower", |settings| {
        outage(settings, Outage::CutFromOne);
    }),
    Scenario::new("the-space-is-used-up", |settings| {
        busy(settings);
        settings.faults.no_space = 10;
        settings.faults.kill = 3;
        settings.faults.transfer = 3;
    }),
    Scenario::new("the-quota-is-used-up", |settings| {
        settings.fill_up();
        settings.duration = settings.duration.min(2000 * MILLISECOND);
        settings.faults.interval = 20 * settings.tick;
        settings.faults.kill = 3;
        settings.faults.transfer = 3;
        settings.faults.isolate = 3;
    }),
    Scenario::new("14571-users-and-roles-change", |settings| {
        settings.users = true;
        settings.watchers = 6;
        settings.clients = 6;
        settings.tick = 10 * MILLISECOND;
        settings.think = 10 * MILLISECOND;
        settings.faults.interval = 20 * settings.tick;
        settings.faults.kill = 3;
        settings.faults.isolate = 3;
        settings.faults.transfer = 3;
        settings.duration = 300 * settings.tick;
        settings.window_entries = 1;
    }),
    Scenario::new("a-store-outgrows-small-sizes", |settings| {
        settings.scale.engine = EngineSizes::SMALL;
        settings.scale.load =
            Some(LoadShape { keys: 300, prefix_bytes: 1000, requests: 80, one_in: 2 });
        settings.tick = 10 * MILLISECOND;
        settings.patience = 40 * settings.tick;
        settings.duration = 200 * settings.tick;
        settings.think = 10 * MILLISECOND;
        settings.checkpoint_entries = 40;
        settings.faults.interval = 40 * settings.tick;
        settings.faults.kill = 3;
        settings.faults.defragment = 3;
    }),
    Scenario::new("clients-compete-for-memory", |settings| {
        settings.members = 1;
        settings.scale.pool_bytes = Some(128 << 10);
        settings.scale.load =
            Some(LoadShape { keys: 200, prefix_bytes: 100, requests: 40, one_in: 2 });
        settings.tick = 100 * MILLISECOND;
        settings.patience = 40 * settings.tick;
        settings.duration = 200 * settings.tick;
        settings.clients = 3;
        settings.think = 2 * settings.tick;
        settings.checkpoint_entries = 20;
        settings.faults = Faults::default();
    }),
    Scenario::new("a-backup-is-restored", |settings| {
        settings.duration = settings.duration.min(2 * SECOND);
        settings.users = true;
        settings.sequel = Some(Sequel::Restore);
    }),
    Scenario::new("files-are-read-offline", |settings| {
        settings.duration = settings.duration.min(SECOND);
        settings.checkpoint_entries = 20;
        settings.sequel = Some(Sequel::Inspection);
    }),
    Scenario::new("a-standby-takes-over", |settings| {
        settings.duration = settings.duration.min(SECOND);
        settings.space.padding = 1000;
        settings.sequel = Some(Sequel::Standby);
    }),
    Scenario::new("clients-retry-for-a-lock", |settings| {
        settings.duration = 0;
        settings.has_lockers = true;
    }),
    Scenario::new("what-is-rare-happens-all-the-time", |settings| {
        busy(settings);
        settings.sites = sites::all();
        settings.watchers = 6;
        settings.faults.kill = 5;
        settings.faults.isolate = 5;
        settings.faults.power = 5;
    }),
];

/// Many clients with little time between two requests.
fn busy(settings: &mut Settings) {
    settings.clients = 10;
    settings.think = 2 * MILLISECOND;
}

/// Three or five members with the default timeouts, near each other and with fast disks.
fn outage(settings: &mut Settings, outage: Outage) {
    settings.members = if settings.seed.is_multiple_of(2) { 3 } else { 5 };
    settings.tick = 100 * MILLISECOND;
    settings.election_ticks = 10;
    settings.pre_vote = true;
    settings.patience = 70 * settings.tick;
    settings.duration = 300 * settings.tick;
    settings.disk_delay = 200;
    settings.disk_polls = 1;
    settings.segment_bytes = 1 << 20;
    settings.window_entries = 1000;
    settings.links.delay_min = 100;
    settings.links.delay_max = 500;
    settings.faults.outage = Some(outage);
    settings.faults.interval = 10 * settings.tick;
}
