//! Multiplies decimal numbers in texts with units.

/// Returns `number`, such as `1.5`, times `unit`. Computes with integers, so the result is exact.
/// Returns `None` if the text is not a decimal number without a sign, or the result overflows.
pub(crate) fn multiply_decimal(number: &str, unit: i64) -> Option<i64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty())
        || !whole.chars().chain(fraction.chars()).all(|c| c.is_ascii_digit())
    {
        return None;
    }
    let mut value = if whole.is_empty() { 0 } else { whole.parse::<i64>().ok()? };
    value = value.checked_mul(unit)?;
    // Ignore fraction digits after the 18th: even for hours, they are below a nanosecond. 18 digits
    // times `unit` need `u128`.
    let fraction = fraction.get(..18).unwrap_or(fraction);
    let numerator: u128 = if fraction.is_empty() { 0 } else { fraction.parse().ok()? };
    let denominator = 10_u128.pow(fraction.len() as u32);
    let fraction_value = numerator * u128::try_from(unit).ok()? / denominator;
    value.checked_add(i64::try_from(fraction_value).ok()?)
}

/// The sum of numbers with units, like `1h30m`. `None` if the text is invalid, `unit_size` does not
/// know a unit, or the sum overflows.
pub(crate) fn sum_with_units(
    mut text: &str,
    unit_size: impl Fn(&str) -> Option<i64>,
) -> Option<i64> {
    let is_digit_or_point = |c: char| c.is_ascii_digit() || c == '.';
    let mut total = 0_i64;
    while !text.is_empty() {
        let (number, tail) = text.split_at(text.find(|c| !is_digit_or_point(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_digit_or_point).unwrap_or(tail.len()));
        total = total.checked_add(multiply_decimal(number, unit_size(unit)?)?)?;
        text = tail;
    }
    Some(total)
}
