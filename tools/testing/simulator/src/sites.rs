//! Sites: rare decisions of the product's code, which a seed can make frequent.
//!
//! Each acts through an interface that the product has anyway: the options of the driver, the log,
//! the store and the hub, and the behaviour of the world. All of it is allowed at any time, so the
//! checkers make no exceptions.

use std::cell::RefCell;
use std::collections::BTreeMap;

use fastrand::Rng;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Site {
    /// A process proposes each request as one entry.
    OneRequest,
    /// There is memory pressure, so that entries wait until their pages were prefetched.
    ShortMemory,
    /// A job of the member takes long: a segment, a checkpoint, a snapshot.
    LateJob,
    /// A process writes a checkpoint after each entry.
    DueCheckpoint,
    /// Watchers still need what a compaction would remove.
    LateWatchers,
    /// A process keeps no applied entry in memory.
    NoWindow,
    /// A process uses the smallest segments.
    SmallSegments,
    /// A process sends one entry in a message and few messages at once, and applies few entries at
    /// once.
    NarrowFlow,
    /// A process queues one response for a watcher at most.
    SmallOutbox,
    /// A process splits all responses to watchers that accept fragments.
    Fragments,
    /// Flushes of a disk take long.
    LateFlushes,
    /// A snapshot is sent in chunks of about a page.
    SmallPieces,
    /// A message is received byte by byte.
    Bytewise,
}

/// All sites, each with its highest [`Odds`].
const ALL: &[(Site, u32)] = &[
    (Site::OneRequest, 500),
    (Site::ShortMemory, 500),
    (Site::LateJob, 700),
    (Site::DueCheckpoint, 500),
    (Site::LateWatchers, 700),
    (Site::NoWindow, 1000),
    (Site::SmallSegments, 1000),
    (Site::NarrowFlow, 1000),
    (Site::SmallOutbox, 1000),
    (Site::Fragments, 1000),
    (Site::LateFlushes, 1000),
    (Site::SmallPieces, 1000),
    (Site::Bytewise, 200),
];

/// How often a site acts, of a thousand times that the code reaches it. A site without odds never
/// acts.
pub type Odds = BTreeMap<Site, u32>;

/// How often each site has acted.
pub type SiteCounts = BTreeMap<Site, u64>;

/// Half of the seeds draw no sites, the others about half of them.
pub(super) fn draw(rng: &mut Rng) -> Odds {
    if rng.bool() {
        return Odds::new();
    }
    let mut drawn = Odds::new();
    for &(site, most) in ALL {
        let odds = rng.u32(1..=most);
        if rng.bool() {
            drawn.insert(site, odds);
        }
    }
    drawn
}

/// All sites, with half of their highest odds.
pub(super) fn all() -> Odds {
    ALL.iter().map(|(site, most)| (*site, most / 2)).collect()
}

/// The sites of a run, with a separate random sequence.
#[derive(Debug)]
pub(super) struct Sites {
    odds: Odds,
    rng: RefCell<Rng>,
    counts: RefCell<SiteCounts>,
}

impl Sites {
    pub(super) fn new(odds: &Odds, seed: u64) -> Self {
        Self {
            odds: odds.clone(),
            rng: RefCell::new(Rng::with_seed(seed ^ 0x517e_5000)),
            counts: RefCell::default(),
        }
    }

    /// Whether `site` acts now. Counts it if so.
    pub(super) fn acts(&self, site: Site) -> bool {
        let Some(odds) = self.odds.get(&site) else { return false };
        let acts = self.rng.borrow_mut().u32(0..1000) < *odds;
        if acts {
            *self.counts.borrow_mut().entry(site).or_default() += 1;
        }
        acts
    }

    /// A number below `bound`.
    pub(super) fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().u64(0..bound)
    }

    pub(super) fn counts(&self) -> SiteCounts {
        self.counts.borrow().clone()
    }
}
