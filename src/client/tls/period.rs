//! The time in which a certificate is valid.

use std::fmt;

use chrono::{DateTime, NaiveDateTime};
use rustls::pki_types::UnixTime;
use x509_parser::asn1_rs::{Any, Tag};

use super::der;

/// Unix time in seconds. It is printed as in RFC 3339.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub i64);

impl Time {
    pub(super) fn now() -> Self {
        UnixTime::now().into()
    }

    /// Parses a time in a certificate. Beyond RFC 5280, Go accepts a zone such as `+0100`, and a `UTCTime` without seconds.
    fn parse(value: &Any<'_>) -> Option<Self> {
        let text = str::from_utf8(value.data).ok()?;
        let (digits, zone) = text.split_at(text.find(|it: char| !it.is_ascii_digit())?);
        let century = if digits < "50" { "20" } else { "19" };
        let whole = match (der::kind(value)?, digits.len()) {
            (Tag::UtcTime, 10) => format!("{century}{digits}00"),
            (Tag::UtcTime, 12) => format!("{century}{digits}"),
            (Tag::GeneralizedTime, 14) => digits.to_owned(),
            _ => return None,
        };
        Some(Self(match zone {
            "Z" => {
                NaiveDateTime::parse_from_str(&whole, "%Y%m%d%H%M%S").ok()?.and_utc().timestamp()
            }
            "+0000" | "-0000" => return None,
            _ => DateTime::parse_from_str(&(whole + zone), "%Y%m%d%H%M%S%z").ok()?.timestamp(),
        }))
    }
}

impl From<UnixTime> for Time {
    fn from(time: UnixTime) -> Self {
        Self(i64::try_from(time.as_secs()).unwrap_or(i64::MAX))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match DateTime::from_timestamp(self.0, 0) {
            Some(time) => write!(f, "{}", time.format("%FT%TZ")),
            None => write!(f, "{} seconds after 1970", self.0),
        }
    }
}

/// The validity period of a certificate, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) not_before: Time,
    pub(super) not_after: Time,
}

/// Why a certificate is not valid now. Error messages print it after the certificate's name, as in "NAME expired at TIME".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OutOfDate {
    #[error("expired at {0}")]
    Expired(Time),
    #[error("is not valid before {0}; a clock may be wrong")]
    NotYetValid(Time),
}

impl Period {
    pub(super) fn parse(validity: &[u8]) -> Option<Self> {
        let times = der::sequence(validity)?;
        let (not_before, not_after) = (Time::parse(times.first()?)?, Time::parse(times.get(1)?)?);
        Some(Self { not_before, not_after })
    }

    pub(super) fn check(self, now: Time) -> Result<(), OutOfDate> {
        if now > self.not_after {
            return Err(OutOfDate::Expired(self.not_after));
        }
        if now < self.not_before {
            return Err(OutOfDate::NotYetValid(self.not_before));
        }
        Ok(())
    }
}
