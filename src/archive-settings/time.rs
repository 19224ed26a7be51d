//! Times in an archive: milliseconds in UTC, in file names, on the command line and in lists.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use chrono::{DateTime, NaiveDateTime, Utc};

/// RFC 3339, with milliseconds.
const FORMAT: &str = "%FT%T%.3fZ";
/// The format of times in the names of archive files.
const COMPACT: &str = "%Y%m%dT%H%M%S%.3fZ";
/// The end of the year 9999. Later times are printed as this one.
const TIME_MAX_MS: u64 = 253_402_300_799_999;

/// Milliseconds since 1970 in UTC, without leap seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UtcTime(pub u64);

impl UtcTime {
    pub fn now() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    /// Parses RFC 3339: `2026-03-01T12:00:00Z`, with or without a fraction, with `Z` or an offset
    /// like `+01:00`. A space may replace the `T`. Fails for times before 1970.
    pub fn parse(text: &str) -> Result<Self, String> {
        let time = DateTime::parse_from_rfc3339(&text.replacen(' ', "T", 1));
        time.ok().and_then(|time| Self::from_date_time(time.to_utc())).ok_or_else(|| {
            format!(
                "{text:?} is not a time; write it like 2026-03-01T12:00:00Z or 2026-03-01T13:00:00.5+01:00"
            )
        })
    }

    /// Formats the time for the name of an archive file: `20260301T120000.000Z`.
    pub fn compact(self) -> String {
        self.format_as(COMPACT)
    }

    /// Parses a time as in file names: `20260301T120000.000Z`.
    pub fn parse_compact(text: &str) -> Option<Self> {
        let time = NaiveDateTime::parse_from_str(text, COMPACT).ok()?;
        // Accept only a text that prints back the same, because chrono also parses shorter forms.
        Self::from_date_time(time.and_utc()).filter(|time| time.compact() == text)
    }

    fn from_date_time(time: DateTime<Utc>) -> Option<Self> {
        u64::try_from(time.timestamp_millis()).ok().map(Self)
    }

    fn format_as(self, format: &str) -> String {
        let time = DateTime::from_timestamp_millis(self.0.min(TIME_MAX_MS).cast_signed());
        time.unwrap_or_default().format(format).to_string()
    }
}

impl fmt::Display for UtcTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.format_as(FORMAT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_printed_and_read_back() {
        for (milliseconds, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_772_366_400_123, "2026-03-01T12:00:00.123Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(UtcTime(milliseconds).to_string(), text);
            assert_eq!(UtcTime::parse(text), Ok(UtcTime(milliseconds)));
            let compact = UtcTime(milliseconds).compact();
            assert_eq!(UtcTime::parse_compact(&compact), Some(UtcTime(milliseconds)), "{compact}");
        }
        for day in 0..1_000 {
            let time = UtcTime(day * 100 * 86_400_000 + 1);
            assert_eq!(UtcTime::parse(&time.to_string()), Ok(time));
        }
    }

    #[test]
    fn forms_of_rfc_3339_are_read() {
        let noon = UtcTime(1_772_366_400_000);
        for text in [
            "2026-03-01T12:00:00Z",
            "2026-03-01 12:00:00.0000001z",
            "2026-03-01T13:30:00+01:30",
            "2026-03-01t07:00:00-05:00",
        ] {
            assert_eq!(UtcTime::parse(text), Ok(noon), "{text}");
        }
        for text in [
            "",
            "now",
            "2026-03-01",
            "2026-03-01T12:00:00",
            "2026-02-29T12:00:00Z",
            "2026-03-01T24:00:00Z",
            "2026-03-01T12:00:00.Z",
            "2026-03-01T12:00:00ZZ",
            "2026-03-01T12:00:00+1",
            "1969-12-31T23:59:59Z",
            "1970-01-01T00:00:00+01:00",
            "0000-01-01T00:00:00Z",
            "2026-03-01T12:00:0é",
        ] {
            assert!(UtcTime::parse(text).is_err(), "{text}");
        }
        for text in ["20260301T120000Z", "2026é301T12000.000Z", "20261301T120000.000Z", "T.Z"] {
            assert_eq!(UtcTime::parse_compact(text), None, "{text}");
        }
    }
}
