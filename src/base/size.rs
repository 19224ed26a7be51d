//! Sizes as etcd's tools print them.

/// Formats a size in powers of 1000, with one decimal digit below ten: `2.5 kB`, `25 MB`.
#[must_use]
pub fn show_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let exponent = bytes.ilog(1000);
    // Round to one decimal digit, halves upwards.
    let value = (bytes as f64 / 1000_u64.pow(exponent) as f64 * 10.0 + 0.5).floor() / 10.0;
    let unit = UNITS[exponent as usize];
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_rounded_as_etcd_does() {
        for (bytes, text) in
            [(0, "0 B"), (9, "9 B"), (20_480, "20 kB"), (1_500_000, "1.5 MB"), (999, "999 B")]
        {
            assert_eq!(show_size(bytes), text);
        }
    }
}
