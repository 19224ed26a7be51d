//! `lock`: holds a lock until interrupted, or while a program runs.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::rc::Rc;

use bytes::Bytes;
use clap::Args;
use urd_proto::etcdserverpb::RangeResponse;

use super::arguments::bytes_of;
use super::client::Client;
use super::global::Global;
use super::queue::run_when_first_in_queue;
use crate::failure::Failure;
use crate::{go, process};

/// Hold a lock until interrupted, or while a program runs
///
/// The program gets ETCD_LOCK_KEY and ETCD_LOCK_REV in its environment. urdctl exits with the
/// program's exit code. Put the program's flags after `--`.
#[derive(Debug, Args)]
#[command(override_usage = "urdctl lock <lockname> [exec-command arg1 arg2 ...]")]
pub(crate) struct LockArgs {
    /// `LOCKNAME [PROGRAM ARGUMENT...]`
    #[arg(value_name = "LOCKNAME")]
    words: Vec<OsString>,
    /// Seconds after which the lock is released if this client fails
    #[arg(long, default_value = "10", value_parser = go::flag_number)]
    ttl: i64,
}

pub(crate) async fn run(global: &Global, args: LockArgs) -> Result<(), Failure> {
    let mut arguments = args.words.into_iter();
    let Some(name) = arguments.next().map(bytes_of) else {
        return Err(Failure::bad_arguments(
            "lock takes a lock name argument and an optional command to execute",
        ));
    };
    let program: Vec<OsString> = arguments.collect();
    let printer = global.printer()?;
    let client = Rc::new(Client::new(global)?);
    run_when_first_in_queue(
        client,
        args.ttl,
        &name,
        Bytes::new(),
        async |lock_key_response, session, interrupts| {
            if !program.is_empty() {
                return run_program(&program, &lock_key_response).await;
            }
            printer.print_range(&lock_key_response)?;
            session.hold(interrupts, "session expired").await
        },
    )
    .await
}

async fn run_program(
    program: &[OsString],
    lock_key_response: &RangeResponse,
) -> Result<(), Failure> {
    let key = lock_key_response.kvs.first().map(|kv| kv.key.to_vec()).unwrap_or_default();
    let variables = vec![
        ("ETCD_LOCK_KEY", OsString::from_vec(key)),
        ("ETCD_LOCK_REV", lock_key_response.header.unwrap_or_default().revision.to_string().into()),
    ];
    process::run_in_thread(program, variables).await
}
