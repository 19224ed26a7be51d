//! The formats of `--write-out`: for documents of any shape, and for the rows that etcdutl prints.

use crate::failure::Failure;
use clap::ValueEnum;
use serde_json::Value;
use std::io::{self, Write};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Simple,
    Json,
    Table,
    Fields,
}

impl Format {
    /// Refuses `table` and `fields`, which only a [`Row`] can be printed in.
    pub(crate) fn require_simple_or_json(self) -> Result<Self, Failure> {
        match self {
            Format::Simple | Format::Json => Ok(self),
            Format::Table | Format::Fields => Err(Failure::Format(
                "--write-out: this command supports simple and json".to_owned(),
            )),
        }
    }
}

/// A command's one-row output, in each of etcdutl's `--write-out` formats.
pub(crate) struct Row {
    /// The heading and the cell of each column, for `--write-out=simple` and `--write-out=table`.
    pub(crate) columns: Vec<(&'static str, String)>,
    /// The name and the value of each line that `--write-out=fields` prints.
    pub(crate) fields: Vec<(&'static str, String)>,
    pub(crate) json: String,
}

impl Row {
    pub(crate) fn print(&self, format: Format, out: &mut impl Write) -> io::Result<()> {
        let cells = self.columns.iter().map(|(_, cell)| cell.as_str());
        let mut fields = self.fields.iter();
        match format {
            Format::Simple => writeln!(out, "{}", cells.collect::<Vec<_>>().join(", ")),
            Format::Json => writeln!(out, "{}", self.json),
            Format::Table => out.write_all(self.table().as_bytes()),
            Format::Fields => {
                fields.try_for_each(|(name, value)| writeln!(out, "\"{name}\" : {value}"))
            }
        }
    }

    /// A table with centred headings, and cells aligned to the right.
    fn table(&self) -> String {
        let width = |head: &str, cell: &str| head.len().max(cell.chars().count());
        let columns = || self.columns.iter().map(|(head, cell)| (head, cell, width(head, cell)));
        let border = |[left, middle, right]: [&str; 3]| {
            let lines: Vec<String> = columns().map(|(_, _, width)| "─".repeat(width + 2)).collect();
            format!("{left}{}{right}\n", lines.join(middle))
        };
        let heads: String =
            columns().map(|(head, _, width)| format!("│ {head:^width$} ")).collect();
        let cells: String =
            columns().map(|(_, cell, width)| format!("│ {cell:>width$} ")).collect();
        let top = border(["┌", "┬", "┐"]);
        let below_headings = border(["├", "┼", "┤"]);
        format!("{top}{heads}│\n{below_headings}{cells}│\n{}", border(["└", "┴", "┘"]))
    }
}

/// Prints a document as JSON, or as text with one field per line.
pub(crate) fn print(document: &Value, format: Format, out: &mut impl Write) -> io::Result<()> {
    match format {
        Format::Json => writeln!(out, "{document}"),
        _ => print_fields("", document, out),
    }
}

/// Prints a JSON value as `name: value` lines. The names of nested fields are joined with dots, as
/// in `a.b`.
fn print_fields(name: &str, value: &Value, out: &mut impl Write) -> io::Result<()> {
    match value {
        Value::Object(fields) => {
            for (field, value) in fields {
                let separator = if name.is_empty() { "" } else { "." };
                print_fields(&format!("{name}{separator}{field}"), value, out)?;
            }
            Ok(())
        }
        Value::Null => writeln!(out, "{name}: none"),
        Value::String(text) => writeln!(out, "{name}: {text}"),
        other => writeln!(out, "{name}: {other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn printed(format: Format) -> String {
        let document = json!({ "a": { "b": 1, "c": null }, "d": "x", "e": [1, 2] });
        let mut out = Vec::new();
        print(&document, format, &mut out).expect("writes to memory");
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn each_field_has_a_line() {
        assert_eq!(printed(Format::Simple), "a.b: 1\na.c: none\nd: x\ne: [1,2]\n");
        assert_eq!(printed(Format::Json), "{\"a\":{\"b\":1,\"c\":null},\"d\":\"x\",\"e\":[1,2]}\n");
    }
}
