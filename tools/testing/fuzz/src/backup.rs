//! Target `backup`: a database of etcd that was edited before it is restored.
//!
//! Without edits, the restored store must be the original one. Otherwise the restore can fail, or
//! return another store.

use bytes::BytesMut;
use urd_base::history::{ClusterHistory, Origin, Timeline};
use urd_base::ids::Revision;
use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::export::ExportPlan;
use urd_formats::etcd::restore;
use urd_formats::etcd::snapshot::{DatabaseStatus, verify};
use urd_store::Store;

use super::edits::{EditedFile, Edits, FileTarget};
use super::{FuzzOutcome, samples};

const PAGE_BYTES: usize = 4096;
/// In a meta page: the offset and length of the part that the checksum covers. The checksum
/// follows.
const META_BEGIN: usize = 16;
const META_CHECKED: usize = 56;
/// Elements of a page near which there are edits.
const ELEMENTS_MAX: usize = 40;

pub struct BackupSample {
    file: EditedFile,
    /// Result of `HashKV` for the original store.
    hash: u32,
}

/// Creates the files that inputs edit.
pub fn target() -> FileTarget<BackupSample> {
    FileTarget {
        name: "backup",
        about: "edits of a database of etcd: which file, flags (1: correct checksums), then 12 bytes for each edit",
        sets: [0, 30, 300].map(write).into(),
        run,
    }
}

fn run(set: &BackupSample, edits: &Edits<'_>) -> FuzzOutcome {
    let mut files = vec![set.file.clone()];
    edits.apply(&mut files, |file| places(&file.bytes));
    let mut outcome = FuzzOutcome::default();
    let Some(mut file) = files.into_iter().next() else { return outcome };
    let is_whole = file == set.file;
    if edits.fixes_checksums {
        fix_checksums(&mut file.bytes);
    }
    match restored(file.bytes, &mut outcome) {
        Ok(store) => {
            let faults = store.check();
            if let Some(fault) = faults.first() {
                outcome.text(fault);
            }
            if is_whole {
                assert!(faults.is_empty(), "the restored store is inconsistent: {faults:?}");
                let found = store
                    .view()
                    .hash_kv(Revision(0))
                    .expect("the files are sound")
                    .expect("the newest revision")
                    .hash;
                assert_eq!(found, set.hash, "the restored store has other contents");
            }
        }
        Err(error) => {
            assert!(!is_whole, "cannot restore the original file: {error}");
            outcome.text(&error);
        }
    }
    outcome
}

fn restored(
    bytes: Vec<u8>,
    outcome: &mut FuzzOutcome,
) -> Result<Store, urd_formats::etcd::EtcdFileError> {
    let database = Database::from_bytes(bytes)?;
    if let Err(error) = verify(&database) {
        outcome.text(&error);
    }
    match DatabaseStatus::of(&database) {
        Ok(status) => outcome.count("keys", status.total_key as usize),
        Err(error) => outcome.text(&error),
    }
    let mut store = restore::read(&database)?;
    urd_formats::etcd::history::restore(&database, &mut store)?;
    assert_eq!(store.engine().check(), Ok(()));
    Ok(store)
}

fn write(entries: usize) -> BackupSample {
    let mut store = Store::new();
    samples::fill(&mut store, entries);
    store
        .restore_history(&ClusterHistory::new(Origin(1), Timeline(2)))
        .expect("the files are sound");
    let view = store.publish();
    let hash =
        view.hash_kv(Revision(0)).expect("the files are sound").expect("the newest revision").hash;
    let mut plan = ExportPlan::new(view);
    while !plan.step(usize::MAX / 2).expect("the files are sound") {}
    let mut export = plan.finish();
    let mut bytes = BytesMut::new();
    while export.next_bytes().is_some() {
        export.write_next(&mut bytes).expect("the files are sound");
    }
    BackupSample { file: EditedFile { name: "backup.db".to_owned(), bytes: bytes.to_vec() }, hash }
}

/// Returns the offsets of pages, elements, keys and values.
fn places(bytes: &[u8]) -> Vec<usize> {
    let mut places = Vec::new();
    for (nth, page) in bytes.chunks(PAGE_BYTES).enumerate() {
        let begin = nth * PAGE_BYTES;
        places.push(begin);
        let count = page.get(10..12).map_or(0, |it| usize::from(it[0]) | usize::from(it[1]) << 8);
        for element in (1..=count.min(ELEMENTS_MAX)).map(|nth| nth * 16) {
            places.push(begin + element);
            let position = page.get(element + 4..).and_then(|it| it.first_chunk::<4>());
            let position = position.map_or(0, |it| u32::from_le_bytes(*it) as usize);
            places.push((begin + element).saturating_add(position).min(bytes.len()));
        }
    }
    places
}

/// Corrects the checksums of both meta pages.
fn fix_checksums(bytes: &mut [u8]) {
    for page in bytes.chunks_mut(PAGE_BYTES).take(2) {
        let Some(meta) = page.get_mut(META_BEGIN..META_BEGIN + META_CHECKED + 8) else { continue };
        let (checked, sum) = meta.split_at_mut(META_CHECKED);
        let hash = checked.iter().fold(0xCBF2_9CE4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3)
        });
        sum.copy_from_slice(&hash.to_le_bytes());
    }
}
