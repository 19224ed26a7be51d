//! The file of a snapshot.
//!
//! One thread hashes and writes the data while more arrives. Another one syncs it meanwhile, so
//! that little is left to sync at the end.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use urd_base::files;

use super::checker::Sha256Checker;

use crate::failure::Failure;

/// Maximum number of pieces of a snapshot that are queued for the disk. Servers send pieces of 32
/// KiB to 1 MiB.
const PIECES_WAITING_MAX: usize = 16;
const SYNC_INTERVAL_BYTES: u64 = 32 << 20;

#[derive(Debug)]
pub(super) struct SnapshotFileWriter {
    pieces: mpsc::Sender<Bytes>,
    thread_result: oneshot::Receiver<Result<(), Failure>>,
}

impl SnapshotFileWriter {
    /// Creates or truncates the snapshot file, and starts the thread that writes it.
    pub(super) fn create(path: &Path) -> Result<Self, Failure> {
        let file = files::create_private(path).map_err(|error| io_failure("open", path, &error))?;
        let (pieces, piece_receiver) = mpsc::channel(PIECES_WAITING_MAX);
        let (result_sender, thread_result) = oneshot::channel();
        let path = path.to_owned();
        let thread = thread::Builder::new().name("write".to_owned()).spawn(move || {
            // An interrupted command no longer waits for the result.
            result_sender.send(write_pieces(&Arc::new(file), &path, piece_receiver)).ok();
        });
        thread.map_err(|error| Failure::error(format!("cannot start a thread: {error}")))?;
        Ok(Self { pieces, thread_result })
    }

    /// Queues a piece of the snapshot for the writing thread. Waits while the queue is full.
    pub(super) async fn write(&mut self, piece: Bytes) -> Result<(), Failure> {
        match self.pieces.send(piece).await {
            Ok(()) => Ok(()),
            // The writing thread closes its queue only after an error, so return that error.
            Err(_) => {
                (&mut self.thread_result).await.unwrap_or_else(|_| Err(Failure::silent_exit(1)))
            }
        }
    }

    /// Waits until the whole snapshot is on disk. Fails if the SHA-256 at its end is wrong or
    /// missing.
    pub(super) async fn finish(self) -> Result<(), Failure> {
        drop(self.pieces);
        self.thread_result.await.unwrap_or_else(|_| Err(Failure::silent_exit(1)))
    }
}

fn write_pieces(
    file: &Arc<File>,
    path: &Path,
    mut pieces: mpsc::Receiver<Bytes>,
) -> Result<(), Failure> {
    let (sync_requester, sync_requests) = sync_channel(1);
    let sync_thread = thread::spawn({
        let file = Arc::clone(file);
        move || sync_requests.iter().try_for_each(|()| file.sync_data())
    });
    let mut checker = Sha256Checker::default();
    let mut unsynced_bytes = 0;
    while let Some(piece) = pieces.blocking_recv() {
        checker.update(&piece);
        (&**file).write_all(&piece).map_err(|error| io_failure("write", path, &error))?;
        unsynced_bytes += piece.len() as u64;
        // Do not wait for the disk: if a sync request is queued already, try again after the next
        // piece.
        if unsynced_bytes >= SYNC_INTERVAL_BYTES && sync_requester.try_send(()).is_ok() {
            unsynced_bytes = 0;
        }
    }
    // Closing the channel ends the sync thread.
    drop(sync_requester);
    let synced =
        sync_thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread panicked")));
    synced.and_then(|()| file.sync_all()).map_err(|error| io_failure("fsync", path, &error))?;
    checker.finish()
}

fn io_failure(what: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::error(format!("could not {what} {} ({error})", path.display()))
}

/// Syncs the directory that contains the file `path`, which makes the file's name durable.
pub(super) fn sync_directory(path: &Path) -> Result<(), Failure> {
    let directory = files::parent(path);
    files::sync_path(directory).map_err(|error| io_failure("fsync", directory, &error))
}
