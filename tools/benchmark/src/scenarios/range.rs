//! `range --paginate` and `range --stream`: a whole range as one request.

use super::RequestScenario;
use super::site::{LoadClient, Method, ScenarioThread};
use crate::args::RangeArgs;
use crate::workload::range_request;
use bytes::Bytes;
use std::time::Instant;
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use urd_proto::mvccpb::KeyValue;
use urd_tools::grpc::channel::Channel;
use urd_tools::grpc::status::{CallError, Code};
use urd_tools::grpc::unary::framed;

const UNIMPLEMENTED: Code = Code(12);

pub(crate) struct Range {
    request: RangeRequest,
    stream: bool,
}

/// Totals of reading a whole range, in pages or as a stream.
pub(super) struct RangeTotals {
    pub(super) keys: u64,
    /// Number of pages or `RangeStream` chunks in which the range has arrived.
    pub(super) parts: u64,
    pub(super) revision: i64,
    pub(super) at: Instant,
}

/// A callback that receives each key-value pair of a range.
pub(super) type Take<'a> = &'a mut dyn FnMut(KeyValue);

/// Error text for a broken `RangeStream`. With `--survive-failover`, the range is then read again.
pub(super) const INTERRUPTED: &str = "the stream was interrupted";

/// The beginning of the error text for a server that does not implement `RangeStream`.
pub(super) const NO_RANGE_STREAM: &str = "the server has no RangeStream";

impl Range {
    pub(crate) fn new(args: &RangeArgs) -> Range {
        Range { request: range_request(args), stream: args.stream }
    }
}

impl RequestScenario for Range {
    fn kind(&self, _: u64) -> &'static str {
        if self.stream { "range-stream" } else { "range-pages" }
    }

    async fn send(
        &self,
        site: &ScenarioThread,
        client: &LoadClient,
        _: u64,
    ) -> Result<Instant, String> {
        let (counter, read) = match self.stream {
            true => ("chunks", stream(site, &client.channel, &self.request, &mut drop).await?),
            false => ("pages", pages(site, &client.channel, &self.request, &mut drop).await?),
        };
        site.count("keys", read.keys);
        site.count(counter, read.parts);
        Ok(read.at)
    }
}

/// Reads a range in pages of `request.limit` keys, all at the revision of the first page.
pub(super) async fn pages(
    site: &ScenarioThread,
    channel: &Channel,
    request: &RangeRequest,
    take: Take<'_>,
) -> Result<RangeTotals, String> {
    let mut request = request.clone();
    let mut keys = 0;
    let mut parts = 0;
    loop {
        let (page, at): (RangeResponse, _) = site.call(channel, Method::Range, &request).await?;
        parts += 1;
        keys += page.kvs.len() as u64;
        if request.revision == 0 {
            request.revision = page.header.map_or(0, |header| header.revision);
        }
        let next = match page.kvs.last() {
            Some(last) if page.more => Some(after(&last.key)),
            _ => None,
        };
        for pair in page.kvs {
            take(pair);
        }
        match next {
            Some(key) => request.key = key,
            None => return Ok(RangeTotals { keys, parts, revision: request.revision, at }),
        }
    }
}

/// The next possible key after `key`.
fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Reads all chunks of a RangeStream.
pub(super) async fn stream(
    site: &ScenarioThread,
    channel: &Channel,
    request: &RangeRequest,
    take: Take<'_>,
) -> Result<RangeTotals, String> {
    let stream = channel.stream(Method::RangeStream.path(), framed(request));
    let mut read = RangeTotals { keys: 0, parts: 0, revision: 0, at: Instant::now() };
    loop {
        let message = match stream.next().await {
            Ok(Some(message)) => message,
            Ok(None) => return Ok(read),
            Err(error) => {
                site.survive(channel, error).await.map_err(explained)?;
                return Err(INTERRUPTED.into());
            }
        };
        let chunk: RangeStreamResponse = site.decode(message.bytes, "response")?;
        let part = chunk.range_response.unwrap_or_default();
        read.keys += part.kvs.len() as u64;
        read.parts += 1;
        // Take the revision from the last chunk, the only one with a header.
        read.revision = part.header.map_or(read.revision, |header| header.revision);
        read.at = message.at;
        for pair in part.kvs {
            take(pair);
        }
    }
}

fn explained(error: CallError) -> String {
    match &error {
        CallError::Status { code, .. } if *code == UNIMPLEMENTED => {
            format!("{NO_RANGE_STREAM} (etcd has it since 3.7): {error}")
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::Parser;

    #[test]
    fn next_page_begins_after_the_last_key() {
        assert_eq!(after(b"a"), &b"a\0"[..]);
        assert_eq!(after(b"a\xff"), &b"a\xff\0"[..]);
    }

    #[test]
    fn contradicting_flags_are_refused() {
        for line in
            ["benchmark range a --paginate", "benchmark range a --paginate --limit=3 --stream"]
        {
            assert!(Cli::try_parse_from(line.split_whitespace()).is_err(), "{line}");
        }
        assert!(
            Cli::try_parse_from(["benchmark", "range", "a", "--paginate", "--limit=3"]).is_ok()
        );
    }
}
