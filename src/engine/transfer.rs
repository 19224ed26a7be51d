//! Copies a snapshot to another directory, as a stream of its files and then its manifest.
//!
//! Segments and runs in memory become files on the way. The receiver writes the bytes as they come,
//! and checks them at the end.

use std::collections::VecDeque;

use urd_base::coverage::RarePath;
use urd_base::numbers::{ByteReader, put_numbers};
use urd_base::version::NEWER;
use urd_wal::disk::{Disk, File};

use crate::blob::{Blob, BlobStorage, PAGE_BYTES};
use crate::blocks::FileFormat;
use crate::damage::Damage;
use crate::directory::{self, EngineError};
use crate::manifest::Manifest;
use crate::offer::{self, OfferedFile, remove_received_files};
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
/// The kind of the chunk with an [`offer`]. Its offset is the estimated size of the snapshot.
const OFFER_ROLE: u32 = 4;
/// The receiver syncs after this much. Larger flushes would delay other users of its disk.
const SYNC_BYTES: usize = 1 << 20;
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
    owes_offer: bool,
    /// The reply to the offer: 1 for each file that the receiver has.
    present_files: Vec<u8>,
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
    /// next file that is needed. `previous_end` is `None` for the first chunk.
    fn follows(self, previous_end: Option<Self>, offered: &[OfferedFile]) -> bool {
        let next = previous_end.map_or(0, |end| end.file_number + 1);
        let present = offered.iter().skip(next as usize).take_while(|it| it.is_present).count();
        previous_end == Some(self)
            || (self.offset == 0 && (next..=next + present as u64).contains(&self.file_number))
    }

    fn chunk_with(self, format: FileFormat, data: &[u8]) -> Vec<u8> {
        let format = format as u32;
        let mut chunk = Vec::with_capacity(CHUNK_HEADER_BYTES + data.len());
        chunk.extend(MAGIC.into_iter().chain(format.to_le_bytes()).chain(self.role.to_le_bytes()));
        put_numbers(&mut chunk, &[self.file_number, self.offset]);
        chunk.extend_from_slice(data);
        chunk
    }
}

impl EngineExport {
    /// Plans the export of `snapshot`: its files are copied, and its data in memory are encoded as
    /// further files.
    pub fn new(snapshot: &EngineSnapshot) -> Self {
        let snapshot = &snapshot.sealed();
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
            owes_offer: false,
            present_files: Vec::new(),
        }
    }

    /// Lowers the size limit of each exported chunk's payload to `bytes`, rounded up to one or more
    /// whole pages.
    pub fn in_chunks_of(self, bytes: usize) -> Self {
        let chunk_data_bytes =
            bytes.clamp(PAGE_BYTES, self.chunk_data_bytes).next_multiple_of(PAGE_BYTES);
        Self { chunk_data_bytes, ..self }
    }

    /// Begins the stream with a list of its files, to which the receiver may reply.
    pub fn with_offer(self) -> Self {
        Self { owes_offer: true, ..self }
    }

    /// Takes the result of [`EngineImport::reply`], and omits the files that it names.
    pub fn take_reply(&mut self, reply: &[u8]) {
        if self.sent_bytes == 0 {
            self.present_files = reply.to_vec();
            let present = self.manifest.files.iter().zip(reply).filter(|(_, flag)| **flag == 1);
            self.sent_bytes = present.map(|(file, _)| file.id.bytes).sum();
        }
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
        if std::mem::take(&mut self.owes_offer) {
            let position =
                ChunkPosition { role: OFFER_ROLE, file_number: 0, offset: self.estimated_bytes };
            return Ok(Some(
                position.chunk_with(self.manifest.format, &offer::encode(&self.manifest)),
            ));
        }
        let refilled = self.refill();
        RarePath::DamageInSnapshot.mark_test_coverage_if(refilled.is_err());
        if !refilled? {
            return Ok(None);
        }
        let bytes = self.unsent.len().min(self.chunk_data_bytes);
        let chunk =
            self.position.chunk_with(self.manifest.format, &self.unsent.make_contiguous()[..bytes]);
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
            let id = &mut self.manifest.files[file_number as usize].id;
            if self.present_files.get(file_number as usize) == Some(&1) {
                id.number = file_number;
            } else if let Some((offset, piece)) = output.next_piece(self.chunk_data_bytes)? {
                self.position = ChunkPosition { role: output.role as u32, file_number, offset };
                self.unsent = piece.into();
                continue;
            } else {
                *id = output.file_id().expect("invariant: it is complete");
            }
            self.outputs.pop_front();
            self.position.file_number += 1;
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
    offered: Vec<OfferedFile>,
    unsynced_bytes: usize,
    received_bytes: u64,
    estimated_bytes: u64,
}

impl<D: Disk> EngineImport<D> {
    /// Whether a snapshot chunk has the format of [`EngineExport`], rather than another one.
    pub fn accepts(chunk: &[u8]) -> bool {
        chunk.starts_with(&MAGIC)
    }

    pub async fn begin(disk: D) -> Result<Self, EngineError> {
        let staging = Staging::begin(disk).await?;
        Ok(Self {
            staging,
            file: None,
            received_end: None,
            received_manifest: Vec::new(),
            offered: Vec::new(),
            unsynced_bytes: 0,
            received_bytes: 0,
            estimated_bytes: 0,
        })
    }

    /// The reply to the last chunk. Empty unless that was an offer.
    pub fn reply(&self) -> Vec<u8> {
        let offered = if self.received_end.is_none() { &self.offered[..] } else { &[] };
        offered.iter().map(|file| u8::from(file.is_present)).collect()
    }

    /// The bytes that are here, and the estimated size of the snapshot, which is 0 without an offer.
    pub fn progress(&self) -> (u64, u64) {
        (self.received_bytes, self.estimated_bytes)
    }

    /// Writes the next received chunk of a snapshot. An error removes all files received so far.
    pub async fn write(mut self, chunk: &[u8]) -> Result<Self, EngineError> {
        match self.write_chunk(chunk).await {
            Ok(()) => Ok(self),
            Err(failure) => {
                self.discard_all().await;
                Err(failure)
            }
        }
    }

    fn parse_chunk<'a>(&self, chunk: &'a [u8]) -> Result<(ChunkPosition, &'a [u8]), String> {
        const NO_HEADER: &str = "a chunk has no header";
        let mut input = ByteReader { unread: chunk.strip_prefix(&MAGIC).unwrap_or_default() };
        let format = input.u32().ok_or(NO_HEADER)?;
        let position = ChunkPosition::decode(&mut input).ok_or(NO_HEADER)?;
        if format > FileFormat::NEWEST {
            // The message continues a sentence about the received data.
            return Err(format!("their format is {format}, {NEWER}"));
        }
        let data = input.unread;
        if position.role == OFFER_ROLE && self.received_end.is_none() {
            return Ok((position, data));
        }
        let is_known_kind =
            FileFormat::from_number(format).is_some() && position.role <= MANIFEST_ROLE;
        let has_whole_pages = !data.is_empty() && data.len().is_multiple_of(PAGE_BYTES);
        if !is_known_kind || !has_whole_pages || !position.follows(self.received_end, &self.offered)
        {
            return Err("a chunk is out of sequence".to_owned());
        }
        Ok((position, data))
    }

    /// Writes a chunk to its data file. The manifest, which comes last, is collected in memory.
    async fn write_chunk(&mut self, chunk: &[u8]) -> Result<(), EngineError> {
        let (ChunkPosition { role, file_number, offset }, data) =
            self.parse_chunk(chunk).map_err(EngineError::Refused)?;
        if role == OFFER_ROLE {
            self.offered = offer::accept(&self.staging.disk, data).await?;
            self.received_bytes =
                self.offered.iter().filter(|it| it.is_present).map(|it| it.bytes).sum();
            self.estimated_bytes = offset;
            return Ok(());
        }
        if offset == 0 {
            self.complete_file().await?;
        }
        self.received_bytes += data.len() as u64;
        self.received_end =
            Some(ChunkPosition { role, file_number, offset: offset + data.len() as u64 });
        let disk = &self.staging.disk;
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
        self.unsynced_bytes += data.len();
        if self.unsynced_bytes >= SYNC_BYTES {
            self.unsynced_bytes = 0;
            file.sync().await.map_err(&io_error)?;
        }
        Ok(())
    }

    /// Makes the current file durable, and keeps it for later transfers if it was offered.
    async fn complete_file(&mut self) -> Result<(), EngineError> {
        let Some(((file, name), end)) = self.file.take().zip(self.received_end) else {
            return Ok(());
        };
        let disk = &self.staging.disk;
        let io_error = EngineError::of(disk, "write", &name);
        self.unsynced_bytes = 0;
        file.sync().await.and(file.close().await).map_err(&io_error)?;
        match self.kept_name(end.file_number) {
            Some(kept) => disk.rename(&name, kept).await.map_err(&io_error),
            None => Ok(()),
        }
    }

    fn kept_name(&self, file_number: u64) -> Option<&str> {
        self.offered.get(file_number as usize)?.kept_as.as_deref()
    }

    /// Makes the received snapshot durable, and verifies all of it. After an error its files are
    /// removed.
    pub async fn finish(mut self) -> Result<StagedStore<D>, EngineError> {
        match self.stage_and_verify().await {
            Ok(()) => Ok(StagedStore(self.staging)),
            Err(failure) => {
                self.discard_all().await;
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
            return Err(EngineError::Refused("the files do not match the manifest".to_owned()));
        }
        let disk = &self.staging.disk;
        for file in &mut manifest.files {
            let kept = self.kept_name(file.id.number);
            file.id.number += self.staging.first_file_number;
            if let Some(kept) = kept {
                let renamed = disk.rename(kept, &file.role.file_name(file.id.number)).await;
                renamed.map_err(EngineError::of(disk, "rename", kept))?;
            }
        }
        // A sender without an offer has not used the files of earlier transfers.
        remove_received_files(disk).await;
        directory::write_temporary_manifest(disk, STAGED_MANIFEST, manifest).await?;
        let snapshot = read_named(disk, STAGED_MANIFEST).await?.snapshot();
        Ok(disk.compute(move || snapshot.check()).await?)
    }

    /// A kept file may be the damaged one, or take the space that is missing.
    async fn discard_all(self) {
        remove_received_files(&self.staging.disk).await;
        self.discard().await;
    }

    /// Abandons the import. Complete files that were offered stay for the next one.
    pub async fn discard(self) {
        if let Some((file, _)) = self.file {
            file.close().await.ok();
        }
        self.staging.discard().await;
    }
}
