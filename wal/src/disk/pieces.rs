//! Writes many pieces to a file through the page cache, and flushes them in portions, without
//! io_uring.
//!
//! Copying a portion to the page cache takes about as long as the disk needs for it. So a second
//! thread flushes one portion while the next one is copied.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::mpsc;
use std::thread;

pub(super) fn split((offset, bytes): (u64, Vec<u8>), bytes_max: usize) -> Vec<(u64, Vec<u8>)> {
    if bytes.len() <= bytes_max {
        return vec![(offset, bytes)];
    }
    (offset..).step_by(bytes_max).zip(bytes.chunks(bytes_max).map(<[u8]>::to_vec)).collect()
}

/// Writes each `(offset, bytes)` to `file`, with an `fdatasync` after every `bytes_per_sync` bytes.
/// A shorter remainder is not synced.
pub(super) fn write(
    file: &File,
    pieces: impl Iterator<Item = (u64, Vec<u8>)>,
    bytes_per_sync: usize,
) -> io::Result<()> {
    thread::scope(|scope| {
        // With no buffer, a send blocks until the previous `fdatasync` has finished.
        let (flush_requests, received) = mpsc::sync_channel(0);
        let flusher = thread::Builder::new().name("urd-flush".to_owned());
        let flusher = flusher
            .spawn_scoped(scope, move || received.into_iter().try_for_each(|()| file.sync_data()));
        let mut unflushed_bytes = 0;
        for (offset, bytes) in pieces {
            file.write_all_at(&bytes, offset)?;
            unflushed_bytes += bytes.len();
            if unflushed_bytes < bytes_per_sync {
                continue;
            }
            unflushed_bytes = 0;
            if flusher.is_err() {
                // The flush thread could not be started, so flush on this thread.
                file.sync_data()?;
            } else if flush_requests.send(()).is_err() {
                // The flush thread has ended with an error: stop writing, and return that error.
                break;
            }
        }
        // Closing the channel ends the flush thread.
        drop(flush_requests);
        flusher.map_or(Ok(()), |flusher| flusher.join().expect("invariant: a flush does not panic"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pieces() -> impl Iterator<Item = (u64, Vec<u8>)> {
        (0..10).map(|number| (u64::from(9 - number) * 100, vec![number; 100]))
    }

    #[test]
    fn all_pieces_are_written() {
        let file = tempfile::NamedTempFile::new().unwrap();
        write(file.as_file(), pieces(), 250).unwrap();
        let expected: Vec<u8> = (0..10).rev().flat_map(|number| [number; 100]).collect();
        assert_eq!(std::fs::read(file.path()).unwrap(), expected);
    }

    #[test]
    fn a_failed_flush_is_reported() {
        // It takes writes, but cannot be flushed.
        let file = File::options().write(true).open("/dev/null").unwrap();
        for bytes_per_sync in [250, 1000] {
            let error = write(&file, pieces(), bytes_per_sync).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
        }
        write(&file, pieces(), 1001).expect("a shorter remainder is not flushed");
    }
}
