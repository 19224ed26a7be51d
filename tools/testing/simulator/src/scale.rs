//! The thresholds of engine and member in a run, and the data that it has besides the clients' few
//! keys.

use fastrand::Rng;
use urd_engine::EngineSizes;
use urd_member::WorkBounds;

const PAGE_BYTES: usize = 4096;
/// A merge takes four runs. With a lower bound, proposals would be throttled for ever.
const RUNS_MIN: usize = 4;

/// Thresholds and background load. The default has the thresholds of production, and no load.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scale {
    pub engine: EngineSizes,
    /// The member's bounds, unless another setting of the run replaces them.
    pub bounds: WorkBounds,
    pub load: Option<LoadShape>,
    /// Whether clients also send varied requests and probes, and lag in reading responses. Members
    /// then compress long values.
    pub is_varied: bool,
    /// Each member's memory for clients. With a limit, a crowd of readers competes for it.
    pub pool_bytes: Option<u64>,
}

/// The size of a background load.
#[derive(Clone, Copy, Debug)]
pub struct LoadShape {
    pub keys: u32,
    /// Length of the prefix that all keys share. With 1,000 bytes, 100 keys make three levels of
    /// branches in a run.
    pub prefix_bytes: usize,
    /// The load stops after this many requests.
    pub requests: u32,
    /// Until then, about one in this many client requests belongs to the load.
    pub one_in: u32,
}

impl Scale {
    /// The scale of `seed`. It has a separate random sequence, so that it changes no other setting.
    pub(super) fn of(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed ^ 0x5ca1_e000);
        let mut scale = Self::default();
        if rng.u32(0..4) == 0 {
            scale.load = Some(draw_load(&mut rng));
        }
        if rng.u32(0..4) > 0 {
            scale.engine = draw_engine(&mut rng);
            scale.bounds = draw_bounds(&mut rng);
        }
        // Only a load can fill the memory for unwritten changes.
        if scale.load.is_some() && rng.bool() {
            scale.bounds.heap_bytes = rng.u64(4 << 10..32 << 10);
        }
        scale.is_varied = rng.u32(0..4) == 0;
        if rng.bool() {
            scale.bounds.spill_bytes = 1;
        }
        scale.pool_bytes =
            (rng.u32(0..3) == 0).then(|| draw(&mut rng, 128 << 10, 512 << 10) as u64);
        scale
    }
}

fn draw_load(rng: &mut Rng) -> LoadShape {
    LoadShape {
        keys: rng.u32(100..400),
        prefix_bytes: if rng.bool() { 1000 } else { rng.usize(0..200) },
        requests: rng.u32(30..90),
        one_in: rng.u32(1..5),
    }
}

fn draw_engine(rng: &mut Rng) -> EngineSizes {
    let most = EngineSizes::PRODUCTION;
    let buffer_entries = draw(rng, 1, most.buffer_entries);
    EngineSizes {
        buffer_entries,
        table_buffer_entries: buffer_entries,
        merge_at_once_bytes: draw(rng, 1, most.merge_at_once_bytes as usize) as u64,
        merge_step_bytes: draw(rng, 1, most.merge_step_bytes),
        merge_start_steps: draw(rng, 1, most.merge_start_steps as usize) as u64,
        memory_segment_bytes: draw(rng, 1, most.memory_segment_bytes),
        file_segment_bytes: draw(rng, 1, most.file_segment_bytes as usize) as u64,
        compaction_changes: draw(rng, 1, most.compaction_changes),
        compaction_wait: most.compaction_wait,
        write_bytes: PAGE_BYTES * draw(rng, 1, most.write_bytes / PAGE_BYTES),
        sync_bytes: draw(rng, 1, most.sync_bytes),
        steps_per_cancel_check: draw(rng, 1, most.steps_per_cancel_check),
        load_bytes: draw(rng, 1, most.load_bytes as usize) as u64,
    }
}

fn draw_bounds(rng: &mut Rng) -> WorkBounds {
    let most = WorkBounds::default();
    WorkBounds {
        log_bytes: draw(rng, 1 << 10, most.log_bytes),
        obsolete_bytes: draw(rng, 1, most.obsolete_bytes as usize) as u64,
        runs: draw(rng, RUNS_MIN, most.runs as usize) as u64,
        ..most
    }
}

/// A number from `least` to `most`. Each power of two is equally likely, because a run has so
/// little data that it exceeds only small thresholds.
fn draw(rng: &mut Rng, least: usize, most: usize) -> usize {
    let low = 1 << rng.u32(least.ilog2()..=most.ilog2());
    rng.usize(low..2 * low).clamp(least, most)
}
