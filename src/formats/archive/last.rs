//! The file `last`, with the name of the archive's newest file. Without it, nothing shows that the
//! newest files are missing.
//!
//! A member writes it when it stops, and removes it before it begins the next archive file. If a
//! running member kept it up to date, then in a copy of the archive it could name a file that was
//! completed after the copy began.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use urd_base::files;

use super::file_name::ArchiveFile;

const LAST: &str = "last";

/// `file` must already be durable.
pub(super) fn write(directory: &Path, file: &ArchiveFile) -> io::Result<()> {
    let line = file.name() + "\n";
    files::write_and_sync(File::create(directory.join(LAST))?, line.as_bytes())?;
    files::sync_path(directory)
}

pub(super) fn remove(directory: &Path) -> io::Result<()> {
    files::remove_if_present(&directory.join(LAST))
}

/// `None` if `last` is missing or incomplete.
pub(super) fn read(directory: &Path) -> Option<ArchiveFile> {
    ArchiveFile::parse(fs::read_to_string(directory.join(LAST)).ok()?.trim_end())
}
