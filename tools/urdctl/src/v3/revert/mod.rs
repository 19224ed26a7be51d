//! `revert`: gives keys the values of an earlier revision, as new writes.
//!
//! It reads the [`plan`], prints it, asks, and writes it in transactions. Each write requires that
//! its key still has the revision that the plan has seen. So a key that another client changes
//! meanwhile keeps that change.

mod plan;

use std::ffi::OsString;
use std::io::BufRead;

use clap::Args;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

use self::plan::{KeyRevert, RevertPlan};
use super::client::Client;
use super::global::Global;
use super::history::quote;
use super::kv::{Span, operation};
use super::methods::TXN;
use super::print::{Format, Printer};
use crate::failure::{Failure, succeed_or_exit};
use crate::output::print_report;

/// Maximum number of changes in one transaction: a server's default `--max-txn-ops`.
const TXN_CHANGES_MAX: usize = 128;
/// Maximum number of bytes in a transaction of several changes: below a server's default
/// `--max-request-bytes`.
const TXN_BYTES_MAX: usize = 1 << 20;
/// Suffixes of the error texts that a smaller transaction may avoid. After these errors the server
/// has changed nothing.
const SPLITTABLE_ERRORS: [&str; 3] =
    ["too many operations in txn request", "request is too large", "requested lease not found"];
/// Fragments of errors that a retry would hit again, each with its remedy.
const ADVICE: [(&str, &str); 4] = [
    ("permission denied", "the user needs permission to write these keys"),
    (
        "database space exceeded",
        "free some space, or raise the quota. A compaction must keep the revision that you revert to",
    ),
    ("corrupt cluster", "the cluster rejects writes until its CORRUPT alarm is disarmed"),
    ("trying to send message larger than max", "a value needs a higher --max-request-bytes"),
];

/// Revert a key, or all keys with a prefix, to the values of an earlier revision
///
/// The command prints the planned changes and asks for confirmation. It deletes keys that were
/// created later, and skips any key that another client changes in the meantime. The exit code is 1
/// if any key is not reverted.
#[derive(Debug, Args)]
pub(crate) struct RevertArgs {
    /// The key to revert, or with --prefix a key prefix
    #[arg(value_name = "KEY")]
    word: OsString,
    /// Revert all keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// The revision whose values to restore; `history` lists the revisions of a key
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: i64,
    /// Also restore keys whose lease has expired or was revoked. They get no lease, and never
    /// expire
    #[arg(long)]
    without_ended_leases: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(crate) async fn run(global: &Global, args: RevertArgs) -> Result<(), Failure> {
    let printer = global.printer()?;
    if printer.format != Format::Simple {
        return Err(Failure::bad_flag_value("revert only supports the simple output format"));
    }
    let span = Span::of_key(args.word, args.prefix)?;
    let client = Client::new(global)?;
    let RevertPlan { changes, keys_with_ended_lease } =
        plan::build(&client, &span, args.to_revision, args.without_ended_leases).await?;
    for change in &changes {
        print_report(format!("{}\n", change.describe(&quote(printer, change.key()))))?;
    }
    for key in &keys_with_ended_lease {
        let key = quote(printer, key);
        eprintln!("skip {key}: its lease has ended; --without-ended-leases puts it back for good");
    }
    if !changes.is_empty() && !args.yes && !confirm(changes.len(), args.to_revision).await {
        return Err(Failure::error("nothing was changed: answer yes, or add --yes"));
    }
    let mut writer = RevertWriter { client, printer, reverted_count: 0 };
    // An error is returned only after the summary, since earlier transactions may have succeeded.
    let write_result = writer.write(&changes).await;
    let reverted_count = writer.reverted_count;
    let total_count = changes.len() + keys_with_ended_lease.len();
    print_report(format!(
        "Reverted {reverted_count} of {total_count} keys to revision {}\n",
        args.to_revision
    ))?;
    write_result.map_err(with_advice)?;
    succeed_or_exit(reverted_count == total_count, 1)
}

fn with_advice(failure: Failure) -> Failure {
    let text = failure.text().unwrap_or_default();
    match ADVICE.into_iter().find(|(cause, _)| text.contains(cause)) {
        Some((_, advice)) => failure.context(advice),
        None if failure.is_transient() => failure.context("repeat the command for the other keys"),
        None => failure,
    }
}

async fn confirm(key_count: usize, revision: i64) -> bool {
    eprintln!("Revert these {key_count} keys to revision {revision}? [yes/no]");
    let answer = tokio::task::spawn_blocking(|| std::io::stdin().lock().lines().next()?.ok()).await;
    answer.ok().flatten().is_some_and(|line| ["y", "yes"].contains(&&*line.trim().to_lowercase()))
}

struct RevertWriter {
    client: Client,
    printer: Printer,
    reverted_count: usize,
}

impl RevertWriter {
    /// Writes `changes` in transactions that are limited in count and size. A change above the size
    /// limit goes alone.
    async fn write(&mut self, mut changes: &[KeyRevert]) -> Result<(), Failure> {
        while !changes.is_empty() {
            let mut txn_bytes = 0;
            let fitting = changes.iter().take(TXN_CHANGES_MAX).take_while(|change| {
                // The key is sent twice: in the comparison and in the request.
                txn_bytes += change.key().len() + change.request.encoded_len();
                txn_bytes <= TXN_BYTES_MAX
            });
            let (batch, rest) = changes.split_at(fitting.count().max(1));
            self.write_together(batch).await?;
            changes = rest;
        }
        Ok(())
    }

    /// Writes `changes` in one transaction. After a conflict or one of [`SPLITTABLE_ERRORS`],
    /// retries each half recursively, and skips single keys that still fail.
    async fn write_together(&mut self, changes: &[KeyRevert]) -> Result<(), Failure> {
        let mut parts = vec![changes];
        while let Some(part) = parts.pop() {
            let reason = match self.client.call(&TXN, &guarded_transaction(part)).await {
                Ok(response) if response.succeeded => {
                    self.reverted_count += part.len();
                    continue;
                }
                Ok(_) => "another client has changed it meanwhile",
                Err(failure) => {
                    let text = failure.text().unwrap_or_default();
                    SPLITTABLE_ERRORS
                        .into_iter()
                        .find(|suffix| text.ends_with(suffix))
                        .ok_or(failure)?
                }
            };
            if let [change] = part {
                eprintln!("skip {}: {reason}", quote(self.printer, change.key()));
            } else {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
            }
        }
        Ok(())
    }
}

/// A transaction that makes `changes` only if none of their keys has changed since the revert was
/// planned.
fn guarded_transaction(changes: &[KeyRevert]) -> pb::TxnRequest {
    let compare = changes.iter().map(|change| pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: change.key().clone(),
        target_union: Some(TargetUnion::ModRevision(change.expected_mod_revision)),
        ..Default::default()
    });
    let success = changes.iter().map(|change| operation(change.request.clone())).collect();
    pb::TxnRequest { compare: compare.collect(), success, failure: Vec::new() }
}
