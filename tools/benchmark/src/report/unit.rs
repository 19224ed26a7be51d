//! Formats numbers for tables and plots. `page.js` formats them in the same way.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    PerSecond,
    Count,
    Nanoseconds,
    Bytes,
    Cpus,
}

const TIME_UNITS: [(f64, &str); 4] = [(1.0, "ns"), (1e3, "µs"), (1e6, "ms"), (1e9, "s")];
const SIZE_UNITS: [(f64, &str); 4] = [(1.0, "B"), (1e3, "kB"), (1e6, "MB"), (1e9, "GB")];

impl Unit {
    /// The unit's name in `page.js`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Unit::PerSecond => "rate",
            Unit::Count => "count",
            Unit::Nanoseconds => "time",
            Unit::Bytes => "bytes",
            Unit::Cpus => "cpu",
        }
    }

    /// Formats `value` for the report, with at least three digits. Times and sizes get a fitting
    /// unit, as in `1.23 ms`.
    pub(crate) fn format_value(self, value: f64) -> String {
        self.format_scaled(value, with_three_digits)
    }

    pub(super) fn tick_label(self, value: f64) -> String {
        match self {
            Unit::PerSecond if value >= 1e4 => format!("{}k", with_commas(value / 1e3)),
            _ => self.format_scaled(value, |value| {
                let text = format!("{value:.3}");
                text.trim_end_matches('0').trim_end_matches('.').to_owned()
            }),
        }
    }

    /// Formats `value` with `format_number`. Times and sizes are first converted to the largest
    /// unit that fits, as in `1.23 ms`.
    fn format_scaled(self, value: f64, format_number: impl Fn(f64) -> String) -> String {
        let units = match self {
            Unit::Count => return with_commas(value),
            Unit::PerSecond | Unit::Cpus => return format_number(value),
            Unit::Nanoseconds => TIME_UNITS,
            Unit::Bytes => SIZE_UNITS,
        };
        // Switch to the larger unit slightly early, so that 999.9 ms is shown as 1.00 s and not as
        // 1,000 ms.
        let fits = |&&(size, _): &&(f64, &str)| value >= size * 0.9995;
        let &(size, name) = units.iter().rev().find(fits).unwrap_or(&units[0]);
        format!("{} {name}", format_number(value / size))
    }
}

/// Formats `value` with at least three digits: 1.23, 12.3 or 1,234.
fn with_three_digits(value: f64) -> String {
    match value {
        0.0 => "0".into(),
        ..9.995 => format!("{value:.2}"),
        ..99.95 => format!("{value:.1}"),
        _ => with_commas(value),
    }
}

/// Formats `value` as a whole number with commas as thousands separators.
pub(super) fn with_commas(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut text = String::new();
    for (nth, digit) in digits.chars().enumerate() {
        if nth > 0 && (digits.len() - nth).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats `time_seconds` for an axis that ends at `end_seconds`: as seconds, minutes and seconds,
/// or hours and minutes.
pub(super) fn format_time_tick(time_seconds: f64, end_seconds: f64) -> String {
    let whole_seconds = time_seconds as u64;
    match end_seconds {
        ..=60.0 => format_duration(time_seconds),
        ..=3600.0 => format!("{}:{:02}", whole_seconds / 60, whole_seconds % 60),
        _ => format!("{} h {:02}", whole_seconds / 3600, whole_seconds / 60 % 60),
    }
}

/// Formats the duration of a run, such as `2.5 s` or `1 h 5 min`.
pub(super) fn format_duration(seconds: f64) -> String {
    let whole_seconds = seconds.round() as u64;
    let parts =
        [(whole_seconds / 3600, "h"), (whole_seconds / 60 % 60, "min"), (whole_seconds % 60, "s")];
    let parts = parts.iter().filter(|(number, _)| *number > 0);
    match seconds {
        ..=9.95 => format!("{} s", format!("{seconds:.1}").trim_end_matches(".0")),
        _ => parts.map(|(number, unit)| format!("{number} {unit}")).collect::<Vec<_>>().join(" "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_three_digits() {
        for (unit, value, text) in [
            (Unit::PerSecond, 48_231.4, "48,231"),
            (Unit::PerSecond, 9.876, "9.88"),
            (Unit::PerSecond, 0.0, "0"),
            (Unit::Count, 58.0, "58"),
            (Unit::Nanoseconds, 850_400.0, "850 µs"),
            (Unit::Nanoseconds, 999_999.0, "1.00 ms"),
            (Unit::Nanoseconds, 12_345_678.0, "12.3 ms"),
            (Unit::Nanoseconds, 75e9, "75.0 s"),
            (Unit::Bytes, 123_456_789.0, "123 MB"),
            (Unit::Cpus, 1.234, "1.23"),
        ] {
            assert_eq!(unit.format_value(value), text);
        }
    }

    #[test]
    fn ticks_are_short() {
        for (unit, value, text) in [
            (Unit::PerSecond, 40_000.0, "40k"),
            (Unit::PerSecond, 2_500_000.0, "2,500k"),
            (Unit::PerSecond, 5000.0, "5000"),
            (Unit::Nanoseconds, 200_000.0, "200 µs"),
            (Unit::Bytes, 1.5e9, "1.5 GB"),
            (Unit::Cpus, 0.25, "0.25"),
        ] {
            assert_eq!(unit.tick_label(value), text);
        }
    }

    #[test]
    fn durations_have_their_parts() {
        for (time, text) in [
            (0.0, "0 s"),
            (0.25, "0.2 s"),
            (5.0, "5 s"),
            (60.4, "1 min"),
            (3725.0, "1 h 2 min 5 s"),
        ] {
            assert_eq!(format_duration(time), text);
        }
    }
}
