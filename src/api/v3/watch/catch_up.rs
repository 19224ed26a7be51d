//! What a stream reads from the history while its client can take responses: it
//! [searches](super::search) for the changes that its lagging watchers have missed, and loads the
//! events of the responses that are next in its outbox.

use std::ops::ControlFlow;

use urd_store::watch::{CHANGE_COST_BYTES, ChangeSpan, walk_span};
use urd_store::{Checked, View};

use super::events::EventBuffer;
use super::groups::WatcherId;
use super::horizon::Horizon;
use super::hub::WatchHub;
use super::outbox::{Batch, Content};
use super::range::Selection;
use super::search::Search;
use super::sizes::STEP_BYTES;

/// Most lagging watchers that one read serves.
const STEP_WATCHERS_MAX: usize = 256;
/// A read loads no further revision once it has this many bytes of events.
const LOAD_BYTES_MAX: usize = 256 << 10;

/// Encodes the events of whole revisions, within limits.
struct Load<'a> {
    view: &'a View,
    /// The load begins no further revision after this many bytes of events.
    wanted_bytes: usize,
    /// Most bytes of events in one response.
    response_bytes_max: usize,
    loaded_bytes: usize,
    work_bytes: usize,
}

impl<'a> Load<'a> {
    fn new(view: &'a View, wanted_bytes: usize, response_bytes_max: usize) -> Self {
        Self { view, wanted_bytes, response_bytes_max, loaded_bytes: 0, work_bytes: 0 }
    }

    fn is_done(&self) -> bool {
        self.loaded_bytes >= self.wanted_bytes || self.work_bytes >= STEP_BYTES
    }

    /// Encodes one response with some of `spans`, from the first on. Returns it with the number of
    /// those spans, which is 0 if the first is too large.
    fn response(
        &mut self,
        selection: &Selection,
        spans: &[ChangeSpan],
    ) -> Checked<(EventBuffer, usize)> {
        let mut events = EventBuffer::default();
        for (position, span) in spans.iter().enumerate() {
            if position > 0 && self.is_done() {
                return Ok((events, position));
            }
            let (len, count) = (events.len(), events.count());
            let work_bytes_max = self.work_bytes + STEP_BYTES;
            let stopped_at = walk_span(self.view, *span, span.start(), |change| {
                if self.work_bytes >= work_bytes_max {
                    return Ok(ControlFlow::Break(()));
                }
                self.work_bytes += change.cost_bytes();
                if selection.wants(change) {
                    let bytes_max = self.response_bytes_max;
                    match events.push(self.view, change, selection.options, bytes_max)? {
                        Some(bytes) => self.loaded_bytes += bytes,
                        None => return Ok(ControlFlow::Break(())),
                    }
                }
                Ok(ControlFlow::Continue(()))
            })?;
            if stopped_at.is_some() {
                events.truncate(len, count);
                return Ok((events, position));
            }
        }
        Ok((events, spans.len()))
    }
}

impl WatchHub {
    /// Whether [`WatchHub::read_history`] has anything to do for a stream.
    pub fn needs_history(&self, stream: usize) -> bool {
        self.streams[stream].outbox.needs_load() || self.searches(stream).next().is_some()
    }

    /// Reads some history for a stream whose client can take `capacity` bytes. Returns the work
    /// done, in the units of [`STEP_BYTES`].
    pub fn read_history(&mut self, stream: usize, view: &View, capacity: usize) -> Checked<usize> {
        self.end_forbidden_watchers(view);
        self.drop_unsendable_events(stream, view);
        Ok(self.search(stream, view)? + self.load(stream, view, capacity)?)
    }

    /// A job that reads about the same pages as the stream's next [`WatchHub::read_history`]. It
    /// ignores damage, which the real read will meet.
    pub fn prefetch_job(&self, stream: usize, view: &View) -> impl FnOnce() + Send + use<> {
        let hub_stream = &self.streams[stream];
        let searches: Vec<Search> =
            self.searches(stream).take(STEP_WATCHERS_MAX).map(|(_, search)| search).collect();
        let loads: Vec<(Selection, Vec<ChangeSpan>)> = (hub_stream.outbox.next_to_load())
            .take(STEP_BYTES / CHANGE_COST_BYTES)
            .filter_map(|batch| {
                // The events of cancelled watchers are dropped only by the real read.
                let watcher = batch.unserved().iter().find_map(|id| hub_stream.watchers.get(id))?;
                Some((self.groups.selection(watcher.group).clone(), batch.content.spans().to_vec()))
            })
            .collect();
        let view = view.clone();
        move || {
            let mut load = Load::new(&view, LOAD_BYTES_MAX, 2 * LOAD_BYTES_MAX);
            let mut prefetch = |selection: &Selection, spans: &[ChangeSpan]| {
                if !load.is_done() {
                    load.response(selection, spans).ok();
                }
            };
            loads.iter().for_each(|(selection, spans)| prefetch(selection, spans));
            let mut work_bytes = 0;
            for search in
                searches.iter().filter(|it| it.revisions.start >= Horizon::of(&view).compacted)
            {
                let Ok(found) = search.run(&view) else { break };
                prefetch(&search.selection, &found.spans);
                work_bytes += found.work_bytes;
                if work_bytes >= STEP_BYTES {
                    break;
                }
            }
        }
    }

    /// The searches of the stream's lagging watchers, in their turn. None while the outbox has no
    /// room for what they would find.
    fn searches(&self, stream: usize) -> impl Iterator<Item = (i64, Search)> {
        let hub_stream = &self.streams[stream];
        hub_stream.lagging_in_turn().map_while(move |id| {
            let watcher = &hub_stream.watchers[&id];
            let spans_max = hub_stream.room_for_spans(self.sizes(stream));
            let selection = self.groups.selection(watcher.group).clone();
            let revisions = watcher.next_revision..self.next_revision;
            (spans_max > 0).then_some((id, Search { selection, revisions, spans_max }))
        })
    }

    fn search(&mut self, stream: usize, view: &View) -> Checked<usize> {
        let mut work_bytes = 0;
        let mut served_count = 0;
        while work_bytes < STEP_BYTES && served_count < STEP_WATCHERS_MAX {
            let Some((first_id, search)) = self.searches(stream).next() else { break };
            if search.revisions.start < Horizon::of(view).compacted {
                self.end_compacted_watchers(stream, view);
                continue;
            }
            let hub_stream = &mut self.streams[stream];
            // Watchers of one group often fall behind together, and can then share everything.
            let place_of = |id: &i64| {
                let watcher = &hub_stream.watchers[id];
                (watcher.group, watcher.next_revision)
            };
            let place = place_of(&first_id);
            let watch_ids: Vec<i64> = (hub_stream.lagging_in_turn().take(STEP_WATCHERS_MAX))
                .take_while(|id| place_of(id) == place)
                .collect();
            hub_stream.next_lagging_id = watch_ids[watch_ids.len() - 1].wrapping_add(1);
            served_count += watch_ids.len();
            let found = search.run(view)?;
            work_bytes += found.work_bytes;
            hub_stream.queue_found(&watch_ids, found.spans, found.end);
            for watcher_id in watch_ids.into_iter().map(|id| WatcherId { stream, id }) {
                self.skip_watcher_to(watcher_id, found.end);
                if found.needs_sweep {
                    self.hand_to_sweep(watcher_id);
                }
            }
        }
        Ok(work_bytes + served_count * CHANGE_COST_BYTES)
    }

    /// Encodes the events of the next responses in the outbox, if it has only their places.
    fn load(&mut self, stream: usize, view: &View, capacity: usize) -> Checked<usize> {
        let read_ahead_bytes = self.sizes(stream).read_ahead_bytes;
        let wanted_bytes = capacity.clamp(read_ahead_bytes, LOAD_BYTES_MAX);
        let response_bytes_max =
            (wanted_bytes + read_ahead_bytes).min(self.whole_response_bytes_max());
        let mut load = Load::new(view, wanted_bytes, response_bytes_max);
        let mut loaded = Vec::new();
        while !load.is_done()
            && let Some(mut batch) = self.streams[stream].outbox.take_to_load()
        {
            let spans = batch.content.spans();
            if spans[0].revision() < Horizon::of(view).kept {
                self.streams[stream].outbox.put_back([batch]);
                break;
            }
            let (events, span_count) = load.response(self.selection_of(stream, &batch), spans)?;
            let first_span = spans[0];
            let (revision, rest) = batch.content.split_after(span_count.max(1));
            batch.content = match span_count {
                0 => Content::Large(first_span),
                _ => Content::Encoded(events.share(revision, self.streams[stream].account())),
            };
            let rest = rest.map(|rest| Batch::new(batch.watch_ids.clone(), rest));
            self.streams[stream].outbox.put_back(rest);
            loaded.push(batch);
            if span_count == 0 {
                break;
            }
        }
        self.streams[stream].outbox.put_back(loaded);
        Ok(load.work_bytes + load.loaded_bytes)
    }

    fn selection_of(&self, stream: usize, batch: &Batch) -> &Selection {
        self.groups.selection(self.streams[stream].watchers[&batch.unserved()[0]].group)
    }
}
