//! Reads an archive's files. They may be damaged, so everything is checked before it is used.

use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::PathBuf;

use urd_base::ids::Index;
use urd_base::limits::MIB;

use super::file::{
    ArchiveOwner, ArchivedEntry, END_BYTES, Error, HEAD_BYTES, decode_end, decode_head,
    decode_record, record_bytes,
};
use super::piece::ArchiveFile;

/// The content of an archive file, on disk or in an S3 bucket.
pub(super) trait Input: Read + Seek {}

impl<T: Read + Seek> Input for T {}

/// Reads a finished archive file (a base snapshot or a log) from its first byte on.
pub(super) struct ArchiveReader {
    path: PathBuf,
    file: BufReader<Box<dyn Input>>,
    /// Bytes of the archive file that are not read yet.
    left: u64,
}

impl ArchiveReader {
    /// Checks the header of an archive file. Returns a reader of the rest, and the cluster and member ids in the header.
    pub(super) fn open(
        path: PathBuf,
        mut file: Box<dyn Input>,
        piece: &ArchiveFile,
    ) -> Result<(Self, ArchiveOwner), Error> {
        let left = file.seek(SeekFrom::End(0)).and_then(|bytes| file.rewind().map(|()| bytes));
        let left = left.map_err(|error| Error::reading(&path, error))?;
        let mut source = Self { path, file: BufReader::with_capacity(MIB, file), left };
        let owner = decode_head(&source.read()?, piece, &source.path)?;
        Ok((source, owner))
    }

    /// Counts the next `bytes` bytes as read. Fails if the file does not have them.
    fn consume(&mut self, bytes: u64) -> Result<(), Error> {
        self.left = self.left.checked_sub(bytes).ok_or_else(|| self.damaged("it is cut short"))?;
        Ok(())
    }

    fn read<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        self.consume(N as u64)?;
        let mut bytes = [0; N];
        self.file.read_exact(&mut bytes).map_err(|error| Error::reading(&self.path, error))?;
        Ok(bytes)
    }

    /// Reads `length` bytes. Allocates memory only if the file has them.
    fn read_bytes(&mut self, length: u32) -> Result<Vec<u8>, Error> {
        self.consume(length.into())?;
        let mut bytes = vec![0; length as usize];
        self.file.read_exact(&mut bytes).map_err(|error| Error::reading(&self.path, error))?;
        Ok(bytes)
    }

    /// The next chunk of a base snapshot; `None` after the last one.
    pub(super) fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        let length = u32::from_le_bytes(self.read()?);
        self.read_bytes(length).map(Some)
    }

    /// Checks that the last chunk of a base snapshot ends where the file ends. Reads only the chunks' lengths.
    pub(super) fn skip_chunks(&mut self) -> Result<(), Error> {
        loop {
            let length = u32::from_le_bytes(self.read()?);
            self.consume(length.into())?;
            if self.left == 0 {
                return Ok(());
            }
            self.file.seek_relative(length.into()).map_err(Error::io("read", &self.path))?;
        }
    }

    pub(super) fn damaged(&self, what: impl ToString) -> Error {
        Error::damaged(&self.path, what)
    }
}

/// Reads the trailer of a log file, and then goes back to its first record.
fn read_trailer(file: &mut impl Input) -> io::Result<[u8; END_BYTES]> {
    let mut trailer = [0; END_BYTES];
    file.seek(SeekFrom::End(-(END_BYTES as i64)))?;
    file.read_exact(&mut trailer)?;
    file.seek(SeekFrom::Start(HEAD_BYTES as u64))?;
    Ok(trailer)
}

/// Reads the raft entries of an archived log file, one by one.
pub(super) struct LogReader {
    pub(super) source: ArchiveReader,
    next: Index,
    records: u64,
    /// Raft index of the last entry in the archived log file, from the file's trailer.
    end: Index,
}

impl LogReader {
    /// Checks the trailer of the log file `piece`, of which `source` has read the header.
    pub(super) fn new(mut source: ArchiveReader, piece: &ArchiveFile) -> Result<Self, Error> {
        source.consume(END_BYTES as u64)?;
        let end = read_trailer(&mut source.file).map_err(Error::io("read", &source.path))?;
        let Some((records, (end, _))) = decode_end(&end) else {
            return Err(source.damaged("it does not end as a log of an archive"));
        };
        if end != piece.end {
            return Err(source.damaged("its end does not fit its name"));
        }
        Ok(Self { source, next: piece.first, records, end: end.index })
    }

    /// The next raft entry of the archived log file; `None` after the last one.
    pub(super) fn next_record(&mut self) -> Result<Option<ArchivedEntry>, Error> {
        if self.records == 0 {
            return match (self.source.left, self.next.0) {
                (0, next) if next == self.end.0 + 1 => Ok(None),
                _ => Err(self.source.damaged("it has other entries than its end says")),
            };
        }
        self.records -= 1;
        let head = self.source.read()?;
        let batch = self.source.read_bytes(record_bytes(&head))?;
        let record = decode_record(&head, batch).filter(|record| record.moment.index == self.next);
        let damaged =
            || self.source.damaged(format!("entry {} is not what was written", self.next));
        let record = record.ok_or_else(damaged)?;
        self.next = self.next.next();
        Ok(Some(record))
    }
}
