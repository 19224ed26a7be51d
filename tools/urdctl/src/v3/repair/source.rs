//! Reads the keys of a cluster, a backup or an export, in order and a page at a time.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::str::FromStr;

use bytes::Bytes;
use clap::Args;
use prost::Message;
use urd_base::error::Rejected;
use urd_base::files::decode_text;
use urd_proto::etcdserverpb as pb;
use urd_proto::mvccpb::KeyValue;
use urd_tools::export::{Boundary, read_line};

use crate::failure::Failure;
use crate::v3::client::Client;
use crate::v3::kv::Span;
use crate::v3::methods::RANGE;
use crate::v3::offline::urdutl_path;

/// etcd counts the rest of the range for each page, so pages of small keys grow up to this size.
const PAGE_BYTES: usize = 4 << 20;
const FIRST_PAGE_KEYS: i64 = 64;

const PAGE_KEYS_MAX: i64 = 16_384;

pub(super) const SOURCES_HELP: &str = "\
A source is one of these:
  now                      the cluster
  REVISION                 the cluster at that revision
  snapshot:FILE[@REVISION] a snapshot of Urd or etcd
  archive:DIR|URL[@WHEN]   an archive, at a revision or a time like 2026-03-01T12:00:00Z
  FILE                     the output of `urdctl export`, or - for standard input";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// At a revision, or with 0 at the newest.
    Cluster(i64),
    /// The arguments of `urdutl keys`.
    Backup(Vec<String>),
    Export(PathBuf),
}

impl FromStr for Source {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Source, Infallible> {
        Ok(match (text.parse(), text.split_once(':')) {
            _ if text == "now" => Source::Cluster(0),
            (Ok(revision @ 1..), _) => Source::Cluster(revision),
            (_, Some((kind @ ("snapshot" | "archive"), place))) => {
                let is_moment = |text: &str| {
                    text.starts_with(|it: char| it.is_ascii_digit())
                        && text.chars().all(|it| it.is_ascii_digit() || "-:.+TZ".contains(it))
                };
                Source::Backup(match place.rsplit_once('@').filter(|(_, at)| is_moment(at)) {
                    Some((place, at)) => {
                        let unit = if at.contains('-') { "time" } else { "revision" };
                        vec![format!("--{kind}={place}"), format!("--{unit}={at}")]
                    }
                    None => vec![format!("--{kind}={place}")],
                })
            }
            _ => Source::Export(text.into()),
        })
    }
}

#[derive(Debug, Args)]
pub(super) struct SourceArgs {
    /// Take only the keys that begin with this [default: all keys]
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// A file with the private key that decrypts an archive
    #[arg(long, value_name = "FILE")]
    identity: Option<String>,
    /// The timeline of an archive [default: the newest descendant]
    #[arg(long, value_name = "NAME")]
    timeline: Option<String>,
}

impl SourceArgs {
    pub(super) fn open<'a>(
        &self,
        source: &Source,
        client: &'a Client,
    ) -> Result<Keys<'a>, Failure> {
        let prefix = Bytes::copy_from_slice(self.prefix.as_encoded_bytes());
        let (name, input, urdutl): (_, Box<dyn Read>, _) = match source {
            Source::Cluster(revision) => {
                let request = Span::of_prefix(prefix).range();
                return Ok(Keys::of_cluster(client, request, *revision));
            }
            Source::Export(file) if file.as_os_str() == "-" => {
                ("standard input".to_owned(), Box::new(io::stdin()), None)
            }
            Source::Export(file) => {
                let name = file.display().to_string();
                let opened = File::open(file).map_err(|it| Failure::error(it).context(&name))?;
                (name, Box::new(opened), None)
            }
            Source::Backup(arguments) => {
                let mut urdutl = self.start_urdutl(arguments)?;
                let output = urdutl.stdout.take().expect("invariant: it is piped");
                ("the backup".to_owned(), Box::new(output), Some(urdutl))
            }
        };
        let input = BufReader::new(input);
        let (number, last_key, awaits_end) = Default::default();
        let lines = Lines { name, input, urdutl, prefix, number, last_key, awaits_end };
        Ok(Keys { page: VecDeque::new(), rest: Rest::Lines(lines) })
    }

    fn start_urdutl(&self, arguments: &[String]) -> Result<Child, Failure> {
        let mut urdutl = Command::new(urdutl_path());
        urdutl.arg("keys").args(arguments);
        urdutl.arg(OsString::from_iter(["--prefix=".as_ref(), self.prefix.as_os_str()]));
        if arguments[0].starts_with("--archive") {
            urdutl.args(self.identity.iter().map(|file| format!("--identity={file}")));
            urdutl.args(self.timeline.iter().map(|name| format!("--timeline={name}")));
        }
        let started = urdutl.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        started.map_err(|error| Failure::error(error).context("a backup needs urdutl"))
    }
}

pub(super) struct Keys<'a> {
    page: VecDeque<KeyValue>,
    rest: Rest<'a>,
}

enum Rest<'a> {
    Nothing,
    Cluster(&'a Client, pb::RangeRequest),
    Lines(Lines),
}

/// A key, and what each source has for it.
pub(super) type Row<const N: usize> = (Bytes, [Option<KeyValue>; N]);

pub(super) async fn next_row<const N: usize>(
    sources: &mut [Keys<'_>; N],
) -> Result<Option<Row<N>>, Failure> {
    for source in &mut *sources {
        source.fill().await?;
    }
    let first = sources.iter().filter_map(|source| Some(&source.page.front()?.key)).min().cloned();
    Ok(first.map(|key| {
        let pairs = sources.each_mut().map(|source| {
            let has_key = source.page.front().is_some_and(|pair| pair.key == key);
            has_key.then(|| source.page.pop_front()).flatten()
        });
        (key, pairs)
    }))
}

impl Keys<'_> {
    /// With a `revision` of 0, all pages have the revision of the first.
    pub(super) fn of_cluster(client: &Client, range: pb::RangeRequest, revision: i64) -> Keys<'_> {
        let request = pb::RangeRequest { revision, limit: FIRST_PAGE_KEYS, ..range };
        Keys { page: VecDeque::new(), rest: Rest::Cluster(client, request) }
    }

    async fn fill(&mut self) -> Result<(), Failure> {
        if !self.page.is_empty() {
            return Ok(());
        }
        let has_more = match &mut self.rest {
            Rest::Nothing => false,
            Rest::Lines(lines) => {
                self.page.extend(lines.next_pair()?);
                !self.page.is_empty()
            }
            Rest::Cluster(client, request) => {
                let page = client.call(&RANGE, request).await;
                let page = page.map_err(|failure| explain(failure, request.revision))?;
                if request.revision == 0 {
                    request.revision = page.header.unwrap_or_default().revision;
                }
                if let Some(last) = page.kvs.last() {
                    // Appending a zero byte gives the smallest key after `last`.
                    request.key = [&last.key[..], b"\0"].concat().into();
                    let fitting = PAGE_BYTES * page.kvs.len() / page.encoded_len();
                    request.limit = (fitting as i64).clamp(1, PAGE_KEYS_MAX.min(4 * request.limit));
                }
                self.page = page.kvs.into();
                page.more
            }
        };
        if !has_more {
            self.rest = Rest::Nothing;
        }
        Ok(())
    }
}

fn explain(failure: Failure, revision: i64) -> Failure {
    if failure.is(Rejected::Compacted) {
        Failure::error(format!(
            "revision {revision} is compacted. A snapshot or an archive may have it: see `urdctl import --help`"
        ))
    } else if failure.is(Rejected::FutureRevision) {
        Failure::error(format!("revision {revision} is in the future"))
    } else {
        failure
    }
}

struct Lines {
    name: String,
    input: BufReader<Box<dyn Read>>,
    /// The program that writes the lines. They are complete only if it succeeds.
    urdutl: Option<Child>,
    prefix: Bytes,
    number: u64,
    last_key: Bytes,
    awaits_end: bool,
}

impl Lines {
    fn next_pair(&mut self) -> Result<Option<KeyValue>, Failure> {
        loop {
            self.number += 1;
            let mut line = Vec::new();
            let read = self.input.read_until(b'\n', &mut line);
            if read.map_err(|error| self.invalid(error))? == 0 {
                let status = self.urdutl.as_mut().map(Child::wait).transpose()?;
                if status.is_some_and(|status| !status.success()) {
                    return Err(Failure::error("the backup cannot be read"));
                }
                return self.ensure_ended().map(|()| None);
            }
            let line = decode_text(&line).map_err(|error| self.invalid(error))?;
            if line.trim().is_empty() {
                continue;
            }
            let pair = match read_line(&line).map_err(|error| (Boundary::read(&line), error)) {
                Ok(pair) => pair,
                Err((None, error)) => {
                    if !line.ends_with('\n') {
                        self.ensure_ended()?;
                    }
                    return Err(self.invalid(error));
                }
                Err((Some(boundary), _)) => {
                    if boundary == Boundary::Begin {
                        self.ensure_ended()?;
                    }
                    self.awaits_end = boundary == Boundary::Begin;
                    continue;
                }
            };
            if pair.key <= self.last_key {
                return Err(
                    self.invalid("each key must come once, in the ascending order of its bytes")
                );
            }
            self.last_key = pair.key.clone();
            if pair.key.starts_with(&self.prefix) {
                return Ok(Some(pair));
            }
        }
    }

    fn ensure_ended(&self) -> Result<(), Failure> {
        const CUT: &str = "the export is cut off. Make it again, or remove its first line and any \
                           incomplete last one to use the keys that it has";
        if self.awaits_end { Err(self.invalid(CUT)) } else { Ok(()) }
    }

    fn invalid(&self, reason: impl std::fmt::Display) -> Failure {
        let Lines { name, number, .. } = self;
        let hint =
            if *number == 1 { ". For a backup, write snapshot:FILE or archive:DIR" } else { "" };
        Failure::invalid_input(format!("{name}, line {number}: {reason}{hint}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_a_source_is_read() {
        let backup = |line: &str| Source::Backup(line.split(' ').map(Into::into).collect());
        for (text, source) in [
            ("now", Source::Cluster(0)),
            ("17", Source::Cluster(17)),
            ("./17", Source::Export("./17".into())),
            ("snapshot:urd@1/a@2026.db", backup("--snapshot=urd@1/a@2026.db")),
            ("snapshot:a.db@5", backup("--snapshot=a.db --revision=5")),
            (
                "archive:s3://a/b@2026-03-01T12:00:00Z",
                backup("--archive=s3://a/b --time=2026-03-01T12:00:00Z"),
            ),
        ] {
            assert_eq!(text.parse(), Ok(source));
        }
    }
}
