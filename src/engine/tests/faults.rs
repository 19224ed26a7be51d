//! Power cuts, a full disk and damaged bytes.

use std::io::Read;

use fastrand::Rng;
use futures_lite::future::{block_on, poll_once};
use urd_base::ids::Revision;
use urd_wal::disk::memory::{MemoryDisk, Survival};

use super::model::{Model, transfer};
use super::{open_small, small_engine};
use crate::blob::{FileChecksummer, PAGE_BYTES};
use crate::scrub::verify_file;
use crate::{
    AllowedJobs, Checked, Engine, EngineError, EngineExport, EngineImport, EngineSizes, JobKind,
    Replacements, StoreSalvage, has_trailer,
};

const KEYS: usize = 30;

/// Changes data and runs jobs until the power is cut. Returns the data of the last durable
/// checkpoint and of the one under way.
fn until_crash(disk: &MemoryDisk, rounds: usize) -> ([Model; 2], Vec<JobKind>) {
    let mut engine = small_engine();
    let mut model = Model::default();
    let mut random = Rng::with_seed(7);
    let mut durable = Model::default();
    let mut kinds = Vec::new();
    for round in 0..rounds {
        for _ in 0..12 {
            model.change(&mut engine, &mut random, KEYS);
        }
        if round % 3 == 2 {
            model.compacted = Some(Revision(model.revision.0 - 5));
        }
        let mut wanted =
            AllowedJobs { checkpoint: true, compact_until: model.compacted, merges: true };
        while let Some(job) = engine.next_job(wanted) {
            let kind = job.kind();
            let Some(done) = block_on(poll_once(job.run(disk))) else {
                return ([durable, model], kinds);
            };
            engine.finish(done).unwrap();
            kinds.push(kind);
            if kind == JobKind::Checkpoint {
                durable = model.clone();
                wanted.checkpoint = false;
            }
        }
    }
    ([durable, model], kinds)
}

fn has_either(engine: &Engine, models: &[Model]) -> bool {
    engine.check().unwrap();
    let compare = |model: &Model| model.compare(engine, &mut Rng::with_seed(1), KEYS);
    let last = engine
        .changes(crate::ChangeId::default())
        .unwrap()
        .last()
        .map_or(Revision(0), |it| it.id.revision);
    models.iter().rfind(|model| model.revision == last).map(compare).is_some()
}

#[test]
fn a_power_cut_at_any_step_leaves_a_checkpoint() {
    let whole = MemoryDisk::new(512);
    let (_, kinds) = until_crash(&whole, 9);
    assert!(
        [JobKind::Compaction, JobKind::Merge, JobKind::Rewrite]
            .iter()
            .all(|kind| kinds.contains(kind))
    );
    for step in 0..whole.operations() {
        let disk = MemoryDisk::new(512);
        disk.crash_at(step);
        let (models, _) = until_crash(&disk, 9);
        let survival = Survival::ALL[step as usize % Survival::ALL.len()];
        // Any subset of the names that are not synced may survive.
        for seed in 0..16 {
            block_on(crate::read(&disk.after_crash(Survival::WholeWrites, step << 8 | seed)))
                .unwrap();
        }
        // A start after a kill deletes files, and the power is cut after that.
        let killed = disk.after_kill(step);
        open_small(&killed).unwrap();
        for after in
            [disk.after_crash(survival, step), killed.after_crash(Survival::WholeWrites, step)]
        {
            let engine = open_small(&after).unwrap();
            assert!(has_either(&engine, &models), "step {step}");
            let statistics = engine.statistics();
            assert!(
                after.names().len() as u64 == statistics.files + 1 || statistics.checkpoint == 0,
                "{step}"
            );
        }
    }
}

#[test]
fn a_power_cut_in_a_transfer_leaves_the_old_data_or_the_new() {
    let source = MemoryDisk::new(512);
    let target = MemoryDisk::new(512);
    let models = [until_crash(&source, 3).0[0].clone(), until_crash(&target, 1).0[0].clone()];
    let snapshot = open_small(&source).unwrap().snapshot();
    for step in 0.. {
        let disk = target.copy();
        let mut export = EngineExport::new(&snapshot);
        disk.crash_at(step);
        let installed = block_on(poll_once(async {
            let mut import = EngineImport::begin(disk.clone()).await.unwrap();
            while let Some(chunk) = export.next_chunk().unwrap() {
                import = import.write(&chunk).await.unwrap();
            }
            import.finish().await.unwrap().install().await.unwrap();
        }));
        let engine = open_small(&disk.after_crash(Survival::Sectors, step)).unwrap();
        assert!(has_either(&engine, &models[..if installed.is_some() { 1 } else { 2 }]), "{step}");
        if installed.is_some() {
            return;
        }
    }
}

/// Returns the number of chunks that were sent.
async fn transfer_with_offer(
    source: &Engine,
    disk: &MemoryDisk,
    has_reply: bool,
) -> Result<usize, EngineError> {
    let mut export = EngineExport::new(&source.snapshot()).with_offer();
    let mut import = EngineImport::begin(disk.clone()).await?;
    let mut chunks = 0;
    while let Some(chunk) = export.next_chunk()? {
        import = import.write(&chunk).await?;
        if has_reply {
            export.take_reply(&import.reply());
        }
        chunks += 1;
    }
    import.finish().await?.install().await?;
    Ok(chunks)
}

#[test]
fn a_transfer_uses_the_files_of_an_interrupted_one() {
    let [source, other, target] = [3, 2, 1].map(|rounds| {
        let disk = MemoryDisk::new(512);
        let model = until_crash(&disk, rounds).0[0].clone();
        (open_small(&disk).unwrap(), [model], disk)
    });
    let mut fewest_chunks = usize::MAX;
    for step in 0.. {
        let disk = target.2.copy();
        disk.crash_at(step);
        if block_on(poll_once(transfer_with_offer(&source.0, &disk, true))).is_some() {
            break;
        }
        for ((sender, model, _), has_reply) in [(&source, true), (&source, false), (&other, true)] {
            for disk in [disk.after_kill(step), disk.after_crash(Survival::Sectors, step)] {
                open_small(&disk).unwrap();
                let chunks = block_on(transfer_with_offer(sender, &disk, has_reply)).unwrap();
                fewest_chunks = fewest_chunks.min(chunks);
                let engine = open_small(&disk).unwrap();
                assert!(has_either(&engine, model), "{step}");
                assert_eq!(disk.names().len() as u64, engine.statistics().files + 1, "{step}");
            }
        }
    }
    assert_eq!(fewest_chunks, 2, "the offer and the manifest");
}

#[test]
fn a_full_disk_loses_nothing() {
    let disk = MemoryDisk::new(512);
    let random = &mut Rng::with_seed(3);
    let mut engine = small_engine();
    let mut model = Model::default();
    let mut refused = 0;
    for round in 0..60 {
        for _ in 0..10 {
            model.change(&mut engine, random, KEYS);
        }
        model.compacted = Some(model.revision);
        let used: usize = disk.names().iter().map(|name| disk.bytes(name).len()).sum();
        disk.set_capacity(if round == 59 { u64::MAX } else { used as u64 + random.u64(..60_000) });
        let wanted = AllowedJobs { checkpoint: true, compact_until: model.compacted, merges: true };
        match block_on(engine.run_all_jobs(&disk, wanted)) {
            Err(EngineError::Full { .. }) => refused += 1,
            settled => settled.unwrap(),
        }
        model.compare(&engine, random, KEYS);
    }
    assert!(refused > 5);
    model.compare(&open_small(&disk).unwrap(), random, KEYS);
}

#[test]
fn a_checkpoint_that_meets_a_full_disk_leaves_no_files() {
    let disk = MemoryDisk::new(512);
    let random = &mut Rng::with_seed(3);
    let mut engine = open_small(&disk).unwrap();
    let mut model = Model::default();
    for _ in 0..50 {
        model.change(&mut engine, random, KEYS);
    }
    let before = disk.names();
    let wanted = AllowedJobs { checkpoint: true, ..AllowedJobs::default() };
    for pages in 0.. {
        disk.set_capacity(pages * 4096);
        match block_on(engine.run_all_jobs(&disk, wanted)) {
            Err(EngineError::Full { .. }) => assert_eq!(disk.names(), before, "with {pages} pages"),
            settled => {
                settled.unwrap();
                assert!(pages > 2, "no attempt has failed after its first file");
                break;
            }
        }
    }
    model.compare(&open_small(&disk).unwrap(), random, KEYS);
}

#[test]
fn a_flipped_bit_is_found_and_never_copied() {
    let disk = MemoryDisk::new(512);
    let random = &mut Rng::with_seed(5);
    let ([model, _], _) = until_crash(&disk, 5);
    for _ in 0..150 {
        let damaged = disk.copy();
        let names = disk.names();
        let name = &names[random.usize(..names.len())];
        let bytes = disk.bytes(name);
        let body = u64::from_le_bytes(bytes[bytes.len() - 16..][..8].try_into().unwrap());
        damaged.corrupt(name, random.usize(..body as usize), 1 << random.u8(..8));
        let Ok(mut engine) = open_small(&damaged) else { continue };
        assert!(engine.check().unwrap_err().file == *name);
        let mut export = EngineExport::new(&engine.snapshot());
        assert!(std::iter::from_fn(|| export.next_chunk().transpose()).any(|chunk| chunk.is_err()));
        engine.set_defragmenting(true);
        let wanted =
            AllowedJobs { checkpoint: false, compact_until: model.compacted, merges: true };
        // The jobs fail, or skip the damaged bytes, or leave them where they are.
        if block_on(engine.run_all_jobs(&damaged, wanted)).is_ok()
            && engine.publish().check().is_ok()
        {
            model.compare(&engine, random, KEYS);
        }
    }
}

/// Verifies `file` in pieces that are not whole pages, and returns its fingerprint.
fn scrub(mut file: &[u8]) -> Checked<u32> {
    let last = &file[file.len() - PAGE_BYTES..];
    verify_file("file", last, |out| file.by_ref().take(5000).read_to_end(out))
}

#[test]
fn a_scrub_accepts_a_sound_file_and_finds_a_flipped_bit_in_any_part() {
    let body_bytes = 2 * PAGE_BYTES + 100;
    let mut checksummer = FileChecksummer::default();
    let file = checksummer.finish(vec![7; body_bytes]);
    assert_eq!(scrub(&file).unwrap(), checksummer.fingerprint);
    assert!(has_trailer(&file) && !has_trailer(&file[..PAGE_BYTES]));
    let body = [0, PAGE_BYTES, body_bytes - 1];
    let checksums_and_padding = body_bytes..body_bytes + 16;
    let trailer = file.len() - 16..file.len();
    for offset in body.into_iter().chain(checksums_and_padding).chain(trailer) {
        let mut damaged = file.clone();
        damaged[offset] ^= 1;
        assert!(scrub(&damaged).is_err(), "offset {offset}");
    }
}

#[test]
fn a_salvage_needs_no_file_of_keys_and_can_be_read_before_it_is_installed() {
    let disk = MemoryDisk::new(512);
    let random = &mut Rng::with_seed(5);
    let ([model, _], _) = until_crash(&disk, 5);
    for name in disk.names().iter().filter(|name| name.ends_with(".keys")) {
        disk.put(name, Vec::new());
    }
    let salvage = block_on(StoreSalvage::open(&disk)).unwrap();
    assert_eq!(salvage.missing().unwrap(), []);
    let staged = block_on(salvage.rebuild(&disk, Replacements::new(), EngineSizes::SMALL)).unwrap();
    model.compare(&block_on(staged.open_staged()).unwrap(), random, KEYS);
    assert!(block_on(crate::read(&disk)).is_err(), "the damaged checkpoint is still in place");
    model.compare(&block_on(staged.install()).unwrap(), random, KEYS);
}

#[test]
fn a_value_that_was_read_before_is_verified_again() {
    let directory = tempfile::tempdir().unwrap();
    let disk = urd_wal::disk::plain::PlainDisk::open(directory.path()).unwrap();
    let mut engine = small_engine();
    let id = crate::ChangeId::first_of(Revision(2));
    engine.put(engine.look_up_for_write(b"key").unwrap().0, id, b"key", b"", b"a value");
    block_on(
        engine.run_all_jobs(&disk, AllowedJobs { checkpoint: true, ..AllowedJobs::default() }),
    )
    .unwrap();
    assert_eq!(engine.change(id).unwrap().unwrap().value, b"a value");
    let path = directory.path().join("0000000000000000.history");
    let file = std::fs::File::options().write(true).open(path).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"x", 12).unwrap();
    assert!(engine.change(id).is_err());
}

/// Another member may send any bytes with valid checksums.
#[test]
fn data_that_pass_the_check_can_be_read_and_merged() {
    let disk = MemoryDisk::new(512);
    let random = &mut Rng::with_seed(9);
    let ([model, _], _) = until_crash(&disk, 4);
    let rounds = std::env::var("URD_SEEDS").map_or(4, |seeds| seeds.parse().unwrap()) * 100;
    for _ in 0..rounds {
        let forged = disk.copy();
        let names = disk.names();
        let name = &names[random.usize(..names.len())];
        let bytes = disk.bytes(name);
        let trailer = &bytes[bytes.len() - 16..];
        let mut body =
            bytes[..u64::from_le_bytes(trailer[..8].try_into().unwrap()) as usize].to_vec();
        let near_end = body.len().saturating_sub(200) * random.usize(..2);
        let offset = random.usize(near_end..body.len());
        body[offset] = [0, 255, random.u8(..), body[offset] ^ 1][random.usize(..4)];
        let mut file = FileChecksummer::default().finish(body);
        file.splice(file.len() - 16.., trailer.iter().copied());
        forged.put(name, file);
        let Ok(mut engine) = open_small(&forged) else { continue };
        if engine.check().is_ok() {
            engine.set_defragmenting(true);
            let wanted = AllowedJobs {
                checkpoint: false,
                compact_until: Some(model.revision),
                merges: true,
            };
            block_on(engine.run_all_jobs(&forged, wanted)).unwrap();
            transfer(&engine.publish(), &MemoryDisk::new(512));
        }
    }
}
