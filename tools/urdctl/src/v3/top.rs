//! `top`: who causes the load.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use urd_proto::urdpb::{Load, LoadRequest, LoadResponse, LoadRow};
use urd_tools::columns::{aligned, escaped};

use super::client::Client;
use super::global::Global;
use super::methods::LOAD;
use crate::failure::Failure;
use crate::go::show_size;
use crate::output::print;

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// A single report waits for samples of this many seconds, but not for a shard that hangs.
const SAMPLED_SECONDS_MIN: f64 = 4.0;
const WAIT_MAX: Duration = Duration::from_secs(10);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// Show which prefixes, users and clients cause the load on all members (Urd only)
///
/// The figures are estimates from samples of the last 5 to 10 seconds. On a terminal they refresh
/// until you press Ctrl-C. In a pipe, or with -w json, one report is printed after about five
/// seconds. You need the root role.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Maximum number of rows in each list, up to 64
    #[arg(long, default_value_t = 5, value_name = "ROWS", value_parser = clap::value_parser!(u8).range(1..=64))]
    limit: u8,
    /// Sort by one column [default: by requests, bytes and watchers together]
    #[arg(long, value_name = "COLUMN")]
    sort_by: Option<Column>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Column {
    Requests,
    In,
    Out,
    Errors,
    Watchers,
}

impl Column {
    fn of(self, row: &LoadRow) -> f64 {
        match self {
            Self::Requests => row.requests,
            Self::In => row.received_bytes,
            Self::Out => row.sent_bytes,
            Self::Errors => row.errors,
            Self::Watchers => row.watchers,
        }
    }
}

pub(crate) async fn run(global: &Global, args: TopArgs) -> Result<(), Failure> {
    let is_json = global.wants_json()?;
    let is_live = !is_json && io::stdout().is_terminal();
    let client = Client::new(global)?;
    let deadline = Instant::now() + WAIT_MAX;
    let limit = usize::from(args.limit);
    let mut has_drawn = false;
    loop {
        match fetch(&client, &args).await {
            Ok((load, missing)) if is_live => {
                has_drawn = true;
                print(format!("{CLEAR_SCREEN}{}", text(&load, &missing, limit)))?;
            }
            Ok((load, missing))
                if load.seconds >= SAMPLED_SECONDS_MIN || Instant::now() > deadline =>
            {
                let format = if is_json { json } else { text };
                return print(format(&load, &missing, limit));
            }
            Ok(_) => {}
            Err(failure) if has_drawn => print(format!("{CLEAR_SCREEN}Retrying: {failure}\n"))?,
            Err(failure) => {
                return Err(failure.advise_on("Unimplemented", "top needs a member that runs Urd"));
            }
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

/// The sorted rows, and the members that they do not cover.
async fn fetch(client: &Client, args: &TopArgs) -> Result<(Load, Vec<String>), Failure> {
    let LoadResponse { load, missing } = client.call(&LOAD, &LoadRequest {}).await?;
    let mut load = load.unwrap_or_default();
    if let Some(column) = args.sort_by {
        for rows in [&mut load.prefixes, &mut load.users, &mut load.clients] {
            rows.sort_by(|one, other| column.of(other).total_cmp(&column.of(one)));
        }
    }
    Ok((load, missing))
}

/// One row for all that are not shown, because many small rows can be most of the load.
fn sum(rows: &[LoadRow]) -> LoadRow {
    let total = |column: Column| rows.iter().map(|row| column.of(row)).sum();
    LoadRow {
        requests: total(Column::Requests),
        received_bytes: total(Column::In),
        sent_bytes: total(Column::Out),
        errors: total(Column::Errors),
        watchers: total(Column::Watchers),
        ..LoadRow::default()
    }
}

fn text(load: &Load, missing: &[String], limit: usize) -> String {
    let mut text = format!("Load of all members, sampled over {:.0} seconds\n", load.seconds);
    text.extend(missing.iter().map(|member| format!("Not included: {}\n", member.escape_debug())));
    let rate = |value: f64| format!("{value:.*}", usize::from(value > 0.0 && value < 10.0));
    for (title, rows, unnamed) in [
        ("PREFIX (SENDER OF THE LARGEST REQUEST)", &load.prefixes, "(no prefix)"),
        ("USER", &load.users, "(no user)"),
        ("CLIENT", &load.clients, "(unknown client)"),
    ] {
        let (shown, hidden) = rows.split_at(limit.min(rows.len()));
        let others = sum(hidden);
        let others = (!hidden.is_empty())
            .then(|| (&others, format!("({} more; raise --limit)", hidden.len())));
        let shown = shown.iter().map(|row| {
            let mut name =
                if row.name.is_empty() { unnamed.to_owned() } else { escaped(&row.name) };
            if !row.largest_sender.is_empty() {
                name += &format!(" ({})", escaped(row.largest_sender.as_bytes()));
            }
            (row, name)
        });
        let rows = shown.chain(others).map(|(row, name)| {
            let [received, sent] =
                [row.received_bytes, row.sent_bytes].map(|it| show_size(it as u64));
            [
                rate(row.requests),
                received,
                sent,
                rate(row.errors),
                format!("{:.0}", row.watchers),
                name,
            ]
        });
        text += "\n";
        text += &aligned(["REQ/S", "IN/S", "OUT/S", "ERR/S", "WATCHERS", title], rows);
    }
    text
}

fn json(load: &Load, missing: &[String], limit: usize) -> String {
    let row = |row: &LoadRow| {
        json!({
            "name": String::from_utf8_lossy(&row.name),
            "name_base64": BASE64.encode(&row.name),
            "requests_per_second": row.requests,
            "received_bytes_per_second": row.received_bytes,
            "sent_bytes_per_second": row.sent_bytes,
            "errors_per_second": row.errors,
            "watchers": row.watchers.round() as u64,
            "largest_sender": Some(&row.largest_sender).filter(|it| !it.is_empty()),
        })
    };
    let rows = |rows: &[LoadRow]| rows.iter().take(limit).map(row).collect::<Value>();
    let report = json!({
        "seconds": load.seconds,
        "prefixes": rows(&load.prefixes),
        "users": rows(&load.users),
        "clients": rows(&load.clients),
        "missing": missing,
    });
    format!("{report}\n")
}
