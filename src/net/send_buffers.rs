//! A shard's pool of send buffers. An idle or stalled connection holds no more memory than it needs.

use std::cell::{Cell, RefCell};

use super::options::{KEPT_SEND_BUFFER_BYTES, POOLED_SEND_BUFFER_BYTES, SEND_BUFFER_BYTES};

#[derive(Default)]
pub(super) struct SendBuffers {
    spare: RefCell<Vec<Vec<u8>>>,
    spare_bytes: Cell<usize>,
}

impl SendBuffers {
    pub(super) fn take(&self) -> Vec<u8> {
        let buffer = self.spare.borrow_mut().pop().unwrap_or_default();
        self.spare_bytes.set(self.spare_bytes.get() - buffer.capacity());
        buffer
    }

    /// Empties a buffer that has been sent, and takes its memory unless it is small.
    #[inline]
    pub(super) fn recycle(&self, buffer: &mut Vec<u8>) {
        buffer.clear();
        if buffer.capacity() <= KEPT_SEND_BUFFER_BYTES {
            return;
        }
        let buffer = std::mem::take(buffer);
        let spare_bytes = self.spare_bytes.get() + buffer.capacity();
        if spare_bytes <= POOLED_SEND_BUFFER_BYTES && buffer.capacity() <= 2 * SEND_BUFFER_BYTES {
            self.spare_bytes.set(spare_bytes);
            self.spare.borrow_mut().push(buffer);
        }
    }

    /// Moves the unsent bytes of a blocked connection to a buffer of their size, if that saves much.
    /// Otherwise the buffer of a slow client that never quite catches up would grow for ever.
    pub(super) fn compact(&self, buffer: &mut Vec<u8>, sent_bytes: &mut usize) {
        let unsent = buffer.get(*sent_bytes..).unwrap_or_default();
        if buffer.capacity() > 2 * unsent.len() + KEPT_SEND_BUFFER_BYTES {
            let unsent = unsent.to_vec();
            self.recycle(&mut std::mem::replace(buffer, unsent));
            *sent_bytes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buffer_of_a_client_that_never_catches_up_stays_small() {
        let pool = SendBuffers::default();
        let (mut buffer, mut sent_bytes) = (vec![0; 1000], 0);
        for round in 1..=255 {
            buffer.extend([round; 10_000]);
            sent_bytes += 10_000;
            pool.compact(&mut buffer, &mut sent_bytes);
            assert_eq!(buffer[sent_bytes..], [round; 1000]);
            assert!(buffer.capacity() < 10_000);
        }
    }
}
