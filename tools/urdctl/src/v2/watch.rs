//! `watch` and `exec-watch`: long polls, one after the other.

use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use clap::Args;
use urd_tools::http::{HttpRequest, form};

use super::client::{Client, Wait};
use super::global::{Global, usage_failure};
use super::keys::{key_argument, key_url_path};
use super::node::KeysResponse;
use crate::failure::Failure;
use crate::output::print;
use crate::{go, process};

#[derive(Debug, Args)]
#[command(override_usage = "urdctl watch [options] <key>")]
pub(crate) struct WatchArgs {
    #[arg(value_name = "KEY")]
    words: Vec<String>,
    /// Continue after the first change until interrupted
    #[arg(short, long)]
    forever: bool,
    /// Begin with the changes after this index
    #[arg(long, default_value = "0", value_parser = go::flag_number, value_name = "INDEX")]
    after_index: i64,
    /// Also watch all keys below KEY
    #[arg(short, long)]
    recursive: bool,
}

/// The program that runs for each change gets ETCD_WATCH_ACTION, ETCD_WATCH_MODIFIED_INDEX,
/// ETCD_WATCH_KEY and ETCD_WATCH_VALUE in its environment.
#[derive(Debug, Args)]
#[command(override_usage = "urdctl exec-watch [options] <key> -- <command> [args...]")]
pub(crate) struct ExecWatchArgs {
    #[arg(value_name = "KEY")]
    words: Vec<OsString>,
    /// The program to run for each change, and its arguments
    #[arg(last = true, value_name = "PROGRAM")]
    program: Vec<OsString>,
    /// Begin with the changes after this index
    #[arg(long, default_value = "0", value_parser = go::flag_number, value_name = "INDEX")]
    after_index: i64,
    /// Also watch all keys below KEY
    #[arg(short, long)]
    recursive: bool,
}

struct Watcher {
    client: Client,
    path: String,
    recursive: bool,
    /// The v2 index to send as `waitIndex` in the next long poll. 0 waits for the next change.
    wait_index: u64,
}

impl Watcher {
    /// Prepares a watch of `key`. From then on, Ctrl-C ends the process with exit code 0.
    fn start(
        global: &Global,
        key: &str,
        recursive: bool,
        after_index: i64,
    ) -> Result<Watcher, Failure> {
        end_on_interrupt()?;
        let wait_index = if after_index > 0 { after_index.cast_unsigned() + 1 } else { 0 };
        Ok(Watcher {
            client: Client::for_all_members(global)?,
            path: key_url_path(key),
            recursive,
            wait_index,
        })
    }

    fn next_change(&mut self) -> Result<KeysResponse, Failure> {
        loop {
            let query = form(&[
                ("recursive", self.recursive.to_string()),
                ("wait", "true".to_owned()),
                ("waitIndex", self.wait_index.to_string()),
            ]);
            let request = HttpRequest::new("GET", &format!("{}?{query}", self.path));
            let answer = self.client.send_with_failover(&request, Wait::Forever)?;
            // Poll again after an empty response, with which the server ends a long poll.
            if answer.status == 200 && answer.body.trim_ascii().is_empty() {
                continue;
            }
            let response = KeysResponse::parse(&answer)?;
            self.wait_index = response.node.modified_index + 1;
            return Ok(response);
        }
    }
}

pub(crate) fn watch(global: &Global, args: &WatchArgs) -> Result<(), Failure> {
    let key = key_argument(&args.words)?;
    let mut watcher = Watcher::start(global, key, args.recursive, args.after_index)?;
    loop {
        let response = watcher.next_change()?;
        if response.node.dir {
            continue;
        }
        if args.recursive {
            print(format!("[{}] {}\n", response.action, response.node.key))?;
        }
        response.print(&global.output)?;
        if !args.forever {
            return Ok(());
        }
    }
}

pub(crate) fn exec_watch(global: &Global, args: ExecWatchArgs) -> Result<(), Failure> {
    let mut arguments = args.words.into_iter();
    let key = arguments.next();
    let program: Vec<OsString> = arguments.chain(args.program).collect();
    let (Some(key), false) = (key, program.is_empty()) else {
        return Err(usage_failure("key and command to exec required"));
    };
    let key = key.to_string_lossy().into_owned();
    let mut watcher = Watcher::start(global, &key, args.recursive, args.after_index)?;
    loop {
        let response = watcher.next_change()?;
        if response.node.dir {
            eprintln!("Ignored dir {} change", response.node.key);
            continue;
        }
        let variables = [
            ("ETCD_WATCH_ACTION", response.action.into()),
            ("ETCD_WATCH_MODIFIED_INDEX", response.node.modified_index.to_string().into()),
            ("ETCD_WATCH_KEY", response.node.key.into()),
            ("ETCD_WATCH_VALUE", response.node.value.into()),
        ];
        let command_line = program.clone();
        // Use a new thread, so that the next change does not wait for the program to exit.
        std::thread::spawn(move || {
            if let Err(failure) = process::run(&command_line, &variables) {
                eprintln!("Error:  {failure}");
                std::process::exit(1);
            }
        });
    }
}

/// Makes Ctrl-C end the process with exit code 0.
fn end_on_interrupt() -> Result<(), Failure> {
    let always = Arc::new(AtomicBool::new(true));
    signal_hook::flag::register_conditional_shutdown(signal_hook::consts::SIGINT, 0, always)
        .map_err(|error| Failure::error(format!(" cannot wait for signals: {error}")))?;
    Ok(())
}
