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
use crate::staging::{INCOMING_FILE, StagedStore, Staging};

/// Size limit of the chunks in which a snapshot is exported.
pub const CHUNK_BYTES: usize = 512 << 10;
const MAGIC: [u8; 8] = *b"urd-data";
/// Size of a chunk's header: [`MAGIC`], the format, the kind of the file, its number in the stream, and the offset in the file.
const HEAD_BYTES: usize = 32;
/// The file kind of the manifest in a chunk's header. Data files have 0 to 2.
const MANIFEST: u32 = 3;
/// Size limit of a received manifest, which is held in memory. It has one bit per key change, so eight billion changes fit.
const MANIFEST_BYTES_MAX: usize = 1 << 30;

pub struct EngineExport {
    /// The files that are not completely sent, in the order of the manifest.
    outputs: VecDeque<OutputFile>,
    manifest: Manifest,
    /// Number of the snapshot's files that are completely exported.
    files: usize,
    unsent: UnsentPiece,
    is_ended: bool,
    /// Most bytes of file contents in one chunk.
    data_bytes: usize,
    sent: u64,
    total: u64,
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
        let copy = |role, owner: BlobOwner| {
            let bytes = owner.blob().file()?.bytes;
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
        let files = parts.chain(keys).chain(tables).filter_map(|(role, owner)| copy(role, owner));
        let mut outputs: Vec<OutputFile> = files.collect();
        let mut manifest = Manifest::of(snapshot);
        // The file numbers and ids here are placeholders, which `next_chunk` fills in.
        for output in snapshot.flush(|| 0) {
            manifest.add(output.role, Default::default());
            outputs.push(output);
        }
        outputs.sort_by_key(|output| output.role);
        let total = outputs.iter().map(|output| output.estimate + PAGE_BYTES as u64).sum();
        let outputs = outputs.into();
        let unsent = UnsentPiece::default();
        let data_bytes = CHUNK_BYTES - PAGE_BYTES;
        Self { outputs, manifest, files: 0, unsent, is_ended: false, data_bytes, sent: 0, total }
    }

    /// Lowers the size limit of each exported chunk's payload to `bytes`, rounded up to one or more whole pages.
    pub fn in_chunks_of(self, bytes: usize) -> Self {
        let data_bytes = bytes.clamp(PAGE_BYTES, self.data_bytes).next_multiple_of(PAGE_BYTES);
        Self { data_bytes, ..self }
    }

    /// Estimated size of the whole exported snapshot.
    pub fn bytes(&self) -> u64 {
        self.total
    }

    /// The estimated fraction of the snapshot's bytes that is already exported, 0 to 1.
    pub fn progress(&self) -> f64 {
        self.sent as f64 / self.total.max(self.sent).max(1) as f64
    }

    /// The snapshot's next chunk, or `None` after the last one. It may wait for the disk, so do not call it on a shard.
    ///
    /// # Errors
    /// A file is damaged. The stream cannot go on.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, Box<Damage>> {
        while self.unsent.data.is_empty() {
            let Some(output) = self.outputs.front_mut() else {
                if self.is_ended {
                    return Ok(None);
                }
                self.is_ended = true;
                self.unsent =
                    UnsentPiece { role: MANIFEST, offset: 0, data: self.manifest.encode().into() };
                break;
            };
            output.number = self.files as u64;
            if let Some((offset, piece)) = output.next_piece(self.data_bytes)? {
                self.unsent = UnsentPiece { role: output.role as u32, offset, data: piece.into() };
            } else {
                self.manifest.files[self.files].id =
                    output.file().expect("invariant: it is complete");
                self.outputs.pop_front();
                self.files += 1;
            }
        }
        let UnsentPiece { role, offset, data } = &mut self.unsent;
        let bytes = data.len().min(self.data_bytes);
        let mut chunk = Vec::with_capacity(HEAD_BYTES + bytes);
        chunk.extend(MAGIC.into_iter().chain(FORMAT.to_le_bytes()).chain(role.to_le_bytes()));
        chunk.extend((self.files as u64).to_le_bytes().into_iter().chain(offset.to_le_bytes()));
        chunk.extend_from_slice(&data.make_contiguous()[..bytes]);
        data.drain(..bytes);
        *offset += bytes as u64;
        self.sent += bytes as u64;
        Ok(Some(chunk))
    }
}

/// Receives the chunks of an [`EngineExport`].
pub struct EngineImport<D: Disk> {
    staging: Staging<D>,
    /// The data file that received chunks are written to, and its name. `None` before the first data file and after the last.
    file: Option<(D::File, String)>,
    /// File kind, file number and end offset of the last received snapshot chunk, to check that the next chunk follows it.
    last: Option<(u32, u64, u64)>,
    manifest: Vec<u8>,
}

impl<D: Disk> EngineImport<D> {
    /// Whether a snapshot chunk has the format of [`EngineExport`], rather than the snapshot format of an earlier release.
    pub fn accepts(chunk: &[u8]) -> bool {
        chunk.starts_with(&MAGIC)
    }

    pub async fn begin(disk: D) -> Result<Self, EngineError> {
        let staging = Staging::begin(disk).await?;
        Ok(Self { staging, file: None, last: None, manifest: Vec::new() })
    }

    /// Writes the next received chunk of a snapshot, and syncs its file. An error removes all files received so far.
    pub async fn write(mut self, chunk: &[u8]) -> Result<Self, EngineError> {
        match self.put(chunk).await {
            Ok(()) => Ok(self),
            Err(failure) => {
                self.discard().await;
                Err(failure)
            }
        }
    }

    /// Checks that a snapshot chunk continues the previous one, and writes it to its data file, which is then synced. Chunks of
    /// the manifest, which comes last, are collected in memory.
    async fn put(&mut self, chunk: &[u8]) -> Result<(), EngineError> {
        let refused = |text: &str| EngineError::Refused(text.to_owned());
        let mut input = ByteReader(chunk.strip_prefix(&MAGIC).unwrap_or_default());
        let head = (|| Some((input.u32()?, input.u32()?, input.numbers()?)))();
        let (format, role, [number, offset]) =
            head.ok_or_else(|| refused("a chunk has no head"))?;
        if format > FORMAT {
            return Err(refused(&format!("their format is {format}, {NEWER}")));
        }
        let follows = match self.last {
            Some((before, last, end)) if last == number => (before, end) == (role, offset),
            last => offset == 0 && number == last.map_or(0, |(_, last, _)| last + 1),
        };
        let data = input.0;
        let is_whole = !data.is_empty() && data.len().is_multiple_of(PAGE_BYTES);
        if format != FORMAT || role > MANIFEST || !follows || !is_whole {
            return Err(refused("a chunk does not follow the one before"));
        }
        self.last = Some((role, number, offset + data.len() as u64));
        let disk = &self.staging.disk;
        if offset == 0
            && let Some((file, name)) = self.file.take()
        {
            file.close().await.map_err(EngineError::of(disk, "close", &name))?;
        }
        let Some(role) = FileRole::ALL.get(role as usize) else {
            self.manifest.extend_from_slice(data);
            return if self.manifest.len() > MANIFEST_BYTES_MAX {
                Err(refused("too many files"))
            } else {
                Ok(())
            };
        };
        let name = role.file_name(self.staging.first + number);
        let io = EngineError::of(disk, "write", &name);
        let (file, _) = match &mut self.file {
            Some(file) => file,
            none => none.insert((disk.open_cached(&name).await.map_err(&io)?, name)),
        };
        let written = file.write_pieces(std::iter::once((offset, data.to_vec())), usize::MAX).await;
        written.map_err(|(_, source)| io(source))?;
        file.sync().await.map_err(&io)
    }

    /// Makes the received snapshot durable, and verifies all of it. After an error its files are removed.
    pub async fn finish(mut self) -> Result<StagedStore<D>, EngineError> {
        match self.complete().await {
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
    async fn complete(&mut self) -> Result<(), EngineError> {
        let Some((MANIFEST, files, _)) = self.last else {
            return Err(EngineError::Refused("they are incomplete".to_owned()));
        };
        let bytes = BlobStorage::Heap(std::mem::take(&mut self.manifest));
        let mut manifest = Manifest::decode(&Blob::of_file("manifest".to_owned(), 0, bytes)?)?;
        if !manifest.files.iter().map(|file| file.id.number).eq(0..files) {
            return Err(EngineError::Refused("the manifest lists other files".to_owned()));
        }
        for file in &mut manifest.files {
            file.id.number += self.staging.first;
        }
        let disk = &self.staging.disk;
        directory::write_draft(disk, INCOMING_FILE, manifest).await?;
        let snapshot = read_named(disk, INCOMING_FILE).await?.snapshot();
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
