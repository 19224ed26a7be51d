//! Random changes, jobs, restarts and transfers, compared with a map.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use fastrand::Rng;
use futures_lite::future::block_on;
use urd_base::ids::Revision;
use urd_wal::disk::Disk;
use urd_wal::disk::memory::MemoryDisk;

use crate::{
    AllowedJobs, ChangeId, ChangeQuery, CountProgress, Engine, EngineExport, EngineImport,
    EngineJob, EngineReader, EngineSizes, EngineSnapshot, ReplacedVersions, Residence,
};

/// `None` for a deletion.
type Version = (ChangeId, Option<Vec<u8>>);

#[derive(Clone, Default)]
pub(super) struct Model {
    keys: BTreeMap<Vec<u8>, Vec<Version>>,
    tables: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(super) revision: Revision,
    pub(super) compacted: Option<Revision>,
}

fn key(random: &mut Rng, keys: usize) -> Vec<u8> {
    let number = random.usize(..keys);
    match number % 8 {
        0 => vec![0; number / 8 % 5 + 1],
        1 => format!("{}{number}", "long/".repeat(number % 70)).into(),
        2 => vec![255, number as u8],
        _ => format!("key/{number}").into(),
    }
}

fn metadata(value: &[u8]) -> &[u8] {
    &value[..value.len().min(3)]
}

impl Model {
    /// Makes one revision, or changes the tables.
    pub(super) fn change(&mut self, engine: &mut Engine, random: &mut Rng, keys: usize) {
        let value = |random: &mut Rng| {
            let most = [4, 40, 40, 5000][random.usize(..4)];
            vec![random.u8(..); random.usize(..most)]
        };
        if random.u8(..4) == 0 {
            let key = key(random, keys);
            if random.bool() {
                return assert_eq!(
                    engine.remove(&key).unwrap(),
                    self.tables.remove(&key).is_some()
                );
            }
            let value = value(random);
            engine.insert(&key, &value).unwrap();
            self.tables.insert(key, value);
            return;
        }
        self.revision.0 += if random.u16(..500) == 0 { 3 << 30 } else { 1 };
        for sub in 0..[1, 1, 1, 12][random.usize(..4)] {
            let id = ChangeId { revision: self.revision, sub };
            let key = key(random, keys);
            let versions = self.keys.entry(key.clone()).or_default();
            let (point, newest) = engine.look_up_for_write(&key).unwrap();
            let expected = versions.last().filter(|(_, value)| value.is_some());
            assert_eq!(newest.map(|entry| entry.id), expected.map(|(id, _)| *id));
            if versions
                .last()
                .is_some_and(|(last, value)| last.revision == id.revision && value.is_none())
            {
                continue;
            }
            let value = (random.u8(..3) > 0).then(|| value(random));
            match &value {
                Some(value) => engine.put(point, id, &key, metadata(value), value),
                None => engine.delete(point, id, &key),
            }
            versions.push((id, value));
        }
    }

    fn live(&self, until: ChangeId) -> Vec<(&[u8], ChangeId, &[u8])> {
        let live = self.keys.iter().filter_map(|(key, versions)| {
            let (id, value) = versions.iter().rfind(|(id, _)| *id <= until)?;
            Some((&key[..], *id, &value.as_ref()?[..]))
        });
        live.collect()
    }

    fn compare_found_changes(
        &self,
        reader: &EngineReader,
        start: Revision,
        random: &mut Rng,
        keys: usize,
    ) {
        let (from, to) = (key(random, keys), key(random, keys));
        let revisions = start..Revision(start.0 + random.i64(1..300));
        for last_key in [Bound::Included(&from[..]), Bound::Excluded(&to), Bound::Unbounded] {
            let changes_max = random.usize(20..100);
            let query = ChangeQuery {
                first_key: &from,
                last_key,
                revisions: revisions.clone(),
                changes_max,
            };
            let Some(found) = reader.find_changes(&query).unwrap() else {
                assert_ne!(last_key, Bound::Included(&from[..]), "one key is always found");
                continue;
            };
            assert!(start < found.end && found.end <= revisions.end);
            let bounds = (Bound::Included(&from[..]), last_key);
            let in_range = self.keys.iter().filter(|(key, _)| bounds.contains(&&key[..]));
            let mut expected: Vec<_> = (in_range.flat_map(|(_, versions)| versions))
                .filter(|(id, _)| (start..found.end).contains(&id.revision))
                .map(|(id, value)| (*id, value.is_some()))
                .collect();
            expected.sort();
            assert!(expected.len() <= changes_max);
            assert!(found.changes.iter().map(|entry| (entry.id, entry.is_live)).eq(expected));
        }
    }

    pub(super) fn compare(&self, reader: &EngineReader, random: &mut Rng, keys: usize) {
        let revision = Revision(random.i64(self.compacted.unwrap_or_default().0..=self.revision.0));
        let within = ChangeId { revision: revision.next(), sub: random.u32(..12) };
        for until in [ChangeId::MAX, ChangeId::last_of(revision), within] {
            self.compare_keys(reader, until, &key(random, keys), &key(random, keys));
        }
        self.compare_found_changes(reader, revision.next(), &mut random.clone(), keys);
        let mut records = BTreeMap::new();
        for (key, value) in reader.cursor_at(&[]).unwrap() {
            assert_eq!(reader.get(key).unwrap(), Some(value));
            records.insert(key.to_vec(), value.to_vec());
        }
        assert!(records == self.tables && reader.tables.live_keys == records.len() as u64);

        let compacted = reader.compacted();
        assert!(compacted <= self.compacted);
        let mut kept = Vec::new();
        for versions in self.keys.values() {
            for (number, (id, value)) in versions.iter().enumerate() {
                let next = versions.get(number + 1).map(|(next, _)| next.revision);
                let is_dead = match value {
                    Some(_) => next.is_some() && next <= compacted,
                    None => Some(id.revision) < compacted,
                };
                if !is_dead {
                    kept.push(*id);
                }
            }
        }
        kept.sort();
        let from = ChangeId::first_of(Revision(random.i64(0..=self.revision.0)));
        let changes = reader.changes(from).unwrap().map(|change| change.id);
        assert!(changes.eq(kept.iter().copied().filter(|id| *id >= from)));
        assert_eq!(reader.kept_changes(), kept.len() as u64);
        self.compare_replaced(reader, kept, Revision(random.i64(0..=revision.0)), revision);
    }

    fn compare_replaced(
        &self,
        reader: &EngineReader,
        mut kept: Vec<ChangeId>,
        old: Revision,
        new: Revision,
    ) {
        let pairs = self.keys.values().flat_map(|versions| versions.windows(2));
        let pairs = pairs.filter(|it| it[0].1.is_some() && it[0].0.revision <= old);
        let expected: BTreeSet<_> =
            pairs.filter(|it| it[1].0.revision <= new).map(|it| it[0].0).collect();
        kept.retain(|id| !expected.contains(id));
        let mut replaced = ReplacedVersions::new(old, new);
        while !reader.collect_replaced(&mut replaced, &mut 20_000, |_| 200).unwrap() {}
        let mut changes = reader.changes(ChangeId::default()).unwrap();
        let mut left = Vec::new();
        while changes.peek().unwrap().is_some() {
            if !replaced.skip(&mut changes).unwrap() {
                left.extend(changes.next().map(|change| change.id));
            }
        }
        assert_eq!(left, kept);
    }

    fn compare_keys(&self, reader: &EngineReader, until: ChangeId, from: &[u8], to: &[u8]) {
        let live = self.live(until);
        for (key, id, value) in &live {
            let entry = reader.find(key, until).unwrap().unwrap();
            assert_eq!((entry.id, entry.is_live, entry.payload), (*id, true, metadata(value)));
            assert_eq!(
                reader.change(*id).unwrap().map(|it| (it.key, it.value)),
                Some((*key, *value))
            );
        }
        let ids = |keys: crate::KeyCursor<'_>| -> Vec<ChangeId> {
            keys.filter_map(|(_, entry)| entry).filter(|it| it.is_live).map(|it| it.id).collect()
        };
        let select = |is_in: &dyn Fn(&[u8]) -> bool| -> Vec<ChangeId> {
            live.iter().filter(|(key, ..)| is_in(key)).map(|(_, id, _)| *id).collect()
        };
        assert_eq!(ids(reader.keys_from(from, until).unwrap()), select(&|key| key >= from));
        for to in [Some(to), None] {
            let mut before = ids(reader.keys_before(to, until).unwrap());
            before.reverse();
            assert_eq!(before, select(&|key| to.is_none_or(|to| key < to)));
            let expected = select(&|key| key >= from && to.is_none_or(|to| key < to));
            let mut count = CountProgress::default();
            let steps = std::iter::repeat_with(|| {
                reader.count_at(&mut count, from, to, until, &mut 1).unwrap()
            });
            assert_eq!(steps.take(100_000).flatten().next(), Some(expected.len() as u64));
        }
    }
}

/// Copies `snapshot` to `disk`, and opens it there with the same sizes.
pub(super) fn transfer(snapshot: &EngineSnapshot, disk: &MemoryDisk) -> Engine {
    block_on(async {
        let mut export = EngineExport::new(snapshot).in_chunks_of(8192);
        let mut import = EngineImport::begin(disk.clone()).await.unwrap();
        while let Some(chunk) = export.next_chunk().unwrap() {
            import = import.write(&chunk).await.unwrap();
        }
        import.finish().await.unwrap().install().await.unwrap().with_sizes(snapshot.sizes)
    })
}

fn finish(engine: &mut Engine, job: EngineJob, disk: &impl Disk) {
    let done = block_on(job.run(disk));
    engine.finish(done).unwrap();
}

fn finish_all(engine: &mut Engine, jobs: &mut Vec<EngineJob>, disk: &impl Disk) {
    for job in jobs.drain(..) {
        finish(engine, job, disk);
    }
}

/// The first engine has the first of `sizes`. Each restart goes on to the next, and so reads what
/// other sizes have written.
fn run(seed: u64, sizes: &[EngineSizes]) {
    let mut sizes = sizes.iter().copied().cycle();
    let mut random = Rng::with_seed(seed);
    let disk = MemoryDisk::new(512);
    let random = &mut random;
    let keys = [3, 40, 600][seed as usize % 3];
    let mut engine = Engine::new().with_sizes(sizes.next().unwrap());
    let mut model = Model::default();
    let mut jobs = Vec::new();
    let mut held = (engine.publish(), model.clone());
    let mut earlier = engine.publish();
    for _ in 0..1500 {
        model.change(&mut engine, random, keys);
        match random.u16(..400) {
            0..40 => drop(engine.publish()),
            40..80 => {
                let checkpoint = random.u8(..4) == 0;
                let compacted = model.compacted;
                jobs.extend(engine.next_job(AllowedJobs {
                    checkpoint,
                    compact_until: compacted,
                    merges: true,
                }));
            }
            80..120 if !jobs.is_empty() => {
                finish(&mut engine, jobs.swap_remove(random.usize(..jobs.len())), &disk)
            }
            120..126 => {
                model.compacted = Some(Revision(
                    random.i64(model.compacted.unwrap_or_default().0..=model.revision.0),
                ))
            }
            126..129 => model.compare(&engine, random, keys),
            129 => {
                held.1.compare(&held.0, random, keys);
                held = (engine.publish(), model.clone());
                held.0.check().unwrap();
            }
            130 => engine.set_defragmenting(true),
            131 | 132 => {
                finish_all(&mut engine, &mut jobs, &disk);
                engine = if random.bool() {
                    transfer(&engine.publish(), &disk)
                } else {
                    let job = engine.begin_checkpoint();
                    finish(&mut engine, job, &disk);
                    block_on(crate::open(&disk)).unwrap()
                };
                engine.set_sizes(sizes.next().unwrap());
            }
            133 if random.u8(..4) == 0 => {
                engine.clear_keys();
                model = Model { tables: model.tables, ..Model::default() };
            }
            134 => engine.use_block_checksums(),
            140..143 => earlier = engine.publish(),
            150..190 => {
                let some: Vec<_> = (0..40).map(|_| key(random, keys)).collect();
                let reader: &EngineReader = [&*earlier, &*held.0, &*engine][random.usize(..3)];
                engine.cache_look_ups(
                    reader.look_up(some.iter().map(Vec::as_slice), Residence::Memory).unwrap(),
                );
            }
            _ => {}
        }
    }
    finish_all(&mut engine, &mut jobs, &disk);
    check_defragmentation(&mut engine, &model, &disk);
    model.compare(&engine, random, keys);
    engine.publish().check().unwrap();
}

/// Defragments `engine`, and checks that no garbage is left on the disk.
fn check_defragmentation(engine: &mut Engine, model: &Model, disk: &MemoryDisk) {
    // Conversions would follow the defragmentation, and leave obsolete files of their own.
    engine.plan.tried_conversions.extend(engine.data.file_ids().map(|file| file.number));
    engine.set_defragmenting(true);
    let wanted = AllowedJobs { checkpoint: false, compact_until: model.compacted, merges: true };
    block_on(engine.run_all_jobs(disk, wanted)).unwrap();
    let statistics = engine.statistics();
    assert!(!engine.is_defragmenting() && engine.compacted() == model.compacted);
    assert_eq!((statistics.obsolete_bytes, disk.names().len() as u64), (0, statistics.files + 1));
    assert!(
        statistics.bytes
            <= engine.publish().bytes_without_garbage() * 11 / 10 + 4096 * statistics.files,
        "{statistics:?}"
    );
    // A start computes the size of the records from the segments. It must find what the writes and
    // compactions have counted.
    let view = engine.publish();
    let opened = crate::history::History::from_segments(
        view.history.parts().cloned().collect(),
        0,
        Revision(0),
    );
    assert_eq!(opened.kept_record_bytes, view.history.kept_record_bytes);
}

#[test]
fn the_engine_agrees_with_a_map() {
    let seeds = std::env::var("URD_SEEDS").map_or(12, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        run(seed, &[EngineSizes::SMALL]);
    }
}

#[test]
fn the_data_do_not_depend_on_the_sizes() {
    let smallest = EngineSizes {
        buffer_entries: 1,
        table_buffer_entries: 1,
        merge_at_once_bytes: 0,
        merge_step_bytes: 0,
        merge_start_steps: 0,
        memory_segment_bytes: 1,
        file_segment_bytes: 1,
        compaction_changes: 1,
        compaction_wait: Duration::MAX,
        write_bytes: 4096,
        sync_bytes: 0,
        steps_per_cancel_check: 1,
        load_bytes: 1,
    };
    run(1, &[smallest, EngineSizes::PRODUCTION, EngineSizes::SMALL]);
    run(2, &[EngineSizes::PRODUCTION, smallest]);
}

#[test]
fn a_compaction_that_waits_for_the_disk_may_stop_at_any_revision() {
    run(3, &[EngineSizes { compaction_wait: Duration::ZERO, ..EngineSizes::SMALL }]);
}
