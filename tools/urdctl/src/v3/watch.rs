//! `watch`: prints events, or runs a program for each. `-i` reads watches from standard input.

use std::ffi::OsString;
use std::io::BufRead;
use std::rc::Rc;

use clap::{Args, Parser};
use tokio::sync::mpsc;
use urd_proto::etcdserverpb as pb;

use super::client::Client;
use super::global::Global;
use super::kv::span;
use super::print::Printer;
use super::txn_text;
use super::watching::{ProgressRequester, ResumingWatch, is_progress, why_canceled};
use crate::failure::Failure;
use crate::output::print;
use crate::{go, options, process};

const NUMBER: &str = "bad number of arguments";
const NO_PROGRAM: &str = "bad number of arguments (found separator --, but no commands)";

/// Watch a key or a range of keys
///
/// KEY and RANGE_END may also be ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END. A program after `--` runs for each
/// event, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE in its environment.
///
/// With -i each line of standard input is a watch (`watch [options] KEY [RANGE_END] [-- PROGRAM...]`) or `progress`.
#[derive(Debug, Args)]
#[command(
    override_usage = "urdctl watch [options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]"
)]
pub(crate) struct WatchArgs {
    /// `KEY [RANGE_END]`; the range excludes its end
    #[arg(value_name = "KEY")]
    words: Vec<OsString>,
    /// The program to run for each event, and its arguments
    #[arg(last = true, value_name = "PROGRAM")]
    program: Vec<OsString>,
    /// Read watches from standard input
    #[arg(short, long)]
    interactive: bool,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Debug, Args)]
struct Flags {
    /// Watch all keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// The revision to begin with; 0 means new events only
    #[arg(long, default_value = "0", value_parser = go::flag_number)]
    rev: i64,
    /// Also print the key-value pair as it was before each event
    #[arg(long)]
    prev_kv: bool,
    /// Let the server send progress notifications
    #[arg(long)]
    progress_notify: bool,
}

/// The arguments of one `watch` command that `watch -i` reads from standard input.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, disable_help_flag = true)]
struct Line {
    words: Vec<OsString>,
    #[arg(last = true)]
    program: Vec<OsString>,
    #[command(flatten)]
    flags: Flags,
}

/// The values of `ETCDCTL_WATCH_KEY` and `ETCDCTL_WATCH_RANGE_END`.
struct FromEnvironment {
    key: Option<OsString>,
    end: Option<OsString>,
}

impl FromEnvironment {
    fn read() -> Result<FromEnvironment, Failure> {
        let read = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let key = read("ETCDCTL_WATCH_KEY");
        let end = read("ETCDCTL_WATCH_RANGE_END");
        match &end {
            Some(end) if key.is_none() => Err(Failure::bad_arguments(format!(
                "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}",
                go::quote(end.to_string_lossy().as_bytes())
            ))),
            _ => Ok(FromEnvironment { key, end }),
        }
    }

    /// The key and range end from the environment, or else `words`. Fails if both are given.
    fn or(&self, words: Vec<OsString>) -> Result<Vec<OsString>, Failure> {
        match &self.key {
            None => Ok(words),
            Some(_) if !words.is_empty() => Err(Failure::bad_arguments(
                "bad number of arguments (found conflicting environment key)",
            )),
            Some(key) => Ok([key.clone()].into_iter().chain(self.end.clone()).collect()),
        }
    }
}

pub(crate) async fn run(global: &Global, args: WatchArgs) -> Result<(), Failure> {
    let environment = FromEnvironment::read()?;
    let printer = global.printer()?;
    let client = Rc::new(Client::new(global)?);
    if args.interactive {
        return interact(&client, printer, &environment).await;
    }
    if args.program.is_empty() && std::env::args_os().any(|argument| argument == "--") {
        return Err(Failure::bad_arguments(NO_PROGRAM));
    }
    let request = request(environment.or(args.words)?, &args.flags)?;
    print_events(ResumingWatch::new(client, request), printer, &args.program).await?;
    Err(Failure::interrupted("watch is canceled by the server"))
}

fn request(words: Vec<OsString>, flags: &Flags) -> Result<pb::WatchCreateRequest, Failure> {
    if words.is_empty() || words.len() > 2 {
        return Err(Failure::bad_arguments(NUMBER));
    }
    if words.len() == 2 && flags.prefix {
        return Err(Failure::bad_arguments("`range_end` and `--prefix` are mutually exclusive"));
    }
    let mut span = span(words, flags.prefix, false)?;
    if span.key.is_empty() {
        // etcd has no empty key, so watch from the first possible key instead.
        span.key = bytes::Bytes::from_static(b"\0");
    }
    Ok(pb::WatchCreateRequest {
        prev_kv: flags.prev_kv,
        progress_notify: flags.progress_notify,
        ..span.watch(flags.rev)
    })
}

/// Prints the events of a watch until it ends.
async fn print_events(
    mut watching: ResumingWatch,
    printer: Printer,
    program: &[OsString],
) -> Result<(), Failure> {
    loop {
        let response = watching.next().await?;
        if response.canceled {
            eprintln!("watch was canceled ({})", why_canceled(&response));
        }
        if is_progress(&response) {
            let revision = response.header.unwrap_or_default().revision;
            print(format!("progress notify: {revision}\n"))?;
        }
        printer.watch(&response)?;
        if !program.is_empty() {
            run_for_events(program, &response).await?;
        }
        if response.canceled {
            return Ok(());
        }
    }
}

async fn run_for_events(program: &[OsString], response: &pb::WatchResponse) -> Result<(), Failure> {
    let revision = response.header.unwrap_or_default().revision;
    for event in &response.events {
        let kv = event.kv.clone().unwrap_or_default();
        let kind = event.r#type().as_str_name();
        let variables = vec![
            ("ETCD_WATCH_REVISION", revision.to_string().into()),
            ("ETCD_WATCH_EVENT_TYPE", go::quote(kind.as_bytes()).into()),
            ("ETCD_WATCH_KEY", go::quote(&kv.key).into()),
            ("ETCD_WATCH_VALUE", go::quote(&kv.value).into()),
        ];
        if let Err(failure) = process::run_in_thread(program, variables).await {
            let words: Vec<String> =
                program.iter().map(|word| go::quote(word.to_string_lossy().as_bytes())).collect();
            eprintln!("command [{}] error ({failure})", words.join(" "));
            return Err(Failure::silent(1));
        }
    }
    Ok(())
}

/// A parsed line of `watch -i`.
enum Input {
    Watch(Line),
    Progress,
    /// An invalid input line of `watch -i`, with the warning to print. Later lines are still read.
    Invalid(String),
}

async fn interact(
    client: &Rc<Client>,
    printer: Printer,
    environment: &FromEnvironment,
) -> Result<(), Failure> {
    let mut lines = lines_of_stdin();
    let (failed, mut failures) = mpsc::unbounded_channel();
    let mut running: Vec<ProgressRequester> = Vec::new();
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some(failure) = failures.recv() => return Err(failure),
        };
        let Some(line) = line else {
            return Err(Failure::invalid_input("error reading watch request line: EOF"));
        };
        match read_line(&line, environment)? {
            Input::Invalid(warning) => eprintln!("{warning}"),
            Input::Progress => running.iter().for_each(ProgressRequester::progress),
            Input::Watch(line) => match request(environment.or(line.words)?, &line.flags) {
                Err(failure) => eprintln!("Invalid command ({failure})"),
                Ok(request) => {
                    let watching = ResumingWatch::new(Rc::clone(client), request);
                    running.push(watching.requests());
                    let failed = failed.clone();
                    tokio::task::spawn_local(async move {
                        if let Err(failure) = print_events(watching, printer, &line.program).await {
                            // A failed send is ignored: the command is already ending.
                            failed.send(failure).ok();
                        }
                    });
                }
            },
        }
    }
}

fn read_line(line: &[u8], environment: &FromEnvironment) -> Result<Input, Failure> {
    let text = String::from_utf8_lossy(line);
    let mut words = txn_text::split(line)?;
    let verb = if words.is_empty() { None } else { Some(words.remove(0)) };
    match verb.as_ref().and_then(|verb| verb.to_str()) {
        Some("progress") => Ok(Input::Progress),
        Some("watch") if words.is_empty() && environment.key.is_none() => Ok(Input::Invalid(
            format!("Invalid command {text} (command type or key is not provided)"),
        )),
        Some("watch") => {
            if words.last().is_some_and(|word| word == "--") {
                return Err(Failure::bad_arguments(NO_PROGRAM));
            }
            let parsed: Line = options::parse(words).map_err(|error| {
                let text = error.render().to_string();
                Failure::bad_arguments(text.trim_start_matches("error: ").trim_end())
            })?;
            if parsed.words.is_empty() && environment.key.is_none() {
                return Err(Failure::bad_arguments(NUMBER));
            }
            Ok(Input::Watch(parsed))
        }
        Some(_) => Ok(Input::Invalid(format!("Invalid command {text} (only support watch)"))),
        None => {
            Ok(Input::Invalid(format!("Invalid command: {text} (watch and progress supported)")))
        }
    }
}

/// Starts a thread that reads standard input, and returns the channel with its lines.
fn lines_of_stdin() -> mpsc::UnboundedReceiver<Vec<u8>> {
    let (sender, receiver) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        let mut input = std::io::stdin().lock();
        loop {
            let mut line = Vec::new();
            let is_whole = input.read_until(b'\n', &mut line).is_ok() && line.pop() == Some(b'\n');
            if !is_whole || sender.send(line).is_err() {
                return;
            }
        }
    });
    receiver
}
