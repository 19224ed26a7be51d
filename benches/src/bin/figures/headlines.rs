//! The table of the README, whose cells come from the tables of the manual.

use std::io;

use urd_benches::page;
use urd_benches::table::{Table, rounded};

/// A label with its unit, then a table of the manual, its row, and the suffix of its columns.
const HEADLINES: [[&str; 5]; 4] = [
    [
        "Small puts per second, one member",
        "",
        "one-member",
        "put, 100 connections, 1000 clients",
        "",
    ],
    [
        "Kubernetes requests per second, three members",
        "",
        "three-members",
        "Kubernetes, objects of 2 KB, 100 clients",
        "",
    ],
    [
        "Pause in writes after the leader is killed",
        " ms",
        "faults",
        "the leader is killed",
        ": puts",
    ],
    [
        "CPU time to restore a snapshot of 200 MB",
        " ms",
        "operations",
        "`snapshot restore` of **5,000** documents and the first start, ms",
        ", 10 times",
    ],
];

/// `etcd` is the heading of etcd's columns in `page`.
pub fn table(etcd: &str, page: &str) -> io::Result<String> {
    let mut table = Table::new(["", etcd, "Urd", "Better"]);
    for [label, unit, name, row, suffix] in HEADLINES {
        let source = page::table(page, name).unwrap_or_default();
        let figure = |program: &str| {
            let text =
                page::cell(&source, row, &format!("{program}{suffix}"))?.split(' ').next()?;
            text.replace(',', "").parse::<f64>().ok()
        };
        let missing = || io::Error::other(format!("the table {name} has no figures for {row}"));
        let (theirs, ours) = figure(etcd).zip(figure("Urd")).ok_or_else(missing)?;
        // Only rates have no unit, and more of them is better.
        let better = if (ours > theirs) == unit.is_empty() { "Urd" } else { "etcd" };
        let factor = ours.max(theirs) / ours.min(theirs);
        let cell = |value: f64| format!("{}{unit}", rounded(value).trim_end_matches(".0"));
        table.row([label.into(), cell(theirs), cell(ours), format!("{better}, {factor:.0} times")]);
    }
    Ok(table.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_readme_repeats_the_manual() {
        let read =
            |name| std::fs::read_to_string(urd_benches::cargo::repository().join(name)).unwrap();
        let printed = page::table(&read("README.md"), "headlines").unwrap();
        let etcd = page::cells(&printed).nth(1).unwrap();
        assert_eq!(table(etcd, &read(crate::PAGE)).unwrap(), printed);
    }
}
