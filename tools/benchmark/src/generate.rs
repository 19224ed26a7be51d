//! Keys, values and random numbers. They depend only on the seed and on the number of a request.

use bytes::Bytes;

const VARINT_BYTES_MAX: usize = 10;

/// Fails unless keys of `key_size` bytes can hold all numbers below `space`.
pub(crate) fn check_key_size(key_size: u32, space: u64) -> Result<(), String> {
    let varint_bytes = varint(space - 1).1;
    if varint_bytes > key_size as usize {
        return Err(format!(
            "--key-size={key_size} cannot hold the keys of --key-space-size={space}: {varint_bytes} bytes"
        ));
    }
    Ok(())
}

/// Builds a key: `number` as a varint, padded with zeros to `size` bytes. Check the size with [`check_key_size`].
pub(crate) fn key(number: u64, size: u32) -> Bytes {
    let (bytes, length) = varint(number);
    let mut key = vec![0; size as usize];
    key[..length].copy_from_slice(&bytes[..length]);
    key.into()
}

/// A value of `size` letters and digits.
pub(crate) fn value(seed: u64, size: u32) -> Bytes {
    (0..size).map(|nth| printable(mixed(seed, u64::from(nth)))).collect()
}

/// Encodes `value`, which must fit in an `i64`, as a zigzag varint. Returns the zero-padded bytes and the varint's length.
pub(crate) fn varint(value: u64) -> ([u8; VARINT_BYTES_MAX], usize) {
    let mut bytes = [0; VARINT_BYTES_MAX];
    let mut rest = value << 1;
    let mut length = 0;
    while rest >= 0x80 {
        bytes[length] = rest as u8 | 0x80;
        rest >>= 7;
        length += 1;
    }
    bytes[length] = rest as u8;
    (bytes, length + 1)
}

/// Number `nth` of the random sequence of `seed` (SplitMix64).
pub(crate) fn mixed(seed: u64, nth: u64) -> u64 {
    let mut z = seed.wrapping_add(nth.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ z >> 31
}

/// Maps a random number to one below `bound`.
pub(crate) fn below(random: u64, bound: u64) -> u64 {
    ((u128::from(random) * u128::from(bound)) >> 64) as u64
}

/// The size of part `nth` if `total` is divided into `parts`. The first parts get the remainder.
pub(crate) fn share(total: u64, parts: u64, nth: u64) -> u64 {
    if nth < total % parts { total / parts + 1 } else { total / parts }
}

fn printable(random: u64) -> u8 {
    const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789";
    LETTERS[below(random, LETTERS.len() as u64) as usize]
}
