//! Numbers in files and messages: little-endian, or varints as in protobuf.

/// Counters and file numbers that the engine reads must be below this, so that adding to them
/// cannot overflow. A stored revision below it fits a [`Revision`](crate::ids::Revision).
pub const NUMBER_LIMIT: u64 = 1 << 63;

/// Appends `number` as protobuf's varint: seven bits in each byte, the lowest first. The high bit
/// means that more follow.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Decodes numbers from the front of a byte slice. Its methods return `None` if the slice is too
/// short, or a number too large.
pub struct ByteReader<'a> {
    pub unread: &'a [u8],
}

impl<'a> ByteReader<'a> {
    /// Reads a protobuf varint of at most ten bytes.
    #[inline(always)]
    pub fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        let mut shift = 0;
        loop {
            let byte = *self.unread.split_off_first()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
            shift += 7;
            if shift >= u64::BITS {
                return None;
            }
        }
    }

    #[inline(always)]
    pub fn bytes(&mut self, length: u64) -> Option<&'a [u8]> {
        self.unread.split_off(..usize::try_from(length).ok()?)
    }

    #[inline(always)]
    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, unread) = self.unread.split_first_chunk()?;
        self.unread = unread;
        Some(*array)
    }

    #[inline(always)]
    pub fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    #[inline(always)]
    pub fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub fn numbers<const N: usize>(&mut self) -> Option<[u64; N]> {
        let mut numbers = [0; N];
        for number in &mut numbers {
            *number = self.u64()?;
        }
        Some(numbers)
    }
}

#[inline]
pub fn put_numbers(out: &mut Vec<u8>, numbers: &[u64]) {
    for number in numbers {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

/// The little-endian number at offset `at`. Panics unless the caller has checked that `bytes` are
/// long enough.
#[inline]
pub fn u32_at(bytes: &[u8], at: usize) -> u32 {
    ByteReader { unread: &bytes[at..] }.u32().expect("invariant: a field lies within its record")
}

/// The little-endian number at offset `at`. Panics unless the caller has checked that `bytes` are
/// long enough.
#[inline]
pub fn u64_at(bytes: &[u8], at: usize) -> u64 {
    ByteReader { unread: &bytes[at..] }.u64().expect("invariant: a field lies within its record")
}
