//! The table of the README, whose cells come from the tables of the manual.

use std::io;

use urd_benches::operations::RATIO_HEADINGS;
use urd_benches::page;
use urd_benches::table::Table;

use crate::requests::RATE_NAME;

/// `etcd` is the heading of etcd's columns in `page`.
pub fn table(etcd: &str, page: &str) -> io::Result<String> {
    let named = |name: &str| {
        page::table(page, name).ok_or_else(|| io::Error::other(format!("there is no table {name}")))
    };
    let row = |label: String, table: &str, row: &str, columns: [&str; 2]| {
        let median = |column| {
            let cell = page::cell(table, row, column)
                .ok_or_else(|| io::Error::other(format!("there is no {column} for {row}")))?;
            io::Result::Ok(cell.split(" (").next().unwrap_or_default().to_owned())
        };
        io::Result::Ok([label, median(columns[0])?, median(columns[1])?])
    };
    let loads = [named("one-member")?, named("three-members")?, named("tls")?];
    let mut table = Table::new(["", etcd, "Urd"]);
    let label =
        "at best: small puts per second, from 1000 clients on 100 connections to one member";
    table.row(row(label.into(), &loads[0], "put, 100 connections, 1000 clients", [etcd, "Urd"])?);
    let label = "as usual: Kubernetes' calls per second, with objects of 2 KB, from 100 clients to three members";
    table.row(row(
        label.into(),
        &loads[1],
        "Kubernetes, objects of 2 KB, 100 clients",
        [etcd, "Urd"],
    )?);

    let rates = loads.iter().zip(["one member", "three members", "with TLS"]).flat_map(
        |(load, setting)| {
            ratios(load, "Urd / etcd", |row| row.contains(RATE_NAME))
                .map(move |(name, ratio)| (ratio, name, load, setting))
        },
    );
    if let Some((_, name, load, setting)) = rates.min_by(|one, other| one.0.total_cmp(&other.0)) {
        table.row(row(
            format!("smallest lead: {name}, {setting}, per second"),
            load,
            name,
            [etcd, "Urd"],
        )?);
    }
    let operations = named("operations")?;
    let costs = RATIO_HEADINGS.into_iter().zip(["", ", 10 times"]).flat_map(|(heading, size)| {
        ratios(&operations, heading, |row| !row.contains("MB written"))
            .map(move |(name, ratio)| (ratio, name, size))
    });
    if let Some((_, name, size)) = costs.max_by(|one, other| one.0.total_cmp(&other.0)) {
        let larger = if size.is_empty() { "" } else { ", at ten times that size" };
        let label = format!("at worst: CPU time of {}{larger}", name.replace("**", ""));
        let columns = [&format!("{etcd}{size}")[..], &format!("Urd{size}")];
        table.row(row(label, &operations, name, columns)?);
    }

    let label = "after a crash: writes stop when the leader of three members is killed, ms";
    table.row(row(
        label.into(),
        &named("faults")?,
        "the leader is killed",
        [&format!("{etcd}: puts"), "Urd: puts"],
    )?);
    Ok(table.to_string())
}

/// The name of each chosen row of `table` that has a figure in `column`, and that figure.
fn ratios<'a>(
    table: &'a str,
    column: &'a str,
    is_chosen: fn(&str) -> bool,
) -> impl Iterator<Item = (&'a str, f64)> {
    table.lines().filter(move |row| is_chosen(row)).filter_map(move |row| {
        let name = page::cells(row).next()?;
        Some((name, page::cell(table, name, column)?.replace(',', "").parse().ok()?))
    })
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
        assert!(printed.contains("smallest lead") && printed.contains("at worst"), "{printed}");
    }
}
