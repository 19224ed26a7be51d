//! Header blocks (HPACK, RFC 7541): a [`HeaderDecoder`] with its dynamic table, and functions that
//! encode single fields.
//!
//! There is no general encoder with a dynamic table: the server and the load generator send nearly
//! the same headers all the time, and manage these few table entries themselves.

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
/// Bytes that HPACK adds to the name and value in the size of a table entry or a header field (RFC
/// 7541, section 4.1).
pub const ENTRY_OVERHEAD_BYTES: usize = 32;

/// The name index of a literal field whose name is in no table, and follows as a string.
pub const NEW_NAME: usize = 0;

/// The first byte of an item in a header block: a bit pattern for its type, and then the first bits
/// of an integer (RFC 7541, sections 5 and 6).
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Prefix {
    pattern: u8,
    integer_bits: u32,
}

impl Prefix {
    /// A field that is a whole table entry. The integer is its index.
    pub const INDEXED: Self = Self { pattern: 0x80, integer_bits: 7 };
    /// A literal field that enters the dynamic table. The integer is the index of its name.
    pub const WITH_INDEXING: Self = Self { pattern: 0x40, integer_bits: 6 };
    /// A literal field that does not enter the dynamic table. The integer is the index of its name.
    pub const WITHOUT_INDEXING: Self = Self { pattern: 0x00, integer_bits: 4 };
    /// A dynamic table size update. The integer is the new size limit.
    pub const TABLE_SIZE_UPDATE: Self = Self { pattern: 0x20, integer_bits: 5 };
    /// A string. The integer is its length. The highest bit is set if the string is Huffman-coded.
    const STRING: Self = Self { pattern: 0x00, integer_bits: 7 };
}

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

/// The header fields of one decoded header block, in order. Its buffers can be reused for the next
/// block.
#[derive(Clone, Debug)]
pub struct HeaderFields {
    /// The names and values of all header fields, concatenated.
    bytes: Vec<u8>,
    /// For each header field, the offsets in `bytes` at which its name and its value end.
    name_and_value_ends: Vec<(usize, usize)>,
    list_bytes: usize,
    list_bytes_max: usize,
}

impl HeaderFields {
    /// `list_bytes_max` limits the names and values, plus [`ENTRY_OVERHEAD_BYTES`] per field.
    #[must_use]
    pub fn new(list_bytes_max: usize) -> Self {
        Self { bytes: Vec::new(), name_and_value_ends: Vec::new(), list_bytes: 0, list_bytes_max }
    }

    /// Changes the limit for the next block.
    #[inline]
    pub fn set_list_bytes_max(&mut self, list_bytes_max: usize) {
        self.list_bytes_max = list_bytes_max;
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

    /// Decoding stops at this point to bound its work, because each further byte of the block could
    /// expand to a large entry of the dynamic table.
    fn is_over_twice_the_limit(&self) -> bool {
        self.list_bytes / 2 > self.list_bytes_max
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let field_begins = std::iter::once(0)
            .chain(self.name_and_value_ends.iter().map(|(_, value_end)| *value_end));
        field_begins.zip(&self.name_and_value_ends).map(|(begin, &(name_end, value_end))| {
            let get = |range: std::ops::Range<usize>| self.bytes.get(range).unwrap_or_default();
            (get(begin..name_end), get(name_end..value_end))
        })
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.name_and_value_ends.clear();
        self.list_bytes = 0;
    }

    fn next_field_offset(&self) -> usize {
        self.name_and_value_ends.last().map_or(0, |(_, value_end)| *value_end)
    }

    fn push(&mut self, name: &[u8], value: &[u8]) {
        self.bytes.extend_from_slice(name);
        let name_end = self.bytes.len();
        self.bytes.extend_from_slice(value);
        self.end_field(name_end);
    }

    /// Ends the field whose name and value were just appended to `bytes`. Drops it if the header
    /// list is over its size limit.
    fn end_field(&mut self, name_end: usize) {
        let field_begin = self.next_field_offset();
        self.list_bytes += self.bytes.len() - field_begin + ENTRY_OVERHEAD_BYTES;
        if self.overflowed() {
            self.bytes.truncate(field_begin);
        } else {
            self.name_and_value_ends.push((name_end, self.bytes.len()));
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

    fn size_in_table(&self) -> usize {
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
    table_bytes_advertised: usize,
}

impl HeaderDecoder {
    /// Creates a decoder. `table_bytes` is the size limit of the dynamic table that this side has
    /// advertised.
    #[must_use]
    pub fn new(table_bytes: usize) -> Self {
        Self {
            entries: VecDeque::new(),
            table_bytes: 0,
            table_bytes_max: table_bytes,
            table_bytes_advertised: table_bytes,
        }
    }

    /// Decodes a complete block. Replaces the contents of `fields`.
    pub fn decode(
        &mut self,
        mut block: &[u8],
        fields: &mut HeaderFields,
    ) -> Result<(), HeaderError> {
        fields.clear();
        while let Some(&first_byte) = block.first() {
            // The first byte's leading zeros select an indexed field, a literal or a table size
            // update (RFC 7541, section 6).
            match first_byte.leading_zeros() {
                0 => {
                    let (name, value) = self.look_up(take_integer(&mut block, Prefix::INDEXED)?)?;
                    fields.push(name, value);
                }
                1 => self.take_literal(&mut block, Prefix::WITH_INDEXING, fields)?,
                2 => self.resize_table(take_integer(&mut block, Prefix::TABLE_SIZE_UPDATE)?)?,
                // A literal that is never indexed is decoded in the same way.
                _ => self.take_literal(&mut block, Prefix::WITHOUT_INDEXING, fields)?,
            }
            if fields.is_over_twice_the_limit() {
                return Err(HeaderError::ListTooLarge);
            }
        }
        Ok(())
    }

    /// The name and value at an HPACK index. Indexes begin at 1 with the static table, and go on
    /// with the dynamic one.
    fn look_up(&self, index: usize) -> Result<(&[u8], &[u8]), HeaderError> {
        let position = index.checked_sub(1).ok_or(HeaderError::NoSuchEntry)?;
        if let Some((name, value)) = STATIC_TABLE.get(position) {
            return Ok((name.as_bytes(), value.as_bytes()));
        }
        let entry = self.entries.get(position - STATIC_ENTRIES).ok_or(HeaderError::NoSuchEntry)?;
        Ok(entry.name_and_value())
    }

    fn take_literal(
        &mut self,
        block: &mut &[u8],
        prefix: Prefix,
        fields: &mut HeaderFields,
    ) -> Result<(), HeaderError> {
        let field_begin = fields.next_field_offset();
        match take_integer(block, prefix)? {
            NEW_NAME => take_string(block, &mut fields.bytes)?,
            index => fields.bytes.extend_from_slice(self.look_up(index)?.0),
        }
        let name_end = fields.bytes.len();
        take_string(block, &mut fields.bytes)?;
        if prefix == Prefix::WITH_INDEXING {
            let bytes = fields.bytes.get(field_begin..).unwrap_or_default().into();
            self.add_to_table(Entry { bytes, name_bytes: name_end - field_begin });
        }
        fields.end_field(name_end);
        Ok(())
    }

    fn add_to_table(&mut self, entry: Entry) {
        self.evict_down_to(self.table_bytes_max.saturating_sub(entry.size_in_table()));
        // An entry that is larger than the table empties it, and is not stored (RFC 7541, section
        // 4.4).
        if entry.size_in_table() <= self.table_bytes_max {
            self.table_bytes += entry.size_in_table();
            self.entries.push_front(entry);
        }
    }

    fn resize_table(&mut self, new_bytes_max: usize) -> Result<(), HeaderError> {
        if new_bytes_max > self.table_bytes_advertised {
            return Err(HeaderError::TableResized);
        }
        self.table_bytes_max = new_bytes_max;
        self.evict_down_to(new_bytes_max);
        Ok(())
    }

    fn evict_down_to(&mut self, target_bytes: usize) {
        while self.table_bytes > target_bytes {
            let Some(oldest) = self.entries.pop_back() else { return };
            self.table_bytes -= oldest.size_in_table();
        }
    }
}

/// Decodes an HPACK string into `out`. Its first bit shows whether it is Huffman-coded (RFC 7541,
/// section 5.2).
fn take_string(block: &mut &[u8], out: &mut Vec<u8>) -> Result<(), HeaderError> {
    let huffman_coded = block.first().ok_or(HeaderError::Truncated)? & 0x80 != 0;
    let length = take_integer(block, Prefix::STRING)?;
    let string = block.split_off(..length).ok_or(HeaderError::Truncated)?;
    if huffman_coded {
        return huffman::decode(string, out).ok_or(HeaderError::Huffman);
    }
    out.extend_from_slice(string);
    Ok(())
}

/// Reads an integer that begins in a byte of the form `prefix` (RFC 7541, section 5.1).
fn take_integer(block: &mut &[u8], prefix: Prefix) -> Result<usize, HeaderError> {
    /// The most continuation bytes of an HPACK integer. Five carry 35 bits, more than any length in
    /// a frame needs.
    const CONTINUATION_BYTES_MAX: u32 = 5;

    let &first = block.split_off_first().ok_or(HeaderError::Truncated)?;
    let mask = (1usize << prefix.integer_bits) - 1;
    let mut value = usize::from(first) & mask;
    // A prefix of all ones means that further bytes follow, each with 7 bits, the lowest first.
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

/// Appends a header field as an HPACK literal. `name_index` is the table index of its name, or
/// [`NEW_NAME`]. Only in that case is `name` written.
#[inline]
pub fn put_literal(
    out: &mut Vec<u8>,
    prefix: Prefix,
    name_index: usize,
    name: &[u8],
    value: &[u8],
) {
    put_integer(out, prefix, name_index);
    if name_index == NEW_NAME {
        put_string(out, name);
    }
    put_string(out, value);
}

/// Appends a string without Huffman code.
#[inline]
pub fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_integer(out, Prefix::STRING, string.len());
    out.extend_from_slice(string);
}

/// Appends an HPACK integer that begins in a byte of the form `prefix`.
#[inline(always)]
pub fn put_integer(out: &mut Vec<u8>, prefix: Prefix, value: usize) {
    let mask = (1usize << prefix.integer_bits) - 1;
    if value < mask {
        out.push(prefix.pattern | value as u8);
        return;
    }
    out.push(prefix.pattern | mask as u8);
    // The rest has the same form as a varint of protobuf.
    encode_varint((value - mask) as u64, out);
}

#[cfg(test)]
mod tests;
