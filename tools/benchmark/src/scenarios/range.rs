//! `range --paginate` and `range --stream`: a whole range as one request.

use super::RequestScenario;
use super::thread::{LoadClient, Method, ScenarioThread};
use bytes::Bytes;
use std::fmt;
use std::time::Instant;
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use urd_proto::mvccpb::KeyValue;
use urd_tools::grpc::channel::Channel;
use urd_tools::grpc::status::{CallError, Code};
use urd_tools::grpc::unary::framed;

const UNIMPLEMENTED: Code = Code(12);

pub(crate) struct Range {
    pub(crate) request: RangeRequest,
    pub(crate) stream: bool,
}

/// Totals of reading a whole range, in pages or as a stream.
pub(super) struct RangeTotals {
    pub(super) keys: u64,
    /// The field `count` of the last part.
    count: i64,
    /// Number of pages or `RangeStream` chunks in which the range has arrived.
    pub(super) parts: u64,
    pub(super) revision: i64,
    /// When the last page or chunk arrived.
    pub(super) finished_at: Instant,
}

pub(super) type OnPair<'a> = &'a mut dyn FnMut(KeyValue);

pub(super) enum RangeError {
    /// The stream broke with an error that `--survive-failover` tolerates. The caller may retry.
    Interrupted,
    NoRangeStream(CallError),
    Failed(String),
}

impl fmt::Display for RangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Interrupted => f.write_str("the stream was interrupted"),
            Self::NoRangeStream(error) => {
                write!(f, "the server has no RangeStream (etcd has it since 3.7): {error}")
            }
            Self::Failed(text) => f.write_str(text),
        }
    }
}

impl RequestScenario for Range {
    fn kind(&self) -> &'static str {
        if self.stream { "range-stream" } else { "range-pages" }
    }

    async fn send(&self, thread: &ScenarioThread, client: &LoadClient) -> Result<Instant, String> {
        let (counter, outcome) = if self.stream {
            ("chunks", read_stream(thread, &client.channel, &self.request, &mut drop).await)
        } else {
            ("pages", read_pages(thread, &client.channel, &self.request, &mut drop).await)
        };
        let totals = outcome.map_err(|error| error.to_string())?;
        thread.measurements.borrow_mut().count_read(totals.keys > 0 || totals.count > 0);
        thread.add_to_counter("keys", totals.keys);
        thread.add_to_counter(counter, totals.parts);
        Ok(totals.finished_at)
    }
}

/// Reads a range in pages of `request.limit` keys, all at the revision of the first page. Calls
/// `on_pair` for each key-value pair.
pub(super) async fn read_pages(
    thread: &ScenarioThread,
    channel: &Channel,
    request: &RangeRequest,
    on_pair: OnPair<'_>,
) -> Result<RangeTotals, RangeError> {
    let mut request = request.clone();
    let mut keys = 0;
    let mut parts = 0;
    loop {
        let (page, at): (RangeResponse, _) =
            thread.call(channel, Method::Range, &request).await.map_err(RangeError::Failed)?;
        parts += 1;
        keys += page.kvs.len() as u64;
        if request.revision == 0 {
            request.revision = page.header.map_or(0, |header| header.revision);
        }
        let next_key = match page.kvs.last() {
            Some(last) if page.more => Some(key_after(&last.key)),
            _ => None,
        };
        for pair in page.kvs {
            on_pair(pair);
        }
        match next_key {
            Some(key) => request.key = key,
            None => {
                return Ok(RangeTotals {
                    keys,
                    count: page.count,
                    parts,
                    revision: request.revision,
                    finished_at: at,
                });
            }
        }
    }
}

/// The next possible key after `key`.
fn key_after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Reads all chunks of a RangeStream, and calls `on_pair` for each key-value pair.
pub(super) async fn read_stream(
    thread: &ScenarioThread,
    channel: &Channel,
    request: &RangeRequest,
    on_pair: OnPair<'_>,
) -> Result<RangeTotals, RangeError> {
    let _awaited = thread.begin_call();
    let stream = channel.stream(Method::RangeStream.path_index(), framed(request));
    let mut totals =
        RangeTotals { keys: 0, count: 0, parts: 0, revision: 0, finished_at: Instant::now() };
    loop {
        let message = match stream.next().await {
            Ok(Some(message)) => message,
            Ok(None) => return Ok(totals),
            Err(error) => {
                thread.fail_over_at_once(channel, error).map_err(range_stream_error)?;
                return Err(RangeError::Interrupted);
            }
        };
        let chunk: RangeStreamResponse =
            thread.decode(message.bytes, "response").map_err(RangeError::Failed)?;
        let part = chunk.range_response.unwrap_or_default();
        totals.keys += part.kvs.len() as u64;
        totals.count = part.count;
        totals.parts += 1;
        // Take the revision from the last chunk, the only one with a header.
        totals.revision = part.header.map_or(totals.revision, |header| header.revision);
        totals.finished_at = message.at;
        for pair in part.kvs {
            on_pair(pair);
        }
    }
}

fn range_stream_error(error: CallError) -> RangeError {
    match &error {
        CallError::Status { code, .. } if *code == UNIMPLEMENTED => {
            RangeError::NoRangeStream(error)
        }
        _ => RangeError::Failed(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_page_begins_after_the_last_key() {
        assert_eq!(key_after(b"a"), &b"a\0"[..]);
        assert_eq!(key_after(b"a\xff"), &b"a\xff\0"[..]);
    }
}
