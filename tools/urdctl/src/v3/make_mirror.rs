//! `make-mirror`: copies keys and all their further changes to another cluster.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgAction, Args};
use urd_client::tls;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::mvccpb::Event;
use urd_proto::mvccpb::event::EventType;
use urd_tools::login::Secret;
use urd_tools::tls::{ClientTls, HTTP_2};

use super::arguments::one_argument;
use super::client::Client;
use super::global::{Global, load_tls, password_credentials, path_flag};
use super::kv::{Span, operation};
use super::methods::{PUT, RANGE, TXN};
use super::resuming_watch::{ResumingWatch, event_revision};
use crate::failure::{Failure, without_credentials};
use crate::go;
use crate::output::print;

/// Keys per range request during the initial copy.
const PAGE_KEYS: i64 = 1000;
/// How often the number of copied changes is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Copy keys and all their further changes to another cluster
///
/// Prints the number of copied changes every 30 seconds. Runs until an error occurs.
#[derive(Debug, Args)]
#[command(override_usage = "urdctl make-mirror [options] <destination>")]
pub(crate) struct MakeMirrorArgs {
    /// HOST:PORT of the destination
    #[arg(value_name = "DESTINATION")]
    words: Vec<String>,
    /// Copy only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Copy only changes from this revision on; 0 means all keys and then all changes
    #[arg(long, default_value = "0", value_parser = go::flag_number)]
    rev: i64,
    /// Maximum number of changes in a transaction at the destination
    #[arg(long, default_value = "128")]
    max_txn_ops: usize,
    /// Prefix at the destination, instead of --prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    dest_prefix: String,
    /// Strip --prefix from the keys that are written to the destination
    #[arg(long)]
    no_dest_prefix: bool,
    /// Client certificate for the destination, in PEM format
    #[arg(long, value_name = "FILE")]
    dest_cert: Option<String>,
    /// Private key for --dest-cert, in PEM format
    #[arg(long, value_name = "FILE")]
    dest_key: Option<String>,
    /// Certificates of the destination's CAs to trust, in PEM format
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<String>,
    /// Connect without TLS if the destination has no scheme; set to false to use TLS
    #[arg(long, action = ArgAction::Set, default_value = "true", value_parser = go::flag_bool, num_args = 0..=1,
        require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    dest_insecure_transport: bool,
    /// `NAME[:PASSWORD]` at the destination
    #[arg(long, value_name = "NAME")]
    dest_user: Option<Secret>,
    /// Password of --dest-user
    #[arg(long)]
    dest_password: Option<Secret>,
}

struct Mirror {
    source: Rc<Client>,
    destination: Client,
    prefix: Bytes,
    destination_prefix: Bytes,
    txn_operations_max: usize,
    copied_count: Rc<Cell<u64>>,
}

pub(crate) async fn run(global: &Global, args: MakeMirrorArgs) -> Result<(), Failure> {
    let destination = one_argument(&args.words, "make-mirror takes one destination argument")?;
    if args.no_dest_prefix && !args.dest_prefix.is_empty() {
        return Err(Failure::bad_arguments(
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
        ));
    }
    // Called only to fail for an unknown output format.
    global.printer()?;
    let tls = destination_tls(&args)?;
    let destination_credentials = password_credentials(
        args.dest_user.as_ref(),
        args.dest_password.as_ref(),
        "Destination Password: ",
    )?;
    // With `--no-dest-prefix`, `dest_prefix` is empty, which strips the prefix.
    let destination_prefix = if args.no_dest_prefix || !args.dest_prefix.is_empty() {
        args.dest_prefix
    } else {
        args.prefix.clone()
    };
    let mirror = Mirror {
        source: Rc::new(Client::new(global)?),
        destination: Client::with_endpoints(
            global,
            without_credentials(vec![destination.to_owned()])?,
            tls,
            destination_credentials,
        )?,
        prefix: args.prefix.into(),
        destination_prefix: destination_prefix.into(),
        txn_operations_max: args.max_txn_ops.max(1),
        copied_count: Rc::default(),
    };
    tokio::task::spawn_local(print_count_periodically(Rc::clone(&mirror.copied_count)));
    let start_revision = match args.rev {
        ..=1 => mirror.copy_all().await? + 1,
        revision => revision,
    };
    mirror.copy_changes(start_revision).await
}

async fn print_count_periodically(copied_count: Rc<Cell<u64>>) {
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        if print(format!("{}\n", copied_count.get())).is_err() {
            return;
        }
    }
}

fn destination_tls(args: &MakeMirrorArgs) -> Result<ClientTls, Failure> {
    let settings = tls::Settings {
        trusted_ca_file: path_flag("dest-cacert", args.dest_cacert.as_deref())?,
        client_cert_file: path_flag("dest-cert", args.dest_cert.as_deref())?,
        client_key_file: path_flag("dest-key", args.dest_key.as_deref())?,
        ..tls::Settings::default()
    };
    load_tls(&settings, args.dest_insecure_transport, HTTP_2)
}

impl Mirror {
    /// Copies the source's current keys to the destination. Returns the source's revision at which
    /// they were read.
    async fn copy_all(&self) -> Result<i64, Failure> {
        let all_keys = Span::of_prefix(self.prefix.clone()).range();
        let mut request = pb::RangeRequest { limit: PAGE_KEYS, ..all_keys };
        loop {
            let page = self.source.call(&RANGE, &request).await?;
            // Read all further pages at the revision of the first, so that the copy is consistent.
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }
            for kv in &page.kvs {
                let put = pb::PutRequest {
                    key: self.destination_key(&kv.key),
                    value: kv.value.clone(),
                    ..Default::default()
                };
                self.destination.call(&PUT, &put).await?;
                self.copied_count.set(self.copied_count.get() + 1);
            }
            match page.kvs.last() {
                // Appending a zero byte gives the smallest key after `last`.
                Some(last) if page.more => request.key = [&last.key[..], b"\0"].concat().into(),
                _ => return Ok(request.revision),
            }
        }
    }

    /// Copies the source's changes from `revision` on to the destination: one transaction per
    /// revision, split at `--max-txn-ops`.
    async fn copy_changes(&self, revision: i64) -> Result<(), Failure> {
        let request = Span::of_prefix(self.prefix.clone()).watch(revision);
        let mut watch_stream = ResumingWatch::new(Rc::clone(&self.source), request);
        loop {
            let response = watch_stream.next_events().await?;
            let revisions = response.events.chunk_by(|a, b| event_revision(a) == event_revision(b));
            for events in revisions.flat_map(|events| events.chunks(self.txn_operations_max)) {
                let success =
                    events.iter().map(|event| self.destination_operation(event)).collect();
                self.destination
                    .call(&TXN, &pb::TxnRequest { success, ..Default::default() })
                    .await?;
                self.copied_count.set(self.copied_count.get() + events.len() as u64);
            }
        }
    }

    fn destination_operation(&self, event: &Event) -> pb::RequestOp {
        let kv = event.kv.clone().unwrap_or_default();
        let key = self.destination_key(&kv.key);
        operation(match event.r#type() {
            EventType::Put => {
                Request::RequestPut(pb::PutRequest { key, value: kv.value, ..Default::default() })
            }
            EventType::Delete => {
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
            }
        })
    }

    fn destination_key(&self, key: &[u8]) -> Bytes {
        let rest = key.strip_prefix(&self.prefix[..]).unwrap_or(key);
        [&self.destination_prefix[..], rest].concat().into()
    }
}
