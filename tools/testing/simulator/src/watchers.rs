//! The watchers. Each has a stream at one member. When that member is gone, the watcher resumes at
//! another one.

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use urd_proto::etcdserverpb::watch_create_request::FilterType;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};

use super::access::{self, Judged};
use super::connection::{CallStatus, ClientEnd};
use super::process::Process;
use super::settings::Time;
use urd_checkers::history::revision_of;
use urd_checkers::watching::WatchRecord;

/// A stream that is open.
#[derive(Debug)]
struct Open {
    member: u64,
    incarnation: u64,
    stream: ClientEnd,
    record: WatchRecord,
}

#[derive(Debug)]
pub(super) struct Watcher {
    user: &'static str,
    request: WatchCreateRequest,
    open: Option<Open>,
    /// The newest revision that it has received.
    last_revision: i64,
    /// Whether its next stream resumes after `last_revision`.
    resumes: bool,
    /// It reads its stream from then on.
    reads_from: Time,
}

#[derive(Debug)]
pub(super) struct Watchers {
    watchers: Vec<Watcher>,
    /// The records of streams that have ended.
    pub(super) records: Vec<WatchRecord>,
    splits: bool,
}

impl Watchers {
    /// `splits` plants [`super::settings::Canary::SplitRevision`].
    pub(super) fn new(count: u32, splits: bool, rng: &mut Rng) -> Self {
        let watchers = (0..count).map(|nth| Watcher::new(nth, rng)).collect();
        Self { watchers, records: Vec::new(), splits }
    }

    /// A member is gone: its streams end.
    pub(super) fn leave(&mut self, member: u64) {
        for watcher in &mut self.watchers {
            if watcher.open.as_ref().is_some_and(|open| open.member == member) {
                watcher.end(&mut self.records);
            }
        }
    }

    /// Watchers without a stream may open one at `process`, and those with one there read it.
    pub(super) fn open_and_read(
        &mut self,
        member: u64,
        incarnation: u64,
        process: &mut Process,
        now: Time,
        rng: &mut Rng,
    ) -> Result<(), String> {
        for watcher in &mut self.watchers {
            watcher.drop_if_gone(member, incarnation, &mut self.records);
            if watcher.open.is_none() && rng.u32(0..4) == 0 {
                watcher.open(member, incarnation, process, rng);
            }
            let Some(open) = &watcher.open else { continue };
            if (open.member, open.incarnation) != (member, incarnation) {
                continue;
            }
            if now >= watcher.reads_from {
                match rng.u32(0..40) {
                    0 => open
                        .stream
                        .send(encode(RequestUnion::ProgressRequest(WatchProgressRequest {}))),
                    1 => watcher.reads_from = now + rng.u64(0..200_000),
                    2 => {
                        watcher.end(&mut self.records);
                        continue;
                    }
                    _ => {}
                }
            }
            open.stream.stall(now < watcher.reads_from);
            process.shards.run();
            if watcher.read(process, now, self.splits)? {
                watcher.end(&mut self.records);
            }
        }
        Ok(())
    }

    /// Ends all streams.
    pub(super) fn end(&mut self) {
        for watcher in &mut self.watchers {
            watcher.end(&mut self.records);
        }
    }
}

impl Watcher {
    fn new(nth: u32, rng: &mut Rng) -> Self {
        let all = nth == 0 || rng.bool();
        let filter = match rng.u32(0..6) {
            0 => vec![FilterType::Noput.into()],
            1 => vec![FilterType::Nodelete.into()],
            _ => Vec::new(),
        };
        let request = WatchCreateRequest {
            key: if all { "k".into() } else { format!("k{}", rng.u32(0..4)).into() },
            range_end: if all { "l".into() } else { Default::default() },
            start_revision: rng.i64(0..3),
            prev_kv: rng.bool(),
            progress_notify: rng.bool(),
            filters: if nth == 0 { Vec::new() } else { filter },
            ..WatchCreateRequest::default()
        };
        let user = access::user_of(nth);
        Self { user, request, open: None, last_revision: 0, resumes: false, reads_from: 0 }
    }

    fn open(&mut self, member: u64, incarnation: u64, process: &mut Process, rng: &mut Rng) {
        let resumed_from = self.resumes.then_some(self.last_revision);
        let start_revision = match resumed_from {
            Some(last_revision) => last_revision + 1,
            None => self.request.start_revision * rng.i64(0..2),
        };
        let fragment = process.shards.splits_responses && rng.bool();
        let request = WatchCreateRequest { start_revision, fragment, ..self.request.clone() };
        let create = encode(RequestUnion::CreateRequest(request.clone()));
        let stream = process.shards.watch(self.user, create, rng);
        let filters =
            request.filters.iter().filter_map(|filter| FilterType::try_from(*filter).ok());
        let record = WatchRecord {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            start_revision,
            prev_kv: request.prev_kv,
            filters: filters.collect(),
            progress_notify: request.progress_notify,
            fragment: request.fragment,
            responses: Vec::new(),
            resumed_from,
        };
        self.open = Some(Open { member, incarnation, stream, record });
    }

    fn read(&mut self, process: &mut Process, now: Time, splits: bool) -> Result<bool, String> {
        let Some(open) = &mut self.open else { return Ok(false) };
        let mut is_over = false;
        // Responses after a cancellation belong to no watcher.
        while !is_over && let Some((message, index)) = open.stream.receive() {
            let response = WatchResponse::decode(message)
                .map_err(|error| format!("a watcher received an invalid response: {error}"))?;
            is_over |= response.canceled;
            if !response.events.is_empty() {
                process.judge(Judged {
                    user: self.user,
                    index,
                    key: self.request.key.clone(),
                    range_end: self.request.range_end.clone(),
                    is_answered: true,
                });
            }
            let newest = response.events.iter().map(revision_of).max();
            // The next fragment may have more events of the last revision.
            if let Some(last_revision) = newest.map(|newest| newest - i64::from(response.fragment))
            {
                self.last_revision = self.last_revision.max(last_revision);
                self.resumes |= self.last_revision > 0;
            }
            if response.canceled && response.compact_revision > 0 {
                // Its revision was compacted. It starts again from the oldest one, as clients do.
                self.resumes = false;
                self.request.start_revision = response.compact_revision;
            }
            let time = now * 1000;
            if splits && response.events.len() > 1 {
                let mut first = response.clone();
                let mut second = response;
                second.events = first.events.split_off(1);
                open.record.responses.extend([(time, first), (time, second)]);
            } else {
                open.record.responses.push((time, response))
            }
        }
        match open.stream.status() {
            Some(CallStatus::Dropped) => Err("a watch was dropped without a status".to_owned()),
            status => Ok(is_over || status.is_some()),
        }
    }

    fn drop_if_gone(&mut self, member: u64, incarnation: u64, records: &mut Vec<WatchRecord>) {
        if self
            .open
            .as_ref()
            .is_some_and(|open| open.member == member && open.incarnation != incarnation)
        {
            self.end(records);
        }
    }

    fn end(&mut self, records: &mut Vec<WatchRecord>) {
        if let Some(open) = self.open.take() {
            open.stream.cancel();
            records.push(open.record);
        }
    }
}

fn encode(request: RequestUnion) -> Bytes {
    WatchRequest { request_union: Some(request) }.encode_to_vec().into()
}
