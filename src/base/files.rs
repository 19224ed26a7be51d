//! Blocking operations on files and directories.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

/// Reads a text file that a user has saved. See [`decode_text`].
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    decode_text(&fs::read(path)?)
}

/// Decodes UTF-8, or the encoding that a byte-order mark names. No text has a NUL, whereas UTF-16
/// without a mark would pass as UTF-8 that is full of them.
pub fn decode_text(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed || text.contains('\0') {
        let reason = "it is not UTF-8 text; save it as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(text.into_owned())
}

/// Turns a `NotFound` error into `None`.
pub fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

pub fn remove_if_present(file: &Path) -> io::Result<()> {
    if_present(fs::remove_file(file)).map(drop)
}

/// The directory that has `path`. For a bare name it is `.`, because the empty path cannot be
/// opened.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."))
}

/// Creates a file with mode 0600, or truncates an existing one, which keeps its mode.
pub fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Creates a file with mode 0600. Fails if the path exists.
pub fn create_new_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// Makes the contents of a file, or the names in a directory, durable.
pub fn sync_path(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

pub fn write_and_sync(mut file: File, bytes: &[u8]) -> io::Result<()> {
    file.write_all(bytes)?;
    file.sync_all()
}

/// Replaces a file atomically: writes and syncs `NAME.new`, and renames it to `NAME`. The caller
/// syncs the directory.
pub fn write_and_rename(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = directory.join(format!("{name}.new"));
    write_and_sync(File::create(&temporary)?, bytes)?;
    fs::rename(&temporary, directory.join(name))
}

/// The names of a directory's entries. Empty if the directory cannot be listed.
pub fn names(directory: &Path) -> impl Iterator<Item = String> + use<> {
    let listed = fs::read_dir(directory).into_iter().flatten().flatten();
    listed.map(|entry| entry.file_name().to_string_lossy().into_owned())
}

/// Whether both paths exist and lead to the same file or directory.
pub fn is_same(path: &Path, other: &Path) -> bool {
    let id = |path: &Path| fs::metadata(path).map(|found| (found.dev(), found.ino())).ok();
    id(path).is_some() && id(path) == id(other)
}

/// Whether `inner` is `path` or lies in it, with symlinks resolved. False for `None`, and if either
/// path does not exist.
pub fn contains(path: &Path, inner: Option<&Path>) -> bool {
    let inner = inner.and_then(|inner| fs::canonicalize(inner).ok());
    inner.zip(fs::canonicalize(path).ok()).is_some_and(|(inner, path)| inner.starts_with(path))
}

/// Frees the name of a directory without deleting data: removes it if it is empty, and otherwise
/// renames it durably to `.NAME.unused`. While that name is taken, `.next` is appended.
pub fn remove_or_rename_aside(directory: &Path) -> io::Result<()> {
    if directory.symlink_metadata().is_err() || fs::remove_dir(directory).is_ok() {
        return Ok(());
    }
    let name = directory.file_name().unwrap_or_default().display();
    let mut aside = directory.with_file_name(format!(".{name}.unused"));
    while aside.symlink_metadata().is_ok() {
        aside.as_mut_os_string().push(".next");
    }
    fs::rename(directory, &aside)?;
    sync_path(parent(directory))
}
