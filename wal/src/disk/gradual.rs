//! Removes large files without stalling the log.
//!
//! A file system frees all blocks of a file in one call. If it also tells the device (`discard`),
//! every other write waits for that: 40 ms for 64 MiB on a virtual disk. So the file is unlinked at
//! once, and a thread then truncates it in steps.
//!
//! A reader of a mapping gets SIGBUS where the file has been cut. So a reader calls [`protect`]
//! before it maps such a file.

use std::collections::VecDeque;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{LazyLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::OFlags;

const STEP_BYTES: u64 = 2 << 20;
/// At most this many unlinked files wait for their readers to finish, to be truncated in steps
/// afterwards. The blocks of any further file are freed all at once when its last reader closes it.
const WAITING_FILES_MAX: usize = 64;
const RETRY_PAUSE: Duration = Duration::from_millis(20);

static FILES_TO_FREE: LazyLock<mpsc::SyncSender<File>> = LazyLock::new(|| {
    let (sender, files) = mpsc::sync_channel(WAITING_FILES_MAX);
    // If the thread cannot start, unlinked files are just closed, which frees their blocks at once.
    urd_base::thread::spawn("urd-free", move || free_all(&files)).ok();
    sender
});

/// Takes a shared lock, so that no Urd process truncates `file` while it is open or mapped.
pub fn protect(file: &File) {
    // This blocks only while an unlinked file is being truncated. Ignore errors: where locking
    // fails, `try_free` cannot lock the file either, and does not truncate it.
    file.lock_shared().ok();
}

/// Unlinks a file, and hands it to the thread if it is large. If it cannot be opened or the queue
/// is full, its blocks are freed at once.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    // Keep the file open across the unlink, so that its blocks stay. Do not follow a symbolic link,
    // or wait on a FIFO.
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = File::options().write(true).custom_flags(flags).open(path);
    fs::remove_file(path)?;
    if let Some(file) = file.ok().filter(|file| bytes_to_free(file) > STEP_BYTES) {
        FILES_TO_FREE.try_send(file).ok();
    }
    Ok(())
}

/// The size of a removed file. Zero if it still has a name, such as a hard link in a backup.
fn bytes_to_free(file: &File) -> u64 {
    file.metadata().ok().filter(|metadata| metadata.nlink() == 0).map_or(0, |it| it.len())
}

/// Retries files that still have a reader. The channel never closes, since its sender is a static.
fn free_all(removed: &mpsc::Receiver<File>) {
    let mut waiting = VecDeque::new();
    loop {
        if waiting.is_empty() {
            waiting.extend(removed.recv());
        }
        waiting.extend(removed.try_iter());
        waiting.retain(|file| !try_free(file));
        waiting.truncate(WAITING_FILES_MAX);
        if !waiting.is_empty() {
            thread::sleep(RETRY_PAUSE);
        }
    }
}

/// Shortens a removed file in steps. Returns false if it still has a reader. After an error,
/// closing the file frees the rest.
fn try_free(file: &File) -> bool {
    // Readers hold a shared lock (see `protect`). If locks do not work here, a truncation is not
    // safe.
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => return false,
        Err(TryLockError::Error(_)) => return true,
        Ok(()) => {}
    }
    for steps_left in (0..bytes_to_free(file).div_ceil(STEP_BYTES)).rev() {
        let begun = Instant::now();
        if file.set_len(steps_left * STEP_BYTES).is_err() {
            break;
        }
        // Pause as long as this truncation took, so that other writes get the disk for half of the
        // time.
        thread::sleep(begun.elapsed());
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = 3 * STEP_BYTES + 1;

    /// Creates a file, and opens it without protection.
    fn create(path: &Path) -> File {
        fs::write(path, vec![7; BYTES as usize]).unwrap();
        File::open(path).unwrap()
    }

    fn wait_until_empty(file: &File) {
        let begun = Instant::now();
        while file.metadata().unwrap().len() > 0 {
            assert!(begun.elapsed() < Duration::from_secs(60), "the file is not freed");
            thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn a_file_stays_whole_while_it_is_mapped_or_has_another_name() {
        let directory = tempfile::tempdir().unwrap();
        let mapped = directory.path().join("mapped");
        let linked = directory.path().join("linked");
        let link = directory.path().join("link");
        let plain = directory.path().join("plain");
        let of_mapped = create(&mapped);
        let of_linked = create(&linked);
        let of_plain = create(&plain);
        let map = super::super::map::Mapped::open(&mapped, 0..BYTES).unwrap();
        fs::hard_link(&linked, &link).unwrap();
        for path in [&mapped, &linked, &plain] {
            remove(path).unwrap();
            assert!(!path.exists());
        }
        // The thread takes the files in their order.
        wait_until_empty(&of_plain);
        assert_eq!([&of_mapped, &of_linked].map(|file| file.metadata().unwrap().len()), [BYTES; 2]);
        assert_eq!(map.as_ref().last(), Some(&7));
        drop(map);
        wait_until_empty(&of_mapped);
        assert_eq!(remove(&plain).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
