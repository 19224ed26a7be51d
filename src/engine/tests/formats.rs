//! Both formats: their verification on every read, and the step from one to the other.

use std::os::unix::fs::FileExt;

use fastrand::Rng;
use futures_lite::future::block_on;
use urd_base::ids::Revision;
use urd_wal::disk::Disk;
use urd_wal::disk::memory::MemoryDisk;
use urd_wal::disk::plain::PlainDisk;

use super::model::{Model, transfer};
use super::open_small;
use crate::{
    AllowedJobs, CHECKPOINT_FILE, ChangeId, ChangeQuery, Checked, CountProgress, Engine,
    EngineExport, EngineReader, Residence, is_data_file, manifest,
};

const KEYS: usize = 600;
const CHECKPOINT: AllowedJobs =
    AllowedJobs { checkpoint: true, compact_until: None, merges: false };

/// Adds three runs to each index.
fn fill(engine: &mut Engine, model: &mut Model, disk: &impl Disk, random: &mut Rng) {
    for _ in 0..3 {
        (0..70).for_each(|_| model.change(engine, random, KEYS));
        block_on(engine.run_all_jobs(disk, CHECKPOINT)).unwrap();
    }
}

type Read = Box<dyn Fn(&EngineReader) -> Checked<String>>;

/// Every kind of read. Each fails by itself, so that it cannot hide another one's wrong result.
fn reads(intact: &EngineReader) -> Vec<Read> {
    let text = |it: &dyn std::fmt::Debug| format!("{it:?}");
    let changes = intact.changes(ChangeId::default()).unwrap();
    let changes: Vec<_> = changes.map(|it| (it.id, it.key.to_vec())).collect();
    let mut reads: Vec<Read> = Vec::new();
    for (id, key) in changes.iter().cloned() {
        reads.push(Box::new(move |reader| Ok(text(&reader.change(id)?.map(|it| it.key.len())))));
        reads.push(Box::new(move |reader| Ok(text(&reader.changes(id)?.peek()?))));
        reads.push(Box::new(move |reader| Ok(text(&reader.find(&key, id)?.map(|it| it.id)))));
    }
    for (id, key) in changes.into_iter().step_by(20) {
        let with_key = |read: fn(&EngineReader, &[u8], ChangeId) -> Checked<String>| -> Read {
            let key = key.clone();
            Box::new(move |reader| read(reader, &key, id))
        };
        reads.push(with_key(|reader, key, id| {
            let (mut progress, mut budget) = (CountProgress::default(), usize::MAX);
            Ok(format!("{:?}", reader.count_at(&mut progress, key, None, id, &mut budget)?))
        }));
        reads.push(with_key(|reader, key, id| first_keys(reader.keys_from(key, id)?)));
        reads.push(with_key(|reader, key, id| first_keys(reader.keys_before(Some(key), id)?)));
        reads.push(with_key(|reader, first_key, id| {
            let (last_key, revisions) = (std::ops::Bound::Unbounded, id.revision..Revision::MAX);
            let query = ChangeQuery { first_key, last_key, revisions, changes_max: 20 };
            Ok(format!("{:?}", reader.find_changes(&query)?.map(|it| it.end)))
        }));
        reads.push(with_key(|reader, key, id| {
            // As the writer reads: by a look-up that was made in advance.
            let mut engine = Engine::from_data(reader.clone_for_readers(), u64::MAX);
            engine.cache_look_ups(reader.look_up([key].into_iter(), Residence::Memory)?);
            Ok(format!("{id:?} {:?}", engine.look_up_for_write(key)?.1))
        }));
    }
    for (key, _) in intact.cursor_at(&[]).unwrap() {
        let key = key.to_vec();
        reads.push(Box::new(move |reader| Ok(text(&reader.get(&key)?.map(crc32fast::hash)))));
    }
    reads
}

fn first_keys(mut cursor: crate::KeyCursor<'_>) -> Checked<String> {
    let keys = (0..20)
        .map(|_| Ok(cursor.try_next(None)?.map(|(key, it)| (key.len(), it.map(|it| it.id)))));
    Ok(format!("{:?}", keys.collect::<Checked<Vec<_>>>()?))
}

#[test]
fn a_bit_that_flips_in_a_mapped_file_never_changes_a_result() {
    for has_block_checksums in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let disk = PlainDisk::open(directory.path()).unwrap();
        let random = &mut Rng::with_seed(11);
        let mut engine = open_small(&disk).unwrap();
        if has_block_checksums {
            engine.use_block_checksums();
        }
        fill(&mut engine, &mut Model::default(), &disk, random);
        let snapshot = engine.publish();
        let reads = reads(&snapshot);
        let expected: Vec<_> = reads.iter().map(|read| read(&snapshot).unwrap()).collect();
        let mut failed_by_kind = std::collections::BTreeMap::new();
        for (file, blob) in
            snapshot.files().iter().filter(|it| is_data_file(&it.name)).filter_map(|file| {
                let is_it = |blob: &&crate::blob::Blob| {
                    blob.file_id()
                        .is_some_and(|id| file.name.starts_with(&format!("{:016x}", id.number)))
                };
                Some((file, snapshot.blobs().find(is_it)?))
            })
        {
            let writer =
                std::fs::File::options().write(true).open(directory.path().join(&file.name));
            let writer = writer.unwrap();
            // Slots, roots and filters are at the end, and leaves begin with their slots.
            let is_history = file.name.ends_with("history");
            let run = snapshot.keys.runs.iter().find(|run| run.blob.file_id() == blob.file_id());
            let older = run.map(|run| run.footer.older).filter(|tree| tree.entry_count > 0);
            assert_eq!(older.is_some(), has_block_checksums && run.is_some());
            for flip in 0..if is_history { 3 } else { 30 + 10 * u32::from(older.is_some()) } {
                let offset = match flip % 3 {
                    _ if flip >= 30 => older.unwrap().root_offset as usize + random.usize(..200),
                    0 => random.usize(..blob.len()),
                    1 => random.usize(blob.len().saturating_sub(300)..blob.len()),
                    _ => {
                        (random.usize(..blob.len()) / 4096 * 4096 + random.usize(..300))
                            % blob.len()
                    }
                };
                let byte = blob.raw_bytes()[offset];
                writer.write_all_at(&[byte ^ 1 << random.u8(..8)], offset as u64).unwrap();
                for (read, expected) in reads.iter().zip(&expected) {
                    match read(&snapshot) {
                        Ok(result) => assert_eq!(result, *expected, "{} at {offset}", file.name),
                        Err(damage) => *failed_by_kind.entry(damage.what.clone()).or_insert(0) += 1,
                    }
                }
                writer.write_all_at(&[byte], offset as u64).unwrap();
            }
        }
        let kinds =
            if has_block_checksums { &["block", "filter", "record"][..] } else { &["page"] };
        for kind in kinds {
            let what = format!("the {kind} checksum does not match");
            assert!(failed_by_kind.contains_key(&what[..]), "{failed_by_kind:?}");
        }
    }
}

#[test]
fn files_keep_the_old_format_until_the_new_one_is_allowed_and_are_then_converted() {
    let disk = MemoryDisk::new(512);
    let random = &mut Rng::with_seed(12);
    let (mut engine, mut model) = (open_small(&disk).unwrap(), Model::default());
    let salts = |engine: &Engine| {
        let runs = engine.keys.runs.iter().chain(&engine.tables.runs).map(|run| run.salt);
        runs.chain(engine.history.parts().map(|part| part.segment.salt)).collect::<Vec<_>>()
    };
    let formats = |engine: &mut Engine| {
        let chunk = EngineExport::new(&engine.publish()).next_chunk().unwrap().unwrap();
        (manifest::format(&disk.bytes(CHECKPOINT_FILE)), chunk[8])
    };
    fill(&mut engine, &mut model, &disk, random);
    block_on(engine.run_all_jobs(&disk, AllowedJobs { merges: true, ..CHECKPOINT })).unwrap();
    assert_eq!(formats(&mut engine), (Some(4), 4));
    assert!(salts(&engine).iter().all(Option::is_none));

    let bytes_in_use = engine.bytes_in_use();
    engine.use_block_checksums();
    block_on(engine.run_all_jobs(&disk, CHECKPOINT)).unwrap();
    let mut engine = transfer(&open_small(&disk).unwrap().snapshot(), &disk);
    assert_eq!(formats(&mut engine), (Some(5), 5));
    block_on(engine.run_all_jobs(&disk, AllowedJobs { merges: true, ..CHECKPOINT })).unwrap();
    assert!(salts(&engine).iter().all(Option::is_some));
    block_on(engine.run_all_jobs(&disk, CHECKPOINT)).unwrap();
    let engine = open_small(&disk).unwrap();
    assert_eq!(engine.bytes_in_use(), bytes_in_use);
    engine.check().unwrap();
    model.compare(&engine, random, KEYS);
}

#[test]
fn a_conversion_that_does_not_fit_is_dropped() {
    let disk = MemoryDisk::new(512);
    let random = &mut Rng::with_seed(13);
    let (mut engine, mut model) = (open_small(&disk).unwrap(), Model::default());
    fill(&mut engine, &mut model, &disk, random);
    let merges = AllowedJobs { merges: true, ..AllowedJobs::default() };
    block_on(engine.run_all_jobs(&disk, merges)).unwrap();
    disk.set_capacity(0);
    engine.use_block_checksums();
    block_on(engine.run_all_jobs(&disk, merges)).unwrap();
    assert_eq!(engine.plan.tried_conversions.len() as u64, engine.statistics().files);
    model.compare(&engine, random, KEYS);
}

#[test]
fn a_conversion_that_meets_damage_is_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let disk = PlainDisk::open(directory.path()).unwrap();
    let mut engine = open_small(&disk).unwrap();
    fill(&mut engine, &mut Model::default(), &disk, &mut Rng::with_seed(14));
    let merges = AllowedJobs { merges: true, ..AllowedJobs::default() };
    block_on(engine.run_all_jobs(&disk, merges)).unwrap();
    for file in engine.publish().files().iter().filter(|it| it.name.ends_with("history")) {
        let writer = std::fs::File::options().write(true).open(directory.path().join(&file.name));
        writer.unwrap().write_all_at(b"damage", 0).unwrap();
    }
    engine.use_block_checksums();
    block_on(engine.run_all_jobs(&disk, merges)).unwrap();
    assert!(engine.history.frozen.iter().any(|part| part.segment.salt.is_none()));
    assert!(engine.keys.runs.iter().all(|run| run.salt.is_some()));
    assert!(engine.check().is_err());
}

#[test]
fn the_length_of_the_live_keys_is_stored_in_format_5_and_bounded_in_format_4() {
    for has_format_5 in [false, true] {
        let disk = MemoryDisk::new(4096);
        let mut engine = open_small(&disk).unwrap();
        if has_format_5 {
            engine.use_block_checksums();
        }
        fill(&mut engine, &mut Model::default(), &disk, &mut Rng::with_seed(1));
        let snapshot = engine.publish();
        let keys = snapshot.keys_from(&[], ChangeId::MAX).unwrap();
        let live_keys = keys.filter(|(_, entry)| entry.is_some_and(|it| it.is_live));
        let bytes: u64 = live_keys.map(|(key, _)| key.len() as u64).sum();
        assert!(bytes > 0 && snapshot.keys.live_key_bytes == bytes);
        let reopened = open_small(&disk).unwrap().publish();
        let expected = if has_format_5 { bytes } else { snapshot.history.key_bytes() };
        assert_eq!(reopened.keys.live_key_bytes, expected);
    }
}
