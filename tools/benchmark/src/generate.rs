//! Keys, values and random numbers. They depend only on the seed and on the number of a request.

use bytes::Bytes;
use prost::encoding::{encode_varint, encoded_len_varint};
use urd_base::random::SplitMix64;

const VARINT_BYTES_MAX: usize = 10;

/// Fails unless keys of `key_size` bytes can hold all numbers below `key_space_size` as varints.
pub(crate) fn check_key_size(key_size: u32, key_space_size: u64) -> Result<(), String> {
    let (_, varint_bytes) = varint(key_space_size - 1);
    if varint_bytes > key_size as usize {
        return Err(format!(
            "--key-size={key_size} cannot hold the keys of --key-space-size={key_space_size}: {varint_bytes} bytes"
        ));
    }
    Ok(())
}

/// Builds a key: `number` as a varint, padded with zeros to `size` bytes. Check the size with
/// [`check_key_size`].
pub(crate) fn numbered_key(number: u64, size: u32) -> Bytes {
    let (bytes, length) = varint(number);
    let mut key = vec![0; size as usize];
    key[..length].copy_from_slice(&bytes[..length]);
    key.into()
}

/// `size` pseudo-random letters and digits, which depend only on `seed`.
pub(crate) fn random_letters(seed: u64, size: u32) -> Bytes {
    (0..size).map(|nth| printable(seeded_random(seed, u64::from(nth)))).collect()
}

/// Encodes `value`, which must fit in an `i64`, as a zigzag varint. Returns the zero-padded bytes
/// and the varint's length.
pub(crate) fn varint(value: u64) -> ([u8; VARINT_BYTES_MAX], usize) {
    let mut bytes = [0; VARINT_BYTES_MAX];
    // Zigzag encoding doubles a number that is not negative.
    let zigzag = value << 1;
    encode_varint(zigzag, &mut bytes.as_mut_slice());
    (bytes, encoded_len_varint(zigzag))
}

/// Number `nth` of the random sequence of `seed` (SplitMix64).
pub(crate) fn seeded_random(seed: u64, nth: u64) -> u64 {
    SplitMix64::new(seed.wrapping_add(nth.wrapping_mul(SplitMix64::INCREMENT))).draw()
}

/// Maps a random number to one below `bound`.
pub(crate) fn scale_below(random: u64, bound: u64) -> u64 {
    ((u128::from(random) * u128::from(bound)) >> 64) as u64
}

/// The size of part `nth` if `total` is divided into `parts`. The first parts get the remainder.
pub(crate) fn even_share(total: u64, parts: u64, nth: u64) -> u64 {
    if nth < total % parts { total / parts + 1 } else { total / parts }
}

fn printable(random: u64) -> u8 {
    const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789";
    LETTERS[scale_below(random, LETTERS.len() as u64) as usize]
}
