//! `get`, `put`, `del`: their flags and requests. `txn` parses its lines with them.

use std::ffi::OsString;
use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use urd_cli::command_line::is_invoked_as;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use urd_proto::keys::prefix_end;

use super::arguments::bytes_of;
use super::client::Client;
use super::global::Global;
use super::methods::{DELETE_RANGE, PUT, RANGE, RANGE_STREAM};
use super::print::Format;
use crate::failure::Failure;
use crate::go;

/// Under the name etcdctl, `del KEY RANGE_END` without `--range` waits this long before it deletes,
/// so that the user can interrupt it.
const DELETION_DELAY: Duration = Duration::from_secs(2);

/// Get a key or a range of keys
#[derive(Debug, Args)]
#[command(override_usage = "urdctl get [options] <key> [range_end]")]
pub(crate) struct GetArgs {
    /// `KEY [RANGE_END]`; the range excludes its end
    #[arg(value_name = "KEY")]
    words: Vec<OsString>,
    /// Linearizable (l) or serializable (s)
    #[arg(long, default_value = "l")]
    consistency: String,
    /// Order of results: ASCEND or DESCEND
    #[arg(long, default_value = "", hide_default_value = true)]
    order: String,
    /// What to sort by: CREATE, KEY, MODIFY, VALUE or VERSION
    #[arg(long, default_value = "", hide_default_value = true)]
    sort_by: String,
    /// Maximum number of results; 0 means all
    #[arg(long, default_value = "0", value_parser = go::flag_number)]
    limit: i64,
    /// Get all keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// Get all keys greater than or equal to KEY, in byte order
    #[arg(long)]
    from_key: bool,
    /// The revision to read at; 0 means the newest
    #[arg(long, default_value = "0", value_parser = go::flag_number)]
    rev: i64,
    /// Print only the keys
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys; needs --write-out=fields
    #[arg(long)]
    count_only: bool,
    /// Print only the values, in simple output
    #[arg(long)]
    print_value_only: bool,
    /// Get only keys with at least this create revision
    #[arg(long, default_value = "0", value_parser = go::flag_number)]
    min_create_rev: i64,
    /// Get only keys with at most this create revision; 0 means no limit
    #[arg(long, default_value = "0", value_parser = go::flag_number)]
    max_create_rev: i64,
    /// Get only keys with at least this mod revision
    #[arg(long, default_value = "0", value_parser = go::flag_number)]
    min_mod_rev: i64,
    /// Get only keys with at most this mod revision; 0 means no limit
    #[arg(long, default_value = "0", value_parser = go::flag_number)]
    max_mod_rev: i64,
    /// Use the RangeStream call, for ranges that are too large for one response
    #[arg(long)]
    stream: bool,
}

/// Put a key
///
/// Without VALUE and --ignore-value, the value is read from standard input, which must not be
/// empty. To store an empty value, pass "". A value that begins with a dash follows `--`: `urdctl
/// put KEY -- -VALUE`.
#[derive(Debug, Args)]
#[command(override_usage = "urdctl put [options] <key> <value>")]
pub(crate) struct PutArgs {
    /// `KEY [VALUE]`
    #[arg(value_name = "KEY")]
    words: Vec<OsString>,
    /// The lease to attach the key to, in hexadecimal
    #[arg(long, default_value = "0")]
    lease: String,
    /// Print the key and its previous value
    #[arg(long)]
    prev_kv: bool,
    /// Keep the key's current value
    #[arg(long)]
    ignore_value: bool,
    /// Keep the key's current lease
    #[arg(long)]
    ignore_lease: bool,
}

/// Delete a key or a range of keys
#[derive(Debug, Args)]
#[command(override_usage = "urdctl del [options] <key> [range_end]")]
pub(crate) struct DelArgs {
    /// `KEY [RANGE_END]`; a range needs --range, and excludes its end
    #[arg(value_name = "KEY")]
    words: Vec<OsString>,
    /// Delete all keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// Print the deleted pairs
    #[arg(long)]
    prev_kv: bool,
    /// Delete all keys greater than or equal to KEY, in byte order
    #[arg(long)]
    from_key: bool,
    /// Delete all keys from KEY to RANGE_END
    #[arg(long)]
    range: bool,
}

pub(crate) async fn get(global: &Global, args: GetArgs) -> Result<(), Failure> {
    let mut printer = global.printer()?;

    let request = args.request()?;
    let client = Client::new(global)?;
    let response = if args.stream {
        read_stream(&client, request, global.short_timeout()).await?
    } else {
        client.call(&RANGE, &request).await?
    };
    if args.count_only && printer.format != Format::Fields {
        return Err(Failure::bad_arguments("--count-only is only for `--write-out=fields`"));
    }
    if args.print_value_only && printer.format != Format::Simple {
        return Err(Failure::bad_arguments("print-value-only is only for `--write-out=simple`"));
    }
    printer.value_only = args.print_value_only;
    printer.print_range(&response)
}

/// Calls `RangeStream`, and joins its chunks into one response.
async fn read_stream(
    client: &Client,
    request: pb::RangeRequest,
    timeout: Duration,
) -> Result<pb::RangeResponse, Failure> {
    let read = async {
        let mut stream = client.stream(&RANGE_STREAM, tokio_stream::once(request)).await?;
        let mut joined = pb::RangeResponse::default();
        let to_failure = |status| Failure::error(super::client::error_text(&status));
        while let Some(chunk) = stream.message().await.map_err(to_failure)? {
            let Some(chunk) = chunk.range_response else { continue };
            joined.header = chunk.header.or(joined.header);
            joined.more |= chunk.more;
            joined.count += chunk.count;
            joined.kvs.extend(chunk.kvs);
        }
        Ok(joined)
    };
    let timed_out =
        |_| Failure::error("context deadline exceeded; raise --command-timeout to wait longer");
    tokio::time::timeout(timeout, read).await.map_err(timed_out)?
}

pub(crate) async fn put(global: &Global, args: PutArgs) -> Result<(), Failure> {
    let printer = global.printer()?;
    let request = args.request()?;
    printer.print_put(&Client::new(global)?.call(&PUT, &request).await?)
}

pub(crate) async fn delete(global: &Global, args: DelArgs) -> Result<(), Failure> {
    let printer = global.printer()?;
    let request = args.request().await?;
    printer.print_delete(&Client::new(global)?.call(&DELETE_RANGE, &request).await?)
}

/// Wraps `request` for a branch of a transaction.
pub(super) fn operation(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// A range of keys as in etcd's API: `end` is excluded. An empty `end` means only `key`, and `\0`
/// all keys from `key` on.
pub(super) struct Span {
    pub(super) key: Bytes,
    pub(super) end: Bytes,
}

impl Span {
    /// All keys that begin with `prefix`, which may be empty.
    pub(super) fn of_prefix(prefix: Bytes) -> Span {
        let end = prefix_end(&prefix);
        Span { key: if prefix.is_empty() { Bytes::from_static(b"\0") } else { prefix }, end }
    }

    /// One key, or with `is_prefix` all keys that begin with it.
    pub(super) fn of_key(key: OsString, is_prefix: bool) -> Result<Span, Failure> {
        if key.is_empty() && !is_prefix {
            return Err(Failure::bad_arguments("the key is empty: add --prefix for all keys"));
        }
        let key = bytes_of(key);
        Ok(if is_prefix { Span::of_prefix(key) } else { Span { key, end: Bytes::new() } })
    }

    pub(super) fn range(&self) -> pb::RangeRequest {
        pb::RangeRequest {
            key: self.key.clone(),
            range_end: self.end.clone(),
            ..Default::default()
        }
    }

    pub(super) fn watch(&self, start_revision: i64) -> pb::WatchCreateRequest {
        pb::WatchCreateRequest {
            key: self.key.clone(),
            range_end: self.end.clone(),
            start_revision,
            ..Default::default()
        }
    }

    /// Requests the cluster's newest revision, from the header of a count of the span's first key.
    /// So the user needs only the permission to read that key.
    pub(super) async fn newest_revision(&self, client: &Client) -> Result<i64, Failure> {
        let request =
            pb::RangeRequest { key: self.key.clone(), count_only: true, ..Default::default() };
        Ok(client.call(&RANGE, &request).await?.header.unwrap_or_default().revision)
    }
}

/// The span of the arguments `KEY [RANGE_END]` with the flags `--prefix` and `--from-key`.
pub(super) fn parse_span(
    arguments: Vec<OsString>,
    prefix: bool,
    from_key: bool,
) -> Result<Span, Failure> {
    let mut arguments = arguments.into_iter().map(bytes_of);
    let key = arguments.next().unwrap_or_default();
    let end = arguments.next();
    if end.is_some() && (prefix || from_key) {
        return Err(Failure::bad_arguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        ));
    }
    Ok(match end {
        Some(end) => Span { key, end },
        // An empty key is invalid in a request. With `--from-key` it means all keys, as the empty
        // prefix does.
        None if prefix || (from_key && key.is_empty()) => Span::of_prefix(key),
        None if from_key => Span { key, end: Bytes::from_static(b"\0") },
        None => Span { key, end: Bytes::new() },
    })
}

fn refuse_prefix_with_from_key(prefix: bool, from_key: bool) -> Result<(), Failure> {
    if prefix && from_key {
        return Err(Failure::bad_arguments(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    Ok(())
}

pub(crate) fn is_serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "s" => Ok(true),
        "l" => Ok(false),
        other => Err(Failure::bad_flag_value(format!(
            "unknown consistency flag {}; use l or s",
            go::quote(other.as_bytes())
        ))),
    }
}

impl GetArgs {
    /// A negative revision counts as unset.
    pub(crate) fn request(&self) -> Result<pb::RangeRequest, Failure> {
        if self.words.is_empty() {
            return Err(Failure::bad_arguments(
                "get command needs one argument as key and an optional argument as range_end",
            ));
        }
        refuse_prefix_with_from_key(self.prefix, self.from_key)?;
        if self.keys_only && self.count_only {
            return Err(Failure::bad_arguments(
                "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
            ));
        }
        let serializable = is_serializable(&self.consistency)?;
        let (sort_target, sort_order) = self.sorting()?;
        for (name, min_revision, max_revision) in [
            ("create", self.min_create_rev, self.max_create_rev),
            ("mod", self.min_mod_rev, self.max_mod_rev),
        ] {
            if max_revision > 0 && min_revision > max_revision {
                return Err(Failure::bad_flag_value(format!(
                    "--min-{name}-rev={min_revision} is greater than --max-{name}-rev={max_revision}"
                )));
            }
        }
        let span = parse_span(self.words.clone(), self.prefix, self.from_key)?;
        Ok(pb::RangeRequest {
            key: span.key,
            range_end: span.end,
            limit: self.limit,
            revision: self.rev.max(0),
            sort_order: sort_order.into(),
            sort_target: sort_target.into(),
            serializable,
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_mod_revision: self.min_mod_rev.max(0),
            max_mod_revision: self.max_mod_rev.max(0),
            min_create_revision: self.min_create_rev.max(0),
            max_create_revision: self.max_create_rev.max(0),
        })
    }

    fn sorting(&self) -> Result<(SortTarget, SortOrder), Failure> {
        let order = match &self.order.to_uppercase()[..] {
            "ASCEND" => SortOrder::Ascend,
            "DESCEND" => SortOrder::Descend,
            "" => SortOrder::None,
            _ => return Err(Failure::bad_flag_value(format!("bad sort order {}", self.order))),
        };
        let target = match &self.sort_by.to_uppercase()[..] {
            "CREATE" => SortTarget::Create,
            "KEY" | "" => SortTarget::Key,
            "MODIFY" => SortTarget::Mod,
            "VALUE" => SortTarget::Value,
            "VERSION" => SortTarget::Version,
            _ => return Err(Failure::bad_flag_value(format!("bad sort target {}", self.sort_by))),
        };
        // Keys ascend anyway, so request no sorting: to sort, a server reads all keys before it
        // applies the limit.
        match (target, order) {
            (SortTarget::Key, SortOrder::Ascend) => Ok((target, SortOrder::None)),
            other => Ok(other),
        }
    }
}

impl PutArgs {
    pub(crate) fn reads_stdin(&self) -> bool {
        self.words.len() == 1 && !self.ignore_value
    }

    /// May read the value from standard input.
    pub(crate) fn request(self) -> Result<pb::PutRequest, Failure> {
        const USAGE_ERROR: &str =
            "put command needs 1 argument and input from stdin or 2 arguments";
        if self.words.len() > 2 {
            return Err(Failure::bad_arguments(
                "put command takes one key and one value: quote a key or value that has spaces",
            ));
        }
        let mut arguments = self.words.into_iter().map(bytes_of);
        let Some(key) = arguments.next() else { return Err(Failure::bad_arguments(USAGE_ERROR)) };
        let value = match arguments.next() {
            Some(_) if self.ignore_value => {
                return Err(Failure::bad_arguments(
                    "put command needs only 1 argument when 'ignore-value' is set",
                ));
            }
            Some(value) => value,
            None if self.ignore_value => Bytes::new(),
            None => {
                let mut value = Vec::new();
                let read = std::io::stdin().read_to_end(&mut value);
                // Empty input usually means that the program before the pipe has failed.
                if !matches!(read, Ok(1..)) {
                    return Err(Failure::bad_arguments(USAGE_ERROR));
                }
                value.into()
            }
        };
        let lease = go::parse_i64(&self.lease, 16).map_err(|error| {
            Failure::bad_arguments(format!("bad lease ID ({error}), expecting ID in Hex"))
        })?;
        Ok(pb::PutRequest {
            key,
            value,
            lease,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        })
    }
}

impl DelArgs {
    /// May warn and wait for [`DELETION_DELAY`].
    pub(crate) async fn request(self) -> Result<pb::DeleteRangeRequest, Failure> {
        if self.words.is_empty() || self.words.len() > 2 {
            return Err(Failure::bad_arguments(
                "del command needs one argument as key and an optional argument as range_end",
            ));
        }
        refuse_prefix_with_from_key(self.prefix, self.from_key)?;
        let has_end = self.words.len() == 2;
        let span = parse_span(self.words, self.prefix, self.from_key)?;
        if has_end && !self.range {
            // Two words are easily meant as two keys. Scripts for etcdctl 3.4 lack the flag.
            if !is_invoked_as("etcdctl") {
                return Err(Failure::bad_arguments(format!(
                    "this would delete all keys between {} and {}: pass --range to do that, or \
                     delete one key at a time",
                    go::quote(&span.key),
                    go::quote(&span.end)
                )));
            }
            eprintln!(
                "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to \
                 cancel. You can provide `--range` flag to avoid the delay.",
                go::quote(&span.key),
                go::quote(&span.end)
            );
            tokio::time::sleep(DELETION_DELAY).await;
        }
        Ok(pb::DeleteRangeRequest { key: span.key, range_end: span.end, prev_kv: self.prev_kv })
    }
}
