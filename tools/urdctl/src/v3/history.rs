//! `history`: lists the changes of keys that no compaction has removed. It is a watch that ends at the present revision.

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
use super::print::{Format, Printer, hex_escaped};
use super::watching::{ResumingWatch, is_progress, why_canceled};
use crate::failure::Failure;
use crate::go;
use crate::output::print;

/// Interval of a watch's progress requests. They are repeated because a server ignores them until it has sent all events.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// List the changes of a key, or of all keys with a prefix, oldest first
///
/// Each line has the revision, PUT or DELETE, and the key. Other output formats are those of `watch`. For changes that a
/// compaction has removed, see `urdutl archive log`.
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
        return Err(Failure::bad_feature("history has no table: use simple, fields or json"));
    }
    if let Some((first, last)) = args.from_revision.zip(args.to_revision).filter(|it| it.0 > it.1) {
        let text = format!("--from-revision={first} is after --to-revision={last}");
        return Err(Failure::bad_feature(text));
    }
    let span = Span::of_key(args.word, args.prefix)?;
    let client = Rc::new(Client::new(global)?);
    let last = span.revision(&client).await?.min(args.to_revision.unwrap_or(i64::MAX));
    let mut first = args.from_revision.unwrap_or(1);
    let mut may_skip = args.from_revision.is_none();
    let watch = |revision| ResumingWatch::new(Rc::clone(&client), span.watch(revision));
    let mut watching = watch(first);
    while first <= last {
        let mut response = next(&mut watching).await?;
        let compacted = response.compact_revision;
        if compacted > first && compacted <= last && may_skip {
            eprintln!("The changes before revision {compacted} are compacted.");
            first = compacted;
            watching = watch(compacted);
        } else if compacted != 0 {
            return Err(Failure::error(format!(
                "revision {first} is compacted: the history begins at revision {compacted}. An archive has older changes: \
                 see `urdutl archive log`"
            )));
        } else if response.canceled {
            return Err(Failure::error(why_canceled(&response)));
        } else if is_progress(&response) {
            first = first.max(response.header.unwrap_or_default().revision + 1);
        } else {
            first = response.events.last().map_or(first, |event| revision(event) + 1);
            may_skip = false;
            response.events.retain(|event| revision(event) <= last);
            print_events(printer, &response, args.values)?;
        }
    }
    Ok(())
}

/// Waits for the watch's next response, and sends progress requests meanwhile.
async fn next(watching: &mut ResumingWatch) -> Result<pb::WatchResponse, Failure> {
    let requests = watching.requests();
    let ask = async {
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            requests.progress();
        }
    };
    futures_lite::future::or(watching.next(), ask).await
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn print_events(
    printer: Printer,
    response: &pb::WatchResponse,
    values: bool,
) -> Result<(), Failure> {
    if printer.format != Format::Simple && !response.events.is_empty() {
        return printer.watch(response);
    }
    let line = |event: &Event| {
        let kv = event.kv.clone().unwrap_or_default();
        let value = match event.r#type() {
            EventType::Delete => String::new(),
            EventType::Put if values => format!(" {}", quote(printer, &kv.value)),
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
