//! Copies a snapshot to another directory, as a stream of its files and then its manifest.
//!
//! Segments and runs in memory become files on the way. The receiver writes the bytes as they come,
//! and checks them at the end.

use std::collections::VecDeque;

use urd_base::numbers::{ByteReader, put_numbers};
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
/// Size of a chunk's header: [`MAGIC`], the format, the kind of the file, its number in the stream,
/// and the offset in the file.
const CHUNK_HEADER_BYTES: usize = 32;
/// The file kind of the manifest in a chunk's header. Data files have 0 to 2.
const MANIFEST_ROLE: u32 = 3;
/// Size limit of a received manifest, which is held in memory. It has one bit per key change, so
/// eight billion changes fit.
const MANIFEST_BYTES_MAX: usize = 1 << 30;

pub struct EngineExport {
    /// The files that are not completely sent, in the order of the manifest.
    outputs: VecDeque<OutputFile>,
    manifest: Manifest,
    /// The rest of the piece of a file that the next chunks carry.
    unsent: VecDeque<u8>,
    /// The position of `unsent`. All files before it are completely exported.
    position: ChunkPosition,
    /// Most bytes of file contents in one chunk.
    chunk_data_bytes: usize,
    sent_bytes: u64,
    estimated_bytes: u64,
}

/// A position in the stream of a snapshot's files, as a chunk's header has it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct ChunkPosition {
    /// The kind of the file: a [`FileRole`], or [`MANIFEST_ROLE`].
    role: u32,
    /// In the stream, the files are numbered from 0.
    file_number: u64,
    offset: u64,
}

impl ChunkPosition {
    /// The caller must validate `role`.
    fn decode(input: &mut ByteReader<'_>) -> Option<Self> {
        Some(Self { role: input.u32()?, file_number: input.u64()?, offset: input.u64()? })
    }

    /// Whether a chunk at this position continues the file of the previous chunk, or begins the
    /// next file. `previous_end` is `None` for the first chunk.
    fn follows(self, previous_end: Option<Self>) -> bool {
        let next_file_number = previous_end.map_or(0, |end| end.file_number + 1);
        previous_end == Some(self) || (self.file_number == next_file_number && self.offset == 0)
    }
}

impl EngineExport {
    /// Plans the export of `snapshot`: its files are copied, and its data in memory are encoded as
    /// further files.
    pub fn new(snapshot: &EngineSnapshot) -> Self {
        let plan_copy = |role, owner: BlobOwner| {
            let bytes = owner.blob().file_id()?.bytes;
            Some(OutputFile::new(role, 0, FileSource::Copy { owner, offset: 0 }, bytes))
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
        // The file numbers and ids here are placeholders, which `refill` fills in.
        for output in snapshot.plan_flush(|| 0) {
            manifest.add(output.role, Default::default());
            outputs.push(output);
        }
        // The sort is stable, so the files are in the manifest's order: by kind, and the oldest
        // first.
        outputs.sort_by_key(|output| output.role);
        let estimated_bytes =
            outputs.iter().map(|output| output.estimated_bytes + PAGE_BYTES as u64).sum();
        Self {
            outputs: outputs.into(),
            manifest,
            unsent: VecDeque::new(),
            position: ChunkPosition::default(),
            // A chunk has whole pages of data, and one page of its limit is left for its header.
            chunk_data_bytes: CHUNK_BYTES - PAGE_BYTES,
            sent_bytes: 0,
            estimated_bytes,
        }
    }

    /// Lowers the size limit of each exported chunk's payload to `bytes`, rounded up to one or more
    /// whole pages.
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

    /// The snapshot's next chunk, or `None` after the last one. It may wait for the disk, so do not
    /// call it on a thread that serves requests.
    ///
    /// # Errors
    /// A file is damaged. The stream cannot go on.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, Box<Damage>> {
        if !self.refill()? {
            return Ok(None);
        }
        let ChunkPosition { role, file_number, offset } = self.position;
        let bytes = self.unsent.len().min(self.chunk_data_bytes);
        let mut chunk = Vec::with_capacity(CHUNK_HEADER_BYTES + bytes);
        chunk.extend(MAGIC.into_iter().chain(FORMAT.to_le_bytes()).chain(role.to_le_bytes()));
        put_numbers(&mut chunk, &[file_number, offset]);
        chunk.extend_from_slice(&self.unsent.make_contiguous()[..bytes]);
        self.unsent.drain(..bytes);
        self.position.offset += bytes as u64;
        self.sent_bytes += bytes as u64;
        Ok(Some(chunk))
    }

    /// Produces the next piece of a file, unless `unsent` still has bytes. Returns false at the end
    /// of the stream.
    fn refill(&mut self) -> Result<bool, Box<Damage>> {
        while self.unsent.is_empty() && self.position.role != MANIFEST_ROLE {
            let file_number = self.position.file_number;
            let Some(output) = self.outputs.front_mut() else {
                // All data files are sent. The manifest comes last, since it lists their lengths
                // and checksums.
                self.position = ChunkPosition { role: MANIFEST_ROLE, file_number, offset: 0 };
                self.unsent = self.manifest.encode().into();
                break;
            };
            output.number = file_number;
            if let Some((offset, piece)) = output.next_piece(self.chunk_data_bytes)? {
                self.position = ChunkPosition { role: output.role as u32, file_number, offset };
                self.unsent = piece.into();
            } else {
                self.manifest.files[file_number as usize].id =
                    output.file_id().expect("invariant: it is complete");
                self.outputs.pop_front();
                self.position.file_number += 1;
            }
        }
        Ok(!self.unsent.is_empty())
    }
}

/// Receives the chunks of an [`EngineExport`].
pub struct EngineImport<D: Disk> {
    staging: Staging<D>,
    /// The data file that received chunks are written to, and its name. `None` before the first
    /// data file and after the last.
    file: Option<(D::File, String)>,
    /// The end of the last received chunk. `None` before the first one.
    received_end: Option<ChunkPosition>,
    received_manifest: Vec<u8>,
}

impl<D: Disk> EngineImport<D> {
    /// Whether a snapshot chunk has the format of [`EngineExport`], rather than the snapshot format
    /// of an earlier release.
    pub fn accepts(chunk: &[u8]) -> bool {
        chunk.starts_with(&MAGIC)
    }

    pub async fn begin(disk: D) -> Result<Self, EngineError> {
        let staging = Staging::begin(disk).await?;
        Ok(Self { staging, file: None, received_end: None, received_manifest: Vec::new() })
    }

    /// Writes the next received chunk of a snapshot, and syncs its file. An error removes all files
    /// received so far.
    pub async fn write(mut self, chunk: &[u8]) -> Result<Self, EngineError> {
        match self.write_chunk(chunk).await {
            Ok(()) => Ok(self),
            Err(failure) => {
                self.discard().await;
                Err(failure)
            }
        }
    }

    fn parse_chunk<'a>(&self, chunk: &'a [u8]) -> Result<(ChunkPosition, &'a [u8]), String> {
        const NO_HEADER: &str = "a chunk has no head";
        let mut input = ByteReader { unread: chunk.strip_prefix(&MAGIC).unwrap_or_default() };
        let format = input.u32().ok_or(NO_HEADER)?;
        let position = ChunkPosition::decode(&mut input).ok_or(NO_HEADER)?;
        if format > FORMAT {
            // The message continues a sentence about the received data.
            return Err(format!("their format is {format}, {NEWER}"));
        }
        let data = input.unread;
        let is_known_kind = format == FORMAT && position.role <= MANIFEST_ROLE;
        let has_whole_pages = !data.is_empty() && data.len().is_multiple_of(PAGE_BYTES);
        if !is_known_kind || !has_whole_pages || !position.follows(self.received_end) {
            return Err("a chunk does not follow the one before".to_owned());
        }
        Ok((position, data))
    }

    /// Writes a chunk to its data file, and syncs that. Chunks of the manifest, which comes last,
    /// are collected in memory.
    async fn write_chunk(&mut self, chunk: &[u8]) -> Result<(), EngineError> {
        let (ChunkPosition { role, file_number, offset }, data) =
            self.parse_chunk(chunk).map_err(EngineError::Refused)?;
        self.received_end =
            Some(ChunkPosition { role, file_number, offset: offset + data.len() as u64 });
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
                Err(EngineError::Refused("too many files".to_owned()))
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
        let piece = std::iter::once((offset, data.to_vec()));
        // `usize::MAX`: do not sync on the way.
        file.write_pieces(piece, usize::MAX).await.map_err(&io_error)?;
        file.sync().await.map_err(&io_error)
    }

    /// Makes the received snapshot durable, and verifies all of it. After an error its files are
    /// removed.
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

    /// Checks that the received manifest lists exactly the received files, and writes it with their
    /// local numbers under the staging name. Then opens the received store, and verifies all its
    /// data.
    async fn stage_and_verify(&mut self) -> Result<(), EngineError> {
        // The last chunk must be of the manifest. Its file number is the count of the data files
        // before it.
        let Some(ChunkPosition { role: MANIFEST_ROLE, file_number: data_file_count, .. }) =
            self.received_end
        else {
            return Err(EngineError::Refused("they are incomplete".to_owned()));
        };
        let bytes = BlobStorage::Heap(std::mem::take(&mut self.received_manifest));
        let mut manifest = Manifest::decode(&Blob::of_manifest("manifest".to_owned(), bytes)?)?;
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
