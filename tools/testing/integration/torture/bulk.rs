//! Puts large values while a disk is full, so that the log has to grow and cannot.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use urd_checkers::history::ClientRequest;
use urd_proto::etcdserverpb::PutRequest;
use urd_runtime::Timer;
use urd_tools::grpc::endpoint::Endpoint;

use crate::connection::ClientConnection;
use crate::large_values::{LENGTHS, TEXT, VALUE_BYTES};
use crate::record::Record;

/// The client's number.
const CLIENT: u32 = 200;
pub(crate) const PREFIX: &str = "bulk/";
pub(crate) const PREFIX_END: &str = "bulk0";
const KEYS: usize = 4;
const PAUSE: Duration = Duration::from_millis(20);
/// Puts large values whenever the record reports a full disk.
pub(crate) async fn run(endpoints: Vec<Endpoint>, record: Arc<Record>) {
    let mut connection = ClientConnection::new(&endpoints, 0);
    let mut made = 0;
    while !record.load_is_over() {
        Timer::new(PAUSE).await;
        if made == LENGTHS || !record.take_bulk() {
            continue;
        }
        made += 1;
        let key = Bytes::from(format!("{PREFIX}{}", made % KEYS));
        let value = TEXT.slice(..VALUE_BYTES + made);
        connection
            .ask(
                &record,
                CLIENT,
                ClientRequest::Put(PutRequest { key, value, ..PutRequest::default() }),
            )
            .await;
    }
}
