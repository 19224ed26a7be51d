//! `watch`: prints events, or runs a program for each. `-i` reads watches from standard input.

use std::ffi::OsString;
use std::io::BufRead;
use std::rc::Rc;

use clap::{Args, Parser};
use tokio::sync::mpsc;
use urd_proto::etcdserverpb as pb;

use super::client::Client;
use super::global::Global;
use super::kv::parse_span;
use super::print::Printer;
use super::resuming_watch::{ProgressRequester, ResumingWatch, is_progress, why_canceled};
use super::txn_text;
use crate::failure::Failure;
use crate::output::print;
use crate::{go, options, process};

const ARGUMENT_COUNT_ERROR: &str = "bad number of arguments";
const NO_PROGRAM_ERROR: &str = "bad number of arguments (found separator --, but no commands)";

/// Watch a key or a range of keys
///
/// KEY and RANGE_END may also be ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END. A program after
/// `--` runs for each event, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and
/// ETCD_WATCH_VALUE in its environment.
///
/// With -i each line of standard input is a watch
/// (`watch [options] KEY [RANGE_END] [-- PROGRAM...]`) or `progress`.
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
    /// The revision to start watching from; 0 means new events only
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
struct EnvironmentRange {
    key: Option<OsString>,
    range_end: Option<OsString>,
}

impl EnvironmentRange {
    fn read() -> Result<EnvironmentRange, Failure> {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let key = variable("ETCDCTL_WATCH_KEY");
        let range_end = variable("ETCDCTL_WATCH_RANGE_END");
        match &range_end {
            Some(range_end) if key.is_none() => Err(Failure::bad_arguments(format!(
                "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}",
                go::quote(range_end.to_string_lossy().as_bytes())
            ))),
            _ => Ok(EnvironmentRange { key, range_end }),
        }
    }

    /// The key and range end from the environment, or else `arguments`. Fails if both are given.
    fn range_or_arguments(&self, arguments: Vec<OsString>) -> Result<Vec<OsString>, Failure> {
        match &self.key {
            None => Ok(arguments),
            Some(_) if !arguments.is_empty() => Err(Failure::bad_arguments(
                "bad number of arguments (found conflicting environment key)",
            )),
            Some(key) => Ok([key.clone()].into_iter().chain(self.range_end.clone()).collect()),
        }
    }
}

pub(crate) async fn run(global: &Global, args: WatchArgs) -> Result<(), Failure> {
    let environment = EnvironmentRange::read()?;
    let printer = global.printer()?;
    let client = Rc::new(Client::new(global)?);
    if args.interactive {
        return run_interactive(&client, printer, &environment).await;
    }
    // clap drops a `--` with nothing after it, so look for one in the raw arguments.
    if args.program.is_empty() && std::env::args_os().any(|argument| argument == "--") {
        return Err(Failure::bad_arguments(NO_PROGRAM_ERROR));
    }
    let request = create_request(environment.range_or_arguments(args.words)?, &args.flags)?;
    print_events(ResumingWatch::new(client, request), printer, &args.program).await?;
    Err(Failure::interrupted("watch is canceled by the server"))
}

fn create_request(
    arguments: Vec<OsString>,
    flags: &Flags,
) -> Result<pb::WatchCreateRequest, Failure> {
    if arguments.is_empty() || arguments.len() > 2 {
        return Err(Failure::bad_arguments(ARGUMENT_COUNT_ERROR));
    }
    if arguments.len() == 2 && flags.prefix {
        return Err(Failure::bad_arguments("`range_end` and `--prefix` are mutually exclusive"));
    }
    let mut span = parse_span(arguments, flags.prefix, false)?;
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

/// Prints the responses of a watch until the server cancels it. Runs `program` for each event,
/// unless it is empty.
async fn print_events(
    mut watch_stream: ResumingWatch,
    printer: Printer,
    program: &[OsString],
) -> Result<(), Failure> {
    loop {
        let response = watch_stream.next().await?;
        if response.canceled {
            eprintln!("watch was canceled ({})", why_canceled(&response));
        }
        if is_progress(&response) {
            let revision = response.header.unwrap_or_default().revision;
            print(format!("progress notify: {revision}\n"))?;
        }
        printer.print_watch(&response)?;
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
            return Err(Failure::silent_exit(1));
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

async fn run_interactive(
    client: &Rc<Client>,
    printer: Printer,
    environment: &EnvironmentRange,
) -> Result<(), Failure> {
    let mut lines = lines_of_stdin();
    let (failure_sender, mut failures) = mpsc::unbounded_channel();
    let mut progress_requesters: Vec<ProgressRequester> = Vec::new();
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some(failure) = failures.recv() => return Err(failure),
        };
        let Some(line) = line else {
            return Err(Failure::invalid_input("error reading watch request line: EOF"));
        };
        match parse_input_line(&line, environment)? {
            Input::Invalid(warning) => eprintln!("{warning}"),
            Input::Progress => {
                progress_requesters.iter().for_each(ProgressRequester::request_progress)
            }
            Input::Watch(args) => {
                match create_request(environment.range_or_arguments(args.words)?, &args.flags) {
                    Err(failure) => eprintln!("Invalid command ({failure})"),
                    Ok(request) => {
                        let watch_stream = ResumingWatch::new(Rc::clone(client), request);
                        progress_requesters.push(watch_stream.progress_requester());
                        let failure_sender = failure_sender.clone();
                        tokio::task::spawn_local(async move {
                            if let Err(failure) =
                                print_events(watch_stream, printer, &args.program).await
                            {
                                // A failed send is ignored: the command is already ending.
                                failure_sender.send(failure).ok();
                            }
                        });
                    }
                }
            }
        }
    }
}

fn parse_input_line(line: &[u8], environment: &EnvironmentRange) -> Result<Input, Failure> {
    let text = String::from_utf8_lossy(line);
    let mut words = txn_text::split_words(line)?;
    let verb = (!words.is_empty()).then(|| words.remove(0));
    match verb.as_ref().and_then(|verb| verb.to_str()) {
        Some("progress") => Ok(Input::Progress),
        Some("watch") if words.is_empty() && environment.key.is_none() => Ok(Input::Invalid(
            format!("Invalid command {text} (command type or key is not provided)"),
        )),
        Some("watch") => {
            if words.last().is_some_and(|word| word == "--") {
                return Err(Failure::bad_arguments(NO_PROGRAM_ERROR));
            }
            let parsed: Line = options::parse(words).map_err(|error| {
                let text = error.render().to_string();
                Failure::bad_arguments(text.trim_start_matches("error: ").trim_end())
            })?;
            if parsed.words.is_empty() && environment.key.is_none() {
                return Err(Failure::bad_arguments(ARGUMENT_COUNT_ERROR));
            }
            Ok(Input::Watch(parsed))
        }
        Some(_) => Ok(Input::Invalid(format!("Invalid command {text} (only support watch)"))),
        None => {
            Ok(Input::Invalid(format!("Invalid command: {text} (watch and progress supported)")))
        }
    }
}

/// Starts a thread that reads standard input, and returns the channel with its lines. They have no
/// line break. A last line without one is dropped.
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
