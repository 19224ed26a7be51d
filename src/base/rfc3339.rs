//! Times in the text format of Go's JSON (RFC 3339).

use std::fmt;

use chrono::DateTime;

/// Unix time in nanoseconds. Printed in UTC, without trailing zeros in the fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rfc3339Time(pub i64);

impl fmt::Display for Rfc3339Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = DateTime::from_timestamp_nanos(self.0).format("%FT%T%.9f").to_string();
        write!(f, "{}Z", text.trim_end_matches('0').trim_end_matches('.'))
    }
}

impl Rfc3339Time {
    /// Parses an RFC 3339 time to Unix nanoseconds. A time out of the range of an `i64` becomes the
    /// nearest one within it. Returns `None` if the text is invalid.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let time = DateTime::parse_from_rfc3339(text).ok()?;
        let bound = if time.timestamp() < 0 { i64::MIN } else { i64::MAX };
        Some(Self(time.timestamp_nanos_opt().unwrap_or(bound)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_printed_and_read() {
        const SECOND: i64 = 1_000_000_000;
        for (time, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (-1, "1969-12-31T23:59:59.999999999Z"),
            (951_782_400 * SECOND, "2000-02-29T00:00:00Z"),
            (1_709_251_199 * SECOND + 500_000_000, "2024-02-29T23:59:59.5Z"),
            (4_107_542_400 * SECOND + 1, "2100-03-01T00:00:00.000000001Z"),
            (i64::MAX, "2262-04-11T23:47:16.854775807Z"),
            (i64::MIN, "1677-09-21T00:12:43.145224192Z"),
        ] {
            assert_eq!(Rfc3339Time(time).to_string(), text);
            assert_eq!(Rfc3339Time::parse(text), Some(Rfc3339Time(time)), "{text}");
        }
        for (text, time) in [
            ("1970-01-01T01:00:00.5+01:00", SECOND / 2),
            ("1969-12-31T23:30:00-00:30", 0),
            ("0001-01-01T00:00:00Z", i64::MIN),
            ("9999-12-31T23:59:59Z", i64::MAX),
        ] {
            assert_eq!(Rfc3339Time::parse(text), Some(Rfc3339Time(time)), "{text}");
        }
    }

    #[test]
    fn other_texts_are_invalid() {
        for text in [
            "",
            "T",
            "1970-01-01",
            "1970-01-01T00:00:00",
            "1970-13-01T00:00:00Z",
            "1970-01-01T24:00:00Z",
            "1970-01-01T00:00Z",
            "1970-01-01T00:00:00.Ü+1",
            "+970-01-01T00:00:00Z",
            "99999999999-01-01T00:00:00Z",
        ] {
            assert_eq!(Rfc3339Time::parse(text), None, "{text}");
        }
    }
}
