//! Parses values as Go's flag package and etcd do. The command-line tools use these functions too.
//!
//! Errors contain Go's reason, a semicolon and the correct syntax (see `hints`). The caller adds
//! the name of the flag.

mod decimal;
pub mod hints;

use std::time::Duration;

use self::decimal::{multiply_decimal, sum_with_units};
use urd_base::url::Url;

/// The error of Go's flag package for an invalid number, duration or boolean.
const PARSE_ERROR: &str = "parse error";

/// Upper bound of CPU numbers. It keeps a range such as `0-4000000000` from using all memory.
pub const CPUS_MAX: usize = 8192;

/// Parses a boolean in one of Go's spellings.
pub fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(format!("{PARSE_ERROR}; write true or false")),
    }
}

/// Parses a number without a sign. As in Go, it may have a prefix (`0x`, `0o`, `0b` or `0`) and `_`
/// between digits.
pub fn unsigned(text: &str) -> Result<u64, String> {
    parse_digits(text, text)
}

/// Parses a number that may have a sign.
pub fn integer(text: &str) -> Result<i64, String> {
    let value = match text.strip_prefix('-') {
        Some(digits) => 0i64.checked_sub_unsigned(parse_digits(digits, text)?),
        None => i64::try_from(parse_digits(text.strip_prefix('+').unwrap_or(text), text)?).ok(),
    };
    value.ok_or_else(|| "value out of range".to_owned())
}

/// Parses `digits`, which is `full_text` without its sign. An error's advice refers to `full_text`.
fn parse_digits(digits: &str, full_text: &str) -> Result<u64, String> {
    let lower = digits.to_ascii_lowercase();
    let (digits, radix) = match lower.as_bytes() {
        [b'0', b'x', ..] => (&lower[2..], 16),
        [b'0', b'b', ..] => (&lower[2..], 2),
        [b'0', b'o', ..] => (&lower[2..], 8),
        [b'0', _, ..] => (&lower[1..], 8),
        _ => (lower.as_str(), 10),
    };
    // As in Go, `_` may follow a base prefix (`0x_ff`), but cannot begin a decimal number (`_1`).
    let digit_groups =
        if radix == 10 { digits } else { digits.strip_prefix('_').unwrap_or(digits) };
    let is_number =
        |group: &str| !group.is_empty() && group.chars().all(|digit| digit.is_digit(radix));
    if !digit_groups.split('_').all(is_number) {
        return Err(format!("{PARSE_ERROR}; {}", hints::for_number(full_text)));
    }
    // The digits are valid, so this fails only if the number is too large.
    u64::from_str_radix(&digit_groups.replace('_', ""), radix)
        .map_err(|_| "value out of range".to_owned())
}

/// Parses a plain number of milliseconds. For a duration with a unit, such as `1s`, the error
/// suggests the number.
pub fn milliseconds(text: &str) -> Result<u64, String> {
    unsigned(text).map_err(|reason| match hints::guess_milliseconds(text) {
        Some(milliseconds) => format!("{PARSE_ERROR}; write the milliseconds: {milliseconds}"),
        None => reason,
    })
}

/// Parses a number of bytes with an optional unit: `512M`, `512MiB` and `536870912` are the same,
/// as for systemd.
pub fn bytes(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let unit_begin = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (digits, unit) = text.split_at(unit_begin);
    let shift = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "ki" | "kb" | "kib" => 10,
        "m" | "mi" | "mb" | "mib" => 20,
        "g" | "gi" | "gb" | "gib" => 30,
        "t" | "ti" | "tb" | "tib" => 40,
        _ => return Err(format!("{PARSE_ERROR}; write a size like 512MiB or 2GiB")),
    };
    if digits.is_empty() {
        return Err(format!("{PARSE_ERROR}; write a size like 512MiB or 2GiB"));
    }
    let number: Option<u64> = digits.parse().ok();
    let bytes = number.and_then(|number| number.checked_mul(1 << shift));
    bytes.ok_or_else(|| "value out of range".to_owned())
}

/// Parses a duration as Go does: `1h30m`, `1.5s`, `-5s`, `0`. Returns nanoseconds, because it may
/// be negative.
pub fn nanoseconds(text: &str) -> Result<i64, String> {
    go_nanoseconds(text).ok_or_else(|| format!("{PARSE_ERROR}; {}", hints::for_duration(text)))
}

/// Parses a duration in the syntax of Go's `time.ParseDuration`, where only `0` needs no unit.
fn go_nanoseconds(text: &str) -> Option<i64> {
    let rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    let total = match rest {
        "" => return None,
        "0" => 0,
        _ => sum_with_units(rest, unit_nanoseconds)?,
    };
    Some(if text.starts_with('-') { -total } else { total })
}

/// The length of one of Go's units of time. Microseconds may have the micro sign or the Greek
/// letter mu.
fn unit_nanoseconds(unit: &str) -> Option<i64> {
    Some(match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60 * 1_000_000_000,
        "h" => 3600 * 1_000_000_000,
        _ => return None,
    })
}

/// Parses a duration that must not be negative.
pub fn duration(text: &str) -> Result<Duration, String> {
    let nanoseconds = nanoseconds(text)?;
    let nanoseconds = u64::try_from(nanoseconds).map_err(|_| "must not be negative".to_owned())?;
    Ok(Duration::from_nanos(nanoseconds))
}

/// Parses a duration that may begin with days: `7d`, `1d12h`, `90s`. It must not be negative.
pub fn duration_with_days(text: &str) -> Result<Duration, String> {
    const DAY_NANOSECONDS: i64 = 24 * 3600 * 1_000_000_000;
    let Some((days, rest)) = text.split_once('d') else { return duration(text) };
    let rest = if rest.is_empty() { Duration::ZERO } else { duration(rest)? };
    let nanoseconds =
        multiply_decimal(days, DAY_NANOSECONDS).and_then(|signed| u64::try_from(signed).ok());
    let nanoseconds = nanoseconds
        .ok_or_else(|| format!("{text:?} is not a duration; write it like 7d or 36h"))?;
    Ok(Duration::from_nanos(nanoseconds).saturating_add(rest))
}

/// Parses a duration. A negative one means zero, which turns a feature off.
pub fn duration_or_off(text: &str) -> Result<Duration, String> {
    Ok(Duration::from_nanos(u64::try_from(nanoseconds(text)?).unwrap_or(0)))
}

/// Splits a comma-separated list. As in etcd, the words are sorted and duplicates are removed.
pub fn list(text: &str) -> Vec<String> {
    let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
    sorted_without_duplicates(words.map(str::to_owned).collect())
}

/// Parses a comma-separated list of URLs, which may be empty. Sorts it and removes duplicates.
pub fn urls(text: &str) -> Result<Vec<Url>, String> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let urls = text.split(',').map(url).collect::<Result<Vec<Url>, String>>()?;
    Ok(sorted_without_duplicates(urls))
}

pub fn url(text: &str) -> Result<Url, String> {
    Url::parse(text).map_err(|reason| format!("{reason}; {}", hints::for_url(text)))
}

/// Parses a list of web origins: `scheme://host[:port]`, `null`, or `*` for all.
pub fn origins(text: &str) -> Result<Vec<String>, String> {
    let words = list(text);
    for word in words.iter().filter(|word| !["*", "null"].contains(&word.as_str())) {
        let authority = word.split_once("://").map_or("", |(_, rest)| rest.trim_end_matches('/'));
        if authority.is_empty() || authority.contains(['/', '*', '@', ' ']) {
            return Err(format!("{word:?} is not an origin; write it like https://app.example"));
        }
    }
    Ok(words)
}

/// Parses a list of CPUs such as `0-3,5`. Sorts it and removes duplicates.
pub fn cpus(text: &str) -> Result<Vec<usize>, String> {
    let parse_cpu = |text: &str| -> Result<usize, String> {
        let number = text.trim();
        match number.parse::<usize>() {
            Ok(cpu) if cpu < CPUS_MAX && number.starts_with(|c: char| c.is_ascii_digit()) => {
                Ok(cpu)
            }
            _ => Err(format!(
                "{number:?} is not a CPU number below {CPUS_MAX}; write a list like 0-3,5"
            )),
        }
    };
    let mut cpus = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first = parse_cpu(first)?;
        let last = parse_cpu(last)?;
        if first > last {
            return Err(format!("the range {} ends before it begins", part.trim()));
        }
        cpus.extend(first..=last);
    }
    Ok(sorted_without_duplicates(cpus))
}

pub(crate) fn sorted_without_duplicates<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort_unstable();
    items.dedup();
    items
}
