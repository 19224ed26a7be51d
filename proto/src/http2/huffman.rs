//! Decodes HPACK's Huffman code (RFC 7541, section 5.2 and appendix B).
//!
//! The code is canonical: code words of the same length ascend with the symbol. So the tables are
//! computed from the lengths, at compile time.

/// Code lengths of the 256 byte values, in bits (RFC 7541, appendix B).
#[rustfmt::skip]
const CODE_LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28,
    28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
    6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6,
    5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
    13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5,
    6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
    20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23,
    24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23,
    21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25,
    19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
    20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23,
    26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];

/// Length of the longest code words. The last of them is the end-of-string symbol, which no valid
/// string contains.
const CODE_LENGTH_MAX: usize = 30;
/// The most one-bits with which a Huffman-coded string may be padded to whole bytes.
const PADDING_BITS_MAX: u32 = 7;

/// Decoding tables. For each code length: the first code word, the number of code words, and where
/// their symbols begin.
struct Tables {
    first_code: [u32; CODE_LENGTH_MAX + 1],
    code_count: [u32; CODE_LENGTH_MAX + 1],
    symbols_offset: [usize; CODE_LENGTH_MAX + 1],
    symbols: [u8; 256],
}

const TABLES: Tables = tables();

const fn tables() -> Tables {
    let mut tables = Tables {
        first_code: [0; CODE_LENGTH_MAX + 1],
        code_count: [0; CODE_LENGTH_MAX + 1],
        symbols_offset: [0; CODE_LENGTH_MAX + 1],
        symbols: [0; 256],
    };
    let mut code = 0;
    let mut symbol_count = 0;
    let mut length = 1;
    while length <= CODE_LENGTH_MAX {
        code <<= 1;
        tables.first_code[length] = code;
        tables.symbols_offset[length] = symbol_count;
        let mut symbol = 0;
        while symbol < 256 {
            if CODE_LENGTHS[symbol] as usize == length {
                tables.symbols[symbol_count] = symbol as u8;
                symbol_count += 1;
                code += 1;
            }
            symbol += 1;
        }
        tables.code_count[length] = (symbol_count - tables.symbols_offset[length]) as u32;
        length += 1;
    }
    // The code must be complete: the only unassigned code word is the end-of-string symbol, which
    // is all ones.
    assert!(symbol_count == 256 && code == (1 << CODE_LENGTH_MAX) - 1);
    tables
}

/// Decodes the Huffman-coded HPACK string `input`, and appends it to `output`. `None` if it is
/// invalid.
pub(super) fn decode(input: &[u8], output: &mut Vec<u8>) -> Option<()> {
    // The shortest code word has 5 bits.
    output.reserve(input.len() * 8 / 5);
    let mut code = 0;
    let mut code_length = 0;
    for byte in input {
        for shift in (0..8).rev() {
            code = code << 1 | u32::from(byte >> shift & 1);
            code_length += 1;
            if code_length > CODE_LENGTH_MAX {
                return None;
            }
            // The code words of one length are consecutive numbers. If the bits so far are one of
            // them, emit its symbol.
            let code_index = code.wrapping_sub(TABLES.first_code[code_length]);
            if code >= TABLES.first_code[code_length] && code_index < TABLES.code_count[code_length]
            {
                output
                    .push(TABLES.symbols[TABLES.symbols_offset[code_length] + code_index as usize]);
                code = 0;
                code_length = 0;
            }
        }
    }
    // The bits after the last code word are padding, which must be short and all ones.
    let padding_bits = code_length as u32;
    let padding_is_ones = code == (1 << padding_bits) - 1;
    if padding_bits > PADDING_BITS_MAX || !padding_is_ones {
        return None;
    }
    Some(())
}

#[cfg(test)]
pub(super) fn encode(input: &[u8]) -> Vec<u8> {
    let mut bits = Vec::new();
    for &byte in input {
        let length = CODE_LENGTHS[byte as usize] as usize;
        let offset = TABLES.symbols_offset[length];
        let nth = TABLES.symbols[offset..].iter().position(|&s| s == byte).unwrap() as u32;
        let code = TABLES.first_code[length] + nth;
        bits.extend((0..length).rev().map(|shift| code >> shift & 1));
    }
    while !bits.len().is_multiple_of(8) {
        bits.push(1);
    }
    bits.chunks(8).map(|bits| bits.iter().fold(0, |byte, &bit| byte << 1 | bit as u8)).collect()
}
