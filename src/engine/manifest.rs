//! The manifest: the list of a checkpoint's files, with the bitmaps of dead records.

use std::sync::Arc;

use urd_base::ids::Revision;
use urd_base::numbers::{ByteReader, NUMBER_LIMIT, put_numbers};

use crate::blob::{Blob, FileChecksummer, FileId};
use crate::blocks::FileFormat;
use crate::damage::{Checked, Damage};
use crate::history::{DeadRecords, History, HistoryPart, Segment};
use crate::index::Index;
use crate::output::FileRole;
use crate::reader::EngineReader;
use crate::run::Run;
use crate::sizes::EngineSizes;

/// The first bytes of a checkpoint file, in all formats.
pub(crate) const MAGIC: [u8; 8] = *b"urd-tree";

#[derive(Clone)]
pub(crate) struct ListedFile {
    pub(crate) role: FileRole,
    pub(crate) id: FileId,
    pub(crate) dead: Option<Arc<DeadRecords>>,
}

#[derive(Clone, Default)]
pub(crate) struct Manifest {
    /// Grouped by role, and oldest first within each role.
    pub(crate) files: Vec<ListedFile>,
    /// The checkpoint's sequence number within its directory.
    pub(crate) checkpoint_number: u64,
    /// No listed file has a later one.
    pub(crate) format: FileFormat,
    compacted_before: Revision,
    kept_bytes: u64,
    table_bytes: u64,
    /// Format 4 does not record it.
    live_key_bytes: Option<u64>,
}

/// The format version in the first bytes of a checkpoint file. `None` without the magic bytes.
pub(crate) fn format(beginning: &[u8]) -> Option<u32> {
    ByteReader { unread: beginning.strip_prefix(&MAGIC)? }.u32()
}

impl Manifest {
    /// Runs and segments that are only in memory are left out.
    pub(crate) fn of(data: &EngineReader) -> Self {
        let segments =
            data.history.parts().map(|it| (FileRole::History, &it.segment.blob, &it.dead));
        let keys = data.keys.runs.iter().map(|run| (FileRole::Keys, &run.blob, &None));
        let tables = data.tables.runs.iter().map(|run| (FileRole::Tables, &run.blob, &None));
        let files = segments.chain(keys).chain(tables).filter_map(|(role, blob, dead)| {
            Some(ListedFile { role, id: blob.file_id()?, dead: dead.clone() })
        });
        // A checkpoint sets its own number afterwards. An exported snapshot keeps the number 1.
        Self {
            files: files.collect(),
            checkpoint_number: 1,
            format: data.format,
            compacted_before: data.history.compacted_before,
            kept_bytes: data.history.kept_bytes,
            table_bytes: data.table_bytes,
            live_key_bytes: Some(data.keys.live_key_bytes),
        }
    }

    /// Lists a file as the newest of its role.
    pub(crate) fn add(&mut self, role: FileRole, id: FileId) {
        let position = self.files.partition_point(|listed| listed.role <= role);
        self.files.insert(position, ListedFile { role, id, dead: None });
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut body = [&MAGIC[..], &(self.format as u32).to_le_bytes()].concat();
        let file_count = self.files.len() as u64;
        put_numbers(
            &mut body,
            &[
                self.checkpoint_number,
                self.compacted_before.0.cast_unsigned(),
                self.kept_bytes,
                self.table_bytes,
                file_count,
            ],
        );
        for ListedFile { role, id, dead } in &self.files {
            let dead = dead.clone().unwrap_or_default();
            let bitmap_words = dead.bits.len() as u64;
            put_numbers(
                &mut body,
                &[
                    *role as u64,
                    id.number,
                    id.bytes,
                    id.fingerprint.into(),
                    dead.bytes,
                    bitmap_words,
                ],
            );
            put_numbers(&mut body, &dead.bits);
        }
        if self.format == FileFormat::BlockChecksums {
            put_numbers(&mut body, &[self.live_key_bytes.unwrap_or(NUMBER_LIMIT - 1)]);
        }
        FileChecksummer::default().finish(body)
    }

    pub(crate) fn decode(blob: &Blob) -> Checked<Self> {
        let body = blob.read(0..blob.len())?;
        // Encode the manifest again and compare the bytes, to verify the magic bytes, the format
        // and the length, as well as the padding and the trailer, which no page checksum covers.
        match Self::decode_body(body) {
            Some(manifest) if manifest.encode() == blob.raw_bytes() => Ok(manifest),
            _ => Err(blob.damage(0, "the list of files is invalid")),
        }
    }

    fn decode_body(body: &[u8]) -> Option<Self> {
        let mut input = ByteReader { unread: body.get(MAGIC.len()..)? };
        let format = FileFormat::from_number(input.u32()?)?;
        let [checkpoint_number, compacted_before, kept_bytes, table_bytes, file_count] =
            input.numbers()?;
        let files = (0..file_count).map(|_| decode_file(&mut input)).collect::<Option<Vec<_>>>()?;
        let live_key_bytes =
            if format == FileFormat::BlockChecksums { Some(input.u64()?) } else { None };
        let largest_counter =
            checkpoint_number.max(compacted_before).max(kept_bytes).max(table_bytes);
        if largest_counter >= NUMBER_LIMIT || !files.is_sorted_by_key(|file| file.role) {
            return None;
        }
        let compacted_before = Revision(compacted_before.cast_signed());
        Some(Self {
            files,
            checkpoint_number,
            format,
            compacted_before,
            kept_bytes,
            table_bytes,
            live_key_bytes,
        })
    }

    /// Builds a reader from `blobs`, the files that this manifest lists. `manifest_blob` is the
    /// manifest's file, for error messages. Skips a damaged file if `on_damage` returns `Ok`.
    pub(crate) fn assemble(
        &self,
        manifest_blob: &Blob,
        blobs: Vec<Blob>,
        mut on_damage: impl FnMut(Box<Damage>) -> Checked<()>,
    ) -> Checked<EngineReader> {
        let mut parsed = ParsedFiles::default();
        for (listed, blob) in self.files.iter().zip(blobs) {
            if let Err(damage) = parsed.add(listed, blob) {
                on_damage(damage)?;
            }
        }
        // Runs that delete more keys than they create show that an earlier run is missing.
        let build_index = |runs| {
            Index::from_runs(runs).ok_or_else(|| manifest_blob.damage(0, "a run is missing"))
        };
        let mut data = EngineReader {
            keys: build_index(parsed.keys)?,
            tables: build_index(parsed.tables)?,
            history: History::from_segments(parsed.history, self.kept_bytes, self.compacted_before),
            table_bytes: self.table_bytes,
            expects_scattered_reads: Arc::default(),
            sizes: EngineSizes::default(),
            format: self.format,
        };
        data.keys.live_key_bytes = self.live_key_bytes.unwrap_or(u64::MAX);
        data.bound_live_key_bytes();
        Ok(data)
    }
}

/// The segments and runs of a checkpoint, the oldest first.
#[derive(Default)]
struct ParsedFiles {
    history: Vec<HistoryPart>,
    keys: Vec<Arc<Run>>,
    tables: Vec<Arc<Run>>,
}

impl ParsedFiles {
    fn add(&mut self, listed: &ListedFile, blob: Blob) -> Checked<()> {
        if blob.file_id() != Some(listed.id) {
            return Err(blob.damage(blob.len(), "it is not the file that the checkpoint lists"));
        }
        match listed.role {
            FileRole::History => {
                self.history.push(open_history_file(listed, blob, self.history.last())?)
            }
            FileRole::Keys => self.keys.extend(Run::open(blob)?.unless_empty()),
            FileRole::Tables => self.tables.extend(Run::open(blob)?.unless_empty()),
        }
        Ok(())
    }
}

fn open_history_file(
    listed: &ListedFile,
    blob: Blob,
    previous: Option<&HistoryPart>,
) -> Checked<HistoryPart> {
    let mut part = HistoryPart::new(Segment::open(blob)?);
    let segment = &part.segment;
    let bitmap_fits = |dead: &Arc<DeadRecords>| {
        dead.bits.len() == segment.record_count.div_ceil(64)
            && dead.count < segment.record_count as u64
            && dead.bytes < segment.record_bytes()
    };
    let follows_previous =
        previous.is_none_or(|previous| previous.segment.last_id < segment.first_id);
    if !follows_previous || !listed.dead.as_ref().is_none_or(bitmap_fits) {
        return Err(segment.blob.damage(0, "it does not fit its place in the checkpoint"));
    }
    part.dead.clone_from(&listed.dead);
    Ok(part)
}

fn decode_file(input: &mut ByteReader<'_>) -> Option<ListedFile> {
    let [role, number, bytes, fingerprint, dead_bytes, bitmap_words] = input.numbers()?;
    if number >= NUMBER_LIMIT {
        return None;
    }
    let role = *FileRole::ALL.get(usize::try_from(role).ok()?)?;
    let id = FileId { number, bytes, fingerprint: fingerprint.try_into().ok()? };
    if bitmap_words == 0 {
        return Some(ListedFile { role, id, dead: None });
    }
    let bits = (0..bitmap_words).map(|_| input.u64()).collect::<Option<Vec<_>>>()?;
    let count = bits.iter().map(|word| u64::from(word.count_ones())).sum();
    let dead = DeadRecords { bits, count, bytes: dead_bytes };
    Some(ListedFile { role, id, dead: Some(Arc::new(dead)) })
}
