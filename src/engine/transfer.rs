//! Copies a snapshot to another directory, as a stream of its files and then its manifest.
//!
//! Segments and runs in memory become files on the way. The receiver writes the bytes as they come, and checks them at the end.

use std::collections::VecDeque;

use urd_base::numbers::ByteReader;
use urd_base::version::NEWER;
use urd_wal::disk::{Disk, File};

use crate::blob::{Blob, BlobStorage, PAGE_BYTES};
use crate::damage::Damage;
use crate::directory::{self, EngineError};
use crate::manifest::{FORMAT, Manifest};
use crate::open::read_named;
use crate::output::{BlobOwner, FileRole, FileSource, OutputFile};
use crate::reader::EngineSnapshot;
use crate::staging::{STAGED_MANIFEST, StagedStore, Staging};

/// Size limit of the chunks in which a snapshot is exported.
pub const CHUNK_BYTES: usize = 512 << 10;
const MAGIC: [u8; 8] = *b"urd-data";
/// Size of a chunk's header: [`MAGIC`], the format, the kind of the file, its number in the stream, and the offset in the file.
const CHUNK_HEADER_BYTES: usize = 32;
/// The file kind of the manifest in a chunk's header. Data files have 0 to 2.
const MANIFEST_ROLE: u32 = 3;
/// Size limit of a received manifest, which is held in memory. It has one bit per key change, so eight billion changes fit.
const MANIFEST_BYTES_MAX: usize = 1 << 30;

pub struct EngineExport {
    /// The files that are not completely sent, in the order of the manifest.
    outputs: VecDeque<OutputFile>,
    manifest: Manifest,
    /// Number of the snapshot's files that are completely exported.
    sent_files: usize,
    unsent: UnsentPiece,
    /// Most bytes of file contents in one chunk.
    chunk_data_bytes: usize,
    sent_bytes: u64,
    estimated_bytes: u64,
}

/// The rest of the piece of a file that the next chunks carry.
#[derive(Default)]
struct UnsentPiece {
    /// The kind of the file, as a chunk's header has it.
    role: u32,
    /// The offset of `data` in the file.
    offset: u64,
    data: VecDeque<u8>,
}

impl EngineExport {
    /// Plans the export of `snapshot`: its files are copied, and its data in memory are encoded as further files.
    pub fn new(snapshot: &EngineSnapshot) -> Self {
        let plan_copy = |role, owner: BlobOwner| {
            let bytes = owner.blob().file_id()?.bytes;
            Some(OutputFile::new(role, 0, FileSource::Copy(owner, 0), bytes))
        };
        let parts = snapshot
            .history
            .parts()
            .map(|it| (FileRole::History, BlobOwner::Segment(it.segment.clone())));
        let keys =
            snapshot.keys.runs.iter().map(|run| (FileRole::Keys, BlobOwner::Run(run.clone())));
        let tables =
            snapshot.tables.runs.iter().map(|run| (FileRole::Tables, BlobOwner::Run(run.clone())));
        let files =
            parts.chain(keys).chain(tables).filter_map(|(role, owner)| plan_copy(role, owner));
        let mut outputs: Vec<OutputFile> = files.collect();
        let mut manifest = Manifest::of(snapshot);
        // The file numbers and ids here are placeholders, which `next_chunk` fills in.
        for output in snapshot.plan_flush(|| 0) {
            manifest.add(output.role, Default::default());
            outputs.push(output);
        }
        // The sort is stable, so the files are in the manifest's order: by kind, and the oldest first.
        outputs.sort_by_key(|output| output.role);
        let estimated_bytes =
            outputs.iter().map(|output| output.estimated_bytes + PAGE_BYTES as u64).sum();
        Self {
            outputs: outputs.into(),
            manifest,
            sent_files: 0,
            unsent: UnsentPiece::default(),
            // A chunk has whole pages of data, and one page of its limit is left for its header.
            chunk_data_bytes: CHUNK_BYTES - PAGE_BYTES,
            sent_bytes: 0,
            estimated_bytes,
        }
    }

    /// Lowers the size limit of each exported chunk's payload to `bytes`, rounded up to one or more whole pages.
    pub fn in_chunks_of(self, bytes: usize) -> Self {
        let chunk_data_bytes =
            bytes.clamp(PAGE_BYTES, self.chunk_data_bytes).next_multiple_of(PAGE_BYTES);
        Self { chunk_data_bytes, ..self }
    }

    /// Estimated size of the whole exported snapshot.
    pub fn bytes(&self) -> u64 {
        self.estimated_bytes
    }

    /// The estimated fraction of the snapshot's bytes that is already exported, 0 to 1.
    pub fn progress(&self) -> f64 {
        self.sent_bytes as f64 / self.estimated_bytes.max(self.sent_bytes).max(1) as f64
    }

    /// The snapshot's next chunk, or `None` after the last one. It may wait for the disk, so do not call it on a shard.
    ///
    /// # Errors
    /// A file is damaged. The stream cannot go on.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, Box<Damage>> {
        while self.unsent.data.is_empty() {
            let Some(output) = self.outputs.front_mut() else {
                // All data files are sent. The manifest comes last, since it lists their lengths and checksums.
                if self.unsent.role == MANIFEST_ROLE {
                    return Ok(None);
                }
                self.unsent = UnsentPiece {
                    role: MANIFEST_ROLE,
                    offset: 0,
                    data: self.manifest.encode().into(),
                };
                break;
            };
            // In the stream, the files are numbered from 0.
            output.number = self.sent_files as u64;
            if let Some((offset, piece)) = output.next_piece(self.chunk_data_bytes)? {
                self.unsent = UnsentPiece { role: output.role as u32, offset, data: piece.into() };
            } else {
                self.manifest.files[self.sent_files].id =
                    output.file_id().expect("invariant: it is complete");
                self.outputs.pop_front();
                self.sent_files += 1;
            }
        }
        let UnsentPiece { role, offset, data } = &mut self.unsent;
        let bytes = data.len().min(self.chunk_data_bytes);
        let mut chunk = Vec::with_capacity(CHUNK_HEADER_BYTES + bytes);
        // The header: magic bytes, format, the file's kind, its number, and the offset in it.
        chunk.extend(MAGIC.into_iter().chain(FORMAT.to_le_bytes()).chain(role.to_le_bytes()));
        chunk
            .extend((self.sent_files as u64).to_le_bytes().into_iter().chain(offset.to_le_bytes()));
        chunk.extend_from_slice(&data.make_contiguous()[..bytes]);
        data.drain(..bytes);
        *offset += bytes as u64;
        self.sent_bytes += bytes as u64;
        Ok(Some(chunk))
    }
}

/// Receives the chunks of an [`EngineExport`].
pub struct EngineImport<D: Disk> {
    staging: Staging<D>,
    /// The data file that received chunks are written to, and its name. `None` before the first data file and after the last.
    file: Option<(D::File, String)>,
    /// File kind, file number and end offset of the last received snapshot chunk, to check that the next chunk follows it.
    last_chunk: Option<(u32, u64, u64)>,
    received_manifest: Vec<u8>,
}

impl<D: Disk> EngineImport<D> {
    /// Whether a snapshot chunk has the format of [`EngineExport`], rather than the snapshot format of an earlier release.
    pub fn accepts(chunk: &[u8]) -> bool {
        chunk.starts_with(&MAGIC)
    }

    pub async fn begin(disk: D) -> Result<Self, EngineError> {
        let staging = Staging::begin(disk).await?;
        Ok(Self { staging, file: None, last_chunk: None, received_manifest: Vec::new() })
    }

    /// Writes the next received chunk of a snapshot, and syncs its file. An error removes all files received so far.
    pub async fn write(mut self, chunk: &[u8]) -> Result<Self, EngineError> {
        match self.write_chunk(chunk).await {
            Ok(()) => Ok(self),
            Err(failure) => {
                self.discard().await;
                Err(failure)
            }
        }
    }

    /// Checks that a snapshot chunk continues the previous one, and writes it to its data file, which is then synced. Chunks of
    /// the manifest, which comes last, are collected in memory.
    async fn write_chunk(&mut self, chunk: &[u8]) -> Result<(), EngineError> {
        let refused = |text: &str| EngineError::Refused(text.to_owned());
        let mut input = ByteReader { unread: chunk.strip_prefix(&MAGIC).unwrap_or_default() };
        let header = (|| Some((input.u32()?, input.u32()?, input.numbers()?)))();
        let (format, role, [file_number, offset]) =
            header.ok_or_else(|| refused("a chunk has no head"))?;
        if format > FORMAT {
            return Err(refused(&format!("their format is {format}, {NEWER}")));
        }
        // A chunk continues the same file, or begins the next one.
        let follows_last_chunk = match self.last_chunk {
            Some((last_role, last_number, last_end)) if last_number == file_number => {
                (last_role, last_end) == (role, offset)
            }
            last => offset == 0 && file_number == last.map_or(0, |(_, number, _)| number + 1),
        };
        // The unread rest of the chunk is its data.
        let data = input.unread;
        let has_whole_pages = !data.is_empty() && data.len().is_multiple_of(PAGE_BYTES);
        if format != FORMAT || role > MANIFEST_ROLE || !follows_last_chunk || !has_whole_pages {
            return Err(refused("a chunk does not follow the one before"));
        }
        self.last_chunk = Some((role, file_number, offset + data.len() as u64));
        let disk = &self.staging.disk;
        if offset == 0
            && let Some((file, name)) = self.file.take()
        {
            file.close().await.map_err(EngineError::of(disk, "close", &name))?;
        }
        // The only valid kind after those of the data files is the manifest.
        let Some(role) = FileRole::ALL.get(role as usize) else {
            self.received_manifest.extend_from_slice(data);
            return if self.received_manifest.len() > MANIFEST_BYTES_MAX {
                Err(refused("too many files"))
            } else {
                Ok(())
            };
        };
        let name = role.file_name(self.staging.first_file_number + file_number);
        let io_error = EngineError::of(disk, "write", &name);
        let (file, _) = match &mut self.file {
            Some(file) => file,
            none => none.insert((disk.open_cached(&name).await.map_err(&io_error)?, name)),
        };
        let written = file.write_pieces(std::iter::once((offset, data.to_vec())), usize::MAX).await;
        written.map_err(|(_, source)| io_error(source))?;
        file.sync().await.map_err(&io_error)
    }

    /// Makes the received snapshot durable, and verifies all of it. After an error its files are removed.
    pub async fn finish(mut self) -> Result<StagedStore<D>, EngineError> {
        match self.stage_and_verify().await {
            Ok(()) => Ok(StagedStore(self.staging)),
            Err(failure) => {
                self.discard().await;
                Err(match failure {
                    EngineError::Damaged(damage) => EngineError::Refused(damage.to_string()),
                    failure => failure,
                })
            }
        }
    }

    /// Checks that the received manifest lists exactly the received files, and writes it with their local numbers under the
    /// staging name. Then opens the received store, and verifies all its data.
    async fn stage_and_verify(&mut self) -> Result<(), EngineError> {
        // The last chunk must be of the manifest. Its file number is the count of the data files before it.
        let Some((MANIFEST_ROLE, data_file_count, _)) = self.last_chunk else {
            return Err(EngineError::Refused("they are incomplete".to_owned()));
        };
        let bytes = BlobStorage::Heap(std::mem::take(&mut self.received_manifest));
        let mut manifest = Manifest::decode(&Blob::of_file("manifest".to_owned(), 0, bytes)?)?;
        if !manifest.files.iter().map(|file| file.id.number).eq(0..data_file_count) {
            return Err(EngineError::Refused("the manifest lists other files".to_owned()));
        }
        for file in &mut manifest.files {
            file.id.number += self.staging.first_file_number;
        }
        let disk = &self.staging.disk;
        directory::write_temporary_manifest(disk, STAGED_MANIFEST, manifest).await?;
        let snapshot = read_named(disk, STAGED_MANIFEST).await?.snapshot();
        Ok(disk.compute(move || snapshot.check()).await?)
    }

    /// Abandons the import, and removes the files received so far.
    pub async fn discard(self) {
        if let Some((file, _)) = self.file {
            file.close().await.ok();
        }
        self.staging.discard().await;
    }
}
