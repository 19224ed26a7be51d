//! Multiplies decimal numbers in texts with units.

/// Returns `number`, such as `1.5`, times `unit`. Computes with integers, so the result is exact. Returns `None` if the text
/// is not a decimal number or the result overflows.
pub(crate) fn times(number: &str, unit: i64) -> Option<i64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }
    let mut value = if whole.is_empty() { 0 } else { whole.parse::<i64>().ok()? };
    value = value.checked_mul(unit)?;
    // Ignore fraction digits after the 18th: even for hours, they are below a nanosecond. 18 digits times `unit` need `u128`.
    let mut scale: u128 = 1;
    let mut numerator: u128 = 0;
    for digit in fraction.chars().take(18) {
        numerator = numerator * 10 + u128::from(digit.to_digit(10)?);
        scale *= 10;
    }
    let part = numerator * u128::try_from(unit).ok()? / scale;
    value.checked_add(i64::try_from(part).ok()?)
}

/// The sum of numbers with units, like `1h30m`. `size` returns the size of a unit. `None` if the text is invalid or overflows.
pub(crate) fn sum(mut text: &str, size: impl Fn(&str) -> Option<i64>) -> Option<i64> {
    let is_of_number = |c: char| c.is_ascii_digit() || c == '.';
    let mut total = 0_i64;
    while !text.is_empty() {
        let (number, tail) = text.split_at(text.find(|c| !is_of_number(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_of_number).unwrap_or(tail.len()));
        total = total.checked_add(times(number, size(unit)?)?)?;
        text = tail;
    }
    Some(total)
}
