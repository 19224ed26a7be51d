//! Reads the DER of certificates.
//!
//! It is as strict as Go's reader, and no stricter: tags have one byte, and lengths and numbers have their shortest form.
//! `x509-parser` has other rules. For example, it ends a list at the first invalid element, and reports no error.

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const IDENTIFIER: u8 = 0x06;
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
pub(super) const fn primitive(number: u8) -> u8 {
    0x80 | number
}

/// The tag of the field `[number]` if it has other values inside.
pub(super) const fn constructed(number: u8) -> u8 {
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
    /// The object identifier, as [`DerReader::identifier`] returns it.
    pub(super) id: String,
    /// The encoded parameters. Empty if there are none.
    pub(super) parameters: &'a [u8],
}

/// A `BIT STRING`.
pub(super) struct Bits<'a> {
    /// The first bit is the highest one of the first byte.
    pub(super) bytes: &'a [u8],
    /// So many bits at the end are not part of the string. They are zeros.
    unused: u8,
}

impl Bits<'_> {
    /// The bits with the padding at their beginning, as keys and signatures are read.
    pub(super) fn right_aligned(&self) -> Vec<u8> {
        let before = [0].iter().chain(self.bytes);
        let pairs = before.zip(self.bytes).map(|(high, low)| u16::from_be_bytes([*high, *low]));
        pairs.map(|pair| (pair >> self.unused) as u8).collect()
    }
}

/// Reads the values that follow each other in some bytes. Each method returns `None` if the next value is missing, is invalid, or
/// has another type. Nothing checks what is left after the last value that is read.
pub(super) struct DerReader<'a>(&'a [u8]);

impl<'a> DerReader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn next_is(&self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// Reads the next value, whatever its tag is. `None` if it is cut short, or is not valid DER.
    pub(super) fn any(&mut self) -> Option<DerValue<'a>> {
        let &[tag, first, ref rest @ ..] = self.0 else { return None };
        // These bits announce a tag of several bytes.
        if tag & 0x1f == 0x1f {
            return None;
        }
        // A first byte below 0x80 is the length. Otherwise it counts the bytes of the length, which must be in its shortest form.
        let digits = match first {
            0..=0x7f => &[],
            0x81..=0x84 => rest.get(..usize::from(first & 0x7f))?,
            _ => return None,
        };
        let length = match digits {
            [] => usize::from(first),
            [0, ..] | [0..0x80] => return None,
            _ => digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit)),
        };
        let head = 2 + digits.len();
        let encoded = self.0.split_off(..head.checked_add(length)?)?;
        Some(DerValue { tag, content: encoded.get(head..)?, encoded })
    }

    pub(super) fn value(&mut self, tag: u8) -> Option<DerValue<'a>> {
        self.any().filter(|value| value.tag == tag)
    }

    pub(super) fn content(&mut self, tag: u8) -> Option<&'a [u8]> {
        Some(self.value(tag)?.content)
    }

    /// The content of an optional value. It is empty if the next value has another tag.
    pub(super) fn content_or_empty(&mut self, tag: u8) -> Option<&'a [u8]> {
        if self.next_is(tag) { self.content(tag) } else { Some(&[]) }
    }

    /// A reader of the values inside the next one.
    pub(super) fn enter(&mut self, tag: u8) -> Option<Self> {
        self.content(tag).map(Self)
    }

    /// A reader of the value inside the field `[number]`, which must have nothing else.
    pub(super) fn explicit(&mut self, number: u8) -> Option<Self> {
        let mut field = self.enter(constructed(number))?;
        let value = field.any()?;
        if field.is_empty() { Some(Self(value.encoded)) } else { None }
    }

    /// Calls `read` until nothing is left. It must consume at least one value.
    pub(super) fn each<T>(
        mut self,
        mut read: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        let mut all = Vec::new();
        while !self.is_empty() {
            all.push(read(&mut self)?);
        }
        Some(all)
    }

    /// A `BOOLEAN DEFAULT FALSE`.
    pub(super) fn flag(&mut self) -> Option<bool> {
        if !self.next_is(BOOLEAN) {
            return Some(false);
        }
        match self.content(BOOLEAN)? {
            [0] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// The bytes of an integer of any size, in two's complement. There is at least one.
    pub(super) fn integer(&mut self, tag: u8) -> Option<&'a [u8]> {
        match self.content(tag)? {
            // DER forbids a first byte that only repeats the sign.
            [] | [0, 0..0x80, ..] | [0xff, 0x80..=0xff, ..] => None,
            bytes => Some(bytes),
        }
    }

    /// The bytes of an integer above zero.
    pub(super) fn positive(&mut self) -> Option<&'a [u8]> {
        self.integer(INTEGER).filter(|bytes| !matches!(bytes, [0] | [0x80..=0xff, ..]))
    }

    /// An integer that fits into 64 bits.
    pub(super) fn number(&mut self, tag: u8) -> Option<i64> {
        let bytes = self.integer(tag).filter(|bytes| bytes.len() <= 8)?;
        let sign = if *bytes.first()? < 0x80 { 0 } else { -1 };
        Some(bytes.iter().fold(sign, |sum, byte| sum << 8 | i64::from(*byte)))
    }

    /// Reads a `BIT STRING`. Its first byte counts the unused bits at the end, which must be zeros.
    pub(super) fn bits(&mut self) -> Option<Bits<'a>> {
        let &[unused @ 0..8, ref bytes @ ..] = self.content(BIT_STRING)? else { return None };
        let zeros = bytes.last().map_or(0, |last| last.trailing_zeros());
        if zeros < unused.into() {
            return None;
        }
        Some(Bits { bytes, unused })
    }

    /// The content of an object identifier, whose numbers may have any size.
    pub(super) fn long_identifier(&mut self) -> Option<&'a [u8]> {
        let bytes = self.content(IDENTIFIER)?;
        let is_shortest = numbers(bytes).all(|digits| !digits.starts_with(&[0x80]));
        let is_complete = *bytes.last()? < 0x80;
        if is_shortest && is_complete { Some(bytes) } else { None }
    }

    /// An object identifier as text, such as `2.5.29.17`. As in Go, each number must fit into 31 bits.
    pub(super) fn identifier(&mut self) -> Option<String> {
        let mut text = String::new();
        for digits in numbers(self.long_identifier()?) {
            let append =
                |sum: i32, digit: &u8| Some(sum.checked_mul(128)? | i32::from(digit & 0x7f));
            let number = digits.iter().try_fold(0, append)?;
            if text.is_empty() {
                // The first number encodes two.
                let first = (number / 40).min(2);
                text = format!("{first}.{}", number - 40 * first);
            } else {
                text += &format!(".{number}");
            }
        }
        Some(text)
    }

    pub(super) fn algorithm(&mut self) -> Option<Algorithm<'a>> {
        let mut fields = self.enter(SEQUENCE)?;
        let id = fields.identifier()?;
        let parameters = if fields.is_empty() { &[] } else { fields.any()?.encoded };
        Some(Algorithm { id, parameters })
    }
}

/// Splits the content of an object identifier into the base-128 digits of each number.
fn numbers(identifier: &[u8]) -> impl Iterator<Item = &[u8]> {
    identifier.split_inclusive(|digit| *digit < 0x80)
}

/// The text of an attribute in a subject or issuer. `None` for the types and characters that Go does not read.
pub(super) fn text(value: DerValue<'_>) -> Option<String> {
    let bytes = value.content;
    let ascii = |is_allowed: fn(&u8) -> bool| {
        if !bytes.iter().all(is_allowed) {
            return None;
        }
        Some(String::from_utf8_lossy(bytes).into_owned())
    };
    match value.tag {
        UTF8_STRING => String::from_utf8(bytes.to_vec()).ok(),
        PRINTABLE_STRING => {
            ascii(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte))
        }
        IA5_STRING => ascii(u8::is_ascii),
        NUMERIC_STRING => ascii(|byte| byte.is_ascii_digit() || *byte == b' '),
        // A T61String is read as Latin-1.
        T61_STRING => Some(bytes.iter().copied().map(char::from).collect()),
        BMP_STRING => {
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
