//! Reads, writes and syncs of a file on a [`MemoryDisk`](super::MemoryDisk).

use std::cell::RefMut;
use std::io;

use super::{
    Content, Durability, InjectedFault, MemoryFile, Progress, UnsyncedWrite, hang_if_power_is_cut,
    simulate_latency,
};
use crate::disk::File;

impl MemoryFile {
    /// The file's contents. The whole disk is borrowed until the result is dropped.
    fn content(&self) -> RefMut<'_, Content> {
        RefMut::map(self.state.borrow_mut(), |state| state.files.entry(self.inode).or_default())
    }

    /// Begins a write. From here on, a power cut may keep any part of it.
    fn submit(&self, mut offset: u64, mut data: Vec<u8>) -> io::Result<Submitted> {
        let mut state = self.state.borrow_mut();
        let block_bytes = u64::from(state.block_bytes);
        let length = data.len() as u64;
        if !offset.is_multiple_of(block_bytes) || !length.is_multiple_of(block_bytes) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "a write of unaligned bytes"));
        }
        let fault = state.begin_operation();
        match fault {
            None | Some(InjectedFault::Drop) => {}
            Some(InjectedFault::Fail) => return Err(io::Error::other("injected fault")),
            Some(InjectedFault::Short) => data.truncate(data.len() / 2),
            Some(InjectedFault::Misdirect(shift_bytes)) => offset += shift_bytes,
        }
        let length = data.len();
        let growth_bytes = (offset + length as u64).saturating_sub(state.length(&self.inode));
        if state.space.copies_on_write {
            state.check_space(length as u64)?;
        }
        if growth_bytes > 0 {
            state.check_space(growth_bytes)?;
        }
        let number = state.next_write_number;
        state.next_write_number += 1;
        let polls_bound = u64::from(state.latency.write) + 1;
        let latency_polls = state.random.below(polls_bound);
        if fault != Some(InjectedFault::Drop) {
            let content = state.files.entry(self.inode).or_default();
            let offset = offset as usize;
            let progress = Progress::InFlight;
            let durability = self.durability;
            content.unsynced.push(UnsyncedWrite { number, offset, data, durability, progress });
        }
        Ok(Submitted { write_number: number, length, latency_polls })
    }

    /// Completes a write: makes it visible to readers, and durable if the file was opened for
    /// synchronous writes.
    fn finish(&self, number: u64) {
        let lies_about_durability = self.state.borrow().lies_about_durability;
        let mut content = self.content();
        // The write is gone if an injected fault has dropped it, or a truncation has cut it off.
        let Some(nth) = content.unsynced.iter().position(|write| write.number == number) else {
            return;
        };
        content.complete_write(nth);
        if self.durability == Durability::EachWrite && !lies_about_durability {
            let write = content.unsynced.remove(nth);
            Content::write_at(&mut content.durable, write.offset, &write.data);
        }
    }
}

struct Submitted {
    write_number: u64,
    length: usize,
    latency_polls: u64,
}

impl File for MemoryFile {
    type Buffer = Vec<u8>;

    async fn write(&self, offset: u64, buffer: Vec<u8>) -> io::Result<usize> {
        let Submitted { write_number, length, latency_polls } = self.submit(offset, buffer)?;
        simulate_latency(&self.state, latency_polls).await;
        self.finish(write_number);
        Ok(length)
    }

    /// Never syncs on the way.
    async fn write_pieces(
        &self,
        pieces: impl Iterator<Item = (u64, Vec<u8>)> + Send + 'static,
        _bytes_per_sync: usize,
    ) -> io::Result<()> {
        for (offset, bytes) in pieces {
            let length = bytes.len();
            if self.write(offset, bytes).await? != length {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Makes durable the writes that were complete when the sync began, and the length that the
    /// file had then. Writes that complete during its simulated latency stay unsynced.
    async fn sync(&self) -> io::Result<()> {
        self.state.borrow_mut().begin_operation_or_fail()?;
        let to_sync = self.content().completed_writes();
        let file_bytes = self.content().visible.len();
        let polls = self.state.borrow_mut().draw_sync_polls();
        simulate_latency(&self.state, polls).await;
        let content = &mut *self.content();
        for write in content.unsynced.extract_if(.., |write| to_sync.contains(&write.number)) {
            Content::write_at(&mut content.durable, write.offset, &write.data);
        }
        let file_bytes = file_bytes.min(content.visible.len());
        if content.durable.len() < file_bytes {
            Content::lengthen(&mut content.durable, file_bytes);
        }
        Ok(())
    }

    async fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.state.borrow_mut().begin_operation_or_fail()?;
        hang_if_power_is_cut(&self.state).await;
        let old_bytes = self.content().visible.len() as u64;
        self.state.borrow().check_space(bytes.saturating_sub(old_bytes))?;
        Content::lengthen(&mut self.content().visible, old_bytes.max(bytes) as usize);
        Ok(())
    }

    /// Shortens the file to `bytes`, durably at once. Unsynced writes lose their parts beyond that
    /// length.
    async fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.state.borrow_mut().begin_operation_or_fail()?;
        self.content().visible.truncate(bytes as usize);
        self.content().durable.truncate(bytes as usize);
        self.content().unsynced.retain_mut(|write| {
            write.data.truncate((bytes as usize).saturating_sub(write.offset));
            !write.data.is_empty()
        });
        hang_if_power_is_cut(&self.state).await;
        Ok(())
    }

    async fn close(self) -> io::Result<()> {
        hang_if_power_is_cut(&self.state).await;
        Ok(())
    }
}
