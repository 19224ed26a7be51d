//! The file `last`, with the name of the archive's newest file. Without it, nothing shows that the newest files are missing.
//!
//! It exists only while the member is stopped. In a copy of a running member's archive it could name a file that was completed
//! after the copy began.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use super::piece::ArchiveFile;

const LAST: &str = "last";

/// Durably records in the file `last` that `piece` is the archive's newest file. `piece` must be durable already.
pub(super) fn write(directory: &Path, piece: &ArchiveFile) -> io::Result<()> {
    let mut file = File::create(directory.join(LAST))?;
    file.write_all(format!("{}\n", piece.name()).as_bytes())?;
    file.sync_all()?;
    File::open(directory)?.sync_all()
}

pub(super) fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(LAST)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The newest file of the archive, as the file `last` records it. `None` if `last` is missing or incomplete.
pub(super) fn read(directory: &Path) -> Option<ArchiveFile> {
    ArchiveFile::parse(fs::read_to_string(directory.join(LAST)).ok()?.trim_end())
}
