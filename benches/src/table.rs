//! Tables in Markdown that are also readable on a terminal.

use std::fmt::{self, Display, Formatter};

/// The first columns are text, the others are figures.
#[derive(Clone, Debug)]
pub struct Table {
    rows: Vec<Vec<String>>,
    text_columns: usize,
}

impl Table {
    pub fn new(heading: impl IntoIterator<Item = impl Into<String>>) -> Table {
        Table { rows: vec![heading.into_iter().map(Into::into).collect()], text_columns: 1 }
    }

    #[must_use]
    pub fn with_text_columns(self, text_columns: usize) -> Table {
        Table { text_columns, ..self }
    }

    /// Leaves the row out, and says so, if it has no figure.
    pub fn row_of_figures(&mut self, labels: &[&str], figures: Vec<String>) {
        if figures.iter().all(String::is_empty) {
            eprintln!("{}: no figure, or too much noise", labels.join(", "));
        } else {
            self.row(labels.iter().map(|it| (*it).to_owned()).chain(figures).collect::<Vec<_>>());
        }
    }

    pub fn row(&mut self, cells: impl Into<Vec<String>>) {
        let cells = cells.into();
        assert_eq!(cells.len(), self.rows[0].len(), "a row as wide as the heading");
        self.rows.push(cells);
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let columns = self.rows[0].len();
        let width = |column: usize| {
            self.rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0).max(3)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        for (nth, row) in self.rows.iter().enumerate() {
            write!(f, "|")?;
            for (column, (cell, &width)) in row.iter().zip(&widths).enumerate() {
                if column < self.text_columns {
                    write!(f, " {cell:width$} |")?
                } else {
                    write!(f, " {cell:>width$} |")?
                }
            }
            writeln!(f)?;
            if nth == 0 {
                write!(f, "|")?;
                for (column, width) in widths.iter().enumerate() {
                    let colon = if column < self.text_columns { "-" } else { ":" };
                    write!(f, "{}{colon}|", "-".repeat(width + 1))?;
                }
                writeln!(f)?;
            }
        }
        Ok(())
    }
}

/// A figure with about three significant digits.
pub fn figure(value: f64) -> String {
    match value.abs() {
        magnitude if magnitude >= 100.0 || magnitude == 0.0 => format!("{value:.0}"),
        magnitude if magnitude >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// A figure for the manual: at most three significant digits, and commas between thousands.
pub fn rounded(value: f64) -> String {
    if value < 1000.0 || !value.is_finite() {
        return figure(value);
    }
    let unit = 10_f64.powi(value.log10() as i32 - 2);
    let mut text = format!("{:.0}", (value / unit).round() * unit);
    for at in (1..=text.len() - 3).rev().step_by(3) {
        text.insert(at, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_figures_have_three_digits_and_commas() {
        let values = [0.171, 999.0, 1234.5, 104_499.0, 999_900.0, 12_345_678.0];
        assert_eq!(
            values.map(rounded),
            ["0.17", "999", "1,230", "104,000", "1,000,000", "12,300,000"]
        );
    }

    #[test]
    fn columns_align() {
        let mut table = Table::new(["what", "p50"]);
        table.row(["put".into(), figure(1234.5)]);
        table.row(["linearizable get".into(), figure(9.876)]);
        let expected = "\
| what             |  p50 |
|------------------|-----:|
| put              | 1234 |
| linearizable get | 9.88 |
";
        assert_eq!(table.to_string(), expected);
    }
}
