//! The span of a client that makes a call, in the field `traceparent` of [W3C's Trace Context].
//!
//! [W3C's Trace Context]: https://www.w3.org/TR/trace-context/

use data_encoding::HEXLOWER;

/// The client's trace and span, from the `traceparent` field of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    pub trace: [u8; 16],
    pub span: [u8; 8],
    /// Whether the client records the trace.
    pub is_sampled: bool,
}

impl TraceParent {
    /// Parses the header `traceparent`: `VERSION-TRACE-SPAN-FLAGS`. `None` if it is invalid: then
    /// the call begins a new trace.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (version, rest) = parse_hex::<1>(text)?;
        let (trace, rest) = parse_hex::<16>(rest.strip_prefix(b"-")?)?;
        let (span, rest) = parse_hex::<8>(rest.strip_prefix(b"-")?)?;
        let ([flags], rest) = parse_hex::<1>(rest.strip_prefix(b"-")?)?;
        // Only version 0 must end after the flags: later versions may have more fields. Version
        // 0xff is invalid.
        let is_valid = match version {
            [0] => rest.is_empty(),
            [0xff] => false,
            _ => rest.is_empty() || rest.starts_with(b"-"),
        };
        if !is_valid || trace == [0; 16] || span == [0; 8] {
            return None;
        }
        Some(Self { trace, span, is_sampled: flags & 1 == 1 })
    }
}

/// Reads `N` bytes in lower-case hexadecimal digits. Returns them and the rest of the text.
fn parse_hex<const N: usize>(text: &[u8]) -> Option<([u8; N], &[u8])> {
    let (digits, rest) = text.split_at_checked(2 * N)?;
    let mut bytes = [0; N];
    HEXLOWER.decode_mut(digits, &mut bytes).ok()?;
    Some((bytes, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn reads_the_parent_of_a_call() {
        let parent = TraceParent::parse(VALID.as_bytes()).unwrap();
        assert_eq!((parent.trace[..2].to_vec(), parent.trace[15]), (vec![0x0a, 0xf7], 0x9c));
        assert_eq!((parent.span[0], parent.span[7], parent.is_sampled), (0xb7, 0x31, true));
        let unsampled = VALID.replace("-01", "-00");
        assert!(!TraceParent::parse(unsampled.as_bytes()).unwrap().is_sampled);
        let later = VALID.replacen("00-", "01-", 1) + "-more";
        assert!(TraceParent::parse(later.as_bytes()).is_some());
    }

    #[test]
    fn an_invalid_parent_is_none() {
        for text in [
            VALID.replacen("00-", "ff-", 1),
            VALID.to_uppercase(),
            VALID.replace("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32)),
            VALID.replace("b7ad6b7169203331", &"0".repeat(16)),
            VALID.to_owned() + "-more",
            VALID.replace('-', " "),
        ] {
            assert_eq!(TraceParent::parse(text.as_bytes()), None, "{text}");
        }
    }

    /// Neither a part of a valid text nor one with a wrong byte ends in a panic.
    #[test]
    fn any_bytes_are_read_without_a_panic() {
        for length in 0..VALID.len() {
            assert_eq!(TraceParent::parse(&VALID.as_bytes()[..length]), None);
            for byte in 0..=u8::MAX {
                let mut text = VALID.as_bytes().to_vec();
                text[length] = byte;
                TraceParent::parse(&text);
            }
        }
    }
}
