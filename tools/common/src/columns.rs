//! Lists of numbers by key or name, as `du` and `top` print them.

use urd_base::go::quote;

/// A key or a name that is safe to print. It is quoted if it is empty, or has spaces or escapes.
pub fn escaped(name: &[u8]) -> String {
    let quoted = quote(name);
    match &quoted[1..quoted.len() - 1] {
        plain if !plain.is_empty() && !plain.contains([' ', '\\']) => plain.to_owned(),
        _ => quoted,
    }
}

/// `text` with its control characters escaped, for a name that another machine has chosen.
pub fn printable(text: &str) -> String {
    let escape =
        |it: char| if it.is_control() { it.escape_default().to_string() } else { it.into() };
    text.chars().map(escape).collect()
}

/// Aligns all columns to the right, except for the last one, which may be of any length.
pub fn aligned<const N: usize>(
    headings: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let rows: Vec<_> = [headings.map(String::from)].into_iter().chain(rows).collect();
    let widths: [usize; N] =
        std::array::from_fn(|at| rows.iter().map(|row| row[at].len()).max().unwrap_or(0));
    let mut text = String::new();
    for row in &rows {
        for (cell, width) in row[..N - 1].iter().zip(widths) {
            text += &format!("{cell:>width$}  ");
        }
        text.extend([&row[N - 1], "\n"]);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_control_a_terminal() {
        assert_eq!(escaped("/städte/".as_bytes()), "/städte/");
        assert_eq!(escaped(b"\x1b[2J\n\xff"), r#""\x1b[2J\n\xff""#);
        assert_eq!(escaped(b""), r#""""#);
        assert_eq!(printable("köln 1\x1b[2J\n"), r"köln 1\u{1b}[2J\n");
    }
}
