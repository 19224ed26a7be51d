//! Follows the boundaries of the records that arrive, which `rustls` does not reveal.

/// The type and the version, followed by two bytes of length.
const HEAD_BYTES: usize = 5;

/// The record that is arriving.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ArrivingRecord {
    received_bytes: usize,
    length: usize,
}

impl ArrivingRecord {
    pub(super) fn advance(&mut self, mut bytes: &[u8]) {
        while let Some(&byte) = bytes.first() {
            if (3..HEAD_BYTES).contains(&self.received_bytes) {
                self.length = self.length << 8 | usize::from(byte);
            }
            let step = self.missing_bytes().clamp(1, bytes.len());
            bytes = &bytes[step..];
            self.received_bytes += step;
            if self.received_bytes == HEAD_BYTES + self.length {
                *self = Self::default();
            }
        }
    }

    /// 0 until its head has arrived.
    pub(super) fn bytes(self) -> usize {
        if self.received_bytes < HEAD_BYTES { 0 } else { HEAD_BYTES + self.length }
    }

    pub(super) fn missing_bytes(self) -> usize {
        self.bytes().saturating_sub(self.received_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_found_however_their_bytes_arrive() {
        let record = |length: u16| {
            [&[23, 3, 3][..], &length.to_be_bytes(), &vec![255; length.into()]].concat()
        };
        let bytes = [record(300), record(0), record(1), record(16_401)].concat();
        for step in [1, 2, 7, 305, 20_000] {
            let mut arriving = ArrivingRecord::default();
            let (received, rest) = bytes.split_at(bytes.len() - 100);
            received.chunks(step).for_each(|chunk| arriving.advance(chunk));
            assert_eq!((arriving.bytes(), arriving.missing_bytes()), (16_406, 100));
            arriving.advance(rest);
            assert_eq!(arriving, ArrivingRecord::default());
        }
    }
}
