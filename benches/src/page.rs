//! Tables in a page of the manual. A line `<!-- figures: NAME -->` stands directly above each.

/// `page` with `table` in place of the table `name`. `None` if the page has no such table.
pub fn with_table(page: &str, name: &str, table: &str) -> Option<String> {
    let marker = format!("<!-- figures: {name} -->\n");
    let (before, rest) = page.split_once(&marker)?;
    let after: String = rest.split_inclusive('\n').skip_while(|line| is_row(line)).collect();
    Some([before, &marker, table, &after].concat())
}

/// The table `name` of `page`.
pub fn table(page: &str, name: &str) -> Option<String> {
    Some(first_table(page.split_once(&format!("<!-- figures: {name} -->\n"))?.1))
}

/// The first table in `text`.
pub fn first_table(text: &str) -> String {
    let lines = text.split_inclusive('\n').skip_while(|line| !is_row(line));
    lines.take_while(|line| is_row(line)).collect()
}

/// The cell of `table` in the first row that is named `row`, and in the column with the heading
/// `column`.
pub fn cell<'a>(table: &'a str, row: &str, column: &str) -> Option<&'a str> {
    let column = cells(table.lines().next()?).position(|heading| heading == column)?;
    let line = table.lines().find(|line| cells(line).next() == Some(row))?;
    cells(line).nth(column)
}

pub fn cells(line: &str) -> impl Iterator<Item = &str> {
    line.split('|').skip(1).map(str::trim)
}

fn is_row(line: &str) -> bool {
    line.starts_with('|')
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "| load | Urd on epoll | Urd |\n|---|--:|--:|\n| put | 1 | 2 |\n";

    #[test]
    fn only_the_named_table_is_replaced() {
        let page = format!("<!-- figures: a -->\n{TABLE}\nText.\n\n<!-- figures: b -->\n{TABLE}");
        let changed = with_table(&page, "a", "| new |\n").unwrap();
        assert_eq!(changed, page.replacen(TABLE, "| new |\n", 1));
        assert_eq!(first_table(&changed), "| new |\n");
        assert_eq!(with_table(&page, "c", TABLE), None);
    }

    #[test]
    fn a_cell_is_found_by_whole_names() {
        assert_eq!(cell(TABLE, "put", "Urd"), Some("2"));
        assert_eq!(cell(TABLE, "pu", "Urd"), None);
    }
}
