//! Header blocks (HPACK, RFC 7541): a [`HeaderDecoder`] with its dynamic table, and functions that encode single fields.
//!
//! There is no general encoder with a dynamic table: the server and the load generator send nearly the same headers all the
//! time, and manage these few table entries themselves.

#![deny(clippy::indexing_slicing)]

use std::collections::VecDeque;

use prost::encoding::encode_varint;

use super::huffman;

/// Names and values of the static table (RFC 7541, appendix A).
const STATIC_TABLE: [(&str, &str); 61] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

/// Size of the static table. The newest entry of the dynamic table has the next index.
pub const STATIC_ENTRIES: usize = STATIC_TABLE.len();
/// Default size of a dynamic table.
pub const TABLE_BYTES_DEFAULT: usize = 4096;
/// Bytes that HPACK adds to the name and value in the size of a table entry or a header field (RFC 7541, section 4.1).
pub const ENTRY_OVERHEAD_BYTES: usize = 32;

/// Why a header block could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    #[error("header block ends inside a field")]
    Truncated,
    #[error("header integer is too large")]
    IntegerTooLarge,
    #[error("header string is not valid Huffman code")]
    Huffman,
    #[error("header field refers to a table entry that does not exist")]
    NoSuchEntry,
    #[error("header table resized beyond what was advertised")]
    TableResized,
    #[error("header list far larger than what was advertised")]
    ListTooLarge,
}

/// The header fields of one decoded header block, in order. Its buffers can be reused for the next block.
#[derive(Clone, Debug)]
pub struct HeaderFields {
    /// The names and values of all header fields, concatenated.
    bytes: Vec<u8>,
    /// For each header field, the offsets in `bytes` at which its name and its value end.
    ends: Vec<(usize, usize)>,
    list_bytes: usize,
    list_bytes_max: usize,
}

impl HeaderFields {
    /// Creates an empty header list, limited to `list_bytes_max` bytes of names and values plus [`ENTRY_OVERHEAD_BYTES`] a field.
    #[must_use]
    pub fn new(list_bytes_max: usize) -> Self {
        Self { bytes: Vec::new(), ends: Vec::new(), list_bytes: 0, list_bytes_max }
    }

    /// Size of the decoded header list, as `SETTINGS_MAX_HEADER_LIST_SIZE` counts it.
    #[must_use]
    pub fn list_bytes(&self) -> usize {
        self.list_bytes
    }

    /// Whether the header list exceeded its size limit. The fields beyond the limit were dropped.
    #[must_use]
    pub fn overflowed(&self) -> bool {
        self.list_bytes > self.list_bytes_max
    }

    /// Whether the header list is over twice its size limit. Decoding then stops, to bound its work: each further byte of the
    /// header block could expand to a large entry of the dynamic table.
    fn overflowed_far(&self) -> bool {
        self.list_bytes / 2 > self.list_bytes_max
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let begins = std::iter::once(0).chain(self.ends.iter().map(|(_, value)| *value));
        begins.zip(&self.ends).map(|(begin, &(name, value))| {
            let get = |range: std::ops::Range<usize>| self.bytes.get(range).unwrap_or_default();
            (get(begin..name), get(name..value))
        })
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
        self.list_bytes = 0;
    }

    fn begin(&self) -> usize {
        self.ends.last().map_or(0, |(_, value)| *value)
    }

    fn push(&mut self, name: &[u8], value: &[u8]) {
        self.bytes.extend_from_slice(name);
        let name_end = self.bytes.len();
        self.bytes.extend_from_slice(value);
        self.end_field(name_end);
    }

    /// Ends the field whose name and value were just appended to `bytes`. Drops it if the header list is over its size limit.
    fn end_field(&mut self, name_end: usize) {
        let begin = self.begin();
        self.list_bytes += self.bytes.len() - begin + ENTRY_OVERHEAD_BYTES;
        if self.overflowed() {
            self.bytes.truncate(begin);
        } else {
            self.ends.push((name_end, self.bytes.len()));
        }
    }
}

#[derive(Clone, Debug)]
struct Entry {
    bytes: Box<[u8]>,
    name_bytes: usize,
}

impl Entry {
    fn name_and_value(&self) -> (&[u8], &[u8]) {
        self.bytes.split_at_checked(self.name_bytes).unwrap_or_default()
    }

    fn cost(&self) -> usize {
        self.bytes.len() + ENTRY_OVERHEAD_BYTES
    }
}

/// Reads the header blocks of one peer.
#[derive(Clone, Debug)]
pub struct HeaderDecoder {
    /// The dynamic table, the newest entry first.
    entries: VecDeque<Entry>,
    table_bytes: usize,
    /// The size limit of the dynamic table that the peer has chosen.
    table_bytes_max: usize,
    /// The size limit of the dynamic table that this side has advertised.
    table_bytes_allowed: usize,
}

impl HeaderDecoder {
    /// Creates a decoder. `table_bytes` is the size limit of the dynamic table that this side has advertised.
    #[must_use]
    pub fn new(table_bytes: usize) -> Self {
        Self {
            entries: VecDeque::new(),
            table_bytes: 0,
            table_bytes_max: table_bytes,
            table_bytes_allowed: table_bytes,
        }
    }

    /// Decodes a complete block. Replaces the contents of `fields`.
    pub fn decode(
        &mut self,
        mut block: &[u8],
        fields: &mut HeaderFields,
    ) -> Result<(), HeaderError> {
        fields.clear();
        while let Some(&first) = block.first() {
            // The first byte's leading zeros select an indexed field, a literal or a table size update (RFC 7541, section 6).
            match first.leading_zeros() {
                0 => {
                    let (name, value) = self.entry(take_integer(&mut block, 7)?)?;
                    fields.push(name, value);
                }
                1 => self.take_literal(&mut block, 6, true, fields)?,
                2 => self.resize(take_integer(&mut block, 5)?)?,
                _ => self.take_literal(&mut block, 4, false, fields)?,
            }
            if fields.overflowed_far() {
                return Err(HeaderError::ListTooLarge);
            }
        }
        Ok(())
    }

    /// The name and value at an HPACK index. Indexes begin at 1 with the static table, and go on with the dynamic one.
    fn entry(&self, index: usize) -> Result<(&[u8], &[u8]), HeaderError> {
        let nth = index.checked_sub(1).ok_or(HeaderError::NoSuchEntry)?;
        if let Some((name, value)) = STATIC_TABLE.get(nth) {
            return Ok((name.as_bytes(), value.as_bytes()));
        }
        let entry = self.entries.get(nth - STATIC_ENTRIES).ok_or(HeaderError::NoSuchEntry)?;
        Ok(entry.name_and_value())
    }

    /// Decodes a literal field into `fields`. Its name is a table index of `prefix_bits` bits, or follows as a string if that is
    /// 0. `enters`: the field is added to the dynamic table.
    fn take_literal(
        &mut self,
        block: &mut &[u8],
        prefix_bits: u32,
        enters: bool,
        fields: &mut HeaderFields,
    ) -> Result<(), HeaderError> {
        let begin = fields.begin();
        match take_integer(block, prefix_bits)? {
            0 => take_string(block, &mut fields.bytes)?,
            index => fields.bytes.extend_from_slice(self.entry(index)?.0),
        }
        let name_end = fields.bytes.len();
        take_string(block, &mut fields.bytes)?;
        if enters {
            let bytes = fields.bytes.get(begin..).unwrap_or_default().into();
            self.enter(Entry { bytes, name_bytes: name_end - begin });
        }
        fields.end_field(name_end);
        Ok(())
    }

    fn enter(&mut self, entry: Entry) {
        self.evict(self.table_bytes_max.saturating_sub(entry.cost()));
        // An entry that is larger than the table empties it, and is not stored (RFC 7541, section 4.4).
        if entry.cost() <= self.table_bytes_max {
            self.table_bytes += entry.cost();
            self.entries.push_front(entry);
        }
    }

    fn resize(&mut self, table_bytes: usize) -> Result<(), HeaderError> {
        if table_bytes > self.table_bytes_allowed {
            return Err(HeaderError::TableResized);
        }
        self.table_bytes_max = table_bytes;
        self.evict(table_bytes);
        Ok(())
    }

    fn evict(&mut self, table_bytes: usize) {
        while self.table_bytes > table_bytes {
            let Some(oldest) = self.entries.pop_back() else { return };
            self.table_bytes -= oldest.cost();
        }
    }
}

/// Decodes an HPACK string into `out`. Its first bit shows whether it is Huffman-coded (RFC 7541, section 5.2).
fn take_string(block: &mut &[u8], out: &mut Vec<u8>) -> Result<(), HeaderError> {
    let huffman_coded = block.first().ok_or(HeaderError::Truncated)? & 0x80 != 0;
    let length = take_integer(block, 7)?;
    let string = block.split_off(..length).ok_or(HeaderError::Truncated)?;
    if huffman_coded {
        return huffman::decode(string, out).ok_or(HeaderError::Huffman);
    }
    out.extend_from_slice(string);
    Ok(())
}

/// Reads an integer that begins with the last `prefix_bits` bits of a byte (RFC 7541, section 5.1).
fn take_integer(block: &mut &[u8], prefix_bits: u32) -> Result<usize, HeaderError> {
    /// The most continuation bytes of an HPACK integer. Five carry 35 bits, more than any length in a frame needs.
    const CONTINUATION_BYTES_MAX: u32 = 5;

    let &first = block.split_off_first().ok_or(HeaderError::Truncated)?;
    let mask = (1usize << prefix_bits) - 1;
    let mut value = usize::from(first) & mask;
    if value < mask {
        return Ok(value);
    }
    for nth in 0..CONTINUATION_BYTES_MAX {
        let &byte = block.split_off_first().ok_or(HeaderError::Truncated)?;
        value += usize::from(byte & 0x7f) << (7 * nth);
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err(HeaderError::IntegerTooLarge)
}

/// Appends a field as a literal. The first byte has the representation's `bits`, and `prefix_bits` bits for the `index` of the
/// name in the static table. With index 0 the name follows as a string.
pub fn put_literal(
    out: &mut Vec<u8>,
    bits: u8,
    prefix_bits: u32,
    index: usize,
    name: &[u8],
    value: &[u8],
) {
    put_integer(out, bits, prefix_bits, index);
    if index == 0 {
        put_string(out, name);
    }
    put_string(out, value);
}

/// Appends a string without Huffman code.
pub fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_integer(out, 0, 7, string.len());
    out.extend_from_slice(string);
}

/// Appends an HPACK integer. Its first byte has `bits` in the high bits, and the integer's prefix in the low `prefix_bits`.
pub fn put_integer(out: &mut Vec<u8>, bits: u8, prefix_bits: u32, value: usize) {
    let mask = (1usize << prefix_bits) - 1;
    if value < mask {
        out.push(bits | value as u8);
        return;
    }
    out.push(bits | mask as u8);
    // The rest has the same form as a varint of protobuf.
    encode_varint((value - mask) as u64, out);
}

#[cfg(test)]
mod tests;
