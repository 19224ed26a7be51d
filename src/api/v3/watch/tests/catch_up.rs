//! Watchers that are behind: their events, and the work and the memory that they cost.

use std::collections::BTreeMap;

use urd_store::migration::{Begin, Change, Changes, Clear, MigrationRequest, SourceSnapshot, Step};

use super::*;

fn put_request(key: String, value_bytes: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; value_bytes].into(), ..PutRequest::default() }
}

impl World {
    /// Writes `keys`, each in a revision of its own.
    fn put_each(&mut self, keys: impl Iterator<Item = String>) {
        self.apply(&keys.map(|key| Command::Put(put_request(key, 1))).collect::<Vec<_>>());
    }

    fn next_revision(&self) -> i64 {
        self.store.revision().next().0
    }
}

/// The work of resuming 50 streams with `request` each, behind `unrelated` changes. Each watcher
/// must get one event.
fn work_of_resuming(unrelated: usize, request: impl Fn(usize) -> WatchCreateRequest) -> usize {
    let mut world = World::new();
    world.put_each((0..2000).map(|nth| format!("quiet/{:02}/{nth}", nth % 50)));
    let start_revision = world.next_revision();
    world.put_each((0..unrelated).map(|nth| format!("busy/{nth}")));
    let puts = (0..50).map(|nth| put_request(format!("quiet/{nth:02}/{nth}"), 1));
    let success = puts.map(|put| RequestOp { request: Some(Request::RequestPut(put)) }).collect();
    world.apply(&[Command::Txn(TxnRequest { success, ..TxnRequest::default() })]);
    let streams: Vec<usize> = (0..50).map(|_| world.hub.open()).collect();
    for &stream in &streams {
        world.watch(stream, WatchCreateRequest { start_revision, ..request(stream) });
        world.read(stream);
    }
    for &stream in &streams {
        let received = world.receive(stream);
        assert_eq!(received.iter().filter(|it| !it.events.is_empty()).count(), 1);
    }
    assert_eq!(world.hub.watched().behind, 0);
    world.work_bytes
}

#[test]
fn resuming_keys_and_narrow_ranges_does_not_read_the_unrelated_history() {
    let key = |nth| on(&format!("quiet/{nth:02}/{nth}"), "");
    let prefix = |nth| on(&format!("quiet/{nth:02}/"), &format!("quiet/{nth:02}0"));
    let requests: [fn(usize) -> WatchCreateRequest; 2] = [key, prefix];
    for request in requests {
        let (short, long) = (work_of_resuming(2000, request), work_of_resuming(20_000, request));
        assert!(long < short + short / 100, "{short}, {long}");
    }
}

#[test]
fn watchers_of_wide_ranges_share_one_scan() {
    let work_bytes = work_of_resuming(20_000, |nth| on(&format!("quiet/00/{nth}"), "\0"));
    let one_scan_bytes = 20_000 * CHANGE_COST_BYTES;
    assert!(work_bytes < 3 * one_scan_bytes, "{work_bytes}");
}

#[test]
fn many_wide_watchers_of_one_stream_need_one_round() {
    let mut world = World::new();
    world.put_each((0..1000).map(|nth| format!("quiet/{nth}")));
    let start_revision = world.next_revision();
    world.put_each((0..12_000).map(|nth| format!("busy/{nth}")).chain(["z".to_owned()]));
    let stream = world.hub.open();
    for nth in 0..600 {
        let range = on(&format!("quiet/{}", nth % 2), &format!("z{}", nth / 4));
        world.watch(stream, WatchCreateRequest { start_revision, ..range });
    }
    while world.hub.needs_history(stream) {
        world.read(stream);
    }
    while world.hub.sweep(&world.store.view()).unwrap().is_none() {}
    assert_eq!(world.hub.watched().behind, 0);
    assert_eq!(short(&world.receive(stream)).len(), 600);
}

#[test]
fn a_key_that_resumes_at_the_compacted_revision_does_not_read_the_unrelated_history() {
    let mut world = World::new();
    world.put("k", "v");
    world.delete("k", "");
    world.put_each((0..5000).map(|nth| format!("busy/{nth}")));
    world.apply(&[Command::Compaction(CompactionRequest { revision: 3, physical: false })]);
    let stream = world.hub.open();
    world.watch(stream, WatchCreateRequest { start_revision: 3, ..on("k", "") });
    assert_eq!(short(&world.receive(stream)), ["-k@3"]);
    assert!(world.work_bytes < 500 * CHANGE_COST_BYTES, "{}", world.work_bytes);
}

#[test]
fn a_compaction_ends_all_watchers_of_a_paused_stream_at_once_and_progress_is_still_answered() {
    let mut world = World::new();
    world.hub = WatchHub::new(1);
    let stream = world.hub.open();
    (0..=100).for_each(|nth| world.watch(stream, on(&nth.to_string(), "")));
    world.receive(stream);
    world.put_each((0..100).map(|nth| nth.to_string()).chain(["other".to_owned()]));
    while !world.hub.step(&world.store.view()).unwrap() {}
    world.hub.request_progress(stream);
    world.apply(&[Command::Compaction(CompactionRequest { revision: 102, physical: false })]);
    while !world.store.run_compaction() {}
    world.store.publish();
    world.read(stream);
    assert_eq!(world.hub.watched().watchers, 1);
    let received = world.receive(stream);
    let (progress, cancellations) = received.split_last().unwrap();
    assert!(cancellations.iter().map(|it| it.compact_revision).eq([102; 100]));
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 102));
}

#[test]
fn a_few_large_events_survive_a_compaction_during_a_pause() {
    let mut world = World::new();
    world.hub = WatchHub::new(1 << 20);
    let stream = world.hub.open();
    world.watch(stream, on("k", ""));
    let view = world.apply(&vec![Command::Put(put_request("k".into(), 100_000)); 40]);
    while !world.hub.step(&view).unwrap() {}
    world.apply(&[Command::Compaction(CompactionRequest { revision: 41, physical: false })]);
    while !world.store.run_compaction() {}
    world.store.publish();
    assert_eq!(short(&world.receive(stream)).len(), 40);
}

#[test]
fn a_burst_for_many_watchers_of_one_stream_costs_the_same_for_each_event() {
    let work_per_event = |keys: usize| {
        let mut world = World::new();
        world.hub.bound_outboxes(16 << 10);
        let stream = world.hub.open();
        (0..keys).for_each(|nth| world.watch(stream, on(&nth.to_string(), "")));
        world.receive(stream);
        (0..4).for_each(|_| world.put_each((0..keys).map(|nth| nth.to_string())));
        assert_eq!(short(&world.receive(stream)).len(), 4 * keys);
        world.work_bytes / (4 * keys)
    };
    let (few, many) = (work_per_event(300), work_per_event(3000));
    assert!(many < 2 * few && many < 10 * CHANGE_COST_BYTES, "{few}, {many}");
}

#[test]
fn a_stream_gets_one_response_for_each_revision_in_order_whatever_their_size() {
    let mut world = World::new();
    world.hub = WatchHub::new(1 << 20);
    world.hub.bound_outboxes(1 << 20);
    let stream = world.hub.open();
    let future = WatchCreateRequest { start_revision: 5, ..on("c", "") };
    for request in [on("a", ""), on("b", "c"), future] {
        world.watch(stream, request);
    }
    world.receive(stream);
    // Far more than the outbox holds, and some revisions that are sent in parts.
    let sizes = [1, 300_000, 1, 1, 2 << 20].into_iter().cycle();
    let keys = ["a", "b", "c"].into_iter().cycle();
    let puts = keys.zip(sizes).map(|(key, bytes)| Command::Put(put_request(key.into(), bytes)));
    world.apply(&puts.take(30).collect::<Vec<_>>());
    let received = world.receive(stream);
    let expected = (2..32).filter(|revision| *revision != 4).map(|it| (it, (it - 2) % 3, 1));
    let summary = |it: &WatchResponse| (it.header.unwrap().revision, it.watch_id, it.events.len());
    assert_eq!(received.iter().map(summary).collect::<Vec<_>>(), expected.collect::<Vec<_>>());
}

#[test]
fn stalled_streams_are_charged_and_hold_little_under_pressure() {
    let mut world = World::new();
    let memory = Pool::new(16 << 20);
    world.hub = WatchHub::new(1 << 20);
    world.hub.count_in(Account::new(&memory, 0));
    let streams: Vec<usize> = (0..200).map(|_| world.hub.open()).collect();
    streams.iter().for_each(|stream| world.watch(*stream, on(&stream.to_string(), "")));
    for _ in 0..20 {
        let puts = streams.iter().map(|it| Command::Put(put_request(it.to_string(), 10_000)));
        let view = world.apply(&puts.collect::<Vec<_>>());
        while !world.hub.step(&view).unwrap() {}
    }
    let (used, room) = (memory.used(Kind::Buffers), memory.room(Kind::Buffers));
    assert!((room / 3..room).contains(&used), "{used}");
    for &stream in &streams {
        assert_eq!(short(&world.receive(stream)).len(), 20);
    }
    assert_eq!(memory.used(Kind::Buffers), 0);
}

#[test]
fn watchers_are_limited_by_memory_but_a_modest_stream_still_gets_one() {
    let mut world = World::new();
    let memory = Pool::new(400 << 10);
    let [greedy, modest] = [(); 2].map(|()| world.hub.open_for(&Account::new(&memory, 1 << 20)));
    (0..2000).for_each(|nth| world.watch(greedy, on(&nth.to_string(), "")));
    let received = world.receive(greedy);
    let refused: Vec<_> = received.iter().filter(|it| it.canceled).collect();
    assert!((1000..1800).contains(&refused.len()), "{}", refused.len());
    assert!(refused.iter().all(|it| it.created && it.cancel_reason.contains("too many watchers")));
    world.watch(modest, on("k", ""));
    assert!(!world.receive(modest)[0].canceled);
    while !world.hub.close(greedy) {}
    (0..100).for_each(|nth| world.watch(modest, on(&nth.to_string(), "")));
    assert_eq!(world.hub.watched().watchers, 101);
}

#[test]
fn a_standby_that_drops_its_history_cancels_the_watchers_that_need_it() {
    let step = |step| Command::Migration(MigrationRequest { step: Some(step) });
    let mut world = World::new();
    let change = Change {
        revision: 2,
        key: "k".into(),
        create_revision: 2,
        version: 1,
        ..Change::default()
    };
    world.apply(&[
        step(Step::Begin(Begin { cluster_id: 1 })),
        step(Step::Snapshot(SourceSnapshot { revision: 2, compacted: -1 })),
        step(Step::Changes(Changes { after: 0, changes: vec![change], ..Changes::default() })),
    ]);
    let [searched, unsearched] = [(); 2].map(|()| world.hub.open());
    for stream in [searched, unsearched] {
        world.watch(stream, WatchCreateRequest { start_revision: 2, ..on("k", "") });
    }
    world.read(searched);
    world.apply(&[step(Step::Clear(Clear { up_to: 0, is_last: true }))]);
    for stream in [searched, unsearched] {
        let received = world.receive(stream).split_off(1);
        assert_eq!(received.iter().map(|it| it.compact_revision).collect::<Vec<_>>(), [3]);
    }
}

#[test]
fn a_standby_cancels_a_current_watcher_before_it_installs_a_new_copy() {
    let step = |step| Command::Migration(MigrationRequest { step: Some(step) });
    let mut world = World::new();
    let change = Change {
        revision: 2,
        key: "k".into(),
        create_revision: 2,
        version: 1,
        ..Change::default()
    };
    world.apply(&[
        step(Step::Begin(Begin { cluster_id: 1 })),
        step(Step::Changes(Changes { after: 0, changes: vec![change], ..Changes::default() })),
    ]);
    let stream = world.hub.open();
    world.watch(stream, on("k", ""));
    world.apply(&[
        step(Step::Clear(Clear { up_to: 0, is_last: true })),
        step(Step::Snapshot(SourceSnapshot { revision: 5, compacted: 3 })),
    ]);
    assert_eq!(world.receive(stream).last().map(|it| it.compact_revision), Some(6));
}

/// A stream whose `watchers` have each missed one event, which is queued but not loaded.
fn stream_with_unread_events(world: &mut World, watchers: usize) -> usize {
    let start_revision = world.next_revision();
    world.put_each((0..watchers).map(|nth| format!("k{nth}")));
    let stream = world.hub.open();
    for nth in 0..watchers {
        world.watch(stream, WatchCreateRequest { start_revision, ..on(&format!("k{nth}"), "") });
    }
    while world.hub.needs_history(stream) {
        world.read(stream);
    }
    stream
}

#[test]
fn cancelling_many_watchers_reads_the_outbox_once() {
    let mut world = World::new();
    let stream = stream_with_unread_events(&mut world, 2000);
    let view = world.store.view();
    world.hub.request_progress(stream);
    (1..2000).for_each(|id| world.hub.cancel(stream, id, view.revision()));
    let received = world.receive(stream).split_off(2000);
    assert_eq!(world.hub.streams[stream].outbox.drop_count, 1);
    assert_eq!(short(&received), ["+k0@2=v"]);
    assert_eq!(received.iter().filter(|it| it.canceled).count(), 1999);
    let progress: Vec<_> = received.iter().map(|it| it.watch_id == -1).collect();
    assert_eq!(progress.iter().position(|it| *it), Some(received.len() - 1));
}

#[test]
fn a_reused_id_gets_only_the_events_of_its_new_watcher() {
    let mut world = World::new();
    let stream = stream_with_unread_events(&mut world, 2);
    world.hub.cancel(stream, 1, world.store.revision());
    world.watch(stream, WatchCreateRequest { watch_id: 1, start_revision: 2, ..on("k0", "") });
    assert_eq!(short(&world.receive(stream)), ["+k0@2=v", "+k0@2=v"]);
}

#[test]
fn a_stream_with_many_watchers_closes_in_steps() {
    let mut world = World::new();
    let stream = world.hub.open();
    (0..5000).for_each(|_| world.watch(stream, on("k", "")));
    assert!(!world.hub.close(stream));
    world.put("k", "1");
    while !world.hub.step(&world.store.view()).unwrap() {}
    while !world.hub.close(stream) {}
    assert!(world.hub.is_empty());
}

/// What a watcher of the random test has asked for and received.
struct Record {
    request: WatchCreateRequest,
    events: Vec<Event>,
    /// The revision up to which the server has said that everything was sent.
    complete_until: i64,
    has_ended: bool,
}

/// Runs all of the hub's steps in a random order, with writes, compactions and changes of memory
/// pressure in between.
struct RandomRun {
    world: World,
    random: fastrand::Rng,
    all_events: Vec<Event>,
    records: BTreeMap<(usize, i64), Record>,
    sweep_steps: usize,
}

impl RandomRun {
    const STREAMS: usize = 3;

    fn key(&mut self) -> String {
        let prefix = ["a", "b", "z", "z", "z"][self.random.usize(..5)];
        let key_count = [3, 900][self.random.usize(..2)];
        format!("{prefix}{}", self.random.usize(..key_count))
    }

    fn write(&mut self) {
        let first_revision = self.world.next_revision();
        match self.random.u8(..12) {
            0 => self.world.put_each((0..700).map(|nth| format!("b{nth}"))),
            1 => self.world.delete("b3", "b7"),
            2 | 3 => self.world.put_each((0..400).map(|nth| format!("z{}", nth % 7))),
            _ => {
                let value_bytes = [1, 1, 900, 20_000][self.random.usize(..4)];
                let puts = (0..self.random.usize(1..9)).map(|_| self.key()).collect::<Vec<_>>();
                let puts = puts.into_iter().map(|key| Command::Put(put_request(key, value_bytes)));
                self.world.apply(&puts.collect::<Vec<_>>());
            }
        }
        let events = stored_events(&self.world.store.view(), first_revision, "");
        self.all_events.extend(events.into_iter().map(|it| Event { prev_kv: None, ..it }));
    }

    fn watch(&mut self, stream: usize) {
        let key = self.key();
        let (key, end) = [(&key[..], ""), ("a", "b"), ("a", "y"), ("b", "c"), (&key, "\0")]
            [self.random.usize(..5)];
        let view = self.world.store.view();
        // The index cannot serve the compacted revision, so a start there often needs the sweep.
        let oldest = view.compacted().0.max(1);
        let start_revision = self.random.i64(2 * oldest - view.revision().0..view.revision().0 + 9);
        let start_revision = start_revision.max(oldest);
        let filter = [FilterType::Noput, FilterType::Nodelete].get(self.random.usize(..6));
        let filters = filter.iter().map(|it| (**it).into()).collect();
        let watch_id = self.records.len() as i64 + 1;
        let request = WatchCreateRequest { start_revision, filters, watch_id, ..on(key, end) };
        self.world.hub.create(stream, &request, &view, Ok(None));
        let record = Record { request, events: Vec::new(), complete_until: 0, has_ended: false };
        self.records.insert((stream, watch_id), record);
    }

    fn record(&mut self, stream: usize, responses: Vec<WatchResponse>) {
        for response in responses.into_iter().filter(|it| !it.created) {
            let record = self.records.get_mut(&(stream, response.watch_id)).unwrap();
            // A client may cancel a watcher that a compaction has ended.
            assert!(!record.has_ended || response.canceled);
            record.has_ended = response.canceled;
            if !response.canceled {
                let first = response.events[0].kv.as_ref().unwrap();
                assert!(first.mod_revision > record.complete_until);
                record.complete_until = response.header.unwrap().revision;
                record.events.extend(response.events);
            }
        }
    }

    fn step(&mut self, pressure: &mut Grant) {
        let stream = self.random.usize(..Self::STREAMS);
        let view = self.world.store.view();
        match self.random.u8(..100) {
            0..10 => self.write(),
            10..16 => self.watch(stream),
            16..20 => {
                let id = self.random.i64(0..=self.records.len() as i64);
                self.world.hub.cancel(stream, id, view.revision());
            }
            20 | 21 if view.revision().0 > view.compacted().0 + 2 => {
                let revision = self.random.i64(view.compacted().0.max(0) + 1..=view.revision().0);
                let compaction = CompactionRequest { revision, physical: false };
                self.world.apply(&[Command::Compaction(compaction)]);
                while !self.world.store.run_compaction() {}
                self.world.store.publish();
            }
            22..25 => pressure.cover([0, 0, 11 << 20, 16 << 20][self.random.usize(..4)]),
            25..45 => drop(self.world.hub.step(&view).unwrap()),
            45..60 => {
                self.sweep_steps += usize::from(self.world.hub.sweep(&view).unwrap().is_none());
            }
            60..80 => self.world.read(stream),
            _ => {
                for _ in 0..self.random.usize(..30) {
                    let output = self.world.hub.pop(stream, &view, self.random.usize(1..100_000));
                    self.record(stream, output.map(decoded).unwrap_or_default());
                    self.world.read(stream);
                }
            }
        }
    }

    fn check(&self) {
        for Record { request, events, complete_until, has_ended } in self.records.values() {
            let range = WatchedRange::new(&request.key, &request.range_end);
            let options = EventOptions::new(request);
            let last_revision = if *has_ended { *complete_until } else { i64::MAX };
            let expected = self.all_events.iter().filter(|event| {
                let kv = event.kv.as_ref().unwrap();
                (request.start_revision..=last_revision).contains(&kv.mod_revision)
                    && range.contains(&kv.key)
                    && options.wants(event.r#type() == EventType::Delete)
            });
            assert!(expected.eq(events), "{request:?}");
        }
    }
}

#[test]
fn watchers_get_exactly_their_events_in_any_order_of_steps() {
    let mut sweep_steps = 0;
    for seed in 0..12 {
        let memory = Pool::new(64 << 20);
        let mut pressure = Account::new(&memory, 0).grant(Kind::Buffers);
        let mut world = World::new();
        world.hub = WatchHub::new([2000, STEP_BYTES][seed % 2]);
        world.hub.count_in(Account::new(&memory, 0));
        world.hub.bound_outboxes([1, 4000, usize::MAX][seed % 3]);
        (0..RandomRun::STREAMS).for_each(|stream| assert_eq!(world.hub.open(), stream));
        let random = fastrand::Rng::with_seed(seed as u64);
        let (all_events, records) = Default::default();
        let mut run = RandomRun { world, random, all_events, records, sweep_steps: 0 };
        (0..500).for_each(|_| run.step(&mut pressure));
        pressure.shrink_to(0);
        run.world.hub.bound_outboxes(usize::MAX);
        for stream in 0..RandomRun::STREAMS {
            let responses = run.world.receive(stream);
            run.record(stream, responses);
        }
        run.check();
        assert_eq!(
            (run.world.hub.watched().behind, run.world.hub.account.pool().used(Kind::Buffers)),
            (0, 0)
        );
        sweep_steps += run.sweep_steps;
    }
    assert!(sweep_steps > 10, "{sweep_steps}");
}
