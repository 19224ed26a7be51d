//! A watch that continues at another endpoint after the loss of its connection. No event is missing
//! or repeated.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use urd_base::error::Rejected;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::mvccpb::event::EventType;
use urd_proto::mvccpb::{Event, KeyValue};

use super::client::{BrokenStream, Client};
use super::methods::WATCH;
use crate::failure::Failure;

const RESUME_PAUSE: Duration = Duration::from_millis(200);
/// Capacity of a watch's request queue, which holds the create request and progress requests.
const REQUESTS_QUEUED_MAX: usize = 16;

pub(crate) struct ResumingWatch {
    client: Rc<Client>,
    /// The request that opens or resumes the watch. Its start revision advances with each event.
    request: pb::WatchCreateRequest,
    responses: Option<Streaming<pb::WatchResponse>>,
    progress_requester: ProgressRequester,
    has_been_open: bool,
}

/// A handle for sending progress requests on a watch's current stream.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProgressRequester {
    /// The request side of the watch's stream. `None` while no stream is open.
    sender: Rc<RefCell<Option<mpsc::Sender<pb::WatchRequest>>>>,
}

impl ProgressRequester {
    /// Does nothing while no stream is open.
    pub(crate) fn request_progress(&self) {
        let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        if let Some(sender) = self.sender.borrow().as_ref() {
            // Drop the progress request if the queue is full: enough others are pending.
            sender.try_send(pb::WatchRequest { request_union: Some(request) }).ok();
        }
    }
}

impl ResumingWatch {
    /// The first call of `next` opens the stream.
    pub(crate) fn new(client: Rc<Client>, request: pb::WatchCreateRequest) -> ResumingWatch {
        ResumingWatch {
            client,
            request,
            responses: None,
            progress_requester: ProgressRequester::default(),
            has_been_open: false,
        }
    }

    pub(crate) fn progress_requester(&self) -> ProgressRequester {
        self.progress_requester.clone()
    }

    /// Waits for a watch response with events, a progress notification or the cancellation. Reopens
    /// a broken stream.
    pub(crate) async fn next(&mut self) -> Result<pb::WatchResponse, Failure> {
        loop {
            let Some(responses) = &mut self.responses else {
                self.open().await?;
                continue;
            };
            match responses.message().await {
                Ok(Some(response)) => {
                    self.advance_start_revision(&response);
                    // Skip the response that only confirms the watch's creation.
                    if !response.created || response.canceled {
                        return Ok(response);
                    }
                }
                Ok(None) => self.drop_broken_stream("the stream ended".to_owned()),
                Err(status) => {
                    let broken = BrokenStream::Status(self.client.endpoint(), status);
                    if !broken.is_worth_another_try() {
                        return Err(broken.into());
                    }
                    self.drop_broken_stream(broken.text());
                }
            }
        }
    }

    /// Like [`Self::next`], but fails if the server cancels the watch.
    pub(crate) async fn next_events(&mut self) -> Result<pb::WatchResponse, Failure> {
        let response = self.next().await?;
        if response.canceled { Err(Failure::error(why_canceled(&response))) } else { Ok(response) }
    }

    /// Waits for the first event of type `kind`, and returns its key-value pair.
    pub(crate) async fn wait_for_event(mut self, kind: EventType) -> Result<KeyValue, Failure> {
        loop {
            let response = self.next_events().await?;
            if let Some(event) = response.events.into_iter().find(|event| event.r#type() == kind) {
                return Ok(event.kv.unwrap_or_default());
            }
        }
    }

    /// Makes one attempt to open the watch's stream. After an error that may pass, pauses and
    /// returns `Ok` with `responses` still `None`, so that the caller tries again.
    async fn open(&mut self) -> Result<(), Failure> {
        let (sender, receiver) = mpsc::channel(REQUESTS_QUEUED_MAX);
        let request = RequestUnion::CreateRequest(self.request.clone());
        // Sending cannot fail: the channel is new and has space.
        sender.try_send(pb::WatchRequest { request_union: Some(request) }).ok();
        match self.client.stream(&WATCH, ReceiverStream::new(receiver)).await {
            Ok(responses) => {
                self.responses = Some(responses);
                self.has_been_open = true;
                *self.progress_requester.sender.borrow_mut() = Some(sender);
                return Ok(());
            }
            // Keep trying if the watch was open before, since the cluster may come back.
            Err(BrokenStream::Unreachable(_)) if self.has_been_open => {}
            Err(broken) if broken.is_worth_another_try() => self.client.switch_endpoint(),
            Err(broken) => return Err(broken.into()),
        }
        tokio::time::sleep(RESUME_PAUSE).await;
        Ok(())
    }

    /// Moves the start revision past the events or progress in `response`, so that a resumed watch
    /// continues right after them.
    fn advance_start_revision(&mut self, response: &pb::WatchResponse) {
        let revision = response.header.unwrap_or_default().revision;
        let last_event = response.events.last().and_then(|event| event.kv.as_ref());
        if let Some(kv) = last_event {
            self.request.start_revision = kv.mod_revision + 1;
        } else if response.created && self.request.start_revision == 0 {
            // A start revision of 0 means "from now on". Pin it, or a resumed watch would miss the
            // events in between.
            self.request.start_revision = revision + 1;
        } else if is_progress(response) {
            self.request.start_revision = self.request.start_revision.max(revision + 1);
        }
    }

    /// Warns of a broken stream and drops it, so that `next` resumes the watch at the next
    /// endpoint.
    fn drop_broken_stream(&mut self, reason: String) {
        eprintln!("warning: watch: {reason}; it continues as soon as an endpoint responds");
        self.responses = None;
        *self.progress_requester.sender.borrow_mut() = None;
        self.client.switch_endpoint();
    }
}

pub(crate) fn event_revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Whether a watch response is a progress notification: it has a revision, and nothing else.
pub(crate) fn is_progress(response: &pb::WatchResponse) -> bool {
    response.events.is_empty()
        && !response.canceled
        && !response.created
        && response.compact_revision == 0
        && response.header.unwrap_or_default().revision != 0
}

/// The reason of a watch's end, in the words of etcd's client.
pub(crate) fn why_canceled(response: &pb::WatchResponse) -> String {
    if response.compact_revision != 0 {
        Rejected::Compacted.text().to_owned()
    } else if response.cancel_reason.is_empty() {
        Rejected::FutureRevision.text().to_owned()
    } else {
        response.cancel_reason.clone()
    }
}
