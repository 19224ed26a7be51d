//! A watch on its own stream, and the responses so far.

use std::sync::{Arc, Mutex};

use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::mvccpb::Event;

use crate::harness::Client;

const WATCH: &str = "/etcdserverpb.Watch/Watch";

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Seen {
    pub created: bool,
    pub events: Vec<Event>,
    /// The reason in the response that cancelled the watch.
    pub canceled: Option<String>,
    /// The status at the end of the stream, as text.
    pub ended: Option<String>,
}

/// Dropping it ends the stream.
#[derive(Debug)]
pub(super) struct Watcher {
    seen: Arc<Mutex<Seen>>,
    reader: JoinHandle<()>,
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl Watcher {
    /// Creates the watch and waits for the response.
    pub(super) async fn create(client: &Client, request: pb::WatchCreateRequest) -> Watcher {
        let request =
            pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let mut client = client.clone();
        let opened = client.converse::<_, pb::WatchResponse>(WATCH, requests).await;
        let seen: Arc<Mutex<Seen>> = Arc::default();
        let mut responses = match opened {
            Ok(responses) => responses,
            Err(status) => {
                seen.lock().expect("no reader panics").ended = Some(status.to_string());
                return Watcher { seen, reader: tokio::spawn(async {}) };
            }
        };
        let first = responses.message().await;
        record(&seen, first);
        let noted = Arc::clone(&seen);
        let reader =
            tokio::spawn(async move { while record(&noted, responses.message().await) {} });
        Watcher { seen, reader }
    }

    pub(super) fn seen(&self) -> Seen {
        self.seen.lock().expect("no reader panics").clone()
    }
}

/// Records a message. Returns false after the end of the stream.
fn record(seen: &Mutex<Seen>, message: Result<Option<pb::WatchResponse>, tonic::Status>) -> bool {
    let mut seen = seen.lock().expect("no reader panics");
    match message {
        Ok(Some(mut response)) => {
            seen.created |= response.created;
            seen.events.append(&mut response.events);
            if response.canceled {
                seen.canceled = Some(response.cancel_reason);
            }
            true
        }
        Ok(None) => {
            seen.ended = Some("ok".to_owned());
            false
        }
        Err(status) => {
            seen.ended = Some(status.to_string());
            false
        }
    }
}
