//! Clients that list all keys, and then keep their copy current with a watch, as Kubernetes' API
//! server does. They outlive every recovery, and resume at any member.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use urd_base::history::ClusterHistory;
use urd_base::ids::Revision;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use urd_proto::mvccpb::KeyValue;
use urd_store::View;

use super::checks::{Check, DisasterChecks, Violation};
use crate::connection::ClientEnd;
use crate::process::Process;

/// As a key and as the end of a range, it selects all keys.
const ALL: Bytes = Bytes::from_static(&[0]);

pub(super) fn all_keys() -> RangeRequest {
    RangeRequest { key: ALL, range_end: ALL, ..RangeRequest::default() }
}

/// A watcher's copy of the keys.
struct Cache {
    values: BTreeMap<Bytes, Bytes>,
    revision: i64,
    /// For the checks: the history from which `revision` is.
    history: ClusterHistory,
}

#[derive(Default)]
pub(super) struct CachingWatcher {
    /// `None` until it has listed the keys, and again after "compacted".
    cache: Option<Cache>,
    /// The machine that it is connected to, and its stream.
    stream: Option<(usize, ClientEnd)>,
}

impl CachingWatcher {
    pub(super) fn has(&self, key: &Bytes) -> bool {
        self.cache.as_ref().is_some_and(|cache| cache.values.contains_key(key))
    }

    /// Takes the response to a linearizable read of all keys, if it needs one.
    pub(super) fn list(&mut self, history: &ClusterHistory, revision: i64, pairs: &[KeyValue]) {
        self.cache.get_or_insert_with(|| Cache {
            values: values(pairs),
            revision,
            history: history.clone(),
        });
    }

    pub(super) fn disconnect_from(&mut self, machine: usize) {
        if let Some((_, stream)) = self.stream.take_if(|(at, _)| *at == machine) {
            stream.cancel();
        }
    }

    /// Now and then connects to the member on `machine`, or reads its stream there. Returns an event
    /// to count.
    pub(super) fn visit(
        &mut self,
        machine: usize,
        process: &mut Process,
        checks: &mut DisasterChecks,
        now: u64,
        rng: &mut Rng,
    ) -> Result<Option<&'static str>, Violation> {
        let view = process.view.clone();
        let (Some(cache), Some(history)) = (&mut self.cache, view.members().history()) else {
            return Ok(None);
        };
        let stream = match &self.stream {
            Some((at, stream)) if *at == machine => stream.clone(),
            None if rng.u32(..8) == 0 => {
                if checks.timelines.continues(&cache.history, history) {
                    self.stream = Some((machine, process.shards.watch("", cache.resume(), rng)));
                } else {
                    self.cache = None;
                }
                return Ok(None);
            }
            _ => return Ok(None),
        };
        let may_have_forked =
            [&cache.history, history].iter().any(|it| checks.timelines.may_have_forked(it));
        let mut event = None;
        process.shards.run();
        while let Some((message, _)) = stream.receive() {
            let response = WatchResponse::decode(message).expect("a response can be decoded");
            if response.compact_revision > 0 {
                self.start_over(machine);
                return Ok(Some("watchers that were told \"compacted\""));
            }
            if response.events.is_empty() {
                continue;
            }
            if cache.history.timeline != history.timeline {
                event = Some("watchers that resumed after a recovery");
            }
            checks.timelines.serve(history.timeline, now);
            let before = cache.revision;
            cache.apply(response, history);
            if !cache.matches(&view) {
                let text = format!(
                    "a watcher went from revision {before} to {}, and has other keys than its member",
                    cache.revision
                );
                self.start_over(machine);
                return if may_have_forked {
                    Ok(None)
                } else {
                    checks.fail(Check::Watch, text).map(|()| None)
                };
            }
        }
        if may_have_forked && cache.revision > view.revision().0 {
            // Its revision may be from the other side of the fork, so it could wait for ever.
            self.start_over(machine);
        } else if cache.is_ahead_of_recovery(history, view.revision().0) {
            let text =
                format!("a watcher waits at {} for writes at {}", cache.revision, view.revision());
            self.start_over(machine);
            checks.fail(Check::Watch, text)?;
        } else if stream.status().is_some() || rng.u32(..100) == 0 {
            self.disconnect_from(machine);
        }
        Ok(event)
    }

    fn start_over(&mut self, machine: usize) {
        self.disconnect_from(machine);
        self.cache = None;
    }
}

impl Cache {
    /// The request for the changes that this cache lacks.
    fn resume(&self) -> Bytes {
        let create = WatchCreateRequest {
            key: ALL,
            range_end: ALL,
            start_revision: self.revision + 1,
            ..WatchCreateRequest::default()
        };
        let request_union = Some(RequestUnion::CreateRequest(create));
        WatchRequest { request_union }.encode_to_vec().into()
    }

    /// No client deletes a key, so all events are puts.
    fn apply(&mut self, response: WatchResponse, history: &ClusterHistory) {
        for pair in response.events.into_iter().filter_map(|event| event.kv) {
            self.revision = pair.mod_revision;
            self.values.insert(pair.key, pair.value);
        }
        self.history = history.clone();
    }

    /// Whether a later `history` has taken writes up to `revision`, which this cache would skip.
    fn is_ahead_of_recovery(&self, history: &ClusterHistory, revision: i64) -> bool {
        self.history.timeline != history.timeline
            && history.parent().is_some_and(|branch| branch.revision.0 < revision)
            && revision < self.revision
    }

    fn matches(&self, view: &View) -> bool {
        // The events of unconfirmed writes are delivered, but their revisions cannot be read.
        if view.gaps().losing(Revision(self.revision)).is_some_and(|it| self.revision <= it.after.0)
        {
            return true;
        }
        let range = RangeRequest { revision: self.revision, ..all_keys() };
        let found = view.range(&range).expect("the files are sound");
        found.is_ok_and(|found| values(&found.kvs) == self.values)
    }
}

fn values(pairs: &[KeyValue]) -> BTreeMap<Bytes, Bytes> {
    pairs.iter().map(|pair| (pair.key.clone(), pair.value.clone())).collect()
}
