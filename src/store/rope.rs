//! Bytes that are gathered from many parts, of which the long ones are copied only once.

use bytes::{BufMut, Bytes, BytesMut};

/// A shorter part is copied at once. That costs less than to keep its memory, and to free it on
/// another thread.
const SHARED_BYTES_MIN: usize = 2048;

#[derive(Clone, Debug)]
pub(super) struct Rope {
    /// The bytes before `tail`, in order.
    pieces: Vec<Bytes>,
    piece_bytes: usize,
    /// The last bytes. Write short parts here.
    pub(super) tail: BytesMut,
}

impl Rope {
    /// `bytes` is the capacity of `tail`.
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Self { pieces: Vec::new(), piece_bytes: 0, tail: BytesMut::with_capacity(bytes) }
    }

    pub(super) fn len(&self) -> usize {
        self.piece_bytes + self.tail.len()
    }

    /// Appends `part`. A long one is not copied, and so its memory is kept until
    /// [`Rope::into_bytes`].
    pub(super) fn append(&mut self, part: &Bytes) {
        if part.len() < SHARED_BYTES_MIN {
            return self.tail.put_slice(part);
        }
        self.piece_bytes += self.tail.len() + part.len();
        self.pieces.extend([self.tail.split().freeze(), part.clone()]);
    }

    /// Appends `other` without its first `skipped_bytes`, which must all lie in its first piece, or
    /// in `tail` if it has no pieces.
    pub(super) fn join(&mut self, other: Self, mut skipped_bytes: usize) {
        for piece in other.pieces.into_iter().chain([other.tail.freeze()]) {
            self.append(&piece.slice(std::mem::take(&mut skipped_bytes)..));
        }
    }

    /// The bytes in one buffer, of at most twice their length.
    pub(super) fn into_bytes(mut self) -> Bytes {
        if self.pieces.is_empty() && self.tail.capacity() <= 2 * self.tail.len() {
            return self.tail.freeze();
        }
        self.pieces.push(self.tail.freeze());
        self.pieces.concat().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn random_rope(random: &mut fastrand::Rng) -> (Rope, Vec<u8>) {
        let mut rope = Rope::with_capacity(random.usize(..10_000));
        let mut expected = vec![random.u8(..)];
        rope.tail.put_slice(&expected);
        for _ in 0..random.usize(..5) {
            let part = Bytes::from(vec![random.u8(..); random.usize(..2 * SHARED_BYTES_MIN)]);
            rope.append(&part);
            expected.extend(part);
        }
        (rope, expected)
    }

    #[test]
    fn short_and_long_parts_keep_their_order() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..300 {
            let (mut rope, mut expected) = random_rope(&mut random);
            for _ in 0..random.usize(..3) {
                let (other, other_bytes) = random_rope(&mut random);
                rope.join(other, 1);
                expected.extend(&other_bytes[1..]);
            }
            assert_eq!(rope.len(), expected.len());
            let bytes = BytesMut::from(rope.into_bytes());
            assert_eq!(bytes, expected);
            assert!(bytes.capacity() <= 2 * bytes.len());
        }
    }

    #[test]
    fn a_long_part_is_not_copied_by_a_join_and_is_released_at_the_end() {
        let part = Bytes::from(vec![7; SHARED_BYTES_MIN]);
        let mut first = Rope::with_capacity(0);
        let mut second = Rope::with_capacity(0);
        second.append(&part);
        first.join(second, 0);
        assert!(!part.is_unique());
        let bytes = first.into_bytes();
        assert!(part.is_unique());
        assert_eq!(bytes, part);
    }
}
