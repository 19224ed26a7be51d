//! Puts large values while a disk is full, so that the log has to grow and cannot.
//!
//! All values are prefixes of one text with different lengths. So every value is put once, and the record of a long run
//! needs the memory of one of them ([`share`]).

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use urd_proto::etcdserverpb::PutRequest;
use urd_proto::mvccpb::KeyValue;
use urd_runtime::Timer;
use urd_tools::grpc::endpoint::Endpoint;
use urd_verify::checkers::history::Request;

use crate::line::Line;
use crate::record::Record;

/// The client's number.
const CLIENT: u32 = 200;
/// Prefix of the keys.
pub(crate) const PREFIX: &str = "bulk/";
/// End of the range of these keys.
pub(crate) const PREFIX_END: &str = "bulk0";
const KEYS: usize = 4;
/// Values have this length, or up to [`LENGTHS`] more.
const VALUE_BYTES: usize = 900_000;
const LENGTHS: usize = 400_000;
const PAUSE: Duration = Duration::from_millis(20);
/// Messages longer than this may have large values.
pub(crate) const SHARED_BYTES_MIN: usize = 64 * 1024;

static TEXT: LazyLock<Bytes> = LazyLock::new(|| {
    let mut text = Vec::with_capacity(VALUE_BYTES + LENGTHS);
    for nth in 0_u64.. {
        if text.len() >= VALUE_BYTES + LENGTHS {
            break;
        }
        text.extend_from_slice(&nth.to_be_bytes());
    }
    Bytes::from(text)
});

/// Makes a large value of a message share the text, so that the message's memory can be freed.
pub(crate) fn share(kv: &mut KeyValue) {
    kv.key = Bytes::copy_from_slice(&kv.key);
    match TEXT.get(..kv.value.len()) {
        Some(text) if kv.value.len() >= VALUE_BYTES && text == kv.value => {
            kv.value = TEXT.slice(..kv.value.len());
        }
        _ => kv.value = Bytes::copy_from_slice(&kv.value),
    }
}

/// Puts large values whenever the record reports a full disk.
pub(crate) async fn run(endpoints: Vec<Endpoint>, record: Arc<Record>) {
    let mut line = Line::new(&endpoints, 0);
    let mut made = 0;
    while !record.load_is_over() {
        Timer::new(PAUSE).await;
        if made == LENGTHS || !record.take_bulk() {
            continue;
        }
        made += 1;
        let key = Bytes::from(format!("{PREFIX}{}", made % KEYS));
        let value = TEXT.slice(..VALUE_BYTES + made);
        line.ask(&record, CLIENT, Request::Put(PutRequest { key, value, ..PutRequest::default() }))
            .await;
    }
}
