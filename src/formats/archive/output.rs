//! Writes an archive's files, each under another name until it is complete and durable.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use urd_base::ids::{Index, Term};
use urd_base::limits::MIB;

use super::catalogue::{Kind, Moment, Piece};
use super::file::{self, Error, Owner, Record};

/// The suffix of incomplete files.
const DRAFT: &str = ".new";
const LOG_DRAFT: &str = "log";
const BASE_DRAFT: &str = "base";
/// Bytes between two syncs of an archive file, so that a WAL write on the same disk never waits for a whole file.
const FLUSH_BYTES: u64 = 4 * MIB as u64;

/// A file that is being written. It gets its name when it is complete. If it is dropped before, it is removed.
pub(super) struct Draft {
    path: PathBuf,
    file: BufWriter<File>,
    bytes: u64,
    unsynced: u64,
    is_named: bool,
}

impl Draft {
    /// Begins a file in `directory`, and preallocates `bytes` where the file system can do that.
    fn begin(directory: &Path, name: &str, bytes: u64) -> Result<Self, Error> {
        let path = directory.join(format!("{name}{DRAFT}"));
        // Only the file's owner may read it, because the archive contains password hashes.
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let file = file.map_err(Error::io("create", &path))?;
        let draft =
            Self { path, file: BufWriter::new(file), bytes: 0, unsynced: 0, is_named: false };
        if bytes > 0
            && let Err(errno @ (Errno::NOSPC | Errno::DQUOT)) =
                rustix::fs::fallocate(draft.file.get_ref(), FallocateFlags::KEEP_SIZE, 0, bytes)
        {
            return Err(Error::io("reserve space for", &draft.path)(errno.into()));
        }
        Ok(draft)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.file.write_all(bytes).map_err(Error::io("write", &self.path))?;
        self.bytes += bytes.len() as u64;
        self.unsynced += bytes.len() as u64;
        if self.unsynced >= FLUSH_BYTES {
            self.sync()?;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), Error> {
        self.unsynced = 0;
        let synced = self.file.flush().and_then(|()| self.file.get_ref().sync_data());
        synced.map_err(Error::io("make durable", &self.path))
    }

    /// Syncs a complete archive file, and gives it its final name, `piece.name()`. Returns `piece` and the file's length.
    fn finish(mut self, directory: &Path, piece: Piece) -> Result<(Piece, u64), Error> {
        self.sync()?;
        let io = |action| Error::io(action, &self.path);
        // Releases preallocated space that was not used.
        self.file.get_ref().set_len(self.bytes).map_err(io("cut"))?;
        self.file.get_ref().sync_all().map_err(io("make durable"))?;
        fs::rename(&self.path, directory.join(piece.name())).map_err(io("rename"))?;
        self.is_named = true;
        let synced = File::open(directory).and_then(|directory| directory.sync_all());
        synced.map_err(Error::io("make durable the names in", directory))?;
        Ok((piece, self.bytes))
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_named {
            // An error is ignored: the member's next start removes incomplete files.
            fs::remove_file(&self.path).ok();
        }
    }
}

/// Whether the member is writing a base snapshot, or was when it crashed.
pub(super) fn has_base_draft(directory: &Path) -> bool {
    directory.join(format!("{BASE_DRAFT}{DRAFT}")).exists()
}

/// Removes the files that a crash has left incomplete.
pub(super) fn remove_drafts(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        let draft = name.to_str().and_then(|name| name.strip_suffix(DRAFT));
        if draft.is_some_and(|name| name == LOG_DRAFT || name == BASE_DRAFT) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

pub(super) struct LogWriter {
    draft: Draft,
    piece: Piece,
    term: Term,
    records: u64,
}

impl LogWriter {
    /// Begins a log file of the archive. `first` is the index of its first raft entry.
    pub(super) fn begin(
        directory: &Path,
        owner: Owner,
        timeline: u64,
        first: Index,
    ) -> Result<Self, Error> {
        let mut draft = Draft::begin(directory, LOG_DRAFT, 0)?;
        draft.write(&file::encode_head(owner, timeline, Kind::Log, first))?;
        let piece = Piece { timeline, kind: Kind::Log, first, end: Moment::default() };
        Ok(Self { draft, piece, term: Term(0), records: 0 })
    }

    /// Appends the next entry. `end` has the index, revision and time after that entry.
    pub(super) fn append(&mut self, record: &Record, end: Moment) -> Result<(), Error> {
        self.draft.write(&file::encode_record(record))?;
        self.draft.write(&record.batch)?;
        self.records += 1;
        (self.piece.end, self.term) = (end, record.term);
        Ok(())
    }

    pub(super) fn first(&self) -> Index {
        self.piece.first
    }

    /// Completes the archive's log file, which must have at least one entry. Returns the file's description and length.
    pub(super) fn finish(mut self, directory: &Path) -> Result<(Piece, u64), Error> {
        self.draft.write(&file::encode_end(self.records, self.piece.end, self.term))?;
        self.draft.finish(directory, self.piece)
    }
}

/// Writes the file of a base snapshot.
pub(super) struct BaseWriter {
    draft: Draft,
    pub(super) piece: Piece,
}

impl BaseWriter {
    /// Begins the file of a base snapshot, which will be about `bytes` long.
    pub(super) fn begin(
        directory: &Path,
        owner: Owner,
        piece: Piece,
        bytes: u64,
    ) -> Result<Self, Error> {
        let mut draft = Draft::begin(directory, BASE_DRAFT, bytes)?;
        draft.write(&file::encode_head(owner, piece.timeline, Kind::Base, piece.first))?;
        Ok(Self { draft, piece })
    }

    /// Appends the next chunk of the snapshot's stream.
    pub(super) fn append(&mut self, chunk: &[u8]) -> Result<(), Error> {
        let length =
            u32::try_from(chunk.len()).expect("invariant: a chunk is at most 512 KiB long");
        self.draft.write(&length.to_le_bytes())?;
        self.draft.write(chunk)
    }

    /// Completes the base snapshot. Returns the file's description and length.
    pub(super) fn finish(self, directory: &Path) -> Result<(Piece, u64), Error> {
        self.draft.finish(directory, self.piece)
    }
}
