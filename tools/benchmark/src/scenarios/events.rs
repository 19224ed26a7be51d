//! A watch stream whose events the workload checks itself, because it knows which to expect.

use std::collections::VecDeque;
use std::time::Instant;

use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use urd_proto::mvccpb::{KeyValue, event::EventType};
use urd_tools::grpc::channel::{CallStream, Channel};
use urd_tools::grpc::unary::framed;

use super::thread::{Method, ScenarioThread};

pub(super) struct EventStream {
    stream: CallStream,
    /// Watchers that were requested, and those of them that the server has confirmed.
    requested: u64,
    confirmed: u64,
    /// The watchers up to this id are cancelled, so their responses are ignored.
    cancelled: i64,
    unread: VecDeque<ReceivedEvent>,
}

pub(super) struct ReceivedEvent {
    /// Watchers are numbered from 0, in the order of their creation.
    pub(super) watcher: u64,
    pub(super) is_deletion: bool,
    pub(super) pair: KeyValue,
    pub(super) at: Instant,
}

impl EventStream {
    pub(super) fn open(channel: &Channel) -> EventStream {
        let stream = channel.open(Method::Watch.path_index());
        EventStream { stream, requested: 0, confirmed: 0, cancelled: 0, unread: VecDeque::new() }
    }

    /// Requests all `watchers` at once, and waits until the server has confirmed them.
    pub(super) async fn create(
        &mut self,
        thread: &ScenarioThread,
        watchers: impl IntoIterator<Item = WatchCreateRequest>,
    ) -> Result<(), String> {
        for request in watchers {
            // An id of 0 would let the server choose.
            self.requested += 1;
            let request = WatchCreateRequest { watch_id: self.requested.cast_signed(), ..request };
            self.stream.send(&framed(&WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(request)),
            }));
        }
        let _awaited = thread.begin_call();
        while self.confirmed < self.requested {
            self.receive(thread).await?;
        }
        Ok(())
    }

    pub(super) async fn next(&mut self, thread: &ScenarioThread) -> Result<ReceivedEvent, String> {
        loop {
            match self.unread.pop_front() {
                Some(event) => return Ok(event),
                None => self.receive(thread).await?,
            }
        }
    }

    /// Creates the stream's only watcher, and cancels it after its first event.
    pub(super) async fn wait_for_one_event(
        &mut self,
        thread: &ScenarioThread,
        watcher: WatchCreateRequest,
    ) -> Result<(), String> {
        self.create(thread, [watcher]).await?;
        self.next(thread).await?;
        self.unread.clear();
        self.cancelled = self.requested.cast_signed();
        let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: self.cancelled });
        self.stream.send(&framed(&WatchRequest { request_union: Some(cancel) }));
        Ok(())
    }

    async fn receive(&mut self, thread: &ScenarioThread) -> Result<(), String> {
        let message = self.stream.next().await.map_err(|error| format!("watch: {error}"))?;
        let message = message.ok_or("watch: the server ended the stream")?;
        let response: WatchResponse = thread.decode(message.bytes, "watch response")?;
        if (1..=self.cancelled).contains(&response.watch_id) {
            return Ok(());
        }
        if response.compact_revision != 0 {
            return Err("watch: the revision to start at has been compacted".into());
        }
        if response.canceled {
            return Err(format!("watch: canceled by the server: {}", response.cancel_reason));
        }
        self.confirmed += u64::from(response.created);
        for event in response.events {
            self.unread.push_back(ReceivedEvent {
                watcher: response.watch_id.cast_unsigned().wrapping_sub(1),
                is_deletion: event.r#type() == EventType::Delete,
                pair: event.kv.ok_or("watch: an event without a key")?,
                at: message.at,
            });
        }
        Ok(())
    }
}
