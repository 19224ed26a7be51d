//! A scrub with the product's checks of each file. Unlike the server's, it takes no time.

use std::io;

use urd_api::scrubs::Scrubs;
use urd_engine::StoredFile;
use urd_member::published::Published;
use urd_wal::disk::memory::MemoryDisk;
use urd_wal::{LogPosition, salvage};

use super::restarter::SimulatedRestarter;

/// Bytes of one read.
const READ_BYTES: usize = 8 << 10;

/// The files of a running member.
pub(super) struct ScrubbedFiles<'a> {
    pub(super) disk: &'a MemoryDisk,
    pub(super) published: &'a Published,
    /// The durable end of each segment of the log.
    pub(super) log_parts: Vec<LogPosition>,
}

impl ScrubbedFiles<'_> {
    /// Runs the scrub that [`Scrubs::begin`] has numbered, and records its result.
    pub(super) fn scrub(&self, number: u64, scrubs: &Scrubs, restarter: &SimulatedRestarter) {
        if let Err(damage) = self.scrub_store(scrubs).and_then(|()| self.scrub_log()) {
            restarter.record_damage(&damage);
        }
        scrubs.update(|state| {
            state.ended = number;
            state.damage = restarter.found();
        });
    }

    fn scrub_store(&self, scrubs: &Scrubs) -> Result<(), String> {
        let mut files = self.published.view.snapshot().files();
        if self.published.sizes.checkpoint > 0 {
            files.push(StoredFile::manifest());
        }
        for file in files {
            let Some(bytes) = self.bytes(&file.name) else { continue };
            if let Err(damage) = file.verify(&file.name, &bytes, reader(&bytes)) {
                scrubs.update(|state| state.is_index_damaged = file.is_index());
                return Err(damage);
            }
        }
        Ok(())
    }

    fn scrub_log(&self) -> Result<(), String> {
        for &end in &self.log_parts {
            let name = salvage::file_name(end.segment);
            let Some(bytes) = self.bytes(&name) else { continue };
            salvage::verify(&name, end, reader(&bytes)).map_err(|damage| damage.to_string())?;
        }
        Ok(())
    }

    /// `None` if a job has just deleted the file.
    fn bytes(&self, name: &str) -> Option<Vec<u8>> {
        Some(self.disk.bytes(name)).filter(|bytes| !bytes.is_empty())
    }
}

fn reader(bytes: &[u8]) -> impl FnMut(&mut Vec<u8>) -> io::Result<usize> {
    let mut chunks = bytes.chunks(READ_BYTES);
    move |out| {
        let chunk = chunks.next().unwrap_or_default();
        out.extend_from_slice(chunk);
        Ok(chunk.len())
    }
}
