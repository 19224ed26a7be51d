//! Keeps a plan's writes in a temporary file, and sends them in transactions.
//!
//! Each write requires that its key still has the revision that the plan has seen. So a key that
//! another client changes meanwhile keeps that change.

use std::fs::File;
use std::io::{self, Read, Seek, Write};

use bytes::Bytes;
use prost::Message;
use urd_base::progress::Tracker;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use urd_proto::etcdserverpb::request_op::Request;
use urd_tools::progress::ProgressLine;

use crate::failure::Failure;
use crate::v3::client::Client;
use crate::v3::history::quote;
use crate::v3::kv::operation;
use crate::v3::methods::TXN;
use crate::v3::print::Printer;

/// Maximum number of changes in one transaction: a server's default `--max-txn-ops`.
const TXN_CHANGES_MAX: usize = 128;
/// Maximum number of bytes in a transaction of several changes: below a server's default
/// `--max-request-bytes`.
const TXN_BYTES_MAX: usize = 1 << 20;
/// Suffixes of the error texts that a smaller transaction may avoid. After these errors the server
/// has changed nothing.
const SPLITTABLE_ERRORS: [&str; 3] =
    ["too many operations in txn request", "request is too large", "requested lease not found"];
const ABOVE_OWN_LIMIT: &str = "trying to send message larger than max";
/// Fragments of errors that a retry would hit again, each with its remedy.
const ADVICE: [(&str, &str); 3] = [
    (
        "permission denied",
        "the user needs permission to write these keys, and all keys of their leases",
    ),
    (
        "database space exceeded",
        "free some space, or raise the quota. A compaction must keep the revision that you revert to",
    ),
    ("corrupt cluster", "the cluster rejects writes until its CORRUPT alarm is disarmed"),
];

#[derive(Default)]
pub(super) struct Writes {
    /// The full transactions, and the length of each.
    file: Option<File>,
    lengths: Vec<usize>,
    last: pb::TxnRequest,
    last_bytes: usize,
    count: u64,
}

impl Writes {
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// A write above the size limit gets a transaction of its own.
    pub(super) fn push(
        &mut self,
        key: Bytes,
        mod_revision: i64,
        request: Request,
    ) -> Result<(), Failure> {
        let bytes = key.len() + request.encoded_len();
        let count = self.last.success.len();
        if count == TXN_CHANGES_MAX || (count > 0 && self.last_bytes + bytes > TXN_BYTES_MAX) {
            self.save_last().map_err(file_failure)?;
        }
        self.last.compare.push(pb::Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key,
            target_union: Some(TargetUnion::ModRevision(mod_revision)),
            ..Default::default()
        });
        self.last.success.push(operation(request));
        self.last_bytes += bytes;
        self.count += 1;
        Ok(())
    }

    fn save_last(&mut self) -> io::Result<()> {
        let encoded = std::mem::take(&mut self.last).encode_to_vec();
        self.last_bytes = 0;
        self.lengths.push(encoded.len());
        let file = self.file.take().map_or_else(tempfile::tempfile, Ok)?;
        self.file.insert(file).write_all(&encoded)
    }

    /// Counts the keys in `written`, also if it fails.
    pub(super) async fn send(
        self,
        client: &Client,
        printer: Printer,
        has_changed: &dyn Fn(&[u8]) -> bool,
        written: &mut u64,
    ) -> Result<(), Failure> {
        if let Some(mut file) = self.file {
            let tracker = Tracker::default();
            tracker.start(self.lengths.iter().sum::<usize>() as u64);
            let _progress = ProgressLine::of_bytes(tracker.clone());
            file.rewind().map_err(file_failure)?;
            for length in self.lengths {
                let mut encoded = vec![0; length];
                file.read_exact(&mut encoded).map_err(file_failure)?;
                let txn = pb::TxnRequest::decode(Bytes::from(encoded));
                send_in_parts(client, printer, has_changed, txn.map_err(file_failure)?, written)
                    .await?;
                tracker.advance(length as u64);
            }
        }
        send_in_parts(client, printer, has_changed, self.last, written).await
    }
}

/// After a conflict or one of [`SPLITTABLE_ERRORS`], retries each half, and skips single keys that
/// still fail.
async fn send_in_parts(
    client: &Client,
    printer: Printer,
    has_changed: &dyn Fn(&[u8]) -> bool,
    txn: pb::TxnRequest,
    written: &mut u64,
) -> Result<(), Failure> {
    let mut parts = Vec::from_iter(Some(txn).filter(|txn| !txn.success.is_empty()));
    while let Some(mut part) = parts.pop() {
        let succeeded = match part.compare.iter().any(|compare| has_changed(&compare.key)) {
            true => Ok(false),
            false => client.call(&TXN, &part).await.map(|response| response.succeeded),
        };
        let reason = match succeeded {
            Ok(true) => {
                *written += part.success.len() as u64;
                continue;
            }
            Ok(false) => "another client has changed it meanwhile",
            Err(failure) if failure.text().is_some_and(|it| it.contains(ABOVE_OWN_LIMIT)) => {
                "its value needs a higher --max-request-bytes for urdctl"
            }
            Err(failure) => {
                let text = failure.text().unwrap_or_default();
                let reason = SPLITTABLE_ERRORS.into_iter().find(|suffix| text.ends_with(suffix));
                reason.ok_or_else(|| with_advice(failure))?
            }
        };
        if let [compare] = &part.compare[..] {
            eprintln!("skip {}: {reason}", quote(printer, &compare.key));
        } else {
            let half = part.compare.len() / 2;
            let (compare, success) = (part.compare.split_off(half), part.success.split_off(half));
            parts.extend([pb::TxnRequest { compare, success, failure: Vec::new() }, part]);
        }
    }
    Ok(())
}

fn with_advice(failure: Failure) -> Failure {
    let text = failure.text().unwrap_or_default();
    match ADVICE.into_iter().find(|(cause, _)| text.contains(cause)) {
        Some((_, advice)) => failure.context(advice),
        None if failure.is_transient() => failure.context("repeat the command for the other keys"),
        None => failure,
    }
}

fn file_failure(error: impl std::fmt::Display) -> Failure {
    let directory = std::env::temp_dir();
    Failure::error(format!("keep the plan in {}: {error}; set TMPDIR", directory.display()))
}
