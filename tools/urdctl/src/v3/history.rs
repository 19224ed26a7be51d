//! `history`: lists the changes of keys that no compaction has removed. It is a watch that ends at
//! the present revision.

use std::ffi::OsString;
use std::rc::Rc;
use std::time::Duration;

use clap::Args;
use urd_proto::etcdserverpb as pb;
use urd_proto::mvccpb::Event;
use urd_proto::mvccpb::event::EventType;

use super::client::Client;
use super::global::Global;
use super::kv::Span;
use super::methods::STATUS;
use super::print::{Format, Printer, hex_escaped};
use super::resuming_watch::{ResumingWatch, event_revision, is_progress, why_canceled};
use crate::failure::Failure;
use crate::go;
use crate::output::print;

/// Interval of a watch's progress requests. They are repeated because a server ignores them until
/// it has sent all events.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// Before 3.4.31 and 3.5.13, etcd may answer an early progress request ahead of old events, or
/// never. It looks for those events every 100 ms, so ask only after a much longer silence.
const OLD_ETCD_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// List the changes of a key, or of all keys with a prefix, oldest first
///
/// Each line has the revision, PUT or DELETE, and the key. Other output formats are those of
/// `watch`. For changes that a compaction has removed, see `urdutl archive log`.
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// The key whose changes to list, or with --prefix a key prefix
    #[arg(value_name = "KEY")]
    word: OsString,
    /// List the changes of all keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// The first revision to list [default: the oldest that is not compacted]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    from_revision: Option<i64>,
    /// The last revision to list [default: the newest]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: Option<i64>,
    /// Print each value instead of its size
    #[arg(long)]
    values: bool,
}

pub(crate) async fn run(global: &Global, args: HistoryArgs) -> Result<(), Failure> {
    let printer = global.printer()?;
    if printer.format == Format::Table {
        return Err(Failure::bad_flag_value(
            "history does not support table output: use simple, fields or json",
        ));
    }
    if let Some((from, to)) =
        args.from_revision.zip(args.to_revision).filter(|(from, to)| from > to)
    {
        let text = format!("--from-revision={from} is after --to-revision={to}");
        return Err(Failure::bad_flag_value(text));
    }
    let span = Span::of_key(args.word, args.prefix)?;
    let client = Rc::new(Client::new(global)?);
    let last_revision =
        span.newest_revision(&client).await?.min(args.to_revision.unwrap_or(i64::MAX));
    let request = span.watch(args.from_revision.unwrap_or(1));
    replay(&client, request, last_revision, args.from_revision.is_none(), |response| {
        print_events(printer, response, args.values)
    })
    .await
}

/// Visits the events of a watch up to `last_revision`. With `may_skip_compacted`, they begin after
/// the compaction.
pub(super) async fn replay(
    client: &Rc<Client>,
    request: pb::WatchCreateRequest,
    last_revision: i64,
    mut may_skip_compacted: bool,
    mut visit: impl FnMut(&pb::WatchResponse) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut next_revision = request.start_revision;
    let watch_from = |start_revision| {
        let request = pb::WatchCreateRequest { start_revision, ..request.clone() };
        ResumingWatch::new(Rc::clone(client), request)
    };
    // Only newer servers restrict `Status`.
    let status = client.call(&STATUS, &pb::StatusRequest {}).await;
    let has_gaps = status.as_ref().is_ok_and(|it| !it.urd_gaps.is_empty());
    let interval = status.map_or(PROGRESS_INTERVAL, |it| progress_interval(&it.version));
    let mut watch_stream = watch_from(next_revision);
    while next_revision <= last_revision {
        let mut response = next_with_progress_requests(&mut watch_stream, interval).await?;
        let oldest_kept = response.compact_revision;
        if oldest_kept > next_revision && oldest_kept <= last_revision && may_skip_compacted {
            eprintln!("The changes before revision {oldest_kept} are compacted.");
            next_revision = oldest_kept;
            watch_stream = watch_from(oldest_kept);
        } else if oldest_kept != 0 && has_gaps {
            return Err(Failure::error(format!(
                "revision {next_revision} is compacted, or a recovery has lost it: the history continues at revision \
                 {oldest_kept}. Omit --from-revision to list all changes that are left"
            )));
        } else if oldest_kept != 0 {
            return Err(Failure::error(format!(
                "revision {next_revision} is compacted: the history begins at revision {oldest_kept}. An archive has older \
                 changes: see `urdutl archive log`"
            )));
        } else if response.canceled {
            return Err(Failure::error(why_canceled(&response)));
        } else if is_progress(&response) {
            // The server has sent all events up to the revision of a progress notification.
            next_revision = next_revision.max(response.header.unwrap_or_default().revision + 1);
        } else {
            next_revision =
                response.events.last().map_or(next_revision, |event| event_revision(event) + 1);
            // From now on, skipping would leave a gap.
            may_skip_compacted = false;
            response.events.retain(|event| event_revision(event) <= last_revision);
            visit(&response)?;
        }
    }
    Ok(())
}

/// Whether the server's progress notifications may overtake old events.
pub(super) async fn has_early_progress(client: &Client) -> bool {
    let status = client.call(&STATUS, &pb::StatusRequest {}).await;
    status.is_ok_and(|it| progress_interval(&it.version) == OLD_ETCD_PROGRESS_INTERVAL)
}

fn progress_interval(version: &str) -> Duration {
    let numbers: Vec<u32> = version.split(['.', '-']).map_while(|it| it.parse().ok()).collect();
    match numbers[..] {
        [3, 4, 0..31] | [3, 5, 0..13] => OLD_ETCD_PROGRESS_INTERVAL,
        _ => PROGRESS_INTERVAL,
    }
}

async fn next_with_progress_requests(
    watch_stream: &mut ResumingWatch,
    interval: Duration,
) -> Result<pb::WatchResponse, Failure> {
    let requester = watch_stream.progress_requester();
    let keep_requesting = async {
        loop {
            tokio::time::sleep(interval).await;
            requester.request_progress();
        }
    };
    futures_lite::future::or(watch_stream.next(), keep_requesting).await
}

fn print_events(
    printer: Printer,
    response: &pb::WatchResponse,
    shows_values: bool,
) -> Result<(), Failure> {
    if printer.format != Format::Simple && !response.events.is_empty() {
        return printer.print_watch(response);
    }
    let line = |event: &Event| {
        let kv = event.kv.clone().unwrap_or_default();
        let value = match event.r#type() {
            EventType::Delete => String::new(),
            EventType::Put if shows_values => format!(" {}", quote(printer, &kv.value)),
            EventType::Put => format!(" ({} bytes)", kv.value.len()),
        };
        let kind = event.r#type().as_str_name();
        format!("{} {kind} {}{value}\n", kv.mod_revision, quote(printer, &kv.key))
    };
    print(response.events.iter().map(line).collect::<String>())
}

/// A key or a value in quotes, on one line.
pub(super) fn quote(printer: Printer, bytes: &[u8]) -> String {
    if !printer.hex {
        return go::quote(bytes);
    }
    format!("\"{}\"", hex_escaped(bytes))
}
