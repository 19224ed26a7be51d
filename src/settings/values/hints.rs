//! Suggests valid values for invalid ones such as `8G`, `1d`, `100ms` or `10.0.0.1:2379`.
//!
//! Suggestions are only shown in errors. They are never used as values, so they may be wrong
//! guesses.

use super::decimal::{multiply_decimal, sum_with_units};
use urd_base::url::Url;

const SECOND: i64 = 1_000_000_000;

/// The units of time that a mistyped duration may have: each unit's spellings, and its length in
/// nanoseconds.
const TIME_UNITS: &[(&[&str], i64)] = &[
    (&["ns", "nanosecond", "nanoseconds"], 1),
    (&["us", "µs", "μs", "usec", "microsecond", "microseconds"], 1_000),
    (&["ms", "msec", "millisecond", "milliseconds"], SECOND / 1000),
    (&["s", "sec", "secs", "second", "seconds"], SECOND),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND),
    (&["h", "hr", "hrs", "hour", "hours"], 3600 * SECOND),
    (&["d", "day", "days"], 24 * 3600 * SECOND),
    (&["w", "week", "weeks"], 7 * 24 * 3600 * SECOND),
];

/// Units of size in lower case, without a final `b` or `ib`. They are powers of 1024, as in etcd's
/// documentation.
const SIZE_PREFIXES: [&str; 5] = ["k", "m", "g", "t", "p"];

/// Returns the advice for a value that is not a whole number, such as the size `8GB`, or `1e6`.
pub(crate) fn for_number(text: &str) -> String {
    if let Some(bytes) = guess_bytes(text) {
        return format!("write the bytes as a number: {bytes}");
    }
    match guess_integer(text) {
        // The text is a plain integer, so it was refused for its minus sign.
        Some(number) if number.to_string() == text => "write a number without a sign".to_owned(),
        Some(number) => format!("write {number}"),
        None => "write a whole number".to_owned(),
    }
}

pub(crate) fn for_duration(text: &str) -> String {
    if let Some(nanoseconds) = guess_nanoseconds(text) {
        return format!("write {}", format_in_go_units(nanoseconds));
    }
    let text = text.trim();
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return format!("write the unit too, like {text}s, {text}m or {text}h");
    }
    "write numbers with units, like 90s, 1h30m or 250ms".to_owned()
}

/// Suggests how to correct `text`, an invalid item in a list of URLs.
pub(crate) fn for_url(text: &str) -> String {
    let unquoted = text.trim().trim_matches(['"', '\'']);
    if unquoted.is_empty() {
        return "remove the empty item from the list".to_owned();
    }
    let (scheme, rest) = unquoted.split_once("://").unwrap_or(("http", unquoted));
    let scheme = if scheme.eq_ignore_ascii_case("https") { "https" } else { "http" };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    // In an IPv6 address without brackets, assume that a port follows the last colon.
    let authority = match authority.rsplit_once(':') {
        Some((host, port)) if host.contains(':') && !authority.starts_with('[') => {
            format!("[{host}]:{port}")
        }
        _ => authority.to_owned(),
    };
    let url = format!("{scheme}://{authority}");
    if Url::parse(&url).is_ok() {
        format!("write {url}")
    } else if Url::parse(&format!("{url}:2379")).is_ok() {
        format!("write the port too, like {url}:2379")
    } else {
        "write a URL like http://10.0.0.1:2379".to_owned()
    }
}

/// Converts a duration with units, such as `1s`, to milliseconds. `None` if it is invalid or below
/// 1 ms.
pub(crate) fn guess_milliseconds(text: &str) -> Option<i64> {
    guess_nanoseconds(text).map(|nanoseconds| nanoseconds / (SECOND / 1000)).filter(|it| *it > 0)
}

/// Parses a size such as `8G`, `1.5 GiB` or `512MB`.
fn guess_bytes(text: &str) -> Option<i64> {
    let text = text.trim().to_ascii_lowercase();
    let unit_begin = text.find(|c: char| !c.is_ascii_digit() && c != '.')?;
    let (number, unit) = text.split_at(unit_begin);
    let unit = unit.trim_start();
    if matches!(unit, "b" | "byte" | "bytes") {
        return multiply_decimal(number, 1);
    }
    let unit = unit.strip_suffix('b').unwrap_or(unit);
    let unit = unit.strip_suffix('i').unwrap_or(unit);
    let prefix_index = SIZE_PREFIXES.iter().position(|prefix| *prefix == unit)?;
    multiply_decimal(number, 1 << (10 * (prefix_index + 1)))
}

/// Parses a number such as `8e9`, `1,000,000`, `100.0` or `"100"`.
fn guess_integer(text: &str) -> Option<i64> {
    let text = text.trim_matches(|c: char| c.is_whitespace() || c == '"' || c == '\'');
    let groups = text.split(',').collect::<Vec<_>>();
    let has_thousands_separators =
        groups.len() > 1 && groups[1..].iter().all(|group| group.len() == 3);
    let joined = if has_thousands_separators { groups.concat() } else { text.to_owned() };
    integer_from_float(&joined)
}

/// Parses a whole number that may be written with an exponent or a decimal point, such as `8e9` or
/// `100.0`.
pub fn integer_from_float(text: &str) -> Option<i64> {
    let is_decimal = text.contains(|c: char| c.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_digit() || matches!(c, '.' | 'e' | 'E' | '+' | '-'));
    if !is_decimal {
        return None;
    }
    let number: f64 = text.parse().ok()?;
    // An `f64` is exact for whole numbers up to this one.
    const EXACT_INTEGER_MAX: f64 = (1_i64 << 53) as f64;
    if number.fract() != 0.0 || number.abs() > EXACT_INTEGER_MAX {
        return None;
    }
    Some(number as i64)
}

/// Parses a duration such as `1d`, `2 weeks` or `1h 30min`. `None` if it is invalid or zero.
fn guess_nanoseconds(text: &str) -> Option<i64> {
    let text: String = text.chars().filter(|c| !c.is_whitespace()).collect();
    let unit_nanoseconds =
        |unit: &str| Some(TIME_UNITS.iter().find(|(spellings, _)| spellings.contains(&unit))?.1);
    sum_with_units(&text, unit_nanoseconds).filter(|total| *total > 0)
}

fn format_in_go_units(nanoseconds: i64) -> String {
    let units = [("h", 3600 * SECOND), ("m", 60 * SECOND), ("s", SECOND), ("ms", SECOND / 1000)];
    let (unit_name, unit_nanoseconds) =
        units.iter().find(|(_, length)| nanoseconds % length == 0).unwrap_or(&("ns", 1));
    format!("{}{}", nanoseconds / unit_nanoseconds, unit_name)
}
