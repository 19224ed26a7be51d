//! The validity period of a certificate.

use std::fmt;

use chrono::{DateTime, NaiveDateTime};
use rustls::pki_types::UnixTime;

use super::der::{DerReader, DerValue, GENERALIZED_TIME, UTC_TIME};

/// Unix time in seconds. It is printed as in RFC 3339.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateTime(pub i64);

impl CertificateTime {
    pub(super) fn now() -> Self {
        UnixTime::now().into()
    }

    /// Parses a time in a certificate. Beyond RFC 5280, Go accepts a zone such as `+0100`, and a
    /// `UTCTime` without seconds.
    fn parse(value: DerValue<'_>) -> Option<Self> {
        let text = str::from_utf8(value.content).ok()?;
        let (digits, zone) = text.split_at(text.find(|it: char| !it.is_ascii_digit())?);
        // A `UTCTime` has a year of two digits, which means 1950 to 2049.
        let century = if digits < "50" { "20" } else { "19" };
        let full_digits = match (value.tag, digits.len()) {
            (UTC_TIME, 10) => format!("{century}{digits}00"),
            (UTC_TIME, 12) => format!("{century}{digits}"),
            (GENERALIZED_TIME, 14) => digits.to_owned(),
            _ => return None,
        };
        // Go knows no leap seconds.
        if full_digits.ends_with("60") {
            return None;
        }
        let local_time = NaiveDateTime::parse_from_str(&full_digits, "%Y%m%d%H%M%S").ok()?;
        Some(Self(local_time.and_utc().timestamp() - zone_offset_seconds(zone)?))
    }
}

/// The seconds by which a zone, written `+HHMM` or `-HHMM`, is ahead of UTC. UTC itself must be
/// written as `Z`. `None` if it is invalid.
fn zone_offset_seconds(zone: &str) -> Option<i64> {
    let sign = match zone.as_bytes() {
        b"Z" => return Some(0),
        [b'+', b'0'..=b'9', _, _, _] => 1,
        [b'-', b'0'..=b'9', _, _, _] => -1,
        _ => return None,
    };
    let hhmm: i64 = zone.get(1..)?.parse().ok()?;
    let hours = hhmm / 100;
    let minutes = hhmm % 100;
    if hhmm <= 0 || hours > 24 || minutes >= 60 {
        return None;
    }
    Some(sign * (hours * 60 + minutes) * 60)
}

impl From<UnixTime> for CertificateTime {
    fn from(time: UnixTime) -> Self {
        Self(i64::try_from(time.as_secs()).unwrap_or(i64::MAX))
    }
}

impl fmt::Display for CertificateTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match DateTime::from_timestamp(self.0, 0) {
            Some(time) => write!(f, "{}", time.format("%FT%TZ")),
            None => write!(f, "{} seconds after 1970", self.0),
        }
    }
}

/// The validity period of a certificate, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ValidityPeriod {
    pub(super) not_before: CertificateTime,
    pub(super) not_after: CertificateTime,
}

/// Why a certificate is not valid now. Error messages print it after the certificate's name, as in
/// "NAME expired at TIME".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OutOfDate {
    #[error("expired at {0}")]
    Expired(CertificateTime),
    #[error("is not valid before {0}; a clock may be wrong")]
    NotYetValid(CertificateTime),
}

impl ValidityPeriod {
    pub(super) fn parse(validity: &[u8]) -> Option<Self> {
        let mut times = DerReader::new(validity);
        Some(Self {
            not_before: CertificateTime::parse(times.read_any()?)?,
            not_after: CertificateTime::parse(times.read_any()?)?,
        })
    }

    pub(super) fn check(self, now: CertificateTime) -> Result<(), OutOfDate> {
        if now > self.not_after {
            return Err(OutOfDate::Expired(self.not_after));
        }
        if now < self.not_before {
            return Err(OutOfDate::NotYetValid(self.not_before));
        }
        Ok(())
    }
}
