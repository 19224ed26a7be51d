//! Writes a log file and rotates it.
//!
//! Rotated files have the names that etcd's library lumberjack gives them, because tools that
//! collect logs match these names: `etcd.log` becomes `etcd-2026-01-02T03-04-05.678.log`, or
//! `etcd-2026-01-02T03-04-05.678.log.gz` with compression.
//!
//! Before each write, the file at the path is compared with the open one. So if logrotate has moved
//! the file, the next line is written to a new file, and no signal is needed.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{self, SyncSender};
use std::time::{Duration, SystemTime};

use chrono::{DateTime, Local, NaiveDateTime, Utc};
use flate2::Compression;
use flate2::write::GzEncoder;
use signal_hook::consts::SIGHUP;
use urd_base::files::{create_private, parent};
use urd_config::log::Rotation;

/// Format of the time in the name of a rotated file.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const GZIP_SUFFIX: &str = ".gz";
/// Mode of a new log file that all users may read and write, as far as the umask allows.
pub(super) const SHARED_MODE: u32 = 0o666;
/// Mode of a new file that only its owner may read.
pub(super) const PRIVATE_MODE: u32 = 0o600;
/// The permission bits for users who neither own a file nor are in its group.
const OTHER_USERS_MODE_BITS: u32 = 0o007;

/// A log file that is reopened when it was moved, and optionally rotated.
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    rotation: Option<Rotating>,
    mode: u32,
}

/// How a file is rotated, and a channel that wakes the thread which compresses and removes rotated
/// files.
struct Rotating {
    rotation: Rotation,
    wake_cleanup: SyncSender<()>,
}

impl LogFile {
    /// Opens the file for appending. Creates it with `mode` if it is missing, and with rotation its
    /// directory too.
    pub(super) fn open(path: &Path, rotation: Option<&Rotation>, mode: u32) -> io::Result<Self> {
        // Ignore SIGHUP, which tools such as logrotate send and which would end the process. A
        // moved file is reopened anyway.
        signal_hook::flag::register(SIGHUP, AtomicBool::default().into())?;
        if let (Some(_), Some(directory)) = (rotation, path.parent()) {
            fs::create_dir_all(directory)?;
        }
        let file = open_for_append(path, mode)?;
        let rotation = match rotation {
            // Only regular files are rotated, and not a device or a pipe.
            Some(rotation) if file.metadata()?.is_file() => {
                Some(Rotating::start(path, rotation.clone())?)
            }
            _ => None,
        };
        Ok(Self { path: path.to_owned(), file, rotation, mode })
    }

    /// Reopens the log file by its path if it was moved or removed, as by logrotate. Returns the
    /// size of the open file.
    fn reopen_if_moved(&mut self) -> u64 {
        let is_moved = match (fs::metadata(&self.path), self.file.metadata()) {
            (Ok(at_path), Ok(opened))
                if (at_path.dev(), at_path.ino()) == (opened.dev(), opened.ino()) =>
            {
                return opened.len();
            }
            // If the log's path cannot be checked, for example for lack of permission, keep writing
            // to the open file.
            (Err(error), _) => error.kind() == io::ErrorKind::NotFound,
            (Ok(_), _) => true,
        };
        // If the path cannot be opened, keep writing to the old file. The next write tries again.
        if is_moved && let Ok(file) = open_for_append(&self.path, self.mode) {
            self.file = file;
        }
        self.file.metadata().as_ref().map_or(0, Metadata::len)
    }

    /// Renames the log file, and creates a new one with the same owner and permissions. Exception:
    /// a private log (mode 0600) gets that mode again if the old file was accessible to all users.
    fn rotate(&mut self, is_local_time: bool) -> io::Result<()> {
        let old_metadata = self.file.metadata()?;
        let mut now = SystemTime::now();
        // Rotated files are named by the millisecond. Do not overwrite one.
        while rotated_name(&self.path, now, is_local_time).exists() {
            now += Duration::from_millis(1);
        }
        fs::rename(&self.path, rotated_name(&self.path, now, is_local_time))?;
        self.file = open_for_append(&self.path, self.mode)?;
        if self.mode != PRIVATE_MODE || old_metadata.mode() & OTHER_USERS_MODE_BITS == 0 {
            // If the old file's permissions cannot be copied, the new file keeps its default mode.
            self.file.set_permissions(old_metadata.permissions()).ok();
        }
        let new_metadata = self.file.metadata()?;
        if (new_metadata.uid(), new_metadata.gid()) != (old_metadata.uid(), old_metadata.gid()) {
            fchown(&self.file, Some(old_metadata.uid()), Some(old_metadata.gid())).ok();
        }
        Ok(())
    }
}

impl Write for LogFile {
    /// Writes as many whole lines as fit within the log file's size limit. Rotates the file first
    /// if no line fits.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let file_bytes = self.reopen_if_moved();
        let Some(Rotating { rotation, wake_cleanup }) = &self.rotation else {
            return self.file.write(bytes);
        };
        let bytes_max = rotation.file_bytes_max;
        let mut bytes_to_write =
            length_of_fitting_lines(bytes, bytes_max.saturating_sub(file_bytes));
        if bytes_to_write == 0 && file_bytes > 0 {
            let wake_cleanup = wake_cleanup.clone();
            // If the file cannot be rotated, for example without permission for its directory, keep
            // writing to it.
            if self.rotate(rotation.is_local_time).is_ok() {
                // Wake the cleanup thread. A full channel means that a wake-up is already pending.
                wake_cleanup.try_send(()).ok();
            }
            bytes_to_write = length_of_fitting_lines(bytes, bytes_max);
        }
        // No line fits within the limit, so write the first one whole.
        if bytes_to_write == 0 {
            bytes_to_write =
                bytes.iter().position(|byte| *byte == b'\n').map_or(bytes.len(), |at| at + 1);
        }
        self.file.write(bytes.get(..bytes_to_write).unwrap_or(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Rotating {
    /// Starts the thread that compresses and removes the rotated files of `path`, each time that
    /// `wake_cleanup` wakes it.
    fn start(path: &Path, rotation: Rotation) -> io::Result<Self> {
        let (wake_cleanup, wake_ups) = mpsc::sync_channel(1);
        let path = path.to_owned();
        let settings = rotation.clone();
        urd_base::thread::spawn("log-rotation", move || {
            while let Ok(()) = wake_ups.recv() {
                if let Err(error) = clean_up(&path, &settings, SystemTime::now()) {
                    let path = path.display();
                    tracing::warn!(%path, %error, "cannot clean up rotated log files");
                }
            }
        })?;
        // Wake the cleanup thread at once, for the rotated log files that earlier processes have
        // left.
        wake_cleanup.try_send(()).ok();
        Ok(Self { rotation, wake_cleanup })
    }
}

fn open_for_append(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(mode).open(path)
}

/// Returns the length of the longest beginning of `bytes` that has only whole lines and at most
/// `bytes_max` bytes.
fn length_of_fitting_lines(bytes: &[u8], bytes_max: u64) -> usize {
    let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
    if bytes.len() <= bytes_max {
        return bytes.len();
    }
    bytes.iter().take(bytes_max).rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1)
}

/// The parts of a rotated file's name before and after the time: `etcd-` and `.log` for `etcd.log`.
fn rotated_name_affixes(path: &Path) -> (String, String) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let (stem, extension) = name.split_at(name.rfind('.').unwrap_or(name.len()));
    (format!("{stem}-"), extension.to_owned())
}

fn time_for_names(time: SystemTime, is_local_time: bool) -> NaiveDateTime {
    if is_local_time {
        DateTime::<Local>::from(time).naive_local()
    } else {
        DateTime::<Utc>::from(time).naive_utc()
    }
}

fn rotated_name(path: &Path, now: SystemTime, is_local_time: bool) -> PathBuf {
    let time = time_for_names(now, is_local_time).format(TIME_FORMAT);
    let (prefix, suffix) = rotated_name_affixes(path);
    path.with_file_name(format!("{prefix}{time}{suffix}"))
}

/// Lists the rotated files of `path` and the times in their names, newest first.
fn rotated_files(path: &Path) -> io::Result<Vec<(NaiveDateTime, PathBuf)>> {
    let (prefix, suffix) = rotated_name_affixes(path);
    let mut files = Vec::new();
    for entry in fs::read_dir(parent(path))? {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        let time = name.strip_suffix(GZIP_SUFFIX).unwrap_or(&name);
        let time = time.strip_prefix(&*prefix).and_then(|time| time.strip_suffix(&*suffix));
        let time = time.and_then(|time| NaiveDateTime::parse_from_str(time, TIME_FORMAT).ok());
        if let Some(time) = time {
            files.push((time, path.with_file_name(&*name)));
        }
    }
    files.sort_unstable_by(|one, other| other.cmp(one));
    Ok(files)
}

/// Removes rotated files that are too many or too old, and compresses the others if `rotation` says
/// so. Continues after an error, and returns the first one.
fn clean_up(path: &Path, rotation: &Rotation, now: SystemTime) -> io::Result<()> {
    let now = time_for_names(now, rotation.is_local_time);
    let age_max = rotation.age_max.and_then(|age| chrono::Duration::from_std(age).ok());
    let mut rotation_times = Vec::new();
    let mut outcome = Ok(());
    // The newest file comes first, so the oldest ones exceed the limit on their number.
    for (time, file) in rotated_files(path)? {
        // A crash during compression can leave both the file and its compressed copy. They count as
        // one file.
        if rotation_times.last() != Some(&time) {
            rotation_times.push(time);
        }
        let is_too_many =
            rotation.old_files_max.is_some_and(|files_max| rotation_times.len() > files_max);
        let is_too_old = age_max.is_some_and(|age| now - time > age);
        let result = if is_too_many || is_too_old {
            fs::remove_file(&file)
        } else if rotation.compresses && !file.to_string_lossy().ends_with(GZIP_SUFFIX) {
            compress(&file)
        } else {
            Ok(())
        };
        outcome = outcome.and(result);
    }
    outcome
}

/// Replaces a file with a compressed one that has the same permissions.
fn compress(path: &Path) -> io::Result<()> {
    let mut compressed_path = path.as_os_str().to_owned();
    compressed_path.push(GZIP_SUFFIX);
    let write_compressed = || {
        let mut original = File::open(path)?;
        // Create the file as private, so that it is never more accessible than the original.
        let output = create_private(Path::new(&compressed_path))?;
        output.set_permissions(original.metadata()?.permissions())?;
        let mut encoder = GzEncoder::new(output, Compression::default());
        io::copy(&mut original, &mut encoder)?;
        encoder.finish()?.sync_all()?;
        urd_base::files::sync_path(urd_base::files::parent(path))
    };
    if let Err(error) = write_compressed() {
        fs::remove_file(&compressed_path).ok();
        return Err(error);
    }
    fs::remove_file(path)
}

#[cfg(test)]
mod tests;
