//! Generates the tables of flags in `docs/reference/flags.md`, and checks that they are up to date.

use std::env;
use std::fs;
use std::path::Path;

use super::table::etcds_flags;
use crate::flag::{Flag, Support};
use crate::gates::{GATES, GateEffect};
use crate::table::FLAGS;

const COMMAND: &str = "URD_WRITE_DOCS=1 cargo test -p urd-config compatibility";

/// Returns a Markdown table of the flags, sorted by name.
fn table(flags: impl Iterator<Item = &'static Flag>) -> String {
    let mut flags: Vec<&Flag> = flags.collect();
    flags.sort_unstable_by_key(|flag| flag.name);
    let rows = flags.iter().map(|flag| {
        let default = match flag.default {
            "" => String::new(),
            default => format!(" `{default}`"),
        };
        format!("| `--{}`{default} | {} |\n", flag.name, meaning(flag).replace('|', "\\|"))
    });
    format!("| Flag and default | Description |\n|---|---|\n{}", rows.collect::<String>())
}

fn meaning(flag: &Flag) -> String {
    match flag.support {
        Support::Used { help, .. } => help.to_owned(),
        Support::NoEffect { why } => format!("*no effect:* {why}"),
        Support::Removed { why } => format!("*no effect:* {why}"),
        Support::Renamed { to } => format!("now `--{to}`"),
        Support::ReplacedByGate { gate } => format!("now `--feature-gates={gate}=true`"),
        Support::Refused { why } => format!("**refused:** {why}"),
    }
}

fn gates() -> String {
    let rows = GATES.iter().map(|(gate, _, effect)| match effect {
        GateEffect::Used(help) => format!("| `{gate}` | {help} |\n"),
        GateEffect::Fixed(_, why) => format!("| `{gate}` | *no effect:* {why} |\n"),
    });
    format!("| Gate | Effect in Urd |\n|---|---|\n{}", rows.collect::<String>())
}

/// Returns the page with new tables between its markers.
fn updated(page: &str) -> String {
    let is_etcds = |flag: &&Flag| etcds_flags().any(|name| name == flag.name);
    let is_former = |flag: &&Flag| {
        let former = matches!(
            flag.support,
            Support::Removed { .. } | Support::Renamed { .. } | Support::ReplacedByGate { .. }
        );
        !is_etcds(flag) && (former || matches!(flag.support, Support::Refused { .. }))
    };
    let is_own = |flag: &&Flag| !is_etcds(flag) && !is_former(flag);
    let mut page = page.to_owned();
    for (name, table) in [
        ("etcd 3.7", table(FLAGS.iter().filter(is_etcds))),
        ("gates", gates()),
        ("former", table(FLAGS.iter().filter(is_former))),
        ("own", table(FLAGS.iter().filter(is_own))),
    ] {
        let begin = format!("<!-- flags: {name} -->\n");
        let end = "<!-- end -->";
        let (before, rest) =
            page.split_once(&begin).unwrap_or_else(|| panic!("the page lacks {begin}"));
        let (_, after) = rest.split_once(end).expect("the table has an end marker");
        page = format!("{before}{begin}{table}{end}{after}");
    }
    page
}

#[test]
fn the_tables_are_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/flags.md");
    let page = fs::read_to_string(&path).unwrap();
    let updated = updated(&page);
    if env::var_os("URD_WRITE_DOCS").is_some() {
        fs::write(&path, updated).unwrap();
        return;
    }
    let is_equal = page == updated;
    assert!(is_equal, "docs/reference/flags.md is not up to date; update it with\n{COMMAND}");
}
