//! Joins the CRC-32C of two pieces without reading them.
//!
//! The `crc32c` crate can do that too, but takes as long as hashing tens of kilobytes.

/// The polynomial, reflected: the highest bit is the coefficient of x^0.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Element `n` is x^(8 * 2^n), which shifts a checksum past 2^n bytes.
const SHIFTS: [u32; 64] = {
    let mut shifts = [1 << (31 - 8); 64];
    let mut bit = 1;
    while bit < shifts.len() {
        shifts[bit] = multiply(shifts[bit - 1], shifts[bit - 1]);
        bit += 1;
    }
    shifts
};

/// The product of two polynomials, modulo [`POLYNOMIAL`].
const fn multiply(mut one: u32, mut other: u32) -> u32 {
    let mut product = 0;
    while one != 0 {
        product ^= other * (one >> 31);
        one <<= 1;
        other = (other >> 1) ^ (POLYNOMIAL * (other & 1));
    }
    product
}

/// The checksum of a piece with the checksum `first`, followed by one with `second` and `second_bytes`.
pub(super) fn join(mut first: u32, second: u32, mut second_bytes: u64) -> u32 {
    while second_bytes != 0 {
        first = multiply(first, SHIFTS[second_bytes.trailing_zeros() as usize]);
        second_bytes &= second_bytes - 1;
    }
    first ^ second
}

#[cfg(test)]
mod tests {
    use crc32c::crc32c;

    use super::*;

    #[test]
    fn joined_checksums_equal_that_of_the_whole() {
        let mut random = fastrand::Rng::with_seed(1);
        let bytes: Vec<u8> = (0..300_000).map(|_| random.u8(..)).collect();
        for cut in [0, 1, 4096, 77_777, 299_999, 300_000] {
            let (first, second) = bytes.split_at(cut);
            assert_eq!(join(crc32c(first), crc32c(second), second.len() as u64), crc32c(&bytes));
        }
        assert_eq!(join(7, 9, 5 << 32), crc32c::crc32c_combine(7, 9, 5 << 32));
    }
}
