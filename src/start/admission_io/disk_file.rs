//! The file `disk`, with the [`DirectoryIdentity`] of a data directory, and its twin `disk.copy`.
//!
//! The first line is JSON, `{"format":1,"record":{…}}`, and the second one that line's CRC-32. A
//! member that loses the record counts as another disk, so there are two files. Either is enough.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::{fs, io};

use rustix::fs::{FallocateFlags, fallocate};
use serde::{Deserialize, Serialize};
use urd_base::history::DirectoryId;
use urd_base::random;
use urd_member::admission::DirectoryIdentity;

use crate::data_dir::error::{DataDirError, io_error};
use crate::data_dir::files;

/// In the order in which they are written and read.
const FILE_NAMES: [&str; 2] = ["disk", "disk.copy"];
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Contents<R> {
    format: u32,
    record: R,
}

/// Reads the first intact copy. `None` if there is none.
///
/// # Errors
/// A file cannot be read, or was written by a newer release.
pub fn read(state_dir: &Path) -> Result<Option<DirectoryIdentity>, DataDirError> {
    for name in FILE_NAMES {
        let path = state_dir.join(name);
        let Some(bytes) = files::read_if_exists(&path)? else { continue };
        // Check the format number without parsing the record, whose layout a newer release may have
        // changed.
        if let Some(Contents { format, .. }) = decode::<serde::de::IgnoredAny>(&bytes)
            && format > FORMAT
        {
            return Err(DataDirError::Newer { path, found: format.into(), known: FORMAT });
        }
        match decode(&bytes) {
            Some(contents) => return Ok(Some(contents.record)),
            None => tracing::warn!("{} is damaged", path.display()),
        }
    }
    Ok(None)
}

/// Makes both copies durable, skipping any that is up to date.
pub fn write(state_dir: &Path, record: &DirectoryIdentity) -> Result<(), DataDirError> {
    let bytes = encode(record);
    for name in FILE_NAMES {
        if !fs::read(state_dir.join(name)).is_ok_and(|found| found == bytes) {
            files::create_private_dir(state_dir)?;
            write_copy(state_dir, name, &bytes)?;
        }
    }
    Ok(())
}

/// Rewrites each copy that is missing or damaged. It fails if `state_dir` was removed, which must
/// not get its identity back without its data.
pub(super) fn restore(state_dir: &Path, record: &DirectoryIdentity) -> Result<(), DataDirError> {
    for name in FILE_NAMES {
        let path = state_dir.join(name);
        let found = files::read_if_exists(&path)?;
        if found.and_then(|bytes| decode::<serde::de::IgnoredAny>(&bytes)).is_none() {
            tracing::warn!("{} is missing or damaged: restoring it", path.display());
            write_copy(state_dir, name, &encode(record))?;
        }
    }
    Ok(())
}

fn write_copy(state_dir: &Path, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
    files::replace(state_dir, name, bytes)
        .or_else(|error| overwrite(state_dir, name, bytes).map_err(|_| error))
}

/// Overwrites the file `name` within its blocks, which usually works on a full disk. A crash may
/// tear it, so its twin must be intact.
fn overwrite(state_dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    for twin in FILE_NAMES.iter().filter(|twin| **twin != name) {
        decode::<DirectoryIdentity>(&fs::read(state_dir.join(twin))?)
            .ok_or(io::ErrorKind::InvalidData)?;
    }
    let file = fs::OpenOptions::new().write(true).open(state_dir.join(name))?;
    fallocate(&file, FallocateFlags::KEEP_SIZE, 0, bytes.len() as u64)?;
    file.write_all_at(bytes, 0)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()?;
    // The failed attempt may have renamed the file without syncing the directory.
    urd_base::files::sync_path(state_dir)
}

/// `state_dir` is only used in errors.
pub(crate) fn random_directory_id(state_dir: &Path) -> Result<DirectoryId, DataDirError> {
    let drawn = random::unpredictable().map(DirectoryId::from_random);
    drawn.map_err(|source| io_error("get a random number for", state_dir, source))
}

fn encode(record: &DirectoryIdentity) -> Vec<u8> {
    let contents = Contents { format: FORMAT, record };
    let line = serde_json::to_string(&contents).expect("invariant: numbers and maps are JSON");
    files::with_checksum(&line).into_bytes()
}

/// `None` if the checksum or the JSON is invalid.
fn decode<R: for<'a> Deserialize<'a>>(bytes: &[u8]) -> Option<Contents<R>> {
    let (line, _) = str::from_utf8(bytes).ok()?.split_once('\n')?;
    if bytes != files::with_checksum(line).as_bytes() {
        return None;
    }
    serde_json::from_str(line).ok()
}

#[cfg(test)]
mod tests {
    use urd_base::ids::MemberId;

    use super::*;

    fn record() -> DirectoryIdentity {
        let mut record = DirectoryIdentity::new(DirectoryId(u64::MAX));
        record.directory_ids.insert(MemberId(u64::MAX - 1), DirectoryId(3));
        record
    }

    #[test]
    fn either_file_has_the_record_and_a_write_mends_the_other() {
        let directory = tempfile::tempdir().unwrap();
        let state = directory.path();
        assert_eq!(read(state).unwrap(), None);
        write(state, &record()).unwrap();
        let whole = fs::read(state.join(FILE_NAMES[0])).unwrap();
        for name in FILE_NAMES {
            for at in 0..whole.len() {
                let mut flipped = whole.clone();
                flipped[at] ^= 1;
                fs::write(state.join(name), flipped).unwrap();
                assert_eq!(read(state).unwrap(), Some(record()), "{name} at {at}");
            }
            fs::remove_file(state.join(name)).unwrap();
            assert_eq!(read(state).unwrap(), Some(record()));
            write(state, &record()).unwrap();
            assert_eq!(fs::read(state.join(name)).unwrap(), whole);
        }
    }

    #[test]
    fn the_record_changes_even_if_no_file_can_be_created() {
        let directory = tempfile::tempdir().unwrap();
        let state = directory.path();
        let short = DirectoryIdentity::new(DirectoryId(1));
        write(state, &short).unwrap();
        for name in FILE_NAMES {
            fs::create_dir(state.join(format!("{name}.new"))).unwrap();
        }
        for changed in [record(), short] {
            write(state, &changed).unwrap();
            assert_eq!(read(state).unwrap(), Some(changed));
        }
        fs::write(state.join(FILE_NAMES[1]), "torn").unwrap();
        assert!(write(state, &record()).is_err(), "the only intact file is not put at risk");
    }

    #[test]
    fn restoring_leaves_intact_files_and_removed_directories_alone() {
        let directory = tempfile::tempdir().unwrap();
        let state = directory.path().join("state");
        assert!(restore(&state, &record()).is_err() && !state.exists());
        let other = DirectoryIdentity::new(DirectoryId(1));
        write(&state, &other).unwrap();
        restore(&state, &record()).unwrap();
        assert_eq!(read(&state).unwrap(), Some(other));
    }

    #[test]
    fn a_newer_format_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let line = r#"{"format":2,"record":"other"}"#;
        let text = format!("{line}\n{:08x}\n", crc32fast::hash(line.as_bytes()));
        fs::write(directory.path().join(FILE_NAMES[0]), text).unwrap();
        let error = read(directory.path()).unwrap_err().to_string();
        assert!(error.contains("format 2") && error.ends_with("delete nothing"), "{error}");
    }
}
