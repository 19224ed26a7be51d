//! Reads the DER of certificates.
//!
//! It is as strict as Go's reader, and no stricter: tags have one byte, and lengths and numbers
//! have their shortest form. `x509-parser` has other rules. For example, it ends a list at the
//! first invalid element, and reports no error.

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OBJECT_IDENTIFIER: u8 = 0x06;
const UTF8_STRING: u8 = 0x0c;
const NUMERIC_STRING: u8 = 0x12;
const PRINTABLE_STRING: u8 = 0x13;
const T61_STRING: u8 = 0x14;
const IA5_STRING: u8 = 0x16;
pub(super) const UTC_TIME: u8 = 0x17;
pub(super) const GENERALIZED_TIME: u8 = 0x18;
const BMP_STRING: u8 = 0x1e;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;

/// The whole encoding of the value `NULL`.
pub(super) const NULL: &[u8] = &[0x05, 0];

/// The tag of the field `[number]` if it is primitive.
pub(super) const fn primitive_field_tag(number: u8) -> u8 {
    0x80 | number
}

/// The tag of the field `[number]` if it has other values inside.
pub(super) const fn constructed_field_tag(number: u8) -> u8 {
    0xa0 | number
}

#[derive(Clone, Copy)]
pub(super) struct DerValue<'a> {
    pub(super) tag: u8,
    pub(super) content: &'a [u8],
    /// The tag, the length and the content.
    pub(super) encoded: &'a [u8],
}

/// An `AlgorithmIdentifier`.
pub(super) struct Algorithm<'a> {
    /// The object identifier, as [`DerReader::read_oid`] returns it.
    pub(super) id: String,
    /// The encoded parameters. Empty if there are none.
    pub(super) parameters: &'a [u8],
}

/// A `BIT STRING`.
pub(super) struct Bits<'a> {
    /// The first bit is the highest one of the first byte.
    pub(super) bytes: &'a [u8],
    /// The number of padding bits at the end, which are zeros.
    unused_bits: u8,
}

impl Bits<'_> {
    /// The bits, shifted right so that the unused ones are at the beginning instead of the end.
    /// Keys and signatures are read this way.
    pub(super) fn right_aligned(&self) -> Vec<u8> {
        // Pair each byte with the one before it, whose low bits are shifted in.
        let previous_bytes = [0].iter().chain(self.bytes);
        let pairs =
            previous_bytes.zip(self.bytes).map(|(high, low)| u16::from_be_bytes([*high, *low]));
        pairs.map(|pair| (pair >> self.unused_bits) as u8).collect()
    }
}

/// Reads the values that follow each other in some bytes. Each method returns `None` if the next
/// value is missing, is invalid, or has another type. Nothing checks what is left after the last
/// value that is read.
pub(super) struct DerReader<'a> {
    unread: &'a [u8],
}

impl<'a> DerReader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { unread: bytes }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unread.is_empty()
    }

    pub(super) fn next_is(&self, tag: u8) -> bool {
        self.unread.first() == Some(&tag)
    }

    pub(super) fn read_any(&mut self) -> Option<DerValue<'a>> {
        let &[tag, length_byte, ref rest @ ..] = self.unread else { return None };
        // These bits announce a tag of several bytes.
        if tag & 0x1f == 0x1f {
            return None;
        }
        // Below 0x80, the byte after the tag is the length. Otherwise it counts the bytes of the
        // length, which must be in its shortest form.
        let long_form_length = match length_byte {
            0..=0x7f => &[],
            0x81..=0x84 => rest.get(..usize::from(length_byte & 0x7f))?,
            _ => return None,
        };
        let length = match long_form_length {
            [] => usize::from(length_byte),
            [0, ..] | [0..0x80] => return None,
            _ => long_form_length.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit)),
        };
        let head_bytes = 2 + long_form_length.len();
        let encoded = self.unread.split_off(..head_bytes.checked_add(length)?)?;
        Some(DerValue { tag, content: encoded.get(head_bytes..)?, encoded })
    }

    pub(super) fn read_value(&mut self, tag: u8) -> Option<DerValue<'a>> {
        self.read_any().filter(|value| value.tag == tag)
    }

    pub(super) fn read_content(&mut self, tag: u8) -> Option<&'a [u8]> {
        Some(self.read_value(tag)?.content)
    }

    /// The content of an optional value, which is empty if the value is absent.
    pub(super) fn read_content_or_empty(&mut self, tag: u8) -> Option<&'a [u8]> {
        if self.next_is(tag) { self.read_content(tag) } else { Some(&[]) }
    }

    /// A reader of the values inside the next one.
    pub(super) fn enter(&mut self, tag: u8) -> Option<Self> {
        self.read_content(tag).map(Self::new)
    }

    /// Reads the explicitly tagged field `[number]`, and returns a reader of the one value in it.
    /// `None` if it has anything else.
    pub(super) fn enter_explicit(&mut self, number: u8) -> Option<Self> {
        let mut field = self.enter(constructed_field_tag(number))?;
        let value = field.read_any()?;
        field.is_empty().then(|| Self::new(value.encoded))
    }

    /// Calls `read`, which must consume at least one value, until nothing is left.
    pub(super) fn read_each<T>(
        mut self,
        mut read: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !self.is_empty() {
            items.push(read(&mut self)?);
        }
        Some(items)
    }

    /// Reads a `BOOLEAN DEFAULT FALSE`.
    pub(super) fn read_boolean_or_false(&mut self) -> Option<bool> {
        if !self.next_is(BOOLEAN) {
            return Some(false);
        }
        match self.read_content(BOOLEAN)? {
            [0] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// Reads an integer of any size, and returns its bytes in two's complement. There is at least
    /// one.
    pub(super) fn read_integer_bytes(&mut self, tag: u8) -> Option<&'a [u8]> {
        match self.read_content(tag)? {
            // DER forbids a first byte that only repeats the sign.
            [] | [0, 0..0x80, ..] | [0xff, 0x80..=0xff, ..] => None,
            bytes => Some(bytes),
        }
    }

    pub(super) fn read_positive_integer(&mut self) -> Option<&'a [u8]> {
        self.read_integer_bytes(INTEGER).filter(|bytes| !matches!(bytes, [0] | [0x80..=0xff, ..]))
    }

    pub(super) fn read_i64(&mut self, tag: u8) -> Option<i64> {
        let bytes = self.read_integer_bytes(tag).filter(|bytes| bytes.len() <= 8)?;
        // Start with all bits set for a negative number, which extends its sign.
        let sign = if *bytes.first()? < 0x80 { 0 } else { -1 };
        Some(bytes.iter().fold(sign, |sum, byte| sum << 8 | i64::from(*byte)))
    }

    /// Reads a `BIT STRING`. Its first byte counts the unused bits at the end, which must be zeros.
    pub(super) fn read_bit_string(&mut self) -> Option<Bits<'a>> {
        let &[unused_bits @ 0..8, ref bytes @ ..] = self.read_content(BIT_STRING)? else {
            return None;
        };
        let trailing_zero_bits = bytes.last().map_or(0, |last| last.trailing_zeros());
        if trailing_zero_bits < unused_bits.into() {
            return None;
        }
        Some(Bits { bytes, unused_bits })
    }

    /// Reads an object identifier (OID) and returns its content, whose numbers may have any size.
    /// Each number is in base 128, and the high bit is set in all its digits but the last.
    pub(super) fn read_oid_bytes(&mut self) -> Option<&'a [u8]> {
        let bytes = self.read_content(OBJECT_IDENTIFIER)?;
        let is_shortest = split_oid_numbers(bytes).all(|digits| !digits.starts_with(&[0x80]));
        let is_complete = *bytes.last()? < 0x80;
        (is_shortest && is_complete).then_some(bytes)
    }

    /// Reads an object identifier (OID) as text, such as `2.5.29.17`. As in Go, each number must
    /// fit into 31 bits.
    pub(super) fn read_oid(&mut self) -> Option<String> {
        let mut text = String::new();
        for digits in split_oid_numbers(self.read_oid_bytes()?) {
            let append_digit =
                |sum: i32, digit: &u8| Some(sum.checked_mul(128)? | i32::from(digit & 0x7f));
            let number = digits.iter().try_fold(0, append_digit)?;
            if text.is_empty() {
                // The first encoded number holds the first two of the text, as
                // `40 * first + second`. `first` is at most 2.
                let first = (number / 40).min(2);
                text = format!("{first}.{}", number - 40 * first);
            } else {
                text += &format!(".{number}");
            }
        }
        Some(text)
    }

    pub(super) fn read_algorithm(&mut self) -> Option<Algorithm<'a>> {
        let mut fields = self.enter(SEQUENCE)?;
        let id = fields.read_oid()?;
        let parameters = if fields.is_empty() { &[] } else { fields.read_any()?.encoded };
        Some(Algorithm { id, parameters })
    }
}

fn split_oid_numbers(identifier: &[u8]) -> impl Iterator<Item = &[u8]> {
    identifier.split_inclusive(|digit| *digit < 0x80)
}

/// The text of an attribute in a subject or issuer. `None` for the types and characters that Go
/// does not read.
pub(super) fn attribute_text(value: DerValue<'_>) -> Option<String> {
    let bytes = value.content;
    let is_printable = |byte: &u8| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte);
    match value.tag {
        PRINTABLE_STRING if !bytes.iter().all(is_printable) => None,
        IA5_STRING if !bytes.is_ascii() => None,
        NUMERIC_STRING if !bytes.iter().all(|byte| matches!(byte, b'0'..=b'9' | b' ')) => None,
        UTF8_STRING | PRINTABLE_STRING | IA5_STRING | NUMERIC_STRING => {
            String::from_utf8(bytes.to_vec()).ok()
        }
        // A T61String is read as Latin-1.
        T61_STRING => Some(bytes.iter().copied().map(char::from).collect()),
        BMP_STRING => {
            // A BMPString has 2 bytes for each character, and may end with a null character.
            let (pairs, []) = bytes.as_chunks::<2>() else { return None };
            let pairs = pairs.strip_suffix(&[[0, 0]]).unwrap_or(pairs);
            let character = |pair: &[u8; 2]| match u16::from_be_bytes(*pair) {
                // Unicode reserves these as noncharacters.
                0xfdd0..=0xfdef | 0xfffe..=0xffff => None,
                code => char::from_u32(code.into()),
            };
            pairs.iter().map(character).collect()
        }
        _ => None,
    }
}
